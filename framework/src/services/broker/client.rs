//! The trait of a broker's client, and the data that passes through it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::Timestamp;
use futures_util::{future::BoxFuture, stream::BoxStream};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The time limit for a reader's request, which lets a status name a silent broker within 10 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// The result of a request to a [`Broker`].
pub type BrokerFuture<'a, T> = BoxFuture<'a, Result<T, BrokerError>>;

/// A client of a message broker. Its topics have partitions, whose records have increasing offsets.
///
/// Failed requests are retried, so a client should connect when it is first used. Its errors are
/// logged and stored, and must not contain secrets.
pub trait Broker: Send + Sync + 'static {
    /// Returns the number of a topic's partitions.
    fn partitions<'a>(&'a self, topic: &'a str) -> BrokerFuture<'a, u32>;

    /// Returns the offsets that a partition has now.
    fn bounds<'a>(&'a self, topic: &'a str, partition: u32) -> BrokerFuture<'a, Bounds>;

    /// Returns the offset after a partition's last stored record, if an open transaction can put
    /// that beyond its [bounds](Bounds::end). The lag is measured to there. Defaults to `None`.
    fn high_watermark<'a>(&'a self, topic: &'a str, at: u32) -> BrokerFuture<'a, Option<u64>> {
        let _ = (topic, at);
        Box::pin(async { Ok(None) })
    }

    /// Returns whether records are known to be removed only from the start of a topic. If one that
    /// was read is then missing elsewhere, the topic counts as replaced. Defaults to `false`.
    fn is_append_only(&self, topic: &str) -> bool {
        let _ = topic;
        false
    }

    /// Reads a partition in order from an offset within its bounds, and then waits for more records.
    ///
    /// The stream must return [`Fetched::End`] when it first has no further record. It may repeat
    /// records, but must fail rather than leave one out, or continue in a topic that was replaced.
    /// It is dropped after an error.
    fn read(
        &self,
        topic: &str,
        partition: u32,
        from: u64,
    ) -> BoxStream<'static, Result<Fetched, BrokerError>>;

    /// Shows the broker's own monitoring tools that a source has handled all records before `next`.
    /// It must not block. Defaults to doing nothing.
    fn report(&self, source: &str, topic: &str, partition: u32, next: u64) {
        let _ = (source, topic, partition, next);
    }

    /// Stores messages durably. A message must not be stored unless all earlier ones with its key
    /// are, even if the call fails or is dropped.
    fn publish<'a>(&'a self, topic: &'a str, messages: Vec<Message>) -> BrokerFuture<'a, ()>;
}

/// Lets an application choose its broker at run time, as an `Arc<dyn Broker>`.
impl<B: Broker + ?Sized> Broker for Arc<B> {
    fn partitions<'a>(&'a self, topic: &'a str) -> BrokerFuture<'a, u32> {
        (**self).partitions(topic)
    }

    fn bounds<'a>(&'a self, topic: &'a str, partition: u32) -> BrokerFuture<'a, Bounds> {
        (**self).bounds(topic, partition)
    }

    fn high_watermark<'a>(&'a self, topic: &'a str, at: u32) -> BrokerFuture<'a, Option<u64>> {
        (**self).high_watermark(topic, at)
    }

    fn is_append_only(&self, topic: &str) -> bool {
        (**self).is_append_only(topic)
    }

    fn read(
        &self,
        topic: &str,
        partition: u32,
        from: u64,
    ) -> BoxStream<'static, Result<Fetched, BrokerError>> {
        (**self).read(topic, partition, from)
    }

    fn report(&self, source: &str, topic: &str, partition: u32, next: u64) {
        (**self).report(source, topic, partition, next);
    }

    fn publish<'a>(&'a self, topic: &'a str, messages: Vec<Message>) -> BrokerFuture<'a, ()> {
        (**self).publish(topic, messages)
    }
}

/// Fails if a request takes too long.
pub(super) async fn in_time<T>(
    request: impl Future<Output = Result<T, BrokerError>>,
) -> Result<T, BrokerError> {
    let silent = || BrokerError::Unavailable(format!("no response within {REQUEST_TIMEOUT:?}"));
    timeout(REQUEST_TIMEOUT, request).await.map_err(|_| silent())?
}

