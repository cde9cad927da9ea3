//! A replica's actor, which owns the Raft engine and its background tasks.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use openraft::{ServerState, async_runtime::watch::WatchReceiver, metrics::RaftServerMetrics};
use ractor::{ActorProcessingErr, ActorRef};
use tokio::{sync::mpsc, task::AbortHandle, time::Instant};

use super::{
    inbound, members, membership_query,
    promise::Elections,
    propose::{Gate, Proposals},
    recovery_query,
    registry::ReplicaRegistry,
    replica::{Replica, ReplicaParts},
    runtime::Receiver,
    status::{GroupStatus, Role},
    types::Group,
    wire::Beat,
};
use crate::{
    buggify::buggify, id::Term, journal::Ownership, log::group_log::GroupLog, transport::Member,
    wait::spawn,
};

/// How long a group may stay in joint consensus before the leader completes the change itself.
const JOINT_CONSENSUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of heartbeat intervals without a new entry after which a group offers to sleep.
const IDLE_HEARTBEATS: u32 = 20;

/// How long followers have to apply a split before they need checkpoints.
const SPLIT_PURGE_DELAY: Duration = Duration::from_secs(3);

/// Waits until the engine's role, leader or members differ from `seen`, and returns `false` if it
/// stops. Every request of a leader changes the metrics, which matters only to a sleeping replica.
async fn role_changed(
    changes: &mut Receiver<RaftServerMetrics<Group>>,
    seen: &RaftServerMetrics<Group>,
    is_asleep: bool,
) -> bool {
    while changes.changed().await.is_ok() {
        let mut now = changes.borrow_watched().clone();
        let is_first_contact = seen.last_leader_contact.is_none();
        now.last_leader_contact.clone_from(&seen.last_leader_contact);
        if is_asleep || is_first_contact || now != *seen {
            return true;
        }
    }
    false
}

/// Background tasks around the engine.
impl Replica {
    /// Enables elections once the replica has recovered and no lease can depend on it.
    async fn enable_elections(self: Arc<Self>) {
        if recovery_query::run(&self).await.is_err() {
            return;
        }
        // While a dropped log is copied again, it may show this node as a voter of long ago.
        while self.log.vote_floor().is_some() {
            tokio::time::sleep(Duration::from_millis(self.timing.heartbeat_ms)).await;
        }
        tokio::time::sleep_until(self.vote_blocked_until).await;
        self.may_elect.store(true, SeqCst);
        self.update_elections();
    }

    /// Purges the entries up to each split, so that a new replica gets a checkpoint instead.
    async fn purge_after_splits(self: Arc<Self>) {
        loop {
            let shards = self.log.map().count();
            let index = self.log.last_split();
            if self.log.state().purged.unwrap_or_default().index >= index {
                self.log.map().grown(shards).await;
                continue;
            }
            self.log.until_applied(index).await;
            tokio::time::sleep(SPLIT_PURGE_DELAY).await;
            self.purge(index, index).await;
        }
    }

