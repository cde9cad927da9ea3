//! The client for Apache Kafka.

mod client;
mod cluster;
mod producer;
mod reader;
mod settings;
mod tokens;
mod topics;

use std::{collections::BTreeMap, sync::Arc};

use duractor::{
    BoxError,
    broker::{Bounds, Broker, BrokerError, BrokerFuture, Fetched, Message},
    config::KafkaSection,
};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream, stream::BoxStream};
use rdkafka::consumer::{CommitMode, Consumer};
use tokio::sync::Mutex;

pub use self::tokens::Token;
use self::{
    client::Factory,
    cluster::{Cluster, Purpose},
    producer::Producer,
    reader::Reader,
    tokens::Tokens,
};
use crate::settings::SettingError;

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
pub struct Kafka {
    cluster: Arc<Cluster>,
    producers: Arc<Mutex<BTreeMap<String, Arc<Producer>>>>,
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

    /// Like [`new`](Self::new), with settings of librdkafka that override the configuration.
    ///
    /// Only the settings for connections, security and tuning apply. The others, such as
    /// `isolation.level`, `group.id` and `acks`, could break a guarantee, and are ignored with a
    /// warning.
    ///
    /// # Errors
    ///
    /// Also fails if librdkafka does not accept one of them.
    pub fn with_properties<'a>(
        section: &KafkaSection,
        properties: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, SettingError> {
        Self::create(section, properties, None)
    }

    /// Like [`new`](Self::new), for SASL/OAUTHBEARER with tokens from a function, as Amazon MSK's
    /// IAM access control needs. The function is called again halfway through each token's life.
    ///
    /// # Errors
    ///
    /// Fails like `new`.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::SystemTime;
    /// # async fn sign() -> std::io::Result<(String, SystemTime)> { Ok((String::new(), SystemTime::now())) }
    /// use duractor_brokers::{Kafka, Token};
    ///
    /// # let config = duractor::config::Loader::new().set("kafka.servers", "localhost:9098").load()?;
    /// let kafka = Kafka::with_tokens(&config.kafka, async || {
    ///     let (token, expires) = sign().await?;
    ///     Ok(Token::new(token, expires))
    /// })?;
    /// # Ok::<(), duractor::BoxError>(())
    /// ```
    pub fn with_tokens<F>(
        section: &KafkaSection,
        fetch: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<Self, SettingError>
    where
        F: Future<Output = Result<Token, BoxError>> + Send + 'static,
    {
        Self::create(section, [], Some(Tokens::new(Box::new(move || fetch().boxed()))))
    }

    fn create<'a>(
        section: &KafkaSection,
        properties: impl IntoIterator<Item = (&'a str, &'a str)>,
        tokens: Option<Tokens>,
    ) -> Result<Self, SettingError> {
        // Otherwise OpenSSL frees its state when the process exits, while librdkafka's threads run.
        openssl_sys::init();
        let config = settings::of(section, properties, tokens.is_some())?;
        let factory = Factory { config, tokens: tokens.map(Arc::new) };
        let cluster = Arc::new(Cluster::new(factory, section.allow_compacted));
        Ok(Self { cluster, producers: Arc::default() })
    }

    async fn producer(&self, topic: &str) -> Result<Arc<Producer>, BrokerError> {
        let Cluster { factory, topics, .. } = &*self.cluster;
        factory.renew_token().await?;
        if let Some(producer) = self.producers.lock().await.get(topic) {
            return Ok(producer.clone());
        }
        // This request names the cause if the broker or the topic cannot be used.
        self.cluster.partitions(topic).await?;
        let producer = Producer::new(factory, topic, topics.read(factory, topic).await?.max_bytes)?;
        Ok(self.producers.lock().await.entry(topic.to_owned()).or_insert(producer.into()).clone())
    }
}

impl Broker for Kafka {
    fn partitions<'a>(&'a self, topic: &'a str) -> BrokerFuture<'a, u32> {
        Box::pin(async {
            let Cluster { factory, topics, allows_compacted, .. } = &*self.cluster;
            let count = self.cluster.partitions(topic).await?;
            match topics.recent(factory, topic).await?.is_compacted {
                Some(true) if !allows_compacted => Err(topics::compacted(topic)),
                _ => Ok(count),
            }
        })
    }

    fn bounds<'a>(&'a self, topic: &'a str, partition: u32) -> BrokerFuture<'a, Bounds> {
        Box::pin(self.cluster.bounds(topic, partition))
    }

    fn high_watermark<'a>(&'a self, topic: &'a str, at: u32) -> BrokerFuture<'a, Option<u64>> {
        let offsets = self.cluster.offsets((Purpose::Uncommitted, topic), at);
        Box::pin(async { Ok(Some(offsets.await?.1)) })
    }

    fn is_append_only(&self, topic: &str) -> bool {
        self.cluster.topics.last(topic).is_compacted == Some(false)
    }

    fn read(
        &self,
        topic: &str,
        partition: u32,
        from: u64,
    ) -> BoxStream<'static, Result<Fetched, BrokerError>> {
        let next = async |mut reader: Reader| Ok(Some((reader.next().await?, reader)));
        let opened = stream::iter([Reader::open(self.cluster.clone(), topic, (partition, from))]);
        opened.map_ok(move |reader| stream::try_unfold(reader, next)).try_flatten().boxed()
    }

    fn report(&self, source: &str, topic: &str, partition: u32, next: u64) {
        let monitor = self.cluster.monitor(Purpose::Report(source.to_owned()));
        if let (Ok(monitor), Ok(list)) = (monitor, reader::offsets(topic, partition, next)) {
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
                self.producers.lock().await.retain(|_, it| !Arc::ptr_eq(it, &producer));
            }
            published
        })
    }
}
