//! Listing the runs of workflows with their statuses, which needs none of their code.

use std::collections::BTreeMap;

use duractor_journal::{EntityId, Head, ReplayRange, Seq, ShardId, Tenant, Timestamp};
use futures_util::{TryStreamExt, future::join_all};
use serde::{Deserialize, Serialize};

use super::{commands::Resume, history::History, unfinished};
use crate::{
    Command,
    codec::json::Json,
    entity::{
        erased_effect::BoxError,
        error::AskError,
        state_machine::image,
        system_state::{deletion::is_marker, is_reserved},
    },
    runtime::{node_context::NodeContext, service::Inbound},
    services::{
        inspect::{
            Cursor, Gap, Inspector, Quarantine, Scanned, Visit, newest_snapshot, quarantined_here,
            scan_step,
        },
        schemas::{ShapeOf, StoredSchemas},
    },
    support::counted::Counted,
};

/// How many of a run's newest events are read first. They usually decide its status.
const TAIL: u64 = 8;

/// The status of a run, as operators see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RunStatus {
    /// The run has received only signals.
    NotStarted,
    /// The function has not returned yet.
    Running,
    /// The function has returned, whatever its output is.
    Finished,
    /// An operator has ended the run.
    Terminated,
    /// The shard's owner has tried to recover the run, and failed.
    Quarantined,
}

/// A run of a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RunInfo {
    /// The run's entity.
    pub entity: EntityId,
    /// The status.
    pub status: RunStatus,
    /// The time of the run's newest event, or of its quarantine.
    pub updated: Timestamp,
    /// Why the run is quarantined. This can quote a payload; see
    /// [`redact`](crate::inspect::redact).
    pub quarantine: Option<String>,
}

/// The conditions of [`Inspector::workflows`]. The default selects every run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RunFilter {
    /// The run has one of these kinds, unless the list is empty.
    pub kinds: Vec<String>,
    /// The run has this status.
    pub status: Option<RunStatus>,
    /// The run belongs to this tenant.
    pub tenant: Option<Tenant>,
}

/// Asks for the next runs of a shard that have one of the filter's kinds.
#[derive(Command)]
#[command(name = "duractor.list-workflows", reply = Json<Scanned<RunInfo>>)]
pub(super) struct List {
    filter: Json<RunFilter>,
    from: Json<Cursor>,
    limit: usize,
}

/// Asks for the status of one run.
#[derive(Command)]
#[command(name = "duractor.describe-workflow", reply = Json<Option<RunInfo>>)]
pub(super) struct Describe(pub(super) EntityId);

impl StoredSchemas {
    /// Returns the kinds that are workflows, in order.
    #[must_use]
    pub fn workflows(&self) -> Vec<&str> {
        let resume = ShapeOf::Reply(Resume::NAME.to_owned());
        let mut kinds = self.kinds();
        kinds.retain(|kind| self.shapes(kind).iter().any(|shape| shape.of == resume));
        kinds
    }
}

impl Inspector {
    /// Scans for up to `limit` runs of workflows, for about 2 seconds at most. Their order is
    /// arbitrary but stable, and their kinds need not be registered.
    ///
    /// Quarantined runs are listed from memory. Running and terminated ones come from an index, which
    /// a shard's owner builds at the first such listing, from the events that start and end runs.
    ///
    /// Any other listing walks the ids of all entities, and reads the newest 8 events of each run
    /// that has the filter's kind and tenant, or more if those are all signals or the framework's own
    /// events. So does a listing of a kind that deletes its events or is not registered, and one of a
    /// shard that a split has created. No listing replays a run.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Journal`] if the stored shapes cannot be read.
    pub async fn workflows(
        &self,
        filter: &RunFilter,
        from: Cursor,
        limit: usize,
    ) -> Result<Scanned<RunInfo>, AskError> {
        let schemas = StoredSchemas::of(&self.shared).await?;
        let mut kinds: Vec<_> = schemas.workflows().into_iter().map(str::to_owned).collect();
        kinds.retain(|kind| filter.kinds.is_empty() || filter.kinds.contains(kind));
        if kinds.is_empty() {
            return Ok(Scanned { items: Vec::new(), next: None, gaps: Vec::new() });
        }
        let filter = RunFilter { kinds, ..filter.clone() };
        let step = |from: Cursor, limit| {
            let shard = from.shard;
            let list = List { filter: Json(filter.clone()), from: Json(from), limit };
            async move { Ok(self.read_command(shard, &list).await?.0) }
        };
        Ok(self.scan_with((from, limit), step).await)
    }
}

