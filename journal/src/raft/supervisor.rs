//! The supervisor of a node's replicas. It starts them, restarts them after engine failures, and
//! has their data replaced or dropped while they are stopped.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::{sync::oneshot, task::JoinSet};

use super::{
    actor::{ReplicaActor, ReplicaMessage},
    exclude,
    propose::AllProposals,
    reclaim,
    registry::ReplicaRegistry,
    repair,
    replica::ReplicaParts,
};
use crate::{
    backoff::Backoff, error::JournalError, id::ShardId, log::node_log::NodeLog, transport::Member,
};

/// Initial and maximum delay of the exponential backoff for restarting a replica.
const RESTART_BACKOFF: Backoff = Backoff::from_millis(100, 10_000);

/// A message to the supervisor.
pub(crate) enum SupervisorMessage {
    /// Start this shard's replica unless it is running.
    Start(ShardId),
    /// Stop this shard's replica, replace its files, and report the result.
    Repair(ShardId, oneshot::Sender<Repaired>),
    /// Like `Repair`, but run this job instead.
    Run(ShardId, Job, oneshot::Sender<Repaired>),
    /// A repair has finished.
    Repaired(ShardId, Repaired),
    /// This shard's entries are preventing shared segments from being sealed.
    Release(ShardId),
}

/// The result of a repair.
pub(crate) type Repaired = Result<(), String>;

/// Other work that needs a shard's replica to be stopped.
pub(crate) enum Job {
    /// Run this cleanup, and [drop](reclaim) the shard's data.
    Reclaim(BoxFuture<'static, Result<(), String>>),
    /// [Take away](exclude) this member's vote.
    Exclude(Member),
}

// Local only: never sent to another node.
impl ractor::Message for SupervisorMessage {}

/// The dependencies shared by all replicas of a node.
pub(crate) struct Common {
    pub(crate) log: Arc<NodeLog>,
    pub(crate) proposals: Arc<AllProposals>,
    pub(crate) registry: Arc<ReplicaRegistry>,
    pub(crate) parts: ReplicaParts,
}

/// The supervisor actor; see the module documentation.
pub(crate) struct Supervisor;

/// The supervisor's record of its replicas.
pub(crate) struct State {
    common: Common,
    /// Used only for lookups, never iterated.
    running: HashMap<ActorId, ShardId>,
    replicas: Vec<SupervisedReplica>,
    /// Running repairs, which are aborted when the supervisor stops.
    repairs: JoinSet<()>,
}

/// The supervision state of one shard's replica.
#[derive(Default)]
struct SupervisedReplica {
    phase: Phase,
    /// Number of failures so far.
    failures: u32,
    /// Callers that are waiting for its files to be replaced.
    waiting: Vec<oneshot::Sender<Repaired>>,
    /// Set if this job is to run instead.
    job: Option<Job>,
}

#[derive(Default)]
enum Phase {
    /// Not started, or waiting to be restarted.
    #[default]
    Down,
    Running(ActorRef<ReplicaMessage>),
    /// Its files are being replaced.
    Repaired,
}

impl State {
    async fn start(&mut self, myself: &ActorRef<SupervisorMessage>, shard: ShardId) {
        let n = usize::from(shard.0);
        let common = &self.common;
        let (Some(supervised), Some(proposals)) =
            (self.replicas.get_mut(n), common.proposals.get(shard))
        else {
            return;
        };
        let down = matches!(supervised.phase, Phase::Down);
        if !down || common.registry.is_closing() || common.log.check_open().is_err() {
            return;
        }
        let log = common.log.group(shard);
        if log.awaits_split() {
            return;
        }
        let arguments = (common.parts.clone(), log, proposals.clone(), common.registry.clone());
        match Actor::spawn_linked(None, ReplicaActor, arguments, myself.get_cell()).await {
            Ok((replica, _)) => {
                self.running.insert(replica.get_id(), shard);
                supervised.phase = Phase::Running(replica);
            }
            Err(error) => {
                let error = crate::spawn::spawn_failure(&error);
                tracing::error!(shard = shard.0, %error, "failed to start a replica");
                common.registry.failed(shard, error);
                self.schedule_restart(myself, shard);
            }
        }
    }

    /// Schedules a restart after a failure, with exponential backoff.
    fn schedule_restart(&mut self, myself: &ActorRef<SupervisorMessage>, shard: ShardId) {
        let Some(supervised) = self.replicas.get_mut(usize::from(shard.0)) else { return };
        let delay = RESTART_BACKOFF.after(supervised.failures);
        supervised.failures += 1;
        myself.send_after(delay, move || SupervisorMessage::Start(shard));
    }

    /// Purges applied entries if no engine is running to do so. The replica may be down for hours.
    fn release(&self, shard: ShardId) {
        let is_down = |supervised: &SupervisedReplica| match &supervised.phase {
            Phase::Running(_) => false,
            // A replica that has never failed is about to start, and others may need its entries.
            Phase::Down => supervised.failures > 0,
            Phase::Repaired => true,
        };
        if self.replicas.get(usize::from(shard.0)).is_some_and(is_down) {
            let log = self.common.log.group(shard);
            if let Some(applied) = log.state().applied {
                log.purge(applied);
            }
        }
    }

