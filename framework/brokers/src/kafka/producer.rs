//! Publishing to one topic, without letting a message pass one that has failed.

use std::time::Duration;

use duractor::broker::{BrokerError, Message};
use futures_util::future::try_join_all;
use rdkafka::{
    error::KafkaError,
    message::{Header, OwnedHeaders},
    producer::{FutureProducer, FutureRecord},
};
use tokio::time::timeout;

use super::client::{Detached, Factory, Observer, classify};

/// The time limit for the acknowledgements of one call.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);
/// The default limit of librdkafka, which is just below Kafka's.
const DEFAULT_MAX_BYTES: usize = 1_000_000;
/// Upper bounds for the bytes that Kafka adds to a batch of one message, and to each header.
const OVERHEAD: usize = 128;
const HEADER_OVERHEAD: usize = 8;

pub(super) struct Producer {
    client: Detached<FutureProducer<Observer>>,
    topic: String,
    max_bytes: usize,
}

impl Producer {
    /// Creates a producer, given the topic's `max.message.bytes` if that is known.
    pub(super) fn new(
        factory: &Factory,
        topic: &str,
        topic_limit: Option<usize>,
    ) -> Result<Self, BrokerError> {
        // Kafka stores the next message for a key after one that is too large, even with
        // idempotence. Neither a message nor a batch may therefore exceed the topic's limit.
        let own = factory.config.get("message.max.bytes").and_then(|it| it.parse().ok());
        let limits = [own, topic_limit];
        let max_bytes = limits.into_iter().flatten().min().unwrap_or(DEFAULT_MAX_BYTES);
        let message_bytes = max_bytes.clamp(1_000, 1_000_000_000).to_string();
        let batch_bytes =
            max_bytes.saturating_sub(OVERHEAD).clamp(1, DEFAULT_MAX_BYTES).to_string();
        let required = [
            ("acks", "all"),
            ("enable.idempotence", "true"),
            // The producer stops at a batch that fails, and a message never expires on its own.
            ("enable.gapless.guarantee", "true"),
            ("message.timeout.ms", "0"),
            ("message.max.bytes", &message_bytes),
            ("batch.size", &batch_bytes),
        ];
        // Java's producer chooses the same partitions. A call waits for its messages, so they need
        // no time to accumulate.
        let defaults = [("partitioner", "murmur2_random"), ("linger.ms", "1")];
        let client = factory.create(&defaults, &required)?;
        Ok(Self { client, topic: topic.to_owned(), max_bytes })
    }

    pub(super) async fn publish(&self, messages: Vec<Message>) -> Result<(), BrokerError> {
        let mut deliveries = Vec::with_capacity(messages.len());
        for message in &messages {
            let delivery = self.client.send_result(self.record(message)?);
            let delivery = delivery.map_err(|(error, _)| classify(&error, &self.topic))?;
            deliveries.push(async {
                delivery.await.map_err(|_| KafkaError::Canceled)?.map_err(|(error, _)| error)
            });
        }
        let silent =
            |_| BrokerError::Unavailable(format!("no acknowledgement within {PUBLISH_TIMEOUT:?}"));
        let delivered = timeout(PUBLISH_TIMEOUT, try_join_all(deliveries)).await.map_err(silent)?;
        delivered.map(drop).map_err(|error| classify(&error, &self.topic))
    }

    fn record<'a>(
        &'a self,
        message: &'a Message,
    ) -> Result<FutureRecord<'a, [u8], [u8]>, BrokerError> {
        let (key, payload) = (message.key.as_deref(), message.value.as_deref());
        let mut bytes = OVERHEAD + key.map_or(0, <[u8]>::len) + payload.map_or(0, <[u8]>::len);
        let mut headers = OwnedHeaders::new();
        let attributes = message.attributes.iter().map(|(name, it)| (format!("ce_{name}"), it));
        for (name, value) in
            message.headers.iter().map(|it| (it.0.clone(), &it.1)).chain(attributes)
        {
            bytes += HEADER_OVERHEAD + name.len() + value.len();
            headers = headers.insert(Header { key: &name, value: Some(value) });
        }
        if bytes > self.max_bytes {
            let (topic, limit) = (&self.topic, self.max_bytes);
            return Err(BrokerError::Rejected(format!(
                "a message has {bytes} bytes, but max.message.bytes of {topic:?} allows {limit}"
            )));
        }
        Ok(FutureRecord { key, payload, ..FutureRecord::to(&self.topic).headers(headers) })
    }
}
