//! Reading a stream in order: through a consumer if that works, and otherwise by direct requests.

use std::{collections::VecDeque, mem, sync::Arc, time::Duration};

use async_nats::jetstream::stream::Stream;
use duractor::broker::{BrokerError, Fetched, Record};
use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::{connection::Connection, consumer::Consumer, direct, streams::Streams};

/// How long a stream is read directly after a consumer has failed.
const DIRECT_TIME: Duration = Duration::from_secs(30);
/// The most direct requests in flight.
const MAX_REQUESTS: u64 = 32;
/// The interval of direct requests at the end of a stream.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Reader {
    connection: Connection,
    streams: Arc<Streams>,
    stream: Stream,
    consumer: Option<Consumer>,
    /// The offset after the last one that was passed.
    next: u64,
    /// The offset of the last record.
    last: Option<u64>,
    /// The stream's end when the reader was opened.
    end: u64,
    /// The number of offsets that the next direct requests ask for.
    width: u64,
    /// Whether the leader must be asked next. Only it knows where the stream ends, because a
    /// consumer may run on a replica that is behind. A caller that wants one record needs no more.
    must_ask: bool,
    ready: VecDeque<Fetched>,
}

impl Reader {
    pub(super) async fn open(
        connection: Connection,
        streams: Arc<Streams>,
        (name, from): (&str, u64),
    ) -> Result<Self, BrokerError> {
        let (stream, bounds) = streams.readable(&connection, name).await?;
        let (next, end, ready) = (from.max(1), bounds.end, VecDeque::new());
        let (consumer, last) = (None, None);
        Ok(Self {
            connection,
            streams,
            stream,
            consumer,
            next,
            last,
            end,
            width: 1,
            must_ask: true,
            ready,
        })
    }

    fn name(&self) -> &str {
        &self.stream.cached_info().config.name
    }

    pub(super) async fn next(&mut self) -> Result<Fetched, BrokerError> {
        loop {
            if let Some(fetched) = self.ready.pop_front() {
                return Ok(fetched);
            }
            if self.consumer.is_some() || !self.must_ask && self.subscribe().await {
                self.receive().await?;
            } else {
                self.request().await?;
            }
        }
    }

    /// Creates the consumer, unless one has recently failed.
    async fn subscribe(&mut self) -> bool {
        if !self.streams.avoids_consumers(self.name()) {
            let created = Consumer::create(&self.connection, self.stream.clone(), self.next).await;
            self.consumer = created.inspect_err(|error| self.avoid_consumers(error)).ok();
        }
        self.consumer.is_some()
    }

    fn avoid_consumers(&self, error: &BrokerError) {
        let stream = self.name();
        tracing::warn!(stream, %error, "a JetStream consumer has failed; reading more slowly without one");
        self.streams.avoid_consumers(stream, DIRECT_TIME);
    }

    async fn receive(&mut self) -> Result<(), BrokerError> {
        if mem::take(&mut self.must_ask) && self.next < self.end {
            let found = direct::get(&self.connection, self.name(), self.next).await?;
            if found.is_none() {
                self.reach_end();
                return Ok(());
            }
        }
        let Some(consumer) = &mut self.consumer else { return Ok(()) };
        let received = consumer.next(&self.connection).await;
        let (record, is_last) = received.inspect_err(|error| self.avoid_consumers(error))?;
        self.push(record);
        self.must_ask = is_last;
        if is_last && self.next >= self.end {
            self.reach_end();
        }
        Ok(())
    }

    /// Requests the next records, and the last one again, so that the caller notices a stream that
    /// was replaced meanwhile.
    async fn request(&mut self) -> Result<(), BrokerError> {
        if self.width == 0 {
            sleep(POLL_INTERVAL).await;
        }
        let get = |offset| direct::get(&self.connection, self.name(), offset);
        let offsets = self.next..self.next + self.width.max(1);
        // After a request that has found nothing, a later one may have passed a new message.
        let found: Vec<_> = try_join_all(offsets.map(get)).await?;
        let is_at_end = found.iter().any(Option::is_none);
        let found: Vec<_> = found.into_iter().map_while(|it| it).collect();
        if let Some(last) = self.last.filter(|_| !found.is_empty()) {
            let again = get(last).await?.filter(|it| it.record.offset == last);
            self.ready.extend(again.map(|it| Fetched::Record(it.record)));
        }
        for direct::Found { record, is_unparsable } in found {
            if is_unparsable {
                self.streams.avoid_consumers(self.name(), DIRECT_TIME);
            }
            self.push(record);
        }
        if is_at_end {
            self.reach_end();
        }
        self.width = if is_at_end { 0 } else { (2 * self.width).clamp(2, MAX_REQUESTS) };
        self.must_ask = false;
        Ok(())
    }

    fn push(&mut self, record: Record) {
        if record.offset < self.next {
            return;
        }
        // A mirror skips the offsets of the messages that it does not copy.
        if record.offset > self.next && self.stream.cached_info().config.mirror.is_none() {
            let (stream, from, to) = (self.name(), self.next, record.offset - 1);
            tracing::warn!(
                stream,
                from,
                to,
                "messages were deleted from the stream before this read"
            );
        }
        (self.next, self.last) = (record.offset + 1, Some(record.offset));
        self.ready.push_back(Fetched::Record(record));
    }

    fn reach_end(&mut self) {
        self.next = self.next.max(self.end);
        self.ready.push_back(Fetched::End(self.next));
    }
}
