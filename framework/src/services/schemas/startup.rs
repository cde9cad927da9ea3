//! The check of a release's shapes when a node starts, and the recording of new ones.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::ShardId;
use futures_util::future::join_all;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    histories, multi_site,
    names::{Names, is_answer},
    store::{self, Append, Read, SHARD},
    usage,
};
use crate::{
    codec::{
        Shape,
        catalog::{Catalog, Declared, Entry, Key, Role, SchemaConflict, Subject, Verdict},
        declare::declared,
        stored_name::{Name, StoredName},
    },
    entity::{error::AskError, system_state::is_reserved},
    runtime::{dispatch, error::NodeError, node_context::NodeContext},
    support::task::{AbortOnDrop, Backoff, deadline, spawn},
};

/// How long each step waits for other nodes. The node then starts, and continues in the background.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long each step waits on a node that needs no other.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a member waits for its replicas before it searches them for replies.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(5);
/// The delays between attempts to record shapes.
const BACKOFF: Backoff = Backoff::from_millis(20, 5_000);

/// The shapes of the running release.
pub(crate) struct Release {
    pub(crate) shapes: Vec<Declared>,
    /// The registered kinds, each with its `multi_site` setting.
    pub(crate) kinds: Vec<(&'static str, bool)>,
    /// The fingerprints of the shapes that the application declared to be equivalent.
    pub(crate) accepted: BTreeSet<u64>,
    /// The names whose data is not needed.
    pub(crate) retired: BTreeSet<StoredName>,
}

/// A node's progress in recording its shapes.
pub(crate) struct Recorder {
    shared: Arc<NodeContext>,
    release: Release,
    /// The subjects whose shape may change in any way, because no data needs the old one.
    unused: BTreeSet<Key>,
    /// The catalog at startup, with this release's shapes added.
    expected: Catalog,
    /// Whether no shapes were recorded at startup.
    is_first: bool,
    is_recorded: bool,
}

/// The reason why an attempt to record shapes failed.
enum Failure {
    Conflict(NodeError),
    Transient(AskError),
}

impl From<AskError> for Failure {
    fn from(error: AskError) -> Self {
        Self::Transient(error)
    }
}

impl Recorder {
    /// Compares the release with the recorded shapes. Must be called before any entity runs.
    /// `is_alone` means that no other node has data or sends commands.
    ///
    /// If all shapes are recorded, as in an ordinary restart, this needs only the local replica.
    pub(crate) async fn check(
        shared: &Arc<NodeContext>,
        release: Release,
        is_alone: bool,
    ) -> Result<Self, NodeError> {
        let patience = if is_alone { LOCAL_TIMEOUT } else { PEER_TIMEOUT };
        let read = || async {
            let events = store::read(shared.system_streams()).await.inspect_err(|error| {
                tracing::error!(%error, "cannot read the recorded shapes; will retry");
            });
            store::catalog(&events.unwrap_or_default())
        };
        let mut catalog = read().await;
        let is_recorded = |catalog: &Catalog| {
            release.shapes.iter().all(|shape| matches!(catalog.judge(shape), Verdict::Recorded))
                && Names::compare(catalog, &release.shapes).entries(&release.retired).is_empty()
        };
        let caught_up = || timeout(patience, shared.system_streams().catch_up());
        if !is_recorded(&catalog) && matches!(caught_up().await, Ok(Ok(()))) {
            catalog = read().await;
        }
        multi_site::check(&*shared.journal, &catalog, &release.kinds).await?;
        let is_recorded = is_recorded(&catalog);
        let is_first = catalog.entries().count() == 0;
        let mut recorder = Self {
            shared: shared.clone(),
            is_recorded,
            is_first,
            release,
            unused: BTreeSet::new(),
            expected: catalog,
        };
        recorder.check_dropped_replies(is_alone).await?;
        recorder.find_unused(is_alone).await;
        if is_alone {
            recorder.retire_unused_names().await;
        }
        for entry in recorder.missing(&recorder.expected)? {
            recorder.expected.add(entry);
        }
        for Declared { key, shape, .. } in &recorder.release.shapes {
            if !shape.is_complete() {
                tracing::warn!(
                    subject = %key, %shape,
                    "changes to the parts marked `?` are not detected; use named fields instead of \
                     a tuple there"
                );
            }
        }
        Ok(recorder)
    }

