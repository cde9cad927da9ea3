//! The test kit's public API. Each step of a test is a blocking call that returns when the step is
//! complete.

use std::{future::Future, time::Duration};

use duractor::{
    Command, EventSourced, Handle, Node, Seq, Timestamp, entities::Ask, testing::inspect,
};
use duractor_journal::{EventRecord, Tenant};
use tokio::runtime::Runtime;

use super::{
    attempts::{AttemptFault, AttemptFaults},
    bench::{Harness, SETTLE},
    checks, idle,
    observe::decode_state,
    result::{CommandResult, StepResult},
    stores::Fail,
};
use crate::simulator::{replaying::Replaying, watchdog::watch};

/// A test harness that runs one entity on its own node, with in-memory stores and a virtual clock.
/// See the [module documentation](super) for a guide and examples.
///
/// Every step panics if a [check](super::Check) fails, with a message that explains the fix.
///
/// A [workflow](duractor::workflow) is replayed from its start at every event, so that a function
/// which is not deterministic is quarantined. See
/// [`cache_workflows`](super::EntityTestKitBuilder::cache_workflows).
pub struct EntityTestKit<E: EventSourced> {
    bench: Harness<E>,
    attempts: AttemptFaults,
    replays: bool,
    // Must be dropped last, because the node's actors run on it.
    runtime: Runtime,
}

/// Runs a step and turns its failure into a panic at the calling test's line.
macro_rules! step {
    ($kit:ident, $step:expr) => {{
        let _watched = watch("EntityTestKit");
        let _replaying = Replaying::set($kit.replays);
        match $kit.runtime.block_on($step) {
            Ok(result) => result,
            Err(failure) => panic!("{failure}"),
        }
    }};
}

impl<E: EventSourced> EntityTestKit<E> {
    pub(super) fn new_on(
        runtime: Runtime,
        bench: Harness<E>,
        attempts: AttemptFaults,
        replays: bool,
    ) -> Self {
        Self { bench, attempts, replays, runtime }
    }

    /// Runs a command, and waits until it has a reply or is stashed and all of its consequences
    /// have happened. This takes 1 ms of virtual time, or more if the entity is first waiting to
    /// restart.
    ///
    /// # Panics
    ///
    /// Panics if a check fails.
    #[track_caller]
    pub fn run<C: Command>(&mut self, command: C) -> CommandResult<E, C>
    where
        E: Handle<C>,
    {
        self.run_with(command, |ask| ask)
    }

    /// Like [`run`](Self::run), but sets options on the ask: `kit.run_with(command, |ask|
    /// ask.request_id(id).expected_revision(Seq(3)))`.
    ///
    /// # Panics
    ///
    /// Panics if a check fails.
    #[track_caller]
    pub fn run_with<C: Command>(
        &mut self,
        command: C,
        ask: impl FnOnce(Ask<E, C>) -> Ask<E, C>,
    ) -> CommandResult<E, C>
    where
        E: Handle<C>,
    {
        step!(self, self.bench.run::<E, C>(None, command, ask))
    }

    /// Runs a command on another entity, whose kind was registered with
    /// [`with`](super::EntityTestKitBuilder::with). The result holds that entity's reply, and what
    /// happened to the entity under test in the meantime.
    ///
    /// # Panics
    ///
    /// Panics if a check fails or the kind is not registered.
    #[track_caller]
    pub fn run_on<F, C>(&mut self, key: &str, command: C) -> CommandResult<E, C>
    where
        F: Handle<C>,
        C: Command,
    {
        step!(self, self.bench.run::<F, C>(Some(key), command, |ask| ask))
    }

    /// Deletes the entity as an operator would, with
    /// [`EntityRef::delete`](duractor::EntityRef::delete).
    ///
    /// # Panics
    ///
    /// Panics if the deletion or a check fails.
    #[track_caller]
    pub fn delete(&mut self) -> StepResult<E> {
        let bench = &mut self.bench;
        step!(self, async {
            let entity =
                bench.observer.reference::<E>(&bench.node, bench.observer.id.local_key())?;
            let deleted = entity.delete().await;
            deleted.map_err(|error| format!("failed to delete the entity: {error}"))?;
            bench.step().await
        })
    }

    /// Advances virtual time by at least 1 ms, without waiting in real time. Timers fire and idle
    /// entities are passivated.
    ///
    /// Weeks pass quickly, because the wall clock jumps over long times in which no entity is in
    /// memory and no reminder or call is due. Tokio's clock does not follow those jumps. While an
    /// entity stays in memory, both clocks jump to the next timer. An entity that becomes idle then
    /// may be passivated late, but before this method returns.
    ///
    /// # Panics
    ///
    /// Panics if a check fails.
    #[track_caller]
    pub fn advance(&mut self, time: Duration) -> StepResult<E> {
        // Finishing the step takes the remaining time.
        let bench = &mut self.bench;
        step!(self, async {
            idle::pass(
                &bench.sim,
                &bench.node,
                &bench.observer.stores,
                time.saturating_sub(SETTLE),
            )
            .await;
            bench.step().await
        })
    }

