//! A projection with its types erased, so that the workers are compiled once.

use std::{collections::BTreeSet, panic::AssertUnwindSafe, sync::Arc};

use duractor_journal::{
    EntityId, EventRecord, Position, Seq, encryption::KeyUsage, follow::Filter,
};
use futures_util::{FutureExt, future::BoxFuture};

use super::{
    api::{Projection, Resume},
    chunked::Chunked,
    sink::{Batch, Sink, SinkError, Worker},
    spec::{FailurePolicy, ProjectionSpec},
    tables::SinkTable,
};
use crate::{
    codec::{
        Shape,
        catalog::{Declared, Key, NO_KIND, Role, Subject},
        declare::declared,
        escape::has_ignorable,
    },
    entity::{erased_effect::panic_text, metadata::Metadata},
    runtime::readers::Reader,
    services::{
        erasure_notice as notice,
        query::{
            change::{Action, Change},
            selection::EventQuery,
        },
    },
};

/// The sequence number of an erasure. It is above every event's, and fits a signed SQL column.
const ERASED_SEQ: Seq = Seq(u64::MAX >> 1);

/// One version of a projection.
pub(crate) struct Plan {
    pub(crate) reader: Reader,
    pub(super) on_failure: FailurePolicy,
    pub(super) allows_missed_events: bool,
    /// Whether each deletion and erasure needs a batch of its own.
    pub(super) is_chunked: bool,
    pub(super) allows_late_flush: bool,
    /// The versions of events that this release knows, and whether any of them is not the first.
    pub(super) events: BTreeSet<Key>,
    pub(super) has_added_fields: bool,
    pub(super) sink: Box<dyn DynSink>,
}

impl Plan {
    pub(crate) fn new<V: Send + 'static, S: Sink<V>>(spec: ProjectionSpec<V, S>) -> Self {
        let name = spec.name;
        let version = spec.version;
        let is_local = spec.sink.is_local();
        let kinds = spec.query.kinds.iter().map(|kind| kind.name).collect();
        let mut filter = spec.query.filter();
        filter.always.push(notice::EVENT.to_owned());
        let reader = Reader { name, version, kinds, filter, is_local, cannot_rebuild: false };
        let shapes = spec.query.kinds.iter().flat_map(|kind| (kind.shapes)());
        let events: BTreeSet<_> = shapes.map(|shape| shape.key).collect();
        let is_later = |key: &Key| matches!(key.subject, Subject::Event { version: 2.., .. });
        Self {
            has_added_fields: events.iter().any(is_later),
            events,
            reader,
            on_failure: spec.on_failure,
            allows_missed_events: spec.allows_missed_events,
            is_chunked: false,
            allows_late_flush: spec.sink.allows_late_flush(),
            sink: Box::new(spec),
        }
    }

    /// Returns whether this release reads past some of an event's fields.
    pub(super) fn ignores_fields(&self, EventRecord { entity, event, .. }: &EventRecord) -> bool {
        let key = || {
            let subject =
                Subject::Event { name: event.name.to_string(), version: event.schema_version };
            Key { kind: entity.kind().to_owned(), subject }
        };
        has_ignorable(&event.payload) && !self.events.contains(&key())
    }

    /// Describes the events that the query selects. Its times are left out, because they may be
    /// relative to the node's start.
    pub(super) fn shape(&self) -> Declared {
        let Filter { kinds, tags, entity, key, key_prefix, tenant, .. } = &self.reader.filter;
        let mut labels = BTreeSet::from_iter(kinds.iter().map(|kind| format!("kind {kind}")));
        labels.extend(tags.iter().map(|tag| format!("tag {tag}")));
        labels.extend(entity.iter().map(|entity| format!("entity {entity}")));
        labels.extend(key.iter().map(|key| format!("key {key}")));
        labels.extend((!key_prefix.is_empty()).then(|| format!("prefix {key_prefix}")));
        let tenant = serde_json::to_string(tenant).ok().filter(|_| *tenant != Default::default());
        labels.extend(tenant.map(|tenant| format!("tenant {tenant}")));
        let Reader { name, version, .. } = self.reader;
        let subject = Subject::Projection { name: name.to_owned(), version };
        declared(NO_KIND, subject, Shape::labelled(&labels), Role::Payload)
    }

    pub(crate) fn of<P: Projection>(projection: P) -> Self {
        let query = EventQuery::of::<P::Entity>();
        let spec = ProjectionSpec::new(P::NAME, query, Chunked(projection));
        Self { is_chunked: true, ..Self::new(spec) }
    }
}

/// A selected record.
pub(super) struct Item {
    pub(super) record: EventRecord,
    /// The entity whose erasure the record announces.
    pub(super) erased: Option<EntityId>,
}

