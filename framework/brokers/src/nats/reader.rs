//! Reading a stream in order through a temporary consumer.

use std::{ops::Range, time::Duration};

use async_nats::jetstream::{
    consumer::{AckPolicy, DeliverPolicy, pull},
    stream::{RawMessageErrorKind, Stream},
};
use duractor::{
    Timestamp,
    broker::{BrokerError, Fetched, Record},
};
use futures_util::StreamExt;

use super::{subject, unavailable};

/// The most messages that the client holds.
const BATCH: usize = 1_024;
/// The interval at which the server shows that the consumer still exists.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// How long the server keeps a consumer that is not used.
const INACTIVE: Duration = Duration::from_secs(30);

pub(super) struct Reader {
    stream: Stream,
    messages: pull::Stream,
    /// The number of messages that have arrived. The server numbers them too, which shows a loss.
    received: u64,
    /// The offsets that existed when the reader was opened, and that it has not passed.
    unread: Range<u64>,
    may_be_at_end: bool,
}

impl Reader {
    pub(super) async fn open(
        stream: Stream,
        unread: Range<u64>,
        max_payload: usize,
    ) -> Result<Self, BrokerError> {
        let config = pull::Config {
            deliver_policy: DeliverPolicy::ByStartSequence { start_sequence: unread.start.max(1) },
            ack_policy: AckPolicy::None,
            inactive_threshold: INACTIVE,
            num_replicas: 1,
            memory_storage: true,
            ..pull::Config::default()
        };
        let consumer = stream.create_consumer(config).await.map_err(unavailable)?;
        let messages = consumer.stream().max_messages_per_batch(BATCH).heartbeat(HEARTBEAT);
        let messages = messages.max_bytes_per_batch(4 * max_payload).messages();
        let messages = messages.await.map_err(unavailable)?;
        Ok(Self { stream, messages, received: 0, unread, may_be_at_end: true })
    }

    pub(super) async fn next(&mut self) -> Result<Fetched, BrokerError> {
        if std::mem::take(&mut self.may_be_at_end) && self.is_at_end().await? {
            return Ok(Fetched::End(self.unread.end.max(self.unread.start)));
        }
        let message =
            self.messages.next().await.ok_or_else(|| unavailable("the consumer has ended"))?;
        let message = message.map_err(unavailable)?;
        let info = message.info().map_err(unavailable)?;
        self.received += 1;
        if info.consumer_sequence != self.received {
            return Err(unavailable("a message was lost in transit"));
        }
        if info.stream_sequence > self.unread.start {
            let (stream, from, to) = (info.stream, self.unread.start, info.stream_sequence - 1);
            tracing::warn!(
                stream,
                from,
                to,
                "messages were deleted from the stream before this read"
            );
        }
        (self.unread.start, self.may_be_at_end) = (info.stream_sequence + 1, info.pending == 0);
        let mut record = Record::default();
        (record.offset, record.key) = (info.stream_sequence, subject::key(&message.subject));
        record.value = Some(message.payload.clone()).filter(|it| !it.is_empty());
        record.timestamp = Timestamp((info.published.unix_timestamp_nanos() / 1_000_000) as u64);
        for (name, values) in message.headers.iter().flat_map(|it| it.iter()) {
            record
                .headers
                .extend(values.iter().map(|it| (name.to_string(), it.to_string().into())));
        }
        Ok(Fetched::Record(record))
    }

    /// Returns whether the unread offsets have no message. Only the stream's leader knows, because
    /// the consumer may run on a replica that is behind.
    async fn is_at_end(&self) -> Result<bool, BrokerError> {
        if self.unread.is_empty() {
            return Ok(true);
        }
        match self.stream.get_first_raw_message_by_subject(">", self.unread.start).await {
            Ok(_) => Ok(false),
            Err(error) if error.kind() == RawMessageErrorKind::NoMessageFound => Ok(true),
            Err(error) => Err(unavailable(error)),
        }
    }
}
