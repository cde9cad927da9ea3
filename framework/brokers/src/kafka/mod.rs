//! The client for Apache Kafka.

mod client;
mod producer;
mod settings;

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;
use duractor::{
    Timestamp,
    broker::{Bounds, Broker, BrokerError, BrokerFuture, Fetched, Message, Record},
    config::KafkaSection,
};
use futures_util::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer, StreamConsumer},
    error::{KafkaError, RDKafkaErrorCode as Code},
    message::{BorrowedMessage, Headers},
};

use self::{
    client::{Detached, LastError, TIMEOUT, classify},
    producer::Producer,
};
use crate::settings::SettingError;

type Monitor = Arc<Detached<BaseConsumer<LastError>>>;

/// The settings that keep a reader's memory small. The application may change them.
const READER_DEFAULTS: &[(&str, &str)] = &[
    ("max.partition.fetch.bytes", "262144"),
    ("queued.min.messages", "4096"),
    ("queued.max.messages.kbytes", "2048"),
    ("fetch.queue.backoff.ms", "10"),
];
/// The settings without which a reader could skip records.
const READER: &[(&str, &str)] = &[
    ("auto.offset.reset", "error"),
    ("enable.auto.commit", "false"),
    ("enable.partition.eof", "true"),
];

/// A [`Broker`] for Apache Kafka. It connects when it is first used, and clones share connections.
///
/// Each partition has a consumer of its own, which reads only committed transactions and joins no
/// group. The positions are committed to the group `duractor.SOURCE`, only so that monitoring tools
/// can show the lag.
///
/// # Examples
///
/// ```
/// use duractor::config::Loader;
/// use duractor_brokers::Kafka;
///
/// let config = Loader::new().set("kafka.servers", "localhost:9092").load()?;
/// let kafka = Kafka::with_properties(&config.kafka, [("compression.type", "zstd")])?;
/// # Ok::<(), duractor::BoxError>(())
/// ```
#[derive(Clone)]
pub struct Kafka(Arc<Shared>);

struct Shared {
    config: ClientConfig,
    /// The clients that ask for metadata or commit a group's positions, by group.
    monitors: Mutex<BTreeMap<Option<String>, Monitor>>,
    producers: tokio::sync::Mutex<BTreeMap<String, Arc<Producer>>>,
}

impl Kafka {
    /// Creates a client from the `[kafka]` section of the configuration.
    ///
    /// # Errors
    ///
    /// Fails if a setting is missing or invalid, or a file that it names cannot be read.
    pub fn new(section: &KafkaSection) -> Result<Self, SettingError> {
        Self::with_properties(section, [])
    }

    /// Like [`new`](Self::new), with settings of librdkafka that override the configuration. Those
    /// on which the guarantees depend, such as `auto.offset.reset` and `acks`, are ignored.
    ///
    /// # Errors
    ///
    /// Also fails if librdkafka does not accept one of them.
    pub fn with_properties<'a>(
        section: &KafkaSection,
        properties: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, SettingError> {
        // Otherwise OpenSSL frees its state when the process exits, while librdkafka's threads run.
        openssl_sys::init();
        let config = settings::of(section, properties)?;
        let (monitors, producers) = Default::default();
        Ok(Self(Arc::new(Shared { config, monitors, producers })))
    }

    fn monitor(&self, source: Option<&str>) -> Result<Monitor, BrokerError> {
        let mut monitors = self.0.monitors.lock();
        let source = source.map(str::to_owned);
        if let Some(monitor) = monitors.get(&source) {
            return Ok(monitor.clone());
        }
        let group = source.as_ref().map(|source| format!("duractor.{source}"));
        let group = group.as_deref().map(|group| ("group.id", group));
        let monitor = Arc::new(client::create(&self.0.config, group.as_slice(), READER)?);
        Ok(monitors.entry(source).or_insert(monitor).clone())
    }

    /// Makes a blocking request about a topic.
    #[allow(clippy::disallowed_methods, reason = "a real broker is never simulated")]
    async fn request<T: Send + 'static>(
        &self,
        topic: &str,
        request: impl FnOnce(&BaseConsumer<LastError>, &str) -> Result<T, KafkaError> + Send + 'static,
    ) -> Result<T, BrokerError> {
        let (monitor, topic) = (self.monitor(None)?, topic.to_owned());
        let answered = tokio::task::spawn_blocking(move || {
            let result = request(&monitor, &topic);
            client::drain(&monitor);
            monitor.context().explain(result, &topic)
        });
        answered.await.map_err(|error| BrokerError::Unavailable(error.to_string()))?
    }

    fn open(&self, topic: &str, partition: u32, from: u64) -> Result<Reader, BrokerError> {
        // The client assigns no partition without a group, although it never joins that.
        let defaults = [READER_DEFAULTS, &[("group.id", "duractor.reader")]].concat();
        let consumer: Detached<StreamConsumer<_>> =
            client::create(&self.0.config, &defaults, READER)?;
        let assigned = offsets(topic, partition, from).and_then(|it| consumer.assign(&it));
        assigned.map_err(|error| classify(&error, topic))?;
        Ok(Reader { consumer, topic: topic.to_owned(), from })
    }

    async fn producer(&self, topic: &str) -> Result<Arc<Producer>, BrokerError> {
        if let Some(producer) = self.0.producers.lock().await.get(topic) {
            return Ok(producer.clone());
        }
        // This request names the cause if the broker or the topic cannot be used.
        self.partitions(topic).await?;
        let producer = Arc::new(Producer::new(&self.0.config, topic).await?);
        Ok(self.0.producers.lock().await.entry(topic.to_owned()).or_insert(producer).clone())
    }
}

