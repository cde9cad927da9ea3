//! The cause of an actor's failure to start.

use ractor::SpawnErr;

/// Returns why an actor did not start.
///
/// Use this instead of the error's own text, which says that the actor "panicked" even if it
/// returned an error or its supervisor was stopping. An actual panic is reported by the panic hook.
#[must_use]
pub fn spawn_failure(error: &SpawnErr) -> String {
    match error {
        // The cause may be a child that did not start.
        SpawnErr::StartupFailed(cause) => {
            cause.downcast_ref().map_or_else(|| cause.to_string(), spawn_failure)
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use ractor::{Actor, ActorProcessingErr, ActorRef};

    use super::*;

    /// An actor that fails to start if it is given the error of a child.
    struct Parent;

    impl Actor for Parent {
        type Msg = ();
        type State = ();
        type Arguments = Option<SpawnErr>;

        async fn pre_start(
            &self,
            _: ActorRef<()>,
            failure: Option<SpawnErr>,
        ) -> Result<(), ActorProcessingErr> {
            failure.map_or(Ok(()), |error| Err(error.into()))
        }
    }

    /// Only the cause of the failure is logged, without ractor's text about a panic.
    #[tokio::test]
    async fn failure_to_start_is_not_called_a_panic() {
        let (supervisor, stopped) = Actor::spawn(None, Parent, None).await.expect("starts");
        supervisor.stop(None);
        stopped.await.expect("stops");
        let orphan = Actor::spawn_linked(None, Parent, None, supervisor.get_cell()).await;
        let error = orphan.expect_err("its supervisor has stopped");
        assert_eq!(spawn_failure(&error), "Supervisor is shutting down");
        let parent = Actor::spawn(None, Parent, Some(error)).await.expect_err("its child failed");
        assert_eq!(spawn_failure(&parent), "Supervisor is shutting down");
    }
}
