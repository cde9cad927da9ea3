//! The registry of a node's running replicas and shard owners, with subscriptions to their changes.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures_util::stream;
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{Notify, mpsc},
    time::Instant,
};

use super::{
    lease::LeaseLimit,
    replica::Replica,
    status::{GroupStatus, Role},
    timeline::Timeline,
};
use crate::{
    id::{ShardId, Term},
    journal::{Ownership, Ownerships},
    shard_map::SharedShardMap,
    stats::{Lag, ReplicaStats},
    transport::Member,
};

/// The parts of a group's status whose changes are published.
type StatusSummary = (Role, Option<Member>, Term, usize, u64);

struct ShardState {
    replica: Option<Arc<Replica>>,
    /// The reason that the last replica failed, until a new one starts.
    problem: Option<String>,
    ownership: Ownership,
    seen: Option<StatusSummary>,
    history: History,
}

/// What a shard's statistics need from its earlier statuses. It outlives restarts of the replica.
#[derive(Default)]
struct History {
    elections: u64,
    /// The last term in which the replica was a candidate or the leader.
    stood: Term,
    leader_changes: u64,
    leader: Option<Member>,
    timeline: Timeline,
}

impl History {
    fn observe(&mut self, status: &GroupStatus) {
        if matches!(status.role, Role::Candidate | Role::Leader) && status.term > self.stood {
            (self.elections, self.stood) = (self.elections + 1, status.term);
        }
        if let Some(leader) = status.leader {
            let before = self.leader.replace(leader);
            self.leader_changes += u64::from(before.is_some_and(|before| before != leader));
        }
        self.timeline.observe(status, Instant::now());
    }
}

#[derive(Default)]
struct State {
    slots: Vec<ShardState>,
    owners: Vec<mpsc::UnboundedSender<(ShardId, Ownership)>>,
    watchers: Vec<mpsc::UnboundedSender<ShardId>>,
}

/// The replica registry of one node.
pub(crate) struct ReplicaRegistry {
    state: Mutex<State>,
    map: SharedShardMap,
    closing: AtomicBool,
    /// See [`LogJournal::limit_lease`](super::LogJournal::limit_lease).
    pub(crate) lease_limit: Arc<LeaseLimit>,
    /// Notified when a replica starts or stops, or ownership changes.
    pub(crate) moved: Notify,
}

