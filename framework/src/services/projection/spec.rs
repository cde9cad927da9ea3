//! The definition of a projection: its name, its events, its sink and its options.

use super::sink::Sink;
use crate::services::query::selection::EventQuery;

/// What a projection does about an event that it cannot handle.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FailurePolicy {
    /// Retry the event indefinitely. The projection makes no progress in that shard meanwhile.
    #[default]
    Retry,
    /// Move the event to the dead-letter queue, together with the later events of its entity, and
    /// continue with the other entities.
    Park {
        /// How often the event is tried on its own before it is parked. At least 1.
        attempts: u32,
    },
}

/// A projection of a query's events into a sink. Register it on every node with
/// [`NodeBuilder::project`](crate::NodeBuilder::project).
#[must_use = "a projection does not run until it is registered"]
pub struct ProjectionSpec<V, S> {
    pub(super) name: &'static str,
    pub(super) query: EventQuery<V>,
    pub(super) sink: S,
    pub(super) version: u32,
    pub(super) on_failure: FailurePolicy,
    pub(super) allows_missed_events: bool,
}

impl<V: Send + 'static, S: Sink<V>> ProjectionSpec<V, S> {
    /// Creates version 1 of a projection. Its positions are stored under its name, which must be
    /// unique among singletons and projections.
    pub fn new(name: &'static str, query: EventQuery<V>, sink: S) -> Self {
        let on_failure = FailurePolicy::default();
        Self { name, query, sink, version: 1, on_failure, allows_missed_events: false }
    }

    /// Sets the version, which is at least 1. A new version starts from the first event, and takes
    /// over when it has caught up. Keep the previous version registered until then, so that readers
    /// continue to see new events.
    pub fn version(self, version: u32) -> Self {
        Self { version, ..self }
    }

    /// Sets the failure policy. Defaults to [`FailurePolicy::Retry`].
    pub fn on_failure(self, on_failure: FailurePolicy) -> Self {
        Self { on_failure, ..self }
    }

    /// Declares that the read model is of use without the events that were deleted before it could
    /// receive them. By default, a version that lacks such events does not take over from a
    /// registered one, and its sink learns that it [is incomplete](super::Worker::is_incomplete).
    pub fn allow_missed_events(self) -> Self {
        Self { allows_missed_events: true, ..self }
    }

    /// Returns the projection's name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Replaces the sink with one that is made from it, such as a wrapper that measures it.
    pub fn map_sink<T: Sink<V>>(self, map: impl FnOnce(S) -> T) -> ProjectionSpec<V, T> {
        let Self { name, query, sink, version, on_failure, allows_missed_events } = self;
        ProjectionSpec { name, query, sink: map(sink), version, on_failure, allows_missed_events }
    }
}
