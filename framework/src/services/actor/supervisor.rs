//! One run of a singleton actor, under a supervisor that reports how it ended.

use std::sync::Arc;

use duractor_journal::spawn::spawn_failure;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::oneshot;

use super::{api::Local, host::Host};
use crate::{
    entity::erased_effect::BoxError, runtime::node_context::OwnershipGuard,
    services::singleton::Singleton,
};

/// Runs the actor until it ends. Dropping the future kills the actor and its children.
pub(super) async fn run<A: Actor>(
    host: Arc<Host>,
    singleton: Singleton,
    actor: A,
    arguments: A::Arguments,
) -> Result<(), BoxError> {
    let ownership = OwnershipGuard::enter(&singleton.shared()?, singleton.shard());
    let (report, mut ended) = oneshot::channel();
    let (supervisor, _) = Actor::spawn(None, Supervisor, Some((report, ownership))).await?;
    let mut running = KillOnDrop(supervisor.get_cell());
    let spawned = A::spawn_linked(None, actor, arguments, supervisor.get_cell()).await;
    // From here on, the supervisor stops after the actor.
    running.0 = spawned.map_err(|error| spawn_failure(&error))?.0.get_cell();
    host.set(running.0.clone(), singleton.clone());
    tokio::select! {
        biased;
        ended = &mut ended => return ended?,
        () = singleton.ending() => {}
    }
    // This fails only if the actor has already stopped.
    let _ = running.0.drain();
    ended.await?
}

struct KillOnDrop(ActorCell);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill();
    }
}

struct Supervisor;

/// The channel for the actor's result, and a guard that makes a handoff wait until the actor's own
/// task has stopped.
type Watch = Option<(oneshot::Sender<Result<(), BoxError>>, OwnershipGuard)>;

#[ractor::actor(message = Local<()>, state = Watch, arguments = Watch)]
impl Supervisor {
    async fn pre_start(
        &self,
        _: ActorRef<Self::Msg>,
        watch: Watch,
    ) -> Result<Watch, ActorProcessingErr> {
        Ok(watch)
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<Self::Msg>,
        event: SupervisionEvent,
        watch: &mut Watch,
    ) -> Result<(), ActorProcessingErr> {
        let result = match event {
            SupervisionEvent::ActorFailed(_, error) => Err(error),
            SupervisionEvent::ActorTerminated(..) => Ok(()),
            _ => return Ok(()),
        };
        if let Some((report, _ownership)) = watch.take() {
            // The run has been dropped if its shard was lost.
            let _ = report.send(result);
        }
        myself.stop(None);
        Ok(())
    }
}