    /// Shuts the node down gracefully and starts it again. Accepted commands are completed or
    /// rejected and snapshots are saved; anything held only in memory is then lost.
    ///
    /// # Panics
    ///
    /// Panics if a check fails or a command was lost.
    #[track_caller]
    pub fn restart(&mut self) -> StepResult<E> {
        let bench = &mut self.bench;
        step!(self, async {
            bench.restart(false).await?;
            bench.step().await
        })
    }

    /// Stops the node abruptly, as if its process had been killed, and restarts it from the stored
    /// data.
    ///
    /// # Panics
    ///
    /// Panics if a check fails.
    #[track_caller]
    pub fn crash(&mut self) -> StepResult<E> {
        let bench = &mut self.bench;
        step!(self, async {
            bench.restart(true).await?;
            bench.step().await
        })
    }

    /// Makes the node's next `n` writes or reads fail as described by `fail`. Faults of the same
    /// kind queue up, and stay pending until an operation triggers them.
    pub fn fail_next(&mut self, n: usize, fail: Fail) {
        self.bench.observer.stores.fail_next(n, fail);
    }

    /// Injects a fault into the next `n` attempts of the activity `A`, after any that are queued.
    /// A failed attempt is retried during [`advance`](Self::advance).
    ///
    /// # Panics
    ///
    /// Panics if the [activity](super::EntityTestKitBuilder::activity) is not registered.
    #[track_caller]
    pub fn fail_next_attempts<A: Command>(&mut self, n: usize, fault: AttemptFault) {
        let is_registered = self.attempts.add::<A>(n, fault);
        assert!(
            is_registered,
            "the test kit has no activity {:?}; add it with `activity`",
            A::NAME
        );
    }

    /// Returns the current state. See [`StepResult::state`].
    ///
    /// # Panics
    ///
    /// Panics if the entity has no state or a check fails.
    #[track_caller]
    pub fn state(&mut self) -> E::State {
        let now = step!(self, self.bench.step());
        match now.after {
            Ok(state) => state,
            Err(reason) => panic!("the entity has no state: {reason}."),
        }
    }

    /// Returns all events of the entity, including those deleted during the test.
    ///
    /// # Panics
    ///
    /// Panics if an event cannot be read.
    #[must_use]
    #[track_caller]
    pub fn events(&self) -> Vec<E::Event> {
        self.events_of::<E>(self.bench.observer.id.local_key())
    }

    /// Returns all events of any entity on this node, including those deleted during the test.
    ///
    /// # Panics
    ///
    /// Panics if an event cannot be read.
    #[must_use]
    #[track_caller]
    pub fn events_of<F: EventSourced>(&self, key: &str) -> Vec<F::Event> {
        let records = step!(self, self.records_of::<F>(key));
        let events: Result<Vec<_>, _> = records.iter().map(checks::decode::<F::Event>).collect();
        match events {
            Ok(events) => events.into_iter().flatten().collect(),
            Err(failure) => panic!("{failure}"),
        }
    }

    async fn records_of<F: EventSourced>(&self, key: &str) -> Result<Vec<EventRecord>, String> {
        let id = Tenant::of(&self.bench.observer.id)
            .entity_id(F::KIND, key)
            .map_err(|error| error.to_string())?;
        self.bench.observer.stores.records(&id, Seq::ZERO).await
    }

    /// Returns the state of an entity whose kind was registered with
    /// [`with`](super::EntityTestKitBuilder::with). This starts the entity.
    ///
    /// # Panics
    ///
    /// Panics if the entity has no state or the kind is not registered.
    #[must_use]
    #[track_caller]
    pub fn state_of<F: EventSourced>(&self, key: &str) -> F::State {
        step!(self, async {
            let entity = self.bench.observer.reference::<F>(&self.bench.node, key)?;
            let encode = |state: &F::State, _| postcard::to_stdvec(state);
            let encoded = inspect(&entity, encode).await.map_err(|error| error.to_string())?;
            decode_state(&encoded.map_err(|error| error.to_string())?)
        })
    }

    /// Returns whether the entity is in memory. See [`StepResult::is_active`].
    ///
    /// # Panics
    ///
    /// Panics if a check fails.
    #[track_caller]
    pub fn is_active(&mut self) -> bool {
        step!(self, self.bench.step()).active
    }

    /// Returns the current time as handlers see it.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.runtime.block_on(async { self.bench.sim.env().clock.now() })
    }

    /// Returns the node, for operations that the kit does not wrap. Use it inside
    /// [`block_on`](Self::block_on). A restart replaces the node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.bench.node
    }

    /// Runs async code on the kit's runtime and clock: `let node = kit.node().clone();`, then
    /// `kit.block_on(async { .. })`. Its effects on the entity are reported by the next step.
    pub fn block_on<T>(&self, code: impl Future<Output = T>) -> T {
        let _replaying = Replaying::set(self.replays);
        self.runtime.block_on(code)
    }
}