    /// Returns the recorded shapes together with those of this release.
    pub(crate) fn catalog(&self) -> &Catalog {
        &self.expected
    }

    /// Refuses a release that can no longer read a version of a reply that workflows hold. It is
    /// accepted once a node has started with it.
    async fn check_dropped_replies(&self, is_alone: bool) -> Result<(), NodeError> {
        let Release { shapes, accepted, .. } = &self.release;
        let mut dropped = self.expected.dropped_replies(shapes);
        dropped.retain(|(_, conflict)| !accepted.contains(&conflict.fingerprint()));
        if dropped.is_empty() || shapes.iter().all(|shape| shape.history.is_none()) {
            return Ok(());
        }
        // A replica that cannot catch up is searched as it is.
        let patience = if is_alone { LOCAL_TIMEOUT } else { REPLICA_TIMEOUT };
        let shards = (0..self.shared.journal.shards()).map(ShardId);
        join_all(shards.map(|shard| timeout(patience, await_replica(&self.shared, shard)))).await;
        let mut conflicts = Vec::new();
        for (key, conflict) in dropped {
            if histories::hold(&self.shared, shapes, key, is_alone).await {
                conflicts.push(conflict);
            }
        }
        if conflicts.is_empty() { Ok(()) } else { Err(NodeError::ChangedShapes { conflicts }) }
    }

    /// Finds the incompatible changes that are harmless, because nothing needs the old shape.
    async fn find_unused(&mut self, is_alone: bool) {
        for shape in &self.release.shapes {
            // With other nodes, their replicas and the release that they run are unknown.
            let is_knowable = is_alone || shape.role == Role::CachedState;
            if !is_knowable || !matches!(self.expected.judge(shape), Verdict::Incompatible { .. }) {
                continue;
            }
            if (!is_alone || catch_up(&self.shared).await)
                && !usage::is_stored(&self.shared, &shape.key).await
                && !histories::hold(&self.shared, &self.release.shapes, &shape.key, is_alone).await
            {
                let message = match shape.key.subject {
                    Subject::State { .. } => "its snapshots will be rebuilt from events",
                    _ => "no stored data has the old shape",
                };
                tracing::info!(subject = %shape.key, "a shape has changed; {message}");
                self.unused.insert(shape.key.clone());
            }
        }
    }

    /// Retires the dropped names under which nothing is stored. Only a node that is alone can know that.
    async fn retire_unused_names(&mut self) {
        let names = Names::compare(&self.expected, &self.release.shapes);
        for (name, keys) in &names.dropped {
            if !names.must_retire(name)
                || self.release.retired.contains(name)
                || !catch_up(&self.shared).await
            {
                continue;
            }
            let mut is_stored = false;
            if let Name::Kind(kind) = &name.0 {
                is_stored =
                    usage::has_kind(&*self.shared.journal, |it| it == kind).await.unwrap_or(true);
            } else {
                for key in keys {
                    is_stored = is_stored || usage::is_stored(&self.shared, key).await;
                }
            }
            if !is_stored {
                self.release.retired.insert(name.clone());
            }
        }
    }

