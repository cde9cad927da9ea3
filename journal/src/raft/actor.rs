//! The actor of a replica: it owns the engine and the tasks around it.

use std::{sync::Arc, time::Duration};

use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::{sync::mpsc, task::AbortHandle, time::Instant};

use super::{
    inbound, members, membership_query,
    propose::Gate,
    registry::Hub,
    replica::{Parts, Replica},
    status::{GroupStatus, Role},
};
use crate::{journal::Ownership, transport::Member};

/// For so long a change of voters may be half-way before the leader finishes it by itself.
const HALF_WAY: Duration = Duration::from_secs(1);

/// What goes on around the engine.
impl Replica {
    async fn stand_when_unbound(self: Arc<Self>) {
        tokio::time::sleep_until(self.bound_until).await;
        self.raft.runtime_config().elect(true);
    }

    /// Follows the engine: opens and closes the gate for writes, and tells who owns the shard.
    async fn watch(self: Arc<Self>, hub: &Hub) {
        let (mut changes, mut heard) = (self.raft.server_metrics(), self.raft.metrics());
        let tick = Duration::from_millis(self.timing.heartbeat_ms);
        let mut half_way = None;
        let mut status = self.status();
        loop {
            // Looked at first, as it may change meanwhile. A leader without a vote waits for no change: it tells
            // the engine to hand over each time that it comes here, which is one.
            let unheard = heard.borrow_watched().last_quorum_acked.is_none()
                && status.voters.contains(&self.me());
            let complete = self.is_complete();
            let ownership = self.ownership(complete);
            match ownership {
                Ownership::Mine { term } => self.proposals.lead(term, complete),
                Ownership::Other { leader } => self.proposals.set_gate(Gate::Closed { leader }),
            }
            hub.owned(self.shard, ownership);
            self.tick_where_needed(tick);
            let leading = self.raft.server_metrics().borrow_watched().state == ServerState::Leader;
            let waiting_to_serve = leading && !matches!(ownership, Ownership::Mine { .. });
            if self.proposals.wants_all() {
                self.tell_all();
            }
            self.giving.forget_idle();
            self.receiving.forget_idle();
            if leading {
                self.leave_to_a_voter(&status).await;
                self.finish_change(status.changing, &mut half_way);
            }
            let delay = match ownership {
                // What must stop with the lease stops when it ends, not some time later.
                Ownership::Mine { .. } => {
                    let metrics = self.raft.metrics();
                    self.owns_for(&metrics.borrow_watched(), complete).min(tick)
                }
                Ownership::Other { .. } if waiting_to_serve => tick / 25,
                Ownership::Other { .. } => tick,
            };
            let changed = tokio::select! {
                biased;
                changed = changes.changed() => changed.is_ok(),
                () = self.begun.notified(), if !complete => true,
                () = self.standing.another.notified() => true,
                () = self.lease.next_answer(), if waiting_to_serve => true,
                // The engine takes no claims before it has heard of a quorum.
                changed = heard.changed(), if waiting_to_serve && unheard => changed.is_ok(),
                () = tokio::time::sleep(delay) => true,
            };
            if !changed || self.raft.metrics().borrow_watched().running_state.is_err() {
                return;
            }
            status = self.status();
            hub.changed(self.shard, &status);
        }
    }

