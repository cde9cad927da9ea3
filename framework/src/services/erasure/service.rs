//! A node's erasure state: its copy of the registers, and what it knows about the purges.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use duractor_journal::{
    AppendBatch, EntityId, Member, NewEvent, ReplayRange, Seq, ShardId, ShardMap, Term, Timestamp,
    erasure::{Erasure, TENANT_ERASED, register_of},
    shard_map::PerShard,
};
use futures_util::StreamExt;
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::{
    model::{ErasureStage, ErasureStatus, PendingNode},
    register::{Register, Round},
    wire::Purged,
};
use crate::{
    cluster::Cluster, config::ErasureSection, entity::error::AskError,
    runtime::node_context::NodeContext,
};

/// The time limit for committing to a register.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A node's copy of the registers, and what it knows about the purges.
pub(crate) struct Erasures {
    pub(super) shared: Arc<NodeContext>,
    pub(super) cluster: Option<Cluster>,
    /// By shard. A writer holds the lock until its events are committed.
    registers: PerShard<tokio::sync::Mutex<Register>>,
    state: Mutex<State>,
    /// Wakes the task that looks for work.
    pub(super) changed: Notify,
}

/// What a purge is to reach in each register, and the shards without a replica.
type Goal = (Vec<(ShardId, Seq)>, BTreeSet<ShardId>);

/// What the node knows beyond the registers.
#[derive(Default)]
pub(super) struct State {
    /// The last event of each register up to which this node has purged.
    pub(super) purged: BTreeMap<ShardId, Seq>,
    /// The shards that an owner has asked this node to purge.
    pub(super) asked: BTreeSet<ShardId>,
    /// The shards of which this node has had no replica since before its last purge.
    pub(super) vacated: BTreeSet<ShardId>,
    /// When this node last committed a tombstone, or was asked for a step of a tenant's erasure.
    pub(super) tenant_requested: Option<Instant>,
    /// Why the last purge failed.
    pub(super) purge_error: Option<String>,
    /// The last purge, if only objects in tiered history remain of it.
    pub(super) waiting: Option<(Goal, duractor_journal::JournalError)>,
    /// Why the last attempt to prepare each shard's erasures failed.
    pub(super) prepare_errors: BTreeMap<ShardId, String>,
    /// The copy outside the nodes that holds up each shard's oldest erasure.
    pub(super) unconfirmed: BTreeMap<ShardId, String>,
    /// Each member's last report, or why it did not respond.
    pub(super) reports: BTreeMap<Member, Result<Vec<Purged>, String>>,
}

impl Erasures {
    /// Creates the value that [`of`](Self::of) returns for as long as it lives.
    pub(super) fn new(shared: &Arc<NodeContext>, cluster: Option<Cluster>) -> Arc<Self> {
        let erasures = Arc::new(Self {
            shared: shared.clone(),
            cluster,
            registers: PerShard::default(),
            state: Mutex::default(),
            changed: Notify::new(),
        });
        shared.state::<OnceLock<Weak<Self>>>().get_or_init(|| Arc::downgrade(&erasures));
        erasures
    }

    /// Returns a node's erasures, or `None` if its task does not run.
    pub(crate) fn of(shared: &NodeContext) -> Option<Arc<Self>> {
        shared.state::<OnceLock<Weak<Self>>>().get()?.upgrade()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn settings(&self) -> &ErasureSection {
        self.shared.observed.readers.erasure_settings()
    }

    pub(crate) fn map(&self) -> ShardMap {
        self.shared.map.get()
    }

    /// Returns the number of a shard's erasures that are not complete, according to this node.
    pub(crate) async fn incomplete(&self, shard: ShardId) -> Result<usize, AskError> {
        Ok(self.register(shard).await?.open.len())
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shared.journal.shards()).map(ShardId)
    }

    /// Returns the epoch under which this node owns a shard.
    pub(super) fn epoch(&self, shard: ShardId) -> Result<Term, AskError> {
        let epoch = self.shared.shard(shard).and_then(|it| it.hold.epoch());
        epoch.ok_or(AskError::NotOwner { shard, leader: None })
    }

