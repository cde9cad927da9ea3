//! The clients that all readers and producers of a cluster share, and their requests.

use std::{collections::BTreeMap, sync::Arc};

use duractor::broker::{Bounds, BrokerError};
use parking_lot::Mutex;
use rdkafka::{
    consumer::{BaseConsumer, Consumer},
    error::{KafkaError, RDKafkaErrorCode as Code},
};

use super::{
    client::{self, Detached, Factory, Observer, TIMEOUT, WITH_TOPIC_IDS, classify},
    topics::Topics,
};

type Monitor = BaseConsumer<Observer>;

/// The purpose of a client that reads no records.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    /// Asking for topics, and for the offsets before any open transaction.
    Committed,
    /// Asking for the offsets of all stored records.
    Uncommitted,
    /// Committing the positions of the source with this name.
    Report(String),
}

pub(super) struct Cluster {
    pub(super) factory: Factory,
    pub(super) topics: Topics,
    pub(super) allows_compacted: bool,
    monitors: Mutex<BTreeMap<Purpose, Arc<Detached<Monitor>>>>,
}

impl Cluster {
    pub(super) fn new(factory: Factory, allows_compacted: bool) -> Self {
        Self { factory, allows_compacted, topics: Topics::default(), monitors: Mutex::default() }
    }

    pub(super) fn monitor(&self, purpose: Purpose) -> Result<Arc<Detached<Monitor>>, BrokerError> {
        let mut monitors = self.monitors.lock();
        if let Some(monitor) = monitors.get(&purpose) {
            return Ok(monitor.clone());
        }
        let create = |required: &[_]| self.factory.create(&[], required);
        let monitor = match &purpose {
            Purpose::Committed => create(&[("isolation.level", "read_committed"), WITH_TOPIC_IDS]),
            Purpose::Uncommitted => create(&[("isolation.level", "read_uncommitted")]),
            Purpose::Report(source) => self.factory.create(
                &[],
                &[("group.id", &format!("duractor.{source}")), ("enable.auto.commit", "false")],
            ),
        };
        Ok(monitors.entry(purpose).or_insert(Arc::new(monitor?)).clone())
    }

    /// Makes a blocking request about a topic.
    #[allow(clippy::disallowed_methods, reason = "a real broker is never simulated")]
    async fn request<T: Send + 'static>(
        &self,
        (purpose, topic): (Purpose, &str),
        request: impl FnOnce(&Monitor, &str) -> Result<T, KafkaError> + Send + 'static,
    ) -> Result<T, BrokerError> {
        self.factory.renew_token().await?;
        let (monitor, topic) = (self.monitor(purpose)?, topic.to_owned());
        let answered = tokio::task::spawn_blocking(move || {
            // The client may be waiting for a token.
            client::drain(&monitor);
            let result = request(&monitor, &topic);
            client::drain(&monitor);
            monitor.context().explain(result, &topic)
        });
        answered.await.map_err(|error| BrokerError::Unavailable(error.to_string()))?
    }

    /// Returns the number of a topic's partitions, and updates [its id](Self::topic_id).
    pub(super) async fn partitions(&self, topic: &str) -> Result<u32, BrokerError> {
        let count = |client: &Monitor, topic: &str| {
            let metadata = client.fetch_metadata(Some(topic), TIMEOUT)?;
            let found = metadata.topics().first();
            match found.and_then(|it| it.error()) {
                Some(code) => Err(KafkaError::MetadataFetch(code.into())),
                None => Ok(found.map_or(0, |it| it.partitions().len() as u32)),
            }
        };
        self.request((Purpose::Committed, topic), count).await
    }

    /// Returns the id that a topic had at the last request for its partitions.
    pub(super) fn topic_id(&self, topic: &str) -> Result<Option<u64>, BrokerError> {
        Ok(self.monitor(Purpose::Committed)?.context().topic_id(topic))
    }

    pub(super) async fn bounds(&self, topic: &str, partition: u32) -> Result<Bounds, BrokerError> {
        if partition >= self.partitions(topic).await? {
            return Err(BrokerError::NotFound(topic.to_owned()));
        }
        let topic_id = self.topic_id(topic)?;
        let (first, end) = self.offsets((Purpose::Committed, topic), partition).await?;
        Ok(Bounds { first, end, topic_id })
    }

    /// Returns the first offset and the end of a partition that exists.
    pub(super) async fn offsets(
        &self,
        of: (Purpose, &str),
        partition: u32,
    ) -> Result<(u64, u64), BrokerError> {
        let offsets = self.request(of, move |client, topic| {
            let fetch = || client.fetch_watermarks(topic, partition as i32, TIMEOUT);
            let (first, end) = fetch().or_else(|error| match classify(&error, topic) {
                // The client looks for the partition only in its cache.
                BrokerError::NotFound(_) => {
                    client.fetch_metadata(Some(topic), TIMEOUT).and_then(|_| fetch())
                }
                _ => Err(error),
            })?;
            let known = u64::try_from(first).ok().zip(u64::try_from(end).ok());
            known.ok_or(KafkaError::MetadataFetch(Code::OffsetNotAvailable))
        });
        offsets.await.map_err(|error| match error {
            BrokerError::NotFound(_) => {
                BrokerError::Unavailable(format!("partition {partition} has no leader"))
            }
            error => error,
        })
    }
}
