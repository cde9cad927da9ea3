//! Creating and dropping librdkafka's clients, and explaining their errors.

use std::{ops::Deref, time::Duration};

use duractor::broker::BrokerError;
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, ClientContext,
    config::{FromClientConfigAndContext, RDKafkaLogLevel},
    consumer::{BaseConsumer, ConsumerContext},
    error::{KafkaError, RDKafkaErrorCode as Code},
};

/// The time limit for a request, which is below that of the caller.
pub(super) const TIMEOUT: Duration = Duration::from_secs(4);

/// Creates a client with the application's settings between `defaults` and `required`.
pub(super) fn create<T>(
    config: &ClientConfig,
    defaults: &[(&str, &str)],
    required: &[(&str, &str)],
) -> Result<Detached<T>, BrokerError>
where
    T: FromClientConfigAndContext<LastError> + Send + Sync + 'static,
{
    let mut config = config.clone();
    let missing: Vec<_> = defaults.iter().filter(|it| config.get(it.0).is_none()).collect();
    for (name, value) in missing.into_iter().chain(required) {
        config.set(*name, *value);
    }
    // The callers report errors once, whereas the client logs each attempt. The property applies
    // while the client is created.
    let (level, number) = match config.get("debug") {
        Some(_) => (RDKafkaLogLevel::Debug, "7"),
        None => (RDKafkaLogLevel::Critical, "2"),
    };
    config.set_log_level(level).set("log_level", number);
    match config.create_with_context(LastError::default()) {
        Ok(client) => Ok(Detached(Some(client))),
        Err(KafkaError::ClientCreation(reason)) => Err(BrokerError::Unavailable(reason)),
        // The other errors quote a value, which may be secret.
        Err(_) => Err(BrokerError::Unavailable("librdkafka rejects a setting".to_owned())),
    }
}

/// Takes the events that a client has queued, so that they reach its context.
pub(super) fn drain(client: &BaseConsumer<LastError>) {
    // A poll also returns nothing after an event that it has consumed.
    for _ in 0..16 {
        let _ = client.poll(Duration::ZERO);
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

/// The last error of a client's connections. A request that fails because of it only times out.
#[derive(Default)]
pub(super) struct LastError(Mutex<Option<BrokerError>>);

impl LastError {
    /// Converts the result of a request.
    pub(super) fn explain<T>(
        &self,
        result: Result<T, KafkaError>,
        topic: &str,
    ) -> Result<T, BrokerError> {
        let mut last = self.0.lock();
        last.take_if(|_| result.is_ok());
        result.map_err(|error| match classify(&error, topic) {
            error @ BrokerError::Unavailable(_) => last.clone().unwrap_or(error),
            error => error,
        })
    }
}

impl ClientContext for LastError {
    fn error(&self, error: KafkaError, reason: &str) {
        // The rest gives times and counts, which would make each error look new.
        let reason = reason.split(" (after ").next().unwrap_or(reason).to_owned();
        *self.0.lock() = match error.rdkafka_error_code() {
            Some(Code::AllBrokersDown) => return,
            Some(Code::Authentication) => Some(BrokerError::Denied(reason)),
            _ => Some(BrokerError::Unavailable(reason)),
        };
    }
}

impl ConsumerContext for LastError {}

pub(super) fn classify(error: &KafkaError, topic: &str) -> BrokerError {
    match error.rdkafka_error_code() {
        Some(Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownPartition) => {
            BrokerError::NotFound(topic.to_owned())
        }
        Some(
            code @ (Code::Authentication
            | Code::TopicAuthorizationFailed
            | Code::ClusterAuthorizationFailed),
        ) => BrokerError::Denied(code.to_string()),
        Some(
            code @ (Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidRecord),
        ) => BrokerError::Rejected(code.to_string()),
        _ => BrokerError::Unavailable(error.to_string()),
    }
}