    /// Locks a shard's register, after applying its new events from this node's replica.
    pub(super) async fn register(
        &self,
        shard: ShardId,
    ) -> Result<tokio::sync::MutexGuard<'_, Register>, AskError> {
        let journal = &self.shared.journal;
        let shards = &self.map();
        let lock = self.registers.get_or_grow(shard, || shards.count(), |_| Default::default());
        let mut register = lock.ok_or(AskError::ShuttingDown)?.lock().await;
        let Some(purger) = journal.purger() else { return Ok(register) };
        let last = purger.registered(shard).await.map_err(AskError::journal)?;
        if last < register.seq {
            // The replica was dropped or replaced.
            *register = Register::default();
        }
        if last > register.seq {
            let range = ReplayRange::from(register.seq.next());
            let mut chunks = journal.replay(&register_of(shard, shards), range);
            while let Some(chunk) = chunks.next().await {
                chunk.map_err(AskError::journal)?.iter().for_each(|it| register.apply(it, shards));
            }
        }
        Ok(register)
    }

    /// Returns a batch that follows the last event of a register.
    pub(super) fn batch(
        &self,
        shard: ShardId,
        register: &Register,
        events: Vec<NewEvent>,
    ) -> Result<AppendBatch, AskError> {
        Ok(AppendBatch {
            entity: register_of(shard, self.map()),
            epoch: self.epoch(shard)?,
            expected_seq: register.seq,
            timestamp: self.shared.env.clock.now(),
            request: None,
            events,
        })
    }

    /// Appends events to the register of a shard that this node owns.
    pub(super) async fn append(
        &self,
        shard: ShardId,
        events: Vec<NewEvent>,
    ) -> Result<(), AskError> {
        let register = self.register(shard).await?;
        let batch = self.batch(shard, &register, events)?;
        let entity = batch.entity.clone();
        let appended = timeout(COMMIT_TIMEOUT, self.shared.journal.append(batch)).await;
        let appended = appended.map_err(|_| AskError::Timeout { entity })?;
        appended.map_err(|error| self.shared.journal_error(error))?;
        self.changed.notify_one();
        Ok(())
    }

    /// Commits a tenant's tombstone in a shard that this node owns, unless it is recorded there.
    pub(super) async fn add_tombstone(
        &self,
        shard: ShardId,
        digest: [u8; 32],
    ) -> Result<(), AskError> {
        let shared = &self.shared;
        if !shared.has_tombstone(shard, digest).await.map_err(AskError::journal)? {
            self.state().tenant_requested = Some(Instant::now());
            self.append(shard, vec![NewEvent::new(TENANT_ERASED, 1, digest.to_vec())]).await?;
            shared.shard(shard).ok_or(AskError::ShuttingDown)?.erased_tenants.add(digest).await;
        }
        Ok(())
    }

    /// Returns the members, which must all confirm an erasure. A standalone node is member 1.1.
    pub(super) fn members(&self) -> Vec<Member> {
        match &self.cluster {
            Some(cluster) => {
                let members = cluster.state().present().into_keys().chain([cluster.me()]);
                members.collect::<BTreeSet<_>>().into_iter().collect()
            }
            None => vec![Member::new(1, 1)],
        }
    }

    /// Returns the members whose last report does not cover a round, or all for `None`.
    pub(super) fn pending_nodes(&self, round: Option<&Round>) -> Vec<PendingNode> {
        let (members, state) = (self.members(), self.state());
        let reason = |member: &Member| match (round, state.reports.get(member)) {
            (Some(_), Some(Err(error))) => Some(format!("it did not respond: {error}")),
            (Some(round), Some(Ok(report))) => round.needs.iter().find_map(|(shard, needed)| {
                match report.iter().find(|(of, ..)| of == shard) {
                    Some((_, purged, _)) if purged >= needed => None,
                    Some((.., reason)) => Some(reason.clone()),
                    None => Some("it has not begun".to_owned()),
                }
            }),
            _ => Some("it has not begun".to_owned()),
        };
        let pending = |it: &Member| Some(PendingNode { node: it.node, reason: reason(it)? });
        members.iter().filter_map(pending).collect()
    }

    /// Returns the time by which an erasure must be complete.
    pub(super) fn deadline(&self, requested: Timestamp) -> Timestamp {
        requested.plus(Duration::from_millis(self.settings().deadline_ms))
    }

    /// Returns the status of an erasure in a shard that this node owns.
    pub(super) fn status(&self, register: &Register, erasure: Erasure) -> Option<ErasureStatus> {
        let (seq, requested) = *register.erased.get(&erasure.digest)?;
        let completed = register.completed.range(seq..).next().map(|(_, at)| *at);
        let round = register.rounds.iter().find(|round| round.through >= seq);
        let (stage, pending_nodes, waiting_for) = match (completed, round) {
            (Some(_), _) => (ErasureStage::Complete, Vec::new(), None),
            (None, Some(_)) => {
                let nodes = self.pending_nodes(round);
                let copy = self.state().unconfirmed.get(&erasure.shard).cloned();
                let copy = copy.filter(|_| nodes.is_empty());
                (ErasureStage::Purging, nodes, copy)
            }
            (None, None) => {
                let error = self.state().prepare_errors.get(&erasure.shard).cloned();
                (ErasureStage::Preparing, self.pending_nodes(None), error)
            }
        };
        let deadline = self.deadline(requested);
        Some(ErasureStatus {
            erasure,
            stage,
            requested,
            deadline,
            overdue: completed.is_none() && self.shared.env.clock.now() > deadline,
            purged: completed,
            pending_nodes,
            waiting_for,
            missed_projections: [],
        })
    }
}

/// A set of erased entities.
#[derive(Clone)]
pub(super) struct Digests(pub(super) Arc<BTreeSet<[u8; 32]>>);

impl Digests {
    pub(super) fn contains(&self, entity: &EntityId) -> bool {
        let hash = entity.hash64().to_be_bytes();
        let mut least = [0; 32];
        least[..8].copy_from_slice(&hash);
        // Most entities are ruled out without computing their digest.
        self.0.range(least..).next().is_some_and(|digest| digest.starts_with(&hash))
            && self.0.contains(&Erasure::of(entity, 1).digest)
    }
}