pub(super) async fn list(inbound: Inbound<List>) -> Result<Json<Scanned<RunInfo>>, AskError> {
    let Inbound { shared, shard, command, .. } = inbound;
    let List { filter: Json(filter), from: Json(from), limit } = command;
    let shared = &*shared;
    shared.confirm(shard).await?;
    let wanted = |entity: &EntityId| {
        filter.kinds.iter().any(|kind| kind == entity.kind())
            && filter.tenant.as_ref().is_none_or(|tenant| tenant.owns(entity))
    };
    let quarantined = quarantined(shared, shard, wanted);
    if filter.status == Some(RunStatus::Quarantined) {
        let later = quarantined.into_values().filter(|it| Some(&it.entity) > from.entity.as_ref());
        let items: Vec<_> = later.take(limit).collect();
        let next = match items.last().filter(|_| items.len() == limit) {
            Some(last) => Some(Cursor { entity: Some(last.entity.clone()), ..from }),
            None => Cursor::after_shard(shard, &shared.map.get()),
        };
        return Ok(Json(Scanned { items, next, gaps: Vec::new() }));
    }
    let (quarantined, status) = (&quarantined, filter.status);
    let visit = |entity| -> Visit<'_, RunInfo> {
        Box::pin(async move {
            let run = find(shared, quarantined, entity).await?;
            let run = run.filter(|run| status.is_none_or(|status| status == run.status));
            Ok(Vec::from_iter(run.map(|run| (0, run))))
        })
    };
    let is_unfinished = matches!(status, Some(RunStatus::Running | RunStatus::Terminated));
    // Only a scan has a cursor within a run.
    if !is_unfinished || from.item.is_some() || !unfinished::covers(shared, shard, &filter.kinds) {
        return scan_step(&*shared.journal, (from, limit), None, wanted, visit).await.map(Json);
    }
    let runs = unfinished::after(shared, (shard, from.entity.as_ref()), limit, wanted).await;
    let Some(runs) = runs.map_err(AskError::journal)? else {
        return Ok(Json(Scanned { items: Vec::new(), next: Some(from), gaps: Vec::new() }));
    };
    let next = match runs.last().filter(|_| runs.len() == limit) {
        Some(last) => Some(Cursor { shard, entity: Some(last.clone()), item: None }),
        None => Cursor::after_shard(shard, &shared.map.get()),
    };
    let mut found = Scanned { items: Vec::new(), next, gaps: Vec::new() };
    for (run, visited) in runs.iter().zip(join_all(runs.iter().cloned().map(visit)).await) {
        match visited {
            Ok(visited) => found.items.extend(visited.into_iter().map(|(_, run)| run)),
            Err(reason) => {
                found.gaps.push(Gap { shard, reason: format!("skipped {run}: {reason}") })
            }
        }
    }
    Ok(Json(found))
}

pub(super) async fn describe(it: Inbound<Describe>) -> Result<Json<Option<RunInfo>>, AskError> {
    let Inbound { shared, shard, command: Describe(entity), .. } = it;
    shared.confirm(shard).await?;
    let run = find_run(&shared, &entity).await;
    run.map(Json).map_err(|reason| AskError::Unavailable { shard, reason })
}

/// Describes a run in one of this node's shards, unless it is deleted or erased.
pub(crate) async fn find_run(
    shared: &NodeContext,
    entity: &EntityId,
) -> Result<Option<RunInfo>, String> {
    let quarantined = quarantined(shared, shared.map.of(entity), |other| other == entity);
    find(shared, &quarantined, entity.clone()).await
}

/// Returns the progress value in the image of a run's state, as JSON.
pub(crate) fn progress_in(image: &[u8]) -> Result<Option<String>, String> {
    Ok(history_in(image)?.progress().map(str::to_owned))
}

