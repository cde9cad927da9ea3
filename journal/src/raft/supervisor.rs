//! The actor above a node's replicas: starts them, starts them anew when their engine failed, and has
//! damaged files replaced in between.

use std::{collections::HashMap, sync::Arc, time::Duration};

use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::{sync::oneshot, task::JoinSet};

use super::{
    actor::{ReplicaActor, ReplicaMessage},
    log_store::Alarm,
    peers::Peers,
    propose::Proposals,
    registry::Hub,
    repair,
    replica::Parts,
    status::Timing,
};
use crate::{error::JournalError, id::ShardId, log::node_log::NodeLog};

/// How long a replica rests before it is started anew: so long at first, and twice as long each
/// time, up to the second.
const RESTART: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

/// What the supervisor is told.
pub(crate) enum SupervisorMessage {
    /// Start the replica of this shard, unless it runs.
    Start(ShardId),
    /// Replace the files of this shard, without its replica, and say how that went.
    Repair(ShardId, oneshot::Sender<Repaired>),
    /// That is done.
    Repaired(ShardId, Repaired),
    /// Entries of this shard keep segments of all shards from being sealed.
    Release(ShardId),
}

/// Whether files were replaced, or why not.
pub(crate) type Repaired = Result<(), String>;

// Local only: never sent to another node.
impl ractor::Message for SupervisorMessage {}

/// What all replicas of a node are made from.
pub(crate) struct Common {
    pub(crate) log: Arc<NodeLog>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) proposals: Vec<Arc<Proposals>>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) timing: Timing,
    pub(crate) alarm: Alarm,
}

/// See the module's page.
pub(crate) struct Supervisor;

/// Which replicas run.
pub(crate) struct State {
    common: Arc<Common>,
    /// Looked up, never iterated.
    running: HashMap<ActorId, ShardId>,
    lives: Vec<Life>,
    /// End with the supervisor.
    repairs: JoinSet<()>,
}

/// What there is of one shard's replica.
#[derive(Default)]
struct Life {
    now: Now,
    /// How often it failed.
    failures: u32,
    /// Who waits for its files to be replaced.
    waiting: Vec<oneshot::Sender<Repaired>>,
}

#[derive(Default)]
enum Now {
    /// Not started, or not yet again.
    #[default]
    Down,
    Runs(ActorRef<ReplicaMessage>),
    /// Its files are being replaced.
    Repaired,
}

impl State {
    async fn start(&mut self, myself: &ActorRef<SupervisorMessage>, shard: ShardId) {
        let n = usize::from(shard.0);
        let common = &self.common;
        let (Some(life), Some(proposals)) = (self.lives.get_mut(n), common.proposals.get(n)) else {
            return;
        };
        let down = matches!(life.now, Now::Down);
        if !down || common.hub.is_closing() || common.log.check_open().is_err() {
            return;
        }
        let parts = Parts {
            log: common.log.group(shard),
            peers: common.peers.clone(),
            proposals: proposals.clone(),
            lease_limit: common.hub.lease_limit.clone(),
            timing: common.timing,
            alarm: common.alarm.clone(),
        };
        match Actor::spawn_linked(
            None,
            ReplicaActor,
            (parts, common.hub.clone()),
            myself.get_cell(),
        )
        .await
        {
            Ok((replica, _)) => {
                self.running.insert(replica.get_id(), shard);
                life.now = Now::Runs(replica);
            }
            Err(error) => {
                tracing::error!(%shard, %error, "a replica could not be started");
                common.hub.failed(shard, error.to_string());
                self.later(myself, shard);
            }
        }
    }

    /// After a failure.
    fn later(&mut self, myself: &ActorRef<SupervisorMessage>, shard: ShardId) {
        let Some(life) = self.lives.get_mut(usize::from(shard.0)) else { return };
        let delay = RESTART.0 * 2u32.pow(life.failures.min(7));
        life.failures += 1;
        myself.send_after(delay.min(RESTART.1), move || SupervisorMessage::Start(shard));
    }

    /// Lets go of what is applied, where no engine runs that would do it: it may be down for hours.
    fn release(&self, shard: ShardId) {
        let is_down = |life: &Life| match &life.now {
            Now::Runs(_) => false,
            // One that never failed is about to start, and others may need its entries.
            Now::Down => life.failures > 0,
            Now::Repaired => true,
        };
        if self.lives.get(usize::from(shard.0)).is_some_and(is_down) {
            let log = self.common.log.group(shard);
            if let Some(applied) = log.state().applied {
                log.purge(applied);
            }
        }
    }

    /// Somebody waits for new files: they come as soon as the replica is down.
    fn repair(&mut self, myself: &ActorRef<SupervisorMessage>, shard: ShardId) {
        let Some(life) = self.lives.get_mut(usize::from(shard.0)) else { return };
        match &life.now {
            Now::Runs(replica) => replica.stop(Some("its files are to be replaced".into())),
            Now::Repaired => {}
            Now::Down => {
                life.now = Now::Repaired;
                let (log, peers) = (self.common.log.group(shard), self.common.peers.clone());
                let myself = myself.clone();
                self.repairs.spawn(async move {
                    let repaired = repair::replace(&log, &peers).await;
                    // The supervisor is gone only where the journal is shut down.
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
        let Some(life) = self.lives.get_mut(usize::from(shard.0)) else { return };
        life.now = Now::Down;
        for waiting in life.waiting.drain(..) {
            // Who does not wait any more does not care.
            let _ = waiting.send(repaired.clone());
        }
        match repaired {
            Ok(()) => self.start(myself, shard).await,
            // It may be such damage as a replica fails with at once.
            Err(_) => self.later(myself, shard),
        }
    }
}

impl Actor for Supervisor {
    type Msg = SupervisorMessage;
    type State = State;
    type Arguments = Arc<Common>;

    async fn pre_start(
        &self,
        _: ActorRef<SupervisorMessage>,
        common: Arc<Common>,
    ) -> Result<State, ActorProcessingErr> {
        let lives = common.proposals.iter().map(|_| Life::default()).collect();
        Ok(State { common, running: HashMap::new(), lives, repairs: JoinSet::new() })
    }

    async fn handle(
        &self,
        myself: ActorRef<SupervisorMessage>,
        message: SupervisorMessage,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            SupervisorMessage::Start(shard) => state.start(&myself, shard).await,
            SupervisorMessage::Repair(shard, done) => {
                if let Some(life) = state.lives.get_mut(usize::from(shard.0)) {
                    life.waiting.push(done);
                }
                state.repair(&myself, shard);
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
                (actor.get_id(), reason.unwrap_or_else(|| "it was stopped".into()))
            }
            _ => return Ok(()),
        };
        let Some(shard) = state.running.remove(&actor) else { return Ok(()) };
        let Some(life) = state.lives.get_mut(usize::from(shard.0)) else { return Ok(()) };
        life.now = Now::Down;
        state.common.hub.failed(shard, why.clone());
        let open = state.common.log.check_open();
        if state.common.hub.is_closing() || open.is_err() {
            // They hear that nothing comes any more.
            life.waiting.clear();
        }
        let awaited = !life.waiting.is_empty();
        match open {
            _ if state.common.hub.is_closing() => {}
            Ok(()) if awaited => state.repair(&myself, shard),
            Ok(()) => {
                tracing::error!(%shard, why, "a replica failed and is started anew");
                state.later(&myself, shard);
            }
            Err(JournalError::Closed) => {}
            Err(error) => tracing::error!(%shard, %error, "a replica ended with the log"),
        }
        Ok(())
    }
}