impl ReplicaRegistry {
    pub(crate) fn new(map: SharedShardMap) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            map,
            closing: AtomicBool::new(false),
            lease_limit: Arc::new(LeaseLimit::unlimited()),
            moved: Notify::new(),
        })
    }

    /// Locks the state, which then has a slot for every shard.
    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        state.slots.resize_with(self.map.count().into(), || ShardState {
            replica: None,
            problem: None,
            ownership: Ownership::Other { leader: None },
            seen: None,
            history: History::default(),
        });
        state
    }

    /// Marks the journal as closing, so that stopped replicas are not restarted.
    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Release);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Returns the shard's replica if it is running on this node.
    pub(crate) fn replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        self.lock().slots.get(usize::from(shard.0))?.replica.clone()
    }

    /// Returns all running replicas.
    pub(crate) fn replicas(&self) -> Vec<Arc<Replica>> {
        self.lock().slots.iter().filter_map(|slot| slot.replica.clone()).collect()
    }

    pub(crate) fn started(&self, shard: ShardId, replica: Arc<Replica>) {
        if let Some(slot) = self.lock().slots.get_mut(usize::from(shard.0)) {
            (slot.replica, slot.problem) = (Some(replica), None);
        }
        self.moved.notify_waiters();
    }

    /// Records that a shard's replica has failed and will be restarted.
    pub(crate) fn failed(&self, shard: ShardId, reason: String) {
        if let Some(slot) = self.lock().slots.get_mut(usize::from(shard.0)) {
            slot.problem = Some(reason);
        }
    }

    /// Returns the reason that a shard's replica is not running, if it failed.
    pub(crate) fn problem(&self, shard: ShardId) -> Option<String> {
        self.lock().slots.get(usize::from(shard.0))?.problem.clone()
    }

    /// Unregisters a replica. Returns `false` if it has already been replaced.
    pub(crate) fn stopped(&self, replica: &Arc<Replica>) -> bool {
        let shard = replica.shard;
        let ended = match self.lock().slots.get_mut(usize::from(shard.0)) {
            Some(slot) => slot.replica.take_if(|known| Arc::ptr_eq(known, replica)),
            None => None,
        };
        if ended.is_some() {
            self.set_ownership(shard, Ownership::Other { leader: None });
            self.moved.notify_waiters();
        }
        ended.is_some()
    }

    /// Returns the owner of a shard.
    pub(crate) fn ownership(&self, shard: ShardId) -> Ownership {
        let known = self.lock().slots.get(usize::from(shard.0)).map(|slot| slot.ownership);
        known.unwrap_or(Ownership::Other { leader: None })
    }

    pub(crate) fn set_ownership(&self, shard: ShardId, ownership: Ownership) {
        let mut state = self.lock();
        let Some(slot) = state.slots.get_mut(usize::from(shard.0)) else { return };
        if std::mem::replace(&mut slot.ownership, ownership) == ownership {
            return;
        }
        tracing::debug!(shard = shard.0, ?ownership, "shard ownership changed");
        state.owners.retain(|owner| owner.send((shard, ownership)).is_ok());
        drop(state);
        self.moved.notify_waiters();
    }

    /// Records a replica's status, and notifies watchers if the role, leader, term or membership
    /// has changed.
    pub(crate) fn changed(&self, shard: ShardId, status: &GroupStatus) {
        let members = status.voters.iter().chain(&status.learners);
        let sum = members.fold(0, |sum: u64, m| sum.rotate_left(5) ^ m.to_u64());
        let seen = (status.role, status.leader, status.term, status.voters.len(), sum);
        let mut state = self.lock();
        let Some(slot) = state.slots.get_mut(usize::from(shard.0)) else { return };
        slot.history.observe(status);
        if slot.seen.replace(seen) != Some(seen) {
            state.watchers.retain(|watcher| watcher.send(shard).is_ok());
        }
    }

    /// Returns the statistics of a shard's replica, if it is running and a member of its group.
    pub(crate) fn stats(&self, shard: ShardId) -> Option<ReplicaStats> {
        let replica = self.replica(shard)?;
        let committed = replica.metrics().local_committed;
        let status = Some(replica.status()).filter(|status| status.role != Role::Outside)?;
        let state = self.lock();
        let now = Instant::now();
        let history = &state.slots.get(usize::from(shard.0))?.history;
        let lag = |(member, matched): (&Member, &Option<u64>)| {
            let entries = status.last_index.zip(*matched).map(|(last, at)| last.saturating_sub(at));
            (*member, Lag { entries, age: history.timeline.age_after(*matched, now) })
        };
        Some(ReplicaStats {
            shard,
            role: status.role,
            leader: status.leader,
            term: status.term,
            last_index: status.last_index,
            // The engine may have advanced between the two readings.
            commit_index: committed.map(|id| id.index).max(status.applied_index),
            applied_index: status.applied_index,
            elections: history.elections,
            leader_changes: history.leader_changes,
            lag: status.replicated.iter().map(lag).collect(),
            voters: status.voters,
        })
    }

    pub(crate) fn ownerships(&self) -> Ownerships {
        let (tx, rx) = mpsc::unbounded_channel();
        let mut state = self.lock();
        for (n, slot) in state.slots.iter().enumerate() {
            let _ = tx.send((ShardId(n as u16), slot.ownership));
        }
        state.owners.push(tx);
        Box::pin(stream::unfold(rx, |mut rx| async move { Some((rx.recv().await?, rx)) }))
    }

    pub(crate) fn changes(&self) -> futures_util::stream::BoxStream<'static, ShardId> {
        let (tx, rx) = mpsc::unbounded_channel();
        let mut state = self.lock();
        for n in 0..state.slots.len() {
            let _ = tx.send(ShardId(n as u16));
        }
        state.watchers.push(tx);
        Box::pin(stream::unfold(rx, |mut rx| async move { Some((rx.recv().await?, rx)) }))
    }
}