fn offsets(topic: &str, partition: u32, offset: u64) -> Result<TopicPartitionList, KafkaError> {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, partition as i32, Offset::Offset(offset as i64))?;
    Ok(list)
}

impl Broker for Kafka {
    fn partitions<'a>(&'a self, topic: &'a str) -> BrokerFuture<'a, u32> {
        Box::pin(self.request(topic, |client, topic| {
            let metadata = client.fetch_metadata(Some(topic), TIMEOUT)?;
            let found = metadata.topics().first();
            match found.and_then(|it| it.error()) {
                Some(code) => Err(KafkaError::MetadataFetch(code.into())),
                None => Ok(found.map_or(0, |it| it.partitions().len() as u32)),
            }
        }))
    }

    fn bounds<'a>(&'a self, topic: &'a str, partition: u32) -> BrokerFuture<'a, Bounds> {
        let bounds = self.request(topic, move |client, topic| {
            let (first, end) = client.fetch_watermarks(topic, partition as i32, TIMEOUT)?;
            let known = u64::try_from(first).ok().zip(u64::try_from(end).ok());
            let (first, end) = known.ok_or(KafkaError::MetadataFetch(Code::OffsetNotAvailable))?;
            // The client has no safe call for a topic's id.
            Ok(Bounds { first, end, topic_id: None })
        });
        Box::pin(async move {
            match bounds.await {
                Err(BrokerError::NotFound(_)) if partition < self.partitions(topic).await? => {
                    Err(BrokerError::Unavailable(format!("partition {partition} has no leader")))
                }
                bounds => bounds,
            }
        })
    }

    fn read(
        &self,
        topic: &str,
        partition: u32,
        from: u64,
    ) -> BoxStream<'static, Result<Fetched, BrokerError>> {
        let next = async |reader: Reader| Ok(Some((reader.next().await?, reader)));
        let opened = stream::iter([self.open(topic, partition, from)]);
        opened.map_ok(move |reader| stream::try_unfold(reader, next)).try_flatten().boxed()
    }

    fn report(&self, source: &str, topic: &str, partition: u32, next: u64) {
        if let (Ok(monitor), Ok(list)) =
            (self.monitor(Some(source)), offsets(topic, partition, next))
        {
            let _ = monitor.commit(&list, CommitMode::Async);
            client::drain(&monitor);
        }
    }

    fn publish<'a>(&'a self, topic: &'a str, messages: Vec<Message>) -> BrokerFuture<'a, ()> {
        Box::pin(async move {
            let producer = self.producer(topic).await?;
            let published = producer.publish(messages).await;
            // The producer's error may be fatal, or the topic's limit may have changed.
            if published.is_err() {
                self.0.producers.lock().await.retain(|_, it| !Arc::ptr_eq(it, &producer));
            }
            published
        })
    }
}

/// The consumer of one partition.
struct Reader {
    consumer: Detached<StreamConsumer<LastError>>,
    topic: String,
    from: u64,
}

impl Reader {
    async fn next(&self) -> Result<Fetched, BrokerError> {
        loop {
            let error = match self.consumer.recv().await {
                Ok(message) => return Ok(Fetched::Record(record(&message))),
                Err(KafkaError::PartitionEOF(_)) => return Ok(Fetched::End(self.position())),
                Err(error) => error,
            };
            // The client reconnects by itself, and the requests for the bounds report an outage.
            let code = error.rdkafka_error_code();
            if !matches!(
                code,
                Some(Code::BrokerTransportFailure | Code::AllBrokersDown | Code::Resolve)
            ) {
                return Err(classify(&error, &self.topic));
            }
        }
    }

    /// Returns the next offset, which is past the markers of transactions.
    fn position(&self) -> u64 {
        let list = self.consumer.position().ok();
        let offset = list.and_then(|it| it.elements().first()?.offset().to_raw());
        offset.and_then(|it| it.try_into().ok()).unwrap_or(self.from)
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