    /// Watches the engine, opens and closes the write gate, and publishes the shard's ownership.
    async fn watch(self: Arc<Self>, registry: &ReplicaRegistry) {
        let (mut changes, mut all_metrics) = (self.raft.server_metrics(), self.raft.metrics());
        let tick = Duration::from_millis(self.timing.heartbeat_ms);
        let mut joint_since = None;
        let mut status = self.status();
        let mut written_at = Instant::now();
        loop {
            // Read this first, because it may change concurrently. A leader that is not a voter
            // must not wait for a metrics change: each iteration requests a leadership transfer,
            // which is itself such a change.
            let awaiting_quorum_ack = all_metrics.borrow_watched().last_quorum_acked.is_none()
                && status.voters.contains(&self.me());
            let seen = changes.borrow_watched().clone();
            let complete = self.is_complete();
            let ownership = self.ownership(complete);
            if complete && !self.is_complete() {
                // A term has begun meanwhile, and its ownership would be withdrawn at once.
                continue;
            }
            let overlap = self.overlap();
            match ownership {
                Ownership::Mine { term } => self.proposals.lead(term, complete),
                Ownership::Other { leader: None } if seen.state == ServerState::Leader => {
                    self.proposals.lapse(Term(seen.vote.leader_id.term), self.whole_grace())
                }
                Ownership::Other { leader } => self.proposals.set_gate(Gate::Closed { leader }),
            }
            registry.set_ownership(self.shard, ownership);
            let withheld = self.update_elections();
            let leading = self.raft.server_metrics().borrow_watched().state == ServerState::Leader;
            let waiting_to_serve = leading && !matches!(ownership, Ownership::Mine { .. });
            if self.proposals.is_awaiting_all_voters() {
                self.complete_ack_all_writes();
            }
            self.forget_idle_transfers();
            if leading {
                // A removed member drops its log, and may return without what it once had.
                let is_member =
                    |it: &Member| status.voters.contains(it) || status.learners.contains(it);
                self.lagging.retain(is_member);
                self.votes.retain(is_member);
                if overlap.is_zero() {
                    self.transfer_if_not_voter(&status).await;
                }
                self.finish_change(status.changing, &mut joint_since);
            }
            let delay = match ownership {
                // Wake up exactly when the lease expires, so that work that depends on it stops on
                // time.
                Ownership::Mine { .. } => self.owns_for(&self.metrics(), complete).min(tick),
                Ownership::Other { .. } if waiting_to_serve => tick / 25,
                Ownership::Other { .. } => withheld.map_or(tick, |left| left.min(tick)),
            };
            let idle = written_at.elapsed().min(self.sleep.awake_for());
            let is_asleep = self.fall_asleep(ownership, &status, idle);
            // Only a leader has a heartbeat timer. Setting a switch wakes the engine.
            let has_timer = !(is_asleep && leading);
            if self.raft.runtime_config().is_tick_enabled() != has_timer {
                self.raft.runtime_config().tick(has_timer);
            }
            let changed = tokio::select! {
                biased;
                changed = role_changed(&mut changes, &seen, is_asleep) => changed,
                () = self.term_applied.notified(), if !complete => true,
                () = self.membership_check.leader_changed.notified() => true,
                () = self.lease.next_ack(), if waiting_to_serve => true,
                // The engine accepts no claims until a quorum has acknowledged it.
                changed = all_metrics.changed(), if waiting_to_serve && awaiting_quorum_ack => changed.is_ok(),
                () = self.sleep.awake(), if is_asleep => true,
                () = tokio::time::sleep(delay), if !is_asleep => true,
            };
            if is_asleep {
                self.sleep.wake();
            }
            if !changed || self.metrics().running_state.is_err() {
                return;
            }
            let before = std::mem::replace(&mut status, self.status());
            if before.last_index != status.last_index {
                written_at = Instant::now();
            }
            registry.changed(self.shard, &status);
        }
    }

    /// Puts the replica to sleep if its group [sleeps](super::sleep). A leader first offers to sleep.
    fn fall_asleep(&self, ownership: Ownership, status: &GroupStatus, idle: Duration) -> bool {
        let Ownership::Mine { term } = ownership else {
            self.sleep.withdraw();
            let is_asleep = self.may_stay_asleep();
            if is_asleep {
                self.sleep.fall_asleep();
            }
            return is_asleep;
        };
        let heartbeat = Duration::from_millis(self.timing.heartbeat_ms);
        let is_idle = idle >= heartbeat * IDLE_HEARTBEATS
            || (idle >= heartbeat && (self.sleep.is_offered() || buggify("early_sleep")));
        let state = self.log.state();
        let is_settled = state.last == state.applied
            && state.last.map(|id| id.index) == status.last_index
            && !status.changing
            && !self.proposals.is_awaiting_all_voters();
        let Some(last) = state.last.filter(|last| is_idle && is_settled && last.term == term.0)
        else {
            self.sleep.withdraw();
            return false;
        };
        let beat = Beat { shard: self.shard, term: last.term, index: last.index };
        let others = status.voters.union(&status.learners).copied().filter(|it| *it != self.me());
        self.sleep.offer(beat, others, |member| self.peers.is_up(member))
    }