    /// Returns the entries that the catalog lacks.
    fn missing(&self, catalog: &Catalog) -> Result<Vec<Entry>, NodeError> {
        let Release { shapes, accepted, retired, .. } = &self.release;
        let names = Names::compare(catalog, shapes);
        let stranded =
            names.dropped.keys().filter(|it| names.must_retire(it) && !retired.contains(it));
        let stranded: Vec<_> = stranded.cloned().collect();
        if !stranded.is_empty() {
            return Err(NodeError::MissingNames { names: stranded });
        }
        let mut entries = names.entries(retired);
        entries.extend(catalog.changed_upcasts(shapes));
        let mut conflicts = Vec::<SchemaConflict>::new();
        // The handlers of answers come first, so that the rest of their release does not look older.
        let (answers, others): (Vec<_>, _) =
            shapes.iter().partition(|it| is_answer(&it.key.subject));
        for shape in answers.into_iter().chain(others) {
            let current = catalog.generation(&shape.key);
            match catalog.judge(shape) {
                Verdict::Recorded => {}
                Verdict::Compatible => entries.push(shape.entry(current)),
                _ if accepted.contains(&shape.fingerprint()) => {
                    entries.push(shape.entry(current));
                }
                Verdict::Incompatible { generation, .. } if self.unused.contains(&shape.key) => {
                    entries.push(shape.entry(generation));
                }
                Verdict::Incompatible { conflict, .. } => conflicts.push(conflict),
            }
        }
        if conflicts.is_empty() { Ok(entries) } else { Err(NodeError::ChangedShapes { conflicts }) }
    }

    /// Records the missing shapes if this node leads shard 0. Call it before any entity runs.
    pub(crate) async fn record_locally(&mut self, is_alone: bool) -> Result<(), NodeError> {
        let patience = if is_alone { LOCAL_TIMEOUT } else { PEER_TIMEOUT };
        match timeout(patience, self.record(false)).await {
            Ok(Err(Failure::Conflict(error))) => Err(error),
            _ => Ok(()),
        }
    }

    /// Finishes recording through the owner of shard 0, and looks for unregistered kinds. Waits
    /// briefly, and returns the task that continues if that is not enough.
    ///
    /// The task stops the node if another release has recorded a conflicting shape in the meantime.
    pub(crate) async fn finish(mut self) -> Result<AbortOnDrop, NodeError> {
        let (sender, receiver) = oneshot::channel();
        let task = AbortOnDrop::new(&spawn(Box::pin(async move {
            let done = self.complete().await;
            if let Err(Err(error)) = sender.send(done) {
                self.shared
                    .stop("the recorded shapes conflict with this release", &error.to_string());
            }
        })));
        match timeout(PEER_TIMEOUT, receiver).await {
            Ok(Ok(Err(error))) => Err(error),
            _ => Ok(task),
        }
    }

    async fn complete(&mut self) -> Result<(), NodeError> {
        self.report_unregistered_kinds().await;
        self.record_with_retries().await?;
        self.report_unknown_events().await;
        Ok(())
    }

    async fn record_with_retries(&mut self) -> Result<(), NodeError> {
        let mut retry = BACKOFF;
        loop {
            match self.record(true).await {
                Ok(()) => return Ok(()),
                Err(Failure::Conflict(error)) => return Err(error),
                Err(Failure::Transient(error)) if retry.delay == retry.max => {
                    tracing::warn!(%error, "cannot record the shapes of this release; will retry");
                }
                Err(Failure::Transient(_)) => {}
            }
            sleep(retry.advance()).await;
        }
    }

    async fn record(&mut self, via_owner: bool) -> Result<(), Failure> {
        let shared = self.shared.clone();
        let entity = store::entity(shared.map.initial()).map_err(AskError::from)?;
        while !self.is_recorded {
            let tries = (true, deadline(BACKOFF.max));
            // A stale read is harmless, because the append then fails.
            let events: Vec<Bytes> = match via_owner && !shared.journal.has_replica(SHARD) {
                true => dispatch::ask(&shared, &entity, &Read {}, tries).await?,
                false => store::read(shared.system_streams()).await?,
            };
            let entries = self.unrecorded(store::catalog(&events)).map_err(Failure::Conflict)?;
            self.is_recorded = entries.is_empty();
            if !self.is_recorded {
                let append = Append::first_of(&entries, events.len(), shared.limits)?;
                match via_owner {
                    true => dispatch::ask(&shared, &entity, &append, tries).await?,
                    false => append.execute(&*shared.journal, &shared.env).await?,
                }
                self.is_recorded = append.len() == entries.len();
            }
        }
        Ok(())
    }