/// The records of a batch.
pub(super) struct RawBatch<'a> {
    pub(super) after: Position,
    pub(super) through: Position,
    pub(super) items: &'a [&'a Item],
    /// Whether some version has handled each item.
    pub(super) replays: Vec<bool>,
    /// Whether another member may have written events that this release cannot decode.
    pub(super) is_upgrading: bool,
}

type Call<'a, T> = BoxFuture<'a, Result<T, SinkError>>;

/// A [`Sink`] with its query.
pub(super) trait DynSink: Send + Sync {
    fn select(&self, record: EventRecord) -> Option<Item>;
    fn resume<'a>(&'a self, worker: &'a Worker) -> Call<'a, Resume>;
    /// Decodes and applies a batch. A panic rejects it.
    fn apply<'a>(&'a self, batch: RawBatch<'a>, worker: &'a Worker) -> Call<'a, ()>;
    fn flush<'a>(&'a self, worker: &'a Worker) -> Call<'a, ()>;
    fn reset<'a>(&'a self, worker: &'a Worker) -> Call<'a, ()>;
    fn activate<'a>(&'a self, worker: &'a Worker) -> Call<'a, ()>;
    fn active_version<'a>(&'a self, worker: &'a Worker) -> Call<'a, Option<u32>>;
    fn close(&self) -> BoxFuture<'_, ()>;
    fn key_usage(&self) -> Vec<KeyUsage>;
    fn tables(&self) -> Vec<Arc<dyn SinkTable>>;
}

impl<V: Send + 'static, S: Sink<V>> DynSink for ProjectionSpec<V, S> {
    fn select(&self, record: EventRecord) -> Option<Item> {
        let erased = notice::entity(&record).filter(|entity| self.query.selects_entity(entity));
        (erased.is_some() || self.query.selects(&record)).then_some(Item { record, erased })
    }

    fn resume<'a>(&'a self, worker: &'a Worker) -> Call<'a, Resume> {
        self.sink.resume(worker).boxed()
    }

    fn apply<'a>(&'a self, batch: RawBatch<'a>, worker: &'a Worker) -> Call<'a, ()> {
        let apply =
            async move { self.sink.apply(decode(&self.query, &batch, worker)?, worker).await };
        let caught = AssertUnwindSafe(apply.boxed()).catch_unwind();
        caught
            .map(|it| it.unwrap_or_else(|panic| Err(SinkError::rejected(panic_text(&*panic)))))
            .boxed()
    }

    fn flush<'a>(&'a self, worker: &'a Worker) -> Call<'a, ()> {
        self.sink.flush(worker).boxed()
    }

    fn reset<'a>(&'a self, worker: &'a Worker) -> Call<'a, ()> {
        self.sink.reset(worker).boxed()
    }

    fn activate<'a>(&'a self, worker: &'a Worker) -> Call<'a, ()> {
        self.sink.activate(worker).boxed()
    }

    fn active_version<'a>(&'a self, worker: &'a Worker) -> Call<'a, Option<u32>> {
        self.sink.active_version(worker).boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.sink.close().boxed()
    }

    fn key_usage(&self) -> Vec<KeyUsage> {
        self.sink.key_usage()
    }

    fn tables(&self) -> Vec<Arc<dyn SinkTable>> {
        self.sink.tables()
    }
}

fn decode<V>(
    query: &EventQuery<V>,
    batch: &RawBatch<'_>,
    worker: &Worker,
) -> Result<Batch<V>, SinkError> {
    let mut changes = Vec::with_capacity(batch.items.len());
    // The events of earlier lineages have new positions, so only their time identifies them.
    let inherited = worker.lineage().restore_point().or(worker.lineage().began());
    for (Item { record, erased }, is_handled) in batch.items.iter().zip(&batch.replays) {
        let first = changes.len();
        let EventRecord { entity, seq, position, timestamp, .. } = record;
        match erased {
            Some(entity) => changes.push(Change {
                entity: entity.clone(),
                seq: ERASED_SEQ,
                position: *position,
                timestamp: *timestamp,
                tags: Vec::new(),
                metadata: Metadata::new(),
                is_replay: false,
                action: Action::Erased,
            }),
            None => query.decode(record, &mut changes).map_err(|error| {
                let error = format!("event {seq} of {entity}: {error}");
                if batch.is_upgrading {
                    SinkError::unavailable(error)
                } else {
                    SinkError::rejected(error)
                }
            })?,
        }
        let is_replay = *is_handled || inherited.is_some_and(|until| *timestamp <= until);
        changes[first..].iter_mut().for_each(|change| change.is_replay = is_replay);
    }
    Ok(Batch::new(worker.shard(), batch.after, batch.through, changes))
}