fn history_in(image: &[u8]) -> Result<History, String> {
    let state = image::split(image::generation(image).1)?.state;
    postcard::from_bytes(state).map_err(|error| error.to_string())
}

/// Returns whether a run's committed events say that it has this status.
pub(super) async fn has_status(shared: &NodeContext, entity: &EntityId, status: RunStatus) -> bool {
    Reading::of(shared, entity).await.is_ok_and(|read| read.status == Some(status))
}

type Runs = BTreeMap<EntityId, RunInfo>;

fn quarantined(shared: &NodeContext, shard: ShardId, wanted: impl Fn(&EntityId) -> bool) -> Runs {
    let all = quarantined_here(shared, |entity| wanted(entity) && shared.map.of(entity) == shard);
    let run = |Quarantine { entity, since: updated, reason, .. }| {
        let (status, quarantine) = (RunStatus::Quarantined, Some(reason));
        (entity.clone(), RunInfo { entity, status, updated, quarantine })
    };
    all.into_iter().map(run).collect()
}

/// Describes a run, unless it is deleted or erased.
async fn find(
    shared: &NodeContext,
    quarantined: &Runs,
    entity: EntityId,
) -> Result<Option<RunInfo>, String> {
    if let Some(run) = quarantined.get(&entity) {
        return Ok(Some(run.clone()));
    }
    let read = Reading::of(shared, &Counted(entity.clone())).await;
    let Reading { status, updated, .. } = read.map_err(|error| error.to_string())?;
    Ok(status.map(|status| RunInfo { entity, status, updated, quarantine: None }))
}

/// What some of a run's stored data says about its status.
#[derive(Default)]
struct Reading {
    status: Option<RunStatus>,
    updated: Timestamp,
    /// Whether the status is independent of earlier events.
    is_decided: bool,
}

impl Reading {
    async fn of(shared: &NodeContext, entity: &EntityId) -> Result<Self, BoxError> {
        let head = shared.journal.head(entity).await?;
        if head == Head::ERASED {
            return Ok(Self::default());
        }
        let mut events = TAIL;
        loop {
            let before = Seq(head.last_seq.0.saturating_sub(events)).max(head.deleted_to);
            let tail = Self::default().with_events(shared, entity, before).await?;
            if tail.is_decided || before == Seq::ZERO {
                return Ok(tail);
            }
            if before == head.deleted_to {
                return Self::from_snapshot(shared, entity, before).await;
            }
            events *= 4;
        }
    }

    /// Reads a run whose events up to `deleted_to` are deleted.
    async fn from_snapshot(
        shared: &NodeContext,
        entity: &EntityId,
        deleted_to: Seq,
    ) -> Result<Self, BoxError> {
        let snapshot = newest_snapshot(shared, entity, deleted_to).await;
        let snapshot = snapshot.ok_or("its events are deleted, and no snapshot covers them")?;
        let history = history_in(&snapshot.state)?;
        let status = match history.end {
            Some(Ok(_)) => Some(RunStatus::Finished),
            Some(Err(_)) => Some(RunStatus::Terminated),
            None if history.is_running() => Some(RunStatus::Running),
            None => history.records.first().map(|_| RunStatus::NotStarted),
        };
        let base = Self { status, updated: snapshot.timestamp, is_decided: true };
        base.with_events(shared, entity, snapshot.seq).await
    }

    async fn with_events(
        mut self,
        shared: &NodeContext,
        entity: &EntityId,
        after: Seq,
    ) -> Result<Self, BoxError> {
        let mut chunks = shared.journal.replay(entity, ReplayRange::from(after.next()));
        while let Some(records) = chunks.try_next().await? {
            for record in records {
                self.updated = record.timestamp;
                self.add(&record.event.name);
            }
        }
        Ok(self)
    }

    fn add(&mut self, event: &str) {
        self.status = match event {
            "finished" => Some(RunStatus::Finished),
            "terminated" => Some(RunStatus::Terminated),
            "signalled" | "update-received" => {
                return self.status = self.status.or(Some(RunStatus::NotStarted));
            }
            _ if is_marker(event) => None,
            "restart-requested" | "work-owned" | "work-released" | "work-swept" => return,
            _ if is_reserved(event) => return,
            _ => Some(RunStatus::Running),
        };
        self.is_decided = true;
    }
}
