//! The status of projections, as operators see it.

use std::{collections::BTreeMap, time::Duration};

use duractor_journal::{EntityId, Member, NodeId, Position, Seq, ShardId, Timestamp};

use super::wire::Gathered;
use crate::runtime::readers::{Controls, Reader, Report};

/// The status of one version of a projection.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProjectionStatus {
    /// The projection's name.
    pub name: String,
    /// The version.
    pub version: u32,
    /// Whether readers see this version. With a local sink, each node switches by itself, and the
    /// version is still building until all of them have.
    pub phase: ProjectionPhase,
    /// Whether an operator has paused it.
    pub is_paused: bool,
    /// Whether every node has its own copy of the read model.
    pub is_local: bool,
    /// The kinds of entity that it follows.
    pub kinds: Vec<String>,
    /// The workers that answered, ordered by shard and node.
    pub workers: Vec<WorkerStatus>,
    /// The number of workers that did not answer or have not started. The figures omit them.
    pub missing_workers: usize,
}

/// The role of one version of a projection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProjectionPhase {
    /// It is catching up, and readers see another version.
    Building,
    /// Readers see it.
    Active,
    /// A later version has replaced it, and it can be removed from the application.
    Retired,
}

/// The status of a projection's worker in one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerStatus {
    /// The shard.
    pub shard: ShardId,
    /// The node that runs the worker.
    pub node: NodeId,
    /// Every event up to this position is applied or parked.
    pub position: Position,
    /// The number of events after that. It may be an overestimate, unless it is 0.
    pub lag_events: u64,
    /// The age of the first of them.
    pub lag: Duration,
    /// The number of parked entities.
    pub parked: u64,
    /// Why the worker is failing, if it is.
    pub error: Option<String>,
    /// Whether events were deleted that the read model may not have received.
    pub is_incomplete: bool,
}

impl ProjectionStatus {
    /// Returns the number of events that the read model lacks. With a local sink, the slowest node
    /// counts for each shard.
    #[must_use]
    pub fn lag_events(&self) -> u64 {
        self.sum(|worker| worker.lag_events)
    }

    /// Returns the age of the oldest event that the read model lacks. Parked events do not count.
    #[must_use]
    pub fn lag(&self) -> Duration {
        self.workers.iter().map(|worker| worker.lag).max().unwrap_or_default()
    }

    /// Returns the number of parked entities, counted like [`lag_events`](Self::lag_events).
    #[must_use]
    pub fn parked(&self) -> u64 {
        self.sum(|worker| worker.parked)
    }

    /// Returns whether [any worker](WorkerStatus::is_incomplete) may have missed deleted events.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.workers.iter().any(|worker| worker.is_incomplete)
    }

    fn sum(&self, figure: fn(&WorkerStatus) -> u64) -> u64 {
        let shards = self.workers.chunk_by(|a, b| a.shard == b.shard);
        shards.filter_map(|workers| workers.iter().map(figure).max()).sum()
    }

    /// Combines the members' answers.
    pub(super) fn of(
        reader: &Reader,
        controls: &Controls,
        answers: &[(Member, Option<Gathered>)],
        (shards, now): (u16, Timestamp),
    ) -> Self {
        let mut workers = BTreeMap::<_, (NodeId, &Report)>::new();
        let mut active = Vec::new();
        for (member, answer) in answers {
            let Some(answer) = answer else { continue };
            active.extend(answer.active.iter().filter(|it| it.0 == reader.name).map(|it| it.1));
            for (name, version, shard, report) in &answer.reports {
                // A deposed owner may still report its worker.
                let key = (*shard, reader.is_local.then_some(member.node));
                let is_newer = workers.get(&key).is_none_or(|it| it.1.token < report.token);
                if (&**name, *version) == (reader.name, reader.version)
                    && report.has_started
                    && is_newer
                {
                    workers.insert(key, (member.node, report));
                }
            }
        }
        let active = match controls.active.get(reader.name).filter(|_| !reader.is_local) {
            Some(recorded) => *recorded,
            None => active.into_iter().min().unwrap_or(0),
        };
        let is_stopped = workers.values().all(|(_, report)| report.is_retired);
        let phase = match reader.version {
            version if version == active => ProjectionPhase::Active,
            version if version < active && is_stopped => ProjectionPhase::Retired,
            _ => ProjectionPhase::Building,
        };
        let expected = usize::from(shards) * if reader.is_local { answers.len() } else { 1 };
        let status =
            |((shard, _), (node, report)): ((ShardId, _), (NodeId, &Report))| WorkerStatus {
                shard,
                node,
                position: report.reached,
                lag_events: report.lag.events,
                lag: report.lag.oldest.map_or(Duration::ZERO, |oldest| now.since(oldest)),
                parked: report.parked,
                error: report.error.clone(),
                is_incomplete: report.is_incomplete,
            };
        Self {
            name: reader.name.to_owned(),
            version: reader.version,
            phase,
            is_paused: controls.switches(reader.name, reader.version).paused,
            is_local: reader.is_local,
            kinds: reader.kinds.iter().map(|kind| (*kind).to_owned()).collect(),
            missing_workers: expected.saturating_sub(workers.len()),
            workers: workers.into_iter().map(status).collect(),
        }
    }
}

/// A parked entity: the event that failed, and the later ones that wait behind it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The version of the projection that parked it.
    pub version: u32,
    /// The node whose copy of the read model lacks the events, if the sink is local.
    pub node: Option<NodeId>,
    /// The entity.
    pub entity: EntityId,
    /// The sequence number of the first waiting event.
    pub seq: Seq,
    /// That event's name.
    pub event: String,
    /// The number of waiting events. Counting stops after about 1,000.
    pub events: u64,
    /// Why the event failed.
    pub error: String,
    /// When it was last parked.
    pub since: Timestamp,
    /// Whether a retry is in progress.
    pub is_retrying: bool,
}