    /// Disables the engine's elections while this replica is following a leader, because the engine
    /// does not see the beats of a sleeping group.
    ///
    /// This function runs once per heartbeat, so elections are enabled before three heartbeats are
    /// missed, and no replica starts one earlier than that. Returns how much longer a promise
    /// withholds them.
    fn update_elections(&self) -> Option<Duration> {
        let heartbeat = Duration::from_millis(self.timing.heartbeat_ms);
        let need = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            let follows = matches!(metrics.state, ServerState::Follower | ServerState::Learner)
                && self.membership_check.follows(heartbeat * 3 / 2);
            // A sole voter starts an election immediately, regardless of the current leader.
            let is_alone = metrics.membership_config.membership().voter_ids().eq([metrics.id]);
            match metrics.state {
                ServerState::Leader => Elections::Always,
                _ if is_alone => Elections::Always,
                _ if follows => Elections::Never,
                _ => Elections::UnlessPromised,
            }
        };
        self.promise.set_elections(need, |elects| {
            let elects = elects && self.may_elect.load(SeqCst) && !self.recovery.is_active();
            if self.raft.runtime_config().is_elect_enabled() != elects {
                self.raft.runtime_config().elect(elects);
            }
        })
    }

    /// Completes a voter change that the previous leader left unfinished. Until then, the group
    /// also needs a quorum of the old voter set.
    fn finish_change(self: &Arc<Self>, changing: bool, joint_since: &mut Option<Instant>) {
        if !changing {
            *joint_since = None;
            return;
        }
        let since = *joint_since.get_or_insert_with(Instant::now);
        if since.elapsed() < JOINT_CONSENSUS_TIMEOUT {
            // The initiator may still be working on it.
            return;
        }
        *joint_since = None;
        let replica = self.clone();
        spawn(Box::pin(async move {
            if let Err(error) = members::finish(&replica).await {
                tracing::debug!(shard = replica.shard.0, %error, "failed to complete a pending voter change");
            }
        }));
    }

    /// Transfers leadership if this leader is no longer a voter. Otherwise it would keep leading
    /// without being able to change the group's membership.
    async fn transfer_if_not_voter(&self, status: &GroupStatus) {
        if status.role != Role::Leader || status.voters.contains(&self.me()) {
            return;
        }
        let at = |voter: &&Member| (status.replicated.get(voter).copied().flatten(), **voter);
        if let Some(next) = status.voters.iter().max_by_key(at) {
            // An error means that the engine has stopped.
            let _ = self.raft.trigger().transfer_leader(next.to_u64()).await;
        }
    }

    /// Completes the writes that are waiting for acknowledgement by all voters.
    fn complete_ack_all_writes(&self) {
        let status = self.status();
        let others = status.voters.iter().filter(|voter| **voter != self.me());
        let matched = others.map(|voter| status.replicated.get(voter).copied().flatten());
        // With no other voters, the leader's own disk is sufficient.
        if let Some(index) = matched.min().unwrap_or(Some(u64::MAX)) {
            self.proposals.on_replicated_to_all(index);
        }
    }
}

/// A message to a replica's actor.
pub(crate) enum ReplicaMessage {
    /// The engine has stopped.
    Stopped,
}

// Local only: never sent to another node.
impl ractor::Message for ReplicaMessage {}

/// The actor of a replica. It fails if the engine fails, and its supervisor then restarts it.
pub(crate) struct ReplicaActor;

/// The actor's state. Dropping it stops the replica's tasks.
pub(crate) struct Running {
    replica: Arc<Replica>,
    registry: Arc<ReplicaRegistry>,
    tasks: Vec<AbortHandle>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        // The engine polls its streams to their end, and a paused one waits for this.
        self.replica.sleep.wake();
        if self.registry.stopped(&self.replica) {
            self.replica.proposals.set_gate(Gate::Closed { leader: None });
        }
    }
}

#[ractor::actor(
    message = ReplicaMessage,
    state = Running,
    arguments = (ReplicaParts, GroupLog, Arc<Proposals>, Arc<ReplicaRegistry>),
)]
impl ReplicaActor {
    async fn pre_start(
        &self,
        myself: ActorRef<ReplicaMessage>,
        (parts, log, proposals, registry): Self::Arguments,
    ) -> Result<Running, ActorProcessingErr> {
        let replica = Replica::new(parts, log, proposals).await?;
        let (inbox, requests) = mpsc::unbounded_channel();
        replica.peers.serve(replica.shard, inbox);
        let (watching, observers) = (replica.clone(), registry.clone());
        let watch = spawn(Box::pin(async move {
            watching.watch(&observers).await;
            // The actor may have stopped already.
            let _ = myself.cast(ReplicaMessage::Stopped);
        }));
        let propose = replica.proposals.clone().run(replica.raft.clone(), replica.sleep.clone());
        let tasks = vec![
            watch.abort_handle(),
            spawn(Box::pin(replica.clone().enable_elections())).abort_handle(),
            spawn(Box::pin(membership_query::watch(replica.clone()))).abort_handle(),
            spawn(Box::pin(replica.clone().purge_after_splits())).abort_handle(),
            spawn(Box::pin(inbound::serve(replica.clone(), requests))).abort_handle(),
            spawn(Box::pin(propose)).abort_handle(),
        ];
        registry.started(replica.shard, replica.clone());
        Ok(Running { replica, registry, tasks })
    }

    async fn handle(
        &self,
        _: ActorRef<ReplicaMessage>,
        ReplicaMessage::Stopped: ReplicaMessage,
        running: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        running.replica.metrics().running_state.clone()?;
        Err("the Raft engine has stopped".into())
    }

    async fn post_stop(
        &self,
        _: ActorRef<ReplicaMessage>,
        running: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        // The engine may have stopped already.
        let _ = running.replica.raft.shutdown().await;
        Ok(())
    }
}
