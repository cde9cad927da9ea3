//! The adapter that runs a [`Projection`] as a [`Sink`].

use super::{
    api::{Chunk, Committed, Deletion, Projection, Resume},
    sink::{Batch, Sink, SinkError, Worker},
};
use crate::{
    entity::event_sourced::EventSourced,
    services::query::change::{Action, Change},
};

type EventOf<P> = <<P as Projection>::Entity as EventSourced>::Event;

/// A sink that needs each deletion and erasure in a batch of its own.
pub(super) struct Chunked<P>(pub(super) P);

impl<P: Projection> Sink<EventOf<P>> for Chunked<P> {
    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        self.0.resume(&worker.singleton).await.map_err(SinkError::Unavailable)
    }

    async fn apply(&self, batch: Batch<EventOf<P>>, worker: &Worker) -> Result<(), SinkError> {
        let Batch { shard, after, through, changes } = batch;
        let worker = &worker.singleton;
        let described = changes.iter().filter(|change| !change.metadata.is_empty());
        worker.set_event_metadata(described.map(|it| (it.position, it.metadata.clone())).collect());
        let mut events = Vec::with_capacity(changes.len());
        for Change { entity, seq, position, timestamp, tags, action, .. } in changes {
            let key = entity.key().to_owned();
            match action {
                Action::Event(event) => {
                    events.push(Committed { key, seq, position, timestamp, tags, event });
                }
                Action::Deleted => {
                    let deletion = Deletion { shard, after, through, key, seq, timestamp };
                    return self.0.deleted(deletion, worker).await.map_err(SinkError::Rejected);
                }
                Action::Erased => {
                    let deletion = Deletion { shard, after, through: after, key, seq, timestamp };
                    self.0.erased(deletion, worker).await.map_err(SinkError::Rejected)?;
                }
            }
        }
        let chunk = Chunk { shard, after, through, events };
        self.0.project(chunk, worker).await.map_err(SinkError::Rejected)
    }

    async fn reset(&self, worker: &Worker) -> Result<(), SinkError> {
        self.0.reset(&worker.singleton).await.map_err(SinkError::Unavailable)
    }
}
