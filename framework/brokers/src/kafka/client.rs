//! Creating and dropping librdkafka's clients, and observing their events.

use std::{
    collections::BTreeMap,
    error::Error,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor::broker::BrokerError;
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, ClientContext,
    client::{DefaultClientContext, OAuthToken},
    config::{FromClientConfigAndContext, RDKafkaLogLevel},
    consumer::{BaseConsumer, ConsumerContext},
    error::{KafkaError, RDKafkaErrorCode as Code},
};
use xxhash_rust::xxh3::xxh3_64;

use super::tokens::Tokens;

/// The time limit for a request, which is below that of the caller.
pub(super) const TIMEOUT: Duration = Duration::from_secs(4);
/// The setting that makes a client learn [the ids of its topics](Observer::topic_id).
pub(super) const WITH_TOPIC_IDS: (&str, &str) = ("debug", "topic");

/// What all clients of a cluster are created from.
pub(super) struct Factory {
    pub(super) config: ClientConfig,
    pub(super) tokens: Option<Arc<Tokens>>,
}

impl Factory {
    /// Creates a client with the application's settings between `defaults` and `required`.
    pub(super) fn create<T>(
        &self,
        defaults: &[(&str, &str)],
        required: &[(&str, &str)],
    ) -> Result<Detached<T>, BrokerError>
    where
        T: FromClientConfigAndContext<Observer> + Send + Sync + 'static,
    {
        let mut config = self.config.clone();
        let missing = defaults.iter().filter(|it| self.config.get(it.0).is_none());
        for (name, value) in missing.chain(required) {
            config.set(*name, *value);
        }
        let debug = self.config.get("debug").filter(|it| !it.is_empty());
        if let Some(debug) = debug {
            config.set("debug", format!("{debug},{}", WITH_TOPIC_IDS.1));
        }
        // The callers report errors once, whereas the client logs each attempt. The property
        // applies while the client is created.
        let (level, number) = match config.get("debug") {
            Some(_) => (RDKafkaLogLevel::Debug, "7"),
            None => (RDKafkaLogLevel::Critical, "2"),
        };
        config.set_log_level(level).set("log_level", number);
        let (tokens, logs_all) = (self.tokens.clone(), debug.is_some());
        match config.create_with_context(Observer { tokens, logs_all, ..Observer::default() }) {
            Ok(client) => Ok(Detached(Some(client))),
            Err(KafkaError::ClientCreation(reason)) => Err(BrokerError::Unavailable(reason)),
            // The other errors quote a value, which may be secret.
            Err(_) => Err(BrokerError::Unavailable("librdkafka rejects a setting".to_owned())),
        }
    }

    /// Makes sure that the clients find a valid token, if they need one.
    pub(super) async fn renew_token(&self) -> Result<(), BrokerError> {
        let Some(tokens) = &self.tokens else { return Ok(()) };
        tokens.renew().await
    }
}

/// Takes the events that a client has queued, so that they reach its observer in order.
pub(super) fn drain(client: &BaseConsumer<Observer>) {
    let Observer { draining, events, .. } = &**rdkafka::consumer::Consumer::context(client);
    let (_turn, mut idle) = (draining.lock(), 0);
    // A poll also returns nothing after an event that it has consumed.
    while idle < 4 {
        let before = events.load(Relaxed);
        let _ = client.poll(Duration::ZERO);
        idle = if events.load(Relaxed) == before { idle + 1 } else { 0 };
    }
}

/// A client that is dropped on another thread, because that waits for the broker.
pub(super) struct Detached<T: Send + Sync + 'static>(Option<T>);

impl<T: Send + Sync + 'static> Deref for Detached<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only `drop` takes the client")
    }
}

impl<T: Send + Sync + 'static> Drop for Detached<T> {
    fn drop(&mut self) {
        let client = self.0.take();
        let _ = std::thread::Builder::new().name("kafka-close".into()).spawn(move || drop(client));
    }
}

/// The receiver of a client's events.
#[derive(Default)]
pub(super) struct Observer {
    /// The last error of the connections. A request that fails because of it only times out.
    last_error: Mutex<Option<BrokerError>>,
    topic_ids: Mutex<BTreeMap<String, u64>>,
    tokens: Option<Arc<Tokens>>,
    /// Whether the application has asked for the client's debug messages.
    logs_all: bool,
    events: AtomicU64,
    draining: Mutex<()>,
}

impl Observer {
    /// Converts the result of a request.
    pub(super) fn explain<T>(
        &self,
        result: Result<T, KafkaError>,
        topic: &str,
    ) -> Result<T, BrokerError> {
        let mut last = self.last_error.lock();
        last.take_if(|_| result.is_ok());
        result.map_err(|error| match classify(&error, topic) {
            error @ BrokerError::Unavailable(_) => last.clone().unwrap_or(error),
            error => error,
        })
    }

    /// Returns a hash of the id that a topic had at the last event. The hash is stored.
    ///
    /// The client has no safe call for the id, but logs it whenever it learns a new one. A consumer
    /// receives that message before any record of the new topic.
    pub(super) fn topic_id(&self, topic: &str) -> Option<u64> {
        self.topic_ids.lock().get(topic).copied()
    }
}

impl ClientContext for Observer {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.events.fetch_add(1, Relaxed);
        if let Some((topic, ids)) = message.split_once(" changed id from ")
            && let Some((topic, id)) = topic.rsplit(' ').next().zip(ids.rsplit(' ').next())
        {
            self.topic_ids.lock().insert(topic.to_owned(), xxh3_64(id.as_bytes()));
        }
        if self.logs_all || level as i32 <= RDKafkaLogLevel::Critical as i32 {
            DefaultClientContext.log(level, facility, message);
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.events.fetch_add(1, Relaxed);
        // The rest gives times and counts, which would make each error look new.
        let reason = reason.split(" (after ").next().unwrap_or(reason).to_owned();
        *self.last_error.lock() = match error.rdkafka_error_code() {
            Some(Code::AllBrokersDown | Code::GroupAuthorizationFailed) => return,
            Some(Code::Authentication) => Some(BrokerError::Denied(reason)),
            _ => Some(BrokerError::Unavailable(reason)),
        };
    }

    fn generate_oauth_token(&self, _: Option<&str>) -> Result<OAuthToken, Box<dyn Error>> {
        let missing = "set sasl.oauthbearer.method=oidc, or use `Kafka::with_tokens`";
        Ok(self.tokens.as_ref().and_then(|it| it.current()).ok_or(missing)?)
    }
}

impl ConsumerContext for Observer {}

pub(super) fn classify(error: &KafkaError, topic: &str) -> BrokerError {
    match error.rdkafka_error_code() {
        Some(Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownPartition) => {
            BrokerError::NotFound(topic.to_owned())
        }
        Some(Code::TopicAuthorizationFailed) => BrokerError::Denied(format!(
            "a source needs the right Read on the topic {topic:?}, and a publisher needs Write"
        )),
        Some(code @ (Code::Authentication | Code::ClusterAuthorizationFailed)) => {
            BrokerError::Denied(code.to_string())
        }
        Some(
            code @ (Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidRecord),
        ) => BrokerError::Rejected(code.to_string()),
        _ => BrokerError::Unavailable(error.to_string()),
    }
}
