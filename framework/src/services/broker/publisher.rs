//! The sink that publishes a projection's events as CloudEvents.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use duractor_journal::Tenant;

use super::client::{Broker, BrokerError, Message};
use crate::{
    codec::{JsonForm, event::Event},
    entity::{erased_effect::BoxError, event_sourced::EventSourced},
    services::{
        projection::{Batch, ProjectionSpec, Sink, SinkError, Worker},
        query::{
            change::{Action, Change},
            selection::EventQuery,
        },
    },
};

/// The last time that RFC 3339 can express, in milliseconds.
const LAST_TIME: u64 = 253_402_300_799_999;

type Render<V> = dyn Fn(&Change<V>) -> Result<Option<Message>, BoxError> + Send + Sync;

/// Returns a projection, named after the topic, that publishes all events of one kind as
/// [JSON](Publisher::json). Register it with [`NodeBuilder::project`](crate::NodeBuilder::project).
pub fn publish<E: EventSourced>(
    broker: impl Broker,
    topic: &'static str,
) -> ProjectionSpec<E::Event, Publisher<E::Event>> {
    ProjectionSpec::new(topic, EventQuery::of::<E>(), Publisher::json(broker, topic))
}

/// A projection's sink that publishes its changes, at least once and in order for each entity.
///
/// A failure can repeat earlier messages after later ones, so consumers must ignore an `id` that
/// they have seen. A message gets each of these CloudEvents attributes unless it has its own:
///
/// | Attribute | Value |
/// |---|---|
/// | `id` | The entity's key, the sequence number and the time, after the projection's name unless that is the topic. It is the same in every attempt, and after a reset. |
/// | `source` | `/duractor/KIND` |
/// | `type` | `KIND.changed`, `KIND.deleted` or `KIND.erased` |
/// | `subject` | The entity's key, as `TENANT/KEY` in a named tenant or if it has a slash. It is also the message's key. |
/// | `time` | When the event was written |
/// | `sequence` | The event's sequence number in 20 digits. It increases, but has gaps. |
///
/// It also gets the headers `traceparent` and `tracestate` if the event's command had a trace. A
/// tombstone has no attributes, because it is not a CloudEvent.
pub struct Publisher<V> {
    broker: Arc<dyn Broker>,
    topic: String,
    render: Box<Render<V>>,
    has_tombstones: bool,
}

impl<V> Publisher<V> {
    /// Publishes what a function makes of each change. It returns `None` to keep one private. If it
    /// fails, the projection's [failure policy](crate::projection::FailurePolicy) applies.
    pub fn new(
        broker: impl Broker,
        topic: &str,
        render: impl Fn(&Change<V>) -> Result<Option<Message>, BoxError> + Send + Sync + 'static,
    ) -> Self {
        let (broker, render) = (Arc::new(broker), Box::new(render));
        Self { broker, topic: topic.to_owned(), render, has_tombstones: false }
    }

    /// Publishes a [tombstone](Message::tombstone) for each deletion and erasure instead.
    #[must_use]
    pub fn tombstones(self) -> Self {
        Self { has_tombstones: true, ..self }
    }

    /// Returns the message for a change. `part` counts the events that one stored event has become.
    fn message(
        &self,
        change: &Change<V>,
        part: usize,
        worker: &Worker,
    ) -> Result<Option<Message>, BoxError> {
        let rendered = match change.event() {
            None if self.has_tombstones => Some(Message::tombstone()),
            _ => (self.render)(change)?,
        };
        let Some(mut message) = rendered else { return Ok(None) };
        let Change { entity, seq, timestamp, .. } = change;
        let (kind, key) = (entity.kind(), entity.local_key());
        let subject = match entity.tenant().is_some() || key.contains('/') {
            true => format!("{}/{key}", Tenant::of(entity).as_str()),
            false => key.to_owned(),
        };
        message.key.get_or_insert_with(|| subject.clone().into());
        let trace =
            change.metadata.iter().filter(|it| matches!(it.0, "traceparent" | "tracestate"));
        message.headers.extend(trace.map(|(name, value)| (name.to_owned(), value.to_owned())));
        // A restore reuses sequence numbers, so the id has the time too.
        let id = format!("{kind}/{subject}/{}.{part}/{}", seq.0, timestamp.0);
        let (name, lineage) = (worker.name(), worker.lineage().number());
        let (version, resets) = (worker.version(), worker.resets());
        message.deduplication_id = Some(format!("{name}.{lineage}.{version}.{resets}/{id}"));
        if message.value.is_none() {
            return Ok(Some(message));
        }
        let action = match change.action {
            Action::Event(_) => "changed",
            Action::Deleted => "deleted",
            Action::Erased => "erased",
        };
        let time = UNIX_EPOCH + Duration::from_millis(timestamp.0.min(LAST_TIME));
        let attributes = [
            ("specversion", "1.0".to_owned()),
            ("id", if name == self.topic { id } else { format!("{name}:{id}") }),
            ("source", format!("/duractor/{kind}")),
            ("type", format!("{kind}.{action}")),
            ("subject", subject),
            ("time", humantime::format_rfc3339_millis(time).to_string()),
            ("sequence", format!("{:020}", seq.0)),
        ];
        for (name, value) in attributes {
            if !message.attributes.iter().any(|it| it.0 == name) {
                message.attributes.push((name.to_owned(), value));
            }
        }
        Ok(Some(message))
    }
}

impl<V: Event> Publisher<V> {
    /// Publishes each event's fields as JSON, with the type `KIND.EVENT`. A deletion has the value
    /// `{}`, and an erasure is not published.
    pub fn json(broker: impl Broker, topic: &str) -> Self {
        let forms = JsonForm::of_events::<V>().unwrap_or_default();
        Self::new(broker, topic, move |change| match &change.action {
            Action::Event(event) => {
                let name = event.schema().name;
                let missing =
                    || format!("the event {name:?} has no JSON form; use `Publisher::new`");
                let (_, form) = forms.iter().find(|it| it.0 == name).ok_or_else(missing)?;
                let message = Message::json(&form.render_event(event)?)?;
                Ok(Some(message.attribute("type", format!("{}.{name}", change.entity.kind()))))
            }
            Action::Deleted => Ok(Some(Message::new("application/json", "{}"))),
            Action::Erased => Ok(None),
        })
    }
}

impl<V: Send + 'static> Sink<V> for Publisher<V> {
    async fn apply(&self, batch: Batch<V>, worker: &Worker) -> Result<(), SinkError> {
        let mut messages = Vec::with_capacity(batch.changes.len());
        // Replays are published too, because after a restore they include events that never were.
        for stored in batch.changes.chunk_by(|a, b| (a.seq, &a.entity) == (b.seq, &b.entity)) {
            for (part, change) in stored.iter().enumerate() {
                messages.extend(self.message(change, part, worker).map_err(SinkError::Rejected)?);
            }
        }
        drop(batch);
        if messages.is_empty() {
            return Ok(());
        }
        self.broker.publish(&self.topic, messages).await.map_err(|error| match error {
            BrokerError::Rejected(_) => SinkError::rejected(error),
            error => SinkError::unavailable(error),
        })
    }
}