/// The reason why a request to a [`Broker`] failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BrokerError {
    /// The broker cannot be reached, or cannot serve the request now.
    #[error("the broker is unavailable: {0}")]
    Unavailable(String),
    /// The broker has refused the credentials or the request.
    #[error("the broker denies access: {0}")]
    Denied(String),
    /// The topic with this name, or the partition, does not exist.
    #[error("the topic or stream {0:?} does not exist; create it with the broker's own tools")]
    NotFound(String),
    /// The broker will never accept a message or a request, for example because of its size.
    #[error("the broker rejects the request: {0}")]
    Rejected(String),
    /// The next records fail their checksum.
    #[error(
        "the batch of records at offset {offset} is damaged; make an intact replica the leader, or \
         give up its records with `duractor sources seek` to the offset after the batch"
    )]
    Damaged {
        /// The first offset that cannot be read.
        offset: u64,
    },
}

/// The offsets of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The lowest offset that retention has not removed.
    pub first: u64,
    /// The offset after the last one that can be read.
    pub end: u64,
    /// A number that changes if the topic is recreated, if the broker has one.
    pub topic_id: Option<u64>,
}

/// An item of [`Broker::read`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fetched {
    /// The next record. Offsets may have gaps.
    Record(Record),
    /// The partition has no further record before this offset.
    End(u64),
}

/// A record that was read from a broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The partition. A JetStream stream has only partition 0.
    pub partition: u32,
    /// The offset, which JetStream calls the sequence number.
    pub offset: u64,
    /// The key. In JetStream, it is the subject without its first token.
    pub key: Option<Bytes>,
    /// The value, or `None` for a tombstone.
    pub value: Option<Bytes>,
    /// The headers. A name can occur more than once.
    pub headers: Vec<(String, Bytes)>,
    /// The time that the broker has stored with the record, or 0.
    pub timestamp: Timestamp,
}

impl Record {
    /// Returns the key as text.
    ///
    /// # Errors
    ///
    /// Fails if there is no key, or if it is not UTF-8.
    pub fn key_text(&self) -> Result<&str, crate::BoxError> {
        let key = self.key.as_deref().ok_or("the record has no key")?;
        Ok(str::from_utf8(key).map_err(|_| "the record's key is not UTF-8")?)
    }

    /// Returns the last header with this name in any case, if it is UTF-8.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().rfind(|it| it.0.eq_ignore_ascii_case(name))?;
        str::from_utf8(value).ok()
    }

    /// Returns a hash that tells this record from another at its offset. It is stored.
    pub(super) fn hash(&self) -> u64 {
        let parts = [&self.key, &self.value].map(|it| it.as_deref().unwrap_or_default());
        parts.into_iter().fold(self.timestamp.0, |hash, part| xxh3_64_with_seed(part, hash))
    }
}

/// A message for a broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The key. A [`Publisher`](super::Publisher) replaces `None` with the entity's key.
    pub key: Option<Bytes>,
    /// The value, or `None` for a tombstone.
    pub value: Option<Bytes>,
    /// The headers, without the attributes.
    pub headers: Vec<(String, String)>,
    /// The CloudEvents attributes, which each broker turns into headers in its own way.
    pub attributes: Vec<(String, String)>,
    /// The id by which a broker may drop a repeated attempt. A [`Publisher`](super::Publisher) sets
    /// it. Unlike the attribute `id`, it changes when events are published again on purpose.
    pub deduplication_id: Option<String>,
}

impl Message {
    /// Creates a message with this media type, such as `application/protobuf`.
    pub fn new(content_type: &str, value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }.header("content-type", content_type)
    }

    /// Creates a message with a value as JSON.
    ///
    /// # Errors
    ///
    /// Fails if the value has no JSON form.
    pub fn json(value: &impl serde::Serialize) -> Result<Self, serde_json::Error> {
        Ok(Self::new("application/json", serde_json::to_vec(value)?))
    }

    /// Creates a message without a value, which removes its key from a compacted Kafka topic.
    #[must_use]
    pub fn tombstone() -> Self {
        Self::default()
    }

    /// Sets the key. Only the messages of one entity that have the same key stay in order.
    #[must_use]
    pub fn key(self, key: impl Into<Bytes>) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Sets a CloudEvents attribute, such as `type`.
    #[must_use]
    pub fn attribute(mut self, name: &str, value: impl Into<String>) -> Self {
        self.attributes.retain(|(other, _)| other != name);
        self.attributes.push((name.to_owned(), value.into()));
        self
    }
}