    /// Stops the replica if it is running, and starts the requested repair once it is down.
    fn repair(&mut self, myself: &ActorRef<SupervisorMessage>, shard: ShardId) {
        let Some(supervised) = self.replicas.get_mut(usize::from(shard.0)) else { return };
        match &supervised.phase {
            Phase::Running(replica) => replica.stop(Some("stopped to replace its files".into())),
            Phase::Repaired => {}
            Phase::Down => {
                supervised.phase = Phase::Repaired;
                let log = self.common.log.group(shard);
                let peers = self.common.parts.peers.clone();
                let myself = myself.clone();
                let job = supervised.job.take();
                let lease = Duration::from_millis(self.common.parts.timing.election_max_ms);
                self.repairs.spawn(async move {
                    let repaired = match job {
                        Some(Job::Reclaim(cleanup)) => reclaim::run(&log, &peers, cleanup).await,
                        Some(Job::Exclude(peer)) => {
                            exclude::run(&log, (peers.me(), peer), lease).await
                        }
                        None => repair::replace(&log, &peers).await,
                    };
                    // Sending fails only if the journal has shut down.
                    let _ = myself.cast(SupervisorMessage::Repaired(shard, repaired));
                });
            }
        }
    }

    async fn repaired(
        &mut self,
        myself: &ActorRef<SupervisorMessage>,
        shard: ShardId,
        repaired: Repaired,
    ) {
        let Some(supervised) = self.replicas.get_mut(usize::from(shard.0)) else { return };
        supervised.phase = Phase::Down;
        for waiting in supervised.waiting.drain(..) {
            // The caller may have stopped waiting.
            let _ = waiting.send(repaired.clone());
        }
        match repaired {
            // A dropped replica starts when a leader adds it again.
            Ok(()) if self.common.log.group(shard).state().last.is_none() => {}
            Ok(()) => self.start(myself, shard).await,
            // Back off, because the damage may make the replica fail immediately.
            Err(_) => self.schedule_restart(myself, shard),
        }
    }
}

#[ractor::actor(message = SupervisorMessage, state = State, arguments = Common)]
impl Supervisor {
    async fn pre_start(
        &self,
        _: ActorRef<SupervisorMessage>,
        common: Common,
    ) -> Result<State, ActorProcessingErr> {
        Ok(State { common, running: HashMap::new(), replicas: Vec::new(), repairs: JoinSet::new() })
    }

    async fn handle(
        &self,
        myself: ActorRef<SupervisorMessage>,
        message: SupervisorMessage,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        state.replicas.resize_with(state.common.log.shards().into(), SupervisedReplica::default);
        match message {
            SupervisorMessage::Start(shard) => state.start(&myself, shard).await,
            SupervisorMessage::Repair(shard, done) => {
                if let Some(supervised) = state.replicas.get_mut(usize::from(shard.0)) {
                    supervised.waiting.push(done);
                }
                state.repair(&myself, shard);
            }
            SupervisorMessage::Run(shard, job, done) => {
                match state.replicas.get_mut(usize::from(shard.0)) {
                    Some(supervised) if supervised.waiting.is_empty() => {
                        supervised.waiting.push(done);
                        supervised.job = Some(job);
                        state.repair(&myself, shard);
                    }
                    _ => drop(done.send(Err("the shard is being repaired".into()))),
                }
            }
            SupervisorMessage::Repaired(shard, repaired) => {
                while state.repairs.try_join_next().is_some() {}
                state.repaired(&myself, shard, repaired).await;
            }
            SupervisorMessage::Release(shard) => state.release(shard),
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<SupervisorMessage>,
        event: SupervisionEvent,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        let (actor, why) = match event {
            SupervisionEvent::ActorFailed(actor, error) => (actor.get_id(), error.to_string()),
            SupervisionEvent::ActorTerminated(actor, _, reason) => {
                (actor.get_id(), reason.unwrap_or_else(|| "the replica was stopped".into()))
            }
            _ => return Ok(()),
        };
        let Some(shard) = state.running.remove(&actor) else { return Ok(()) };
        let Some(supervised) = state.replicas.get_mut(usize::from(shard.0)) else { return Ok(()) };
        supervised.phase = Phase::Down;
        if supervised.job.is_none() {
            state.common.registry.failed(shard, why.clone());
        }
        let open = state.common.log.check_open();
        if state.common.registry.is_closing() || open.is_err() {
            // Dropping the senders notifies the callers that there will be no repair.
            supervised.waiting.clear();
        }
        let awaited = !supervised.waiting.is_empty();
        match open {
            _ if state.common.registry.is_closing() => {}
            Ok(()) if awaited => state.repair(&myself, shard),
            Ok(()) => {
                tracing::error!(shard = shard.0, why, "replica failed and will be restarted");
                state.schedule_restart(&myself, shard);
            }
            Err(JournalError::Closed) => {}
            Err(error) => {
                tracing::error!(shard = shard.0, %error, "replica stopped because the log failed")
            }
        }
        Ok(())
    }
}