    /// Each tick has the engine go through everything once, five times for each heartbeat. A follower needs
    /// them only to see when to stand for election: there are none while it follows a leader. This is looked
    /// at with each heartbeat, so they are back before three of those are missed, and nobody stands earlier.
    fn tick_where_needed(&self, heartbeat: Duration) {
        let needed = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            let follows = matches!(metrics.state, ServerState::Follower | ServerState::Learner)
                && self.standing.follows(heartbeat * 3 / 2);
            // The only voter stands at once, whoever leads.
            !follows || metrics.membership_config.membership().voter_ids().count() < 2
        };
        self.raft.runtime_config().tick(needed);
    }

    /// A change of voters that its leader did not live to finish is finished by the next one: until then
    /// the group needs a quorum of those who were to go.
    fn finish_change(self: &Arc<Self>, changing: bool, half_way: &mut Option<Instant>) {
        if !changing {
            *half_way = None;
            return;
        }
        let since = *half_way.get_or_insert_with(Instant::now);
        if since.elapsed() < HALF_WAY {
            // Whoever began it may be at it.
            return;
        }
        *half_way = None;
        let replica = self.clone();
        tokio::spawn(async move {
            if let Err(error) = members::finish(&replica).await {
                tracing::debug!(shard = %replica.shard, %error, "a change of voters is not finished");
            }
        });
    }

    /// A leader that has no vote any more hands over: it would lead on without being able to change
    /// the group's members.
    async fn leave_to_a_voter(&self, status: &GroupStatus) {
        if status.role != Role::Leader || status.voters.contains(&self.me()) {
            return;
        }
        let at = |voter: &&Member| (status.replicated.get(voter).copied().flatten(), **voter);
        if let Some(next) = status.voters.iter().max_by_key(at) {
            // An error means that the engine has stopped.
            let _ = self.raft.trigger().transfer_leader(next.to_u64()).await;
        }
    }

    /// Answers those who wait for all voters.
    fn tell_all(&self) {
        let status = self.status();
        let others = status.voters.iter().filter(|voter| **voter != self.me());
        let matched = others.map(|voter| status.replicated.get(voter).copied().flatten());
        // Nobody else: the leader's own disk is all.
        match matched.min() {
            None => self.proposals.on_all(u64::MAX),
            Some(Some(index)) => self.proposals.on_all(index),
            Some(None) => {}
        }
    }
}

/// What a replica's actor is told.
pub(crate) enum ReplicaMessage {
    /// The engine has stopped.
    Stopped,
}

// Local only: never sent to another node.
impl ractor::Message for ReplicaMessage {}

/// The actor: it fails when the engine does, and its supervisor starts it anew.
pub(crate) struct ReplicaActor;

/// What ends with the actor.
pub(crate) struct Running {
    replica: Arc<Replica>,
    hub: Arc<Hub>,
    tasks: Vec<AbortHandle>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        if self.hub.stopped(&self.replica) {
            self.replica.proposals.set_gate(Gate::Closed { leader: None });
        }
    }
}

impl Actor for ReplicaActor {
    type Msg = ReplicaMessage;
    type State = Running;
    type Arguments = (Parts, Arc<Hub>);

    async fn pre_start(
        &self,
        myself: ActorRef<ReplicaMessage>,
        (parts, hub): Self::Arguments,
    ) -> Result<Running, ActorProcessingErr> {
        let replica = Replica::new(parts).await?;
        let (inbox, requests) = mpsc::unbounded_channel();
        replica.peers.serve(replica.shard, inbox);
        let (watching, observers) = (replica.clone(), hub.clone());
        let watch = tokio::spawn(async move {
            watching.watch(&observers).await;
            // The actor may be gone already.
            let _ = myself.cast(ReplicaMessage::Stopped);
        });
        let tasks = vec![
            watch.abort_handle(),
            tokio::spawn(replica.clone().stand_when_unbound()).abort_handle(),
            tokio::spawn(membership_query::watch(replica.clone())).abort_handle(),
            tokio::spawn(inbound::serve(replica.clone(), requests)).abort_handle(),
            tokio::spawn(replica.proposals.clone().run(replica.raft.clone())).abort_handle(),
        ];
        hub.started(replica.shard, replica.clone());
        Ok(Running { replica, hub, tasks })
    }

    async fn handle(
        &self,
        _: ActorRef<ReplicaMessage>,
        ReplicaMessage::Stopped: ReplicaMessage,
        running: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        let metrics = running.replica.raft.metrics();
        let state = metrics.borrow_watched().running_state.clone();
        Err(match state {
            Err(error) => error.into(),
            Ok(()) => "the engine has stopped".into(),
        })
    }

    async fn post_stop(
        &self,
        _: ActorRef<ReplicaMessage>,
        running: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        // It may have stopped already.
        let _ = running.replica.raft.shutdown().await;
        Ok(())
    }
}