    /// Like [`missing`](Self::missing), and checks that snapshots belong to the generations that
    /// this node assumed at startup.
    fn unrecorded(&self, mut catalog: Catalog) -> Result<Vec<Entry>, NodeError> {
        let entries = self.missing(&catalog)?;
        entries.iter().for_each(|entry| catalog.add(entry.clone()));
        let moved = self.release.shapes.iter().find(|Declared { key, .. }| {
            matches!(key.subject, Subject::State { .. })
                && catalog.generation(key) != self.expected.generation(key)
        });
        match moved {
            Some(shape) => Err(NodeError::ShapesRaced { kind: shape.key.kind.clone() }),
            None => Ok(entries),
        }
    }

    /// Warns about stored events that this release cannot decode. That is no reason to refuse the
    /// start, because it is expected after a rollback, and affects only some entities.
    async fn report_unknown_events(&self) {
        for key in self.expected.unknown_events(&self.release.shapes) {
            if usage::is_stored(&self.shared, key).await {
                tracing::warn!(
                    subject = %key,
                    "this release does not know an event that may be stored, and will quarantine \
                     the entities that have it; keep a renamed event's `name`, or retire the event"
                );
            }
        }
    }

    /// Warns about kinds that have stored entities but are not registered.
    ///
    /// The catalog names every kind that was ever registered, so the journal is searched only if it
    /// names one that is missing now, or if it was empty.
    async fn report_unregistered_kinds(&mut self) {
        let shapes = &self.release.shapes;
        let is_missing = |kind: &str| {
            !is_reserved(kind)
                && !shapes.iter().any(|shape| shape.key.kind == kind)
                && !self.release.retired.contains(&StoredName::kind(kind))
        };
        let known = self.expected.entries().map(|entry| entry.key.kind.clone());
        let suspects: BTreeSet<_> = known.filter(|kind| is_missing(kind)).collect();
        if suspects.is_empty() && !self.is_first {
            return;
        }
        let is_enough = |found: &BTreeSet<String>| !self.is_first && found.is_superset(&suspects);
        let mut found =
            usage::kinds(&*self.shared.journal, is_enough).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot search the journal for unregistered kinds");
                BTreeSet::new()
            });
        found.retain(|kind| is_missing(kind));
        for kind in found {
            tracing::warn!(
                kind,
                "entities of this kind are stored, but the kind is not registered, so they cannot \
                 be reached and their reminders and deliveries do not run; register it, or restore \
                 its `KIND` if that was changed"
            );
            if !suspects.contains(&kind) {
                let shape = declared(&kind, Subject::Kind, Shape::unknown(), Role::Payload);
                self.release.shapes.push(shape);
                self.is_recorded = false;
            }
        }
    }
}

/// Waits until this node has an up-to-date replica of a shard. A member that has just restarted
/// has none until its groups have started.
async fn await_replica(shared: &NodeContext, shard: ShardId) {
    let mut retry = BACKOFF;
    while !shared.journal.has_replica(shard) || shared.journal.barrier(shard).await.is_err() {
        sleep(retry.advance()).await;
    }
}

/// Waits until a node that is alone has an up-to-date replica of every shard. Returns `false` if that
/// fails.
async fn catch_up(shared: &NodeContext) -> bool {
    let shards = (0..shared.journal.shards()).map(|shard| await_replica(shared, ShardId(shard)));
    timeout(LOCAL_TIMEOUT, join_all(shards)).await.is_ok()
}
