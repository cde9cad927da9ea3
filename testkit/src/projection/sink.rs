//! The parts of the test kit that run a [`Sink`].

use std::{collections::BTreeMap, marker::PhantomData, ops::Deref};

use duractor::{
    BoxError, Chunk, EventSourced, Projection, Singleton,
    encryption::KeyUsage,
    projection::{Batch, Resume, Sink, SinkError, Worker},
    storage::ShardId,
};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::faulty::{LATE, SharedFaults, attempt};

/// The read model of a [sink under test](super::ProjectionTestKit::of_sink). It dereferences to
/// the application's handle `M`.
pub struct SinkModel<E, M>(pub(super) M, pub(super) PhantomData<E>);

impl<E, M> Deref for SinkModel<E, M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.0
    }
}

/// Names the entity for the test kit, which registers the sink instead of this projection.
impl<E: EventSourced, M: Send + Sync + 'static> Projection for SinkModel<E, M> {
    const NAME: &'static str = "sink";
    type Entity = E;

    async fn project(&self, _: Chunk<E::Event>, _: &Singleton) -> Result<(), BoxError> {
        Err("a `SinkModel` cannot be registered as a projection".into())
    }
}

/// A sink with the faults of a [`FaultyProjection`](super::faulty::FaultyProjection).
pub(super) struct FaultySink<V, S> {
    sink: S,
    faults: SharedFaults,
    /// The batch that each shard's deposed worker has yet to write.
    late: Mutex<BTreeMap<ShardId, (Batch<V>, Worker)>>,
}

impl<V, S> FaultySink<V, S> {
    pub(super) fn new(sink: S, faults: SharedFaults) -> Self {
        Self { sink, faults, late: Mutex::new(BTreeMap::new()) }
    }

    fn note(&self, what: &str, batch: &Batch<V>) {
        let changes = batch.changes.iter().map(|it| format!("{} {}", it.entity, it.seq));
        let changes = changes.collect::<Vec<_>>().join(", ");
        self.faults.lock().note(batch.shard, format!("{what} {changes}"));
    }
}

macro_rules! forward {
    ($($name:ident -> $result:ty;)+) => {$(
        async fn $name(&self, worker: &Worker) -> Result<$result, SinkError> {
            self.sink.$name(worker).await.inspect_err(|error| {
                let text = format!("`{}`: {error}", stringify!($name));
                self.faults.lock().note(worker.shard(), text);
            })
        }
    )+};
}

impl<V: Send + 'static, S: Sink<V>> Sink<V> for FaultySink<V, S> {
    async fn apply(&self, batch: Batch<V>, worker: &Worker) -> Result<(), SinkError> {
        let Batch { shard, after, through, changes, .. } = batch;
        let parts = self.faults.lock().cut((after, through, changes), |it| it.position);
        for (after, through, changes) in parts {
            let batch = Batch::new(shard, after, through, changes);
            let delay = self.faults.lock().delay();
            sleep(delay).await;
            // A local sink's worker has no successor on another node.
            let may_stall = !self.sink.is_local() && !self.late.lock().contains_key(&shard);
            if may_stall && self.faults.lock().chance(0.1) {
                self.note("the worker was deposed before it wrote", &batch);
                self.late.lock().insert(shard, (batch, worker.clone()));
                return Err(SinkError::unavailable("the worker was deposed"));
            }
            self.note("given", &batch);
            let applied = attempt(&self.faults, shard, self.sink.apply(batch, worker)).await;
            applied.map_err(SinkError::unavailable)??;
        }
        let late = self.late.lock().remove(&shard);
        if let Some((batch, deposed)) = late {
            self.note(LATE, &batch);
            // Rejecting the batch is correct, and would end only the deposed worker.
            let _ = self.sink.apply(batch, &deposed).await;
        }
        Ok(())
    }

    forward! {
        resume -> Resume;
        flush -> ();
        reset -> ();
        activate -> ();
        active_version -> Option<u32>;
    }

    fn is_local(&self) -> bool {
        self.sink.is_local()
    }

    fn allows_late_flush(&self) -> bool {
        self.sink.allows_late_flush()
    }

    async fn close(&self) {
        // A worker refers to its node, which owns this sink.
        self.late.lock().clear();
        self.sink.close().await;
    }

    fn key_usage(&self) -> Vec<KeyUsage> {
        self.sink.key_usage()
    }
}
