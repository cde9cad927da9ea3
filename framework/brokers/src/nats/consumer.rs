//! A temporary consumer, through which the server sends a stream's messages as they arrive.

use std::time::Duration;

use async_nats::jetstream::{
    consumer::{AckPolicy, DeliverPolicy, pull},
    stream::Stream,
};
use duractor::broker::{BrokerError, Record};
use futures_util::StreamExt;
use tokio::runtime::Handle;

use super::{
    connection::{Connection, unavailable},
    direct,
};

/// The most messages that the client holds.
const BATCH: usize = 1_024;
/// The interval at which the server shows that the consumer still exists.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// How long the server keeps the consumer of a process that has crashed.
const INACTIVE: Duration = Duration::from_secs(30);

pub(super) struct Consumer {
    messages: pull::Stream,
    /// The number of messages that have arrived. The server numbers them too, which shows a loss.
    received: u64,
    created: Created,
}

/// A consumer on the server, which is deleted when this is dropped.
struct Created {
    stream: Stream,
    name: String,
}

impl Drop for Created {
    fn drop(&mut self) {
        let (stream, name) = (self.stream.clone(), std::mem::take(&mut self.name));
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { stream.delete_consumer(&name).await });
        }
    }
}

impl Consumer {
    pub(super) async fn create(
        connection: &Connection,
        stream: Stream,
        start_sequence: u64,
    ) -> Result<Self, BrokerError> {
        let config = pull::Config {
            deliver_policy: DeliverPolicy::ByStartSequence { start_sequence },
            ack_policy: AckPolicy::None,
            inactive_threshold: INACTIVE,
            num_replicas: 1,
            memory_storage: true,
            ..pull::Config::default()
        };
        let request = ("CONSUMER.CREATE", stream.cached_info().config.name.as_str());
        let consumer = connection.call(request, stream.create_consumer(config)).await?;
        let consumer = consumer.map_err(unavailable)?;
        let info = consumer.cached_info();
        // The server gives a consumer its own limit, and rejects larger requests.
        let limit = usize::try_from(info.config.max_batch).ok().filter(|it| *it > 0);
        let created = Created { stream, name: info.name.clone() };
        let messages = consumer.stream().max_messages_per_batch(limit.unwrap_or(BATCH).min(BATCH));
        let bytes = 4 * connection.jetstream.client().max_payload();
        let messages = messages.heartbeat(HEARTBEAT).max_bytes_per_batch(bytes).messages();
        Ok(Self { messages: messages.await.map_err(unavailable)?, received: 0, created })
    }

    /// Waits for the next record, and also returns whether the consumer knows of no further one.
    pub(super) async fn next(
        &mut self,
        connection: &Connection,
    ) -> Result<(Record, bool), BrokerError> {
        let request = ("CONSUMER.MSG.NEXT", self.created.stream.cached_info().config.name.as_str());
        let message = connection.call(request, self.messages.next()).await?;
        let message = message.ok_or_else(|| unavailable("the consumer has ended"))?;
        let message = message.map_err(unavailable)?;
        let info = message.info().map_err(unavailable)?;
        self.received += 1;
        if info.consumer_sequence != self.received {
            return Err(unavailable("a message was lost in transit"));
        }
        let (payload, time) = (message.payload.clone(), info.published.unix_timestamp_nanos());
        let mut record = direct::record(info.stream_sequence, &message.subject, payload, time);
        for (name, values) in message.headers.iter().flat_map(|it| it.iter()) {
            let values = values.iter().map(|it| (name.to_string(), it.to_string().into()));
            record.headers.extend(values);
        }
        Ok((record, info.pending == 0))
    }
}
