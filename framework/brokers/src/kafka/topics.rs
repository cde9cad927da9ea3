//! The settings of topics, which the client may be unable to read.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor::broker::BrokerError;
use parking_lot::Mutex;
use rdkafka::admin::{AdminClient, AdminOptions, ResourceSpecifier};
use tokio::time::Instant;

use super::client::{Detached, Factory, Observer, TIMEOUT, classify};

/// How long a topic's settings are taken to be current.
const MAX_AGE: Duration = Duration::from_secs(3);

/// A topic's settings. Each is `None` if the client cannot read it.
#[derive(Clone, Copy, Default)]
pub(super) struct TopicSettings {
    pub(super) is_compacted: Option<bool>,
    pub(super) max_bytes: Option<usize>,
}

#[derive(Default)]
pub(super) struct Topics {
    admin: Mutex<Option<Arc<Detached<AdminClient<Observer>>>>>,
    known: Mutex<BTreeMap<String, (Instant, TopicSettings)>>,
}

impl Topics {
    /// Returns the settings that were last read.
    pub(super) fn last(&self, topic: &str) -> TopicSettings {
        self.known.lock().get(topic).map(|it| it.1).unwrap_or_default()
    }

    /// Returns settings that are at most a few seconds old.
    pub(super) async fn recent(
        &self,
        factory: &Factory,
        topic: &str,
    ) -> Result<TopicSettings, BrokerError> {
        let known = self.known.lock().get(topic).copied();
        match known.filter(|it| it.0.elapsed() < MAX_AGE) {
            Some((_, settings)) => Ok(settings),
            None => self.read(factory, topic).await,
        }
    }

    pub(super) async fn read(
        &self,
        factory: &Factory,
        topic: &str,
    ) -> Result<TopicSettings, BrokerError> {
        // The admin client has no way to receive a token from the application.
        if factory.tokens.is_some() {
            return Ok(TopicSettings::default());
        }
        let open = self.admin.lock().clone();
        let admin = open.map_or_else(|| factory.create(&[], &[]).map(Arc::new), Ok)?;
        let options = AdminOptions::new().request_timeout(Some(TIMEOUT));
        let described = admin.describe_configs(&[ResourceSpecifier::Topic(topic)], &options).await;
        *self.admin.lock() = described.is_ok().then_some(admin);
        let described = described.map_err(|error| classify(&error, topic))?;
        let get = |name| described.iter().flatten().find_map(|it| it.get(name)?.value.as_ref());
        let settings = TopicSettings {
            is_compacted: get("cleanup.policy").map(|it| it.contains("compact")),
            max_bytes: get("max.message.bytes").and_then(|it| it.parse().ok()),
        };
        self.known.lock().insert(topic.to_owned(), (Instant::now(), settings));
        Ok(settings)
    }
}

/// Returns the error for a source whose topic is compacted.
pub(super) fn compacted(topic: &str) -> BrokerError {
    BrokerError::Rejected(format!(
        "the topic {topic:?} is compacted, which would remove unread records; set its \
         cleanup.policy to delete, or set kafka.allow_compacted if only each key's last record matters"
    ))
}
