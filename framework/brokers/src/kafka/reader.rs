//! Reading one partition, and failing where the client would silently pass records.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;
use duractor::{
    Timestamp,
    broker::{BrokerError, Fetched, Record},
};
use rdkafka::{
    Message as _, Offset, TopicPartitionList,
    consumer::{Consumer, StreamConsumer},
    error::{KafkaError, RDKafkaErrorCode as Code},
    message::{BorrowedMessage, Headers},
};

use super::{
    client::{Detached, Observer, WITH_TOPIC_IDS, classify},
    cluster::Cluster,
    topics::compacted,
};

/// The settings that keep a reader's memory small. The application may change them.
const DEFAULTS: &[(&str, &str)] = &[
    ("max.partition.fetch.bytes", "262144"),
    ("queued.min.messages", "4096"),
    ("queued.max.messages.kbytes", "2048"),
    ("fetch.queue.backoff.ms", "10"),
];
const REQUIRED: &[(&str, &str)] = &[
    ("auto.offset.reset", "error"),
    ("check.crcs", "true"),
    ("enable.auto.commit", "false"),
    ("enable.partition.eof", "true"),
    ("isolation.level", "read_committed"),
    // The client assigns no partition without a group, although it never joins that.
    ("group.id", "duractor.reader"),
    WITH_TOPIC_IDS,
];

/// The consumer of one partition.
pub(super) struct Reader {
    cluster: Arc<Cluster>,
    consumer: Detached<StreamConsumer<Observer>>,
    topic: String,
    /// The id of the topic that the offsets belong to.
    topic_id: Option<u64>,
    next: u64,
}

pub(super) fn offsets(topic: &str, at: u32, offset: u64) -> Result<TopicPartitionList, KafkaError> {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, at as i32, Offset::Offset(offset as i64))?;
    Ok(list)
}

impl Reader {
    /// Starts to read the topic whose bounds were last requested.
    pub(super) fn open(
        cluster: Arc<Cluster>,
        topic: &str,
        (partition, next): (u32, u64),
    ) -> Result<Self, BrokerError> {
        let topic_id = cluster.topic_id(topic)?;
        let consumer: Detached<StreamConsumer<_>> = cluster.factory.create(DEFAULTS, REQUIRED)?;
        let assigned = offsets(topic, partition, next).and_then(|it| consumer.assign(&it));
        assigned.map_err(|error| classify(&error, topic))?;
        Ok(Self { cluster, consumer, topic: topic.to_owned(), topic_id, next })
    }

    pub(super) async fn next(&mut self) -> Result<Fetched, BrokerError> {
        let fetched = self.receive().await?;
        // The client would continue at the same offset of a recreated topic.
        if let Some(id) = self.consumer.context().topic_id(&self.topic)
            && *self.topic_id.get_or_insert(id) != id
        {
            return Err(BrokerError::Unavailable(format!("{:?} was recreated", self.topic)));
        }
        let (offset, next) = match &fetched {
            Fetched::Record(record) => (record.offset, record.offset + 1),
            Fetched::End(end) => (*end, *end),
        };
        if offset > self.next && !self.cluster.allows_compacted {
            self.check_gap(offset).await?;
        }
        self.next = next;
        Ok(fetched)
    }

    async fn receive(&self) -> Result<Fetched, BrokerError> {
        loop {
            let error = match self.consumer.recv().await {
                Ok(message) => return Ok(Fetched::Record(record(&message))),
                Err(KafkaError::PartitionEOF(_)) => return Ok(Fetched::End(self.position())),
                Err(error) => error,
            };
            match error.rdkafka_error_code() {
                // The client reconnects by itself, and detects a new leader that lacks records. It
                // does not detect a whole cluster that returns with older data.
                Some(Code::BrokerTransportFailure | Code::Resolve) => {}
                Some(Code::GroupAuthorizationFailed) => {}
                Some(Code::BadMessage | Code::BadCompression) => {
                    return Err(BrokerError::Damaged { offset: self.position() });
                }
                _ => return self.consumer.context().explain(Err(error), &self.topic),
            }
        }
    }

    /// Fails unless the offsets before `end` can be missing only because of transactions.
    async fn check_gap(&self, end: u64) -> Result<(), BrokerError> {
        let (Cluster { topics, factory, .. }, topic) = (&*self.cluster, &self.topic);
        match topics.recent(factory, topic).await?.is_compacted {
            Some(false) => Ok(()),
            Some(true) => Err(compacted(topic)),
            None => Err(BrokerError::Denied(format!(
                "offsets {} to {} of {topic:?} have no records, which is normal after a \
                 transaction, but a loss if the topic is compacted; {}, and set \
                 kafka.allow_compacted",
                self.next,
                end - 1,
                match factory.tokens {
                    Some(_) => "check its cleanup.policy",
                    None => "grant DescribeConfigs on it, or else check its cleanup.policy",
                }
            ))),
        }
    }

    /// Returns the next offset, which is past the markers of transactions.
    fn position(&self) -> u64 {
        let list = self.consumer.position().ok();
        let offset = list.and_then(|it| it.elements().first()?.offset().to_raw());
        offset.and_then(|it| it.try_into().ok()).unwrap_or(self.next)
    }
}

fn record(message: &BorrowedMessage<'_>) -> Record {
    let mut record = Record::default();
    (record.partition, record.offset) = (message.partition() as u32, message.offset() as u64);
    record.key = message.key().map(Bytes::copy_from_slice);
    record.value = message.payload().map(Bytes::copy_from_slice);
    record.timestamp = Timestamp(message.timestamp().to_millis().unwrap_or(0).max(0) as u64);
    // The client panics on a name that is not UTF-8, so such a header is left out.
    let headers = message.headers().into_iter().flat_map(|all| {
        (0..all.count()).filter_map(|at| catch_unwind(AssertUnwindSafe(|| all.get(at))).ok())
    });
    for header in headers {
        let value = Bytes::copy_from_slice(header.value.unwrap_or_default());
        record.headers.push((header.key.to_owned(), value));
    }
    record
}
