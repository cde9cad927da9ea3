//! The test kit's internals: a node in a simulated environment, driven step by step and checked
//! after each step.

use std::{
    cell::{OnceCell, RefCell},
    sync::Arc,
    time::Duration,
};

use duractor::{
    AskError, Command, EntityRef, EventSourced, Handle, Node, NodeBuilder, Seq,
    entities::Ask,
    testing::{is_active, register_shared},
};
use duractor_journal::EventRecord;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::{sync::oneshot, task::JoinHandle, time::sleep};

use super::{
    checks::{self, Check, DisabledChecks},
    observe::{ObservedState, Observer, decode_state},
    result::{CommandResult, StepResult},
    stores::{Access, StoreHandle, Stores},
};
use crate::simulator::env::SimEnv;

/// Minimum duration of a step. The paused clock advances only when all tasks are idle, so after any
/// sleep, however short, all ready work has finished.
pub(super) const SETTLE: Duration = Duration::from_millis(1);

/// Registers an entity kind with a node.
pub(crate) type Register = Box<dyn Fn(NodeBuilder) -> NodeBuilder>;

/// Returns a function that registers `entity` with each node that a test starts.
pub(crate) fn registers<E: EventSourced>(entity: Arc<E>) -> Register {
    Box::new(move |node| register_shared(node, entity.clone()))
}

/// Failures of the reply check, collected from detached tasks.
type Failures = Arc<Mutex<Vec<String>>>;

pub(super) struct Harness<E: EventSourced> {
    pub(super) observer: Observer<E>,
    pub(super) sim: SimEnv,
    pub(super) kinds: Vec<Register>,
    pub(super) off: DisabledChecks,
    /// Whether every command runs on a freshly recovered entity.
    pub(super) recover_each_time: bool,
    pub(super) node: Node,
    entity: EntityRef<E>,
    /// The newest record that the test has given.
    given: Seq,
    /// The newest record that a step has reported.
    shown: Seq,
    /// The state after the last step, encoded.
    state: Result<Vec<u8>, String>,
    failures: Failures,
}

impl<E: EventSourced> Harness<E> {
    pub(super) async fn new(
        observer: Observer<E>,
        sim: SimEnv,
        kinds: Vec<Register>,
        off: DisabledChecks,
        recover_each_time: bool,
        given: Seq,
    ) -> Result<Self, String> {
        let (node, entity) = start(&observer, &sim, &kinds).await?;
        let (failures, state) =
            (Failures::default(), Err("no state before the first step".to_owned()));
        let shown = Seq::ZERO;
        let mut bench = Self {
            observer,
            sim,
            kinds,
            off,
            recover_each_time,
            node,
            entity,
            given,
            shown,
            state,
            failures,
        };
        bench.step().await?;
        Ok(bench)
    }

    fn stores(&self) -> &Arc<Stores> {
        &self.observer.stores
    }

    /// Stops the node and starts a new one from the stored data.
    pub(super) async fn restart(&mut self, crash: bool) -> Result<(), String> {
        if crash {
            self.node.kill().await;
        } else {
            self.node.shutdown().await;
            let stats = self.node.command_stats();
            if stats.open() > 0 {
                return Err(format!("commands were lost during node shutdown: {stats:?}"));
            }
        }
        (self.node, self.entity) = start(&self.observer, &self.sim, &self.kinds).await?;
        Ok(())
    }

    /// Sends a command to an entity and waits until it replies or stashes the command.
    pub(super) async fn run<F, C>(
        &mut self,
        key: Option<&str>,
        command: C,
        adjust: impl FnOnce(Ask<F, C>) -> Ask<F, C>,
    ) -> Result<CommandResult<E, C>, String>
    where
        F: Handle<C>,
        C: Command,
    {
        if self.recover_each_time {
            self.restart(true).await?;
        }
        let on = |check| self.off.is_on(check);
        let command = if on(Check::Commands) { checks::command(&command)? } else { command };
        let key = key.unwrap_or(self.observer.id.local_key());
        let entity = self.observer.reference::<F>(&self.node, key)?;
        let (task, coming) = self.send(adjust(entity.ask(command)));
        let happened = self.finish(task).await?;
        Ok(CommandResult { happened, reply_rx: RefCell::new(coming), reply: OnceCell::new() })
    }

    /// Waits until the command that `task` has sent is answered or stashed, and finishes the step.
    async fn finish(&mut self, mut task: JoinHandle<()>) -> Result<StepResult<E>, String> {
        // Most commands complete before the clock advances. Any other command is waiting for a
        // restart or is stashed. Inspecting the state waits for the former and overtakes the
        // latter.
        tokio::select! {
            biased;
            _ = &mut task => {}
            () = sleep(SETTLE) => tokio::select! {
                biased;
                _ = &mut task => {}
                _ = self.observer.observe(&self.entity) => {}
            }
        }
        self.step().await
    }

    fn send<F, C>(
        &self,
        ask: Ask<F, C>,
    ) -> (JoinHandle<()>, oneshot::Receiver<Result<C::Reply, AskError>>)
    where
        F: Handle<C>,
        C: Command,
    {
        let (reply_tx, coming) = oneshot::channel();
        let (check, failures) = (self.off.is_on(Check::Replies), self.failures.clone());
        let reply_result = ask.into_future();
        let task = async move {
            let reply_result = match reply_result.await {
                Ok(reply) if check => checks::reply::<C>(&reply).or_else(|failure| {
                    failures.lock().push(failure);
                    Ok(reply)
                }),
                reply_result => reply_result,
            };
            // The test may have dropped the result of `run`.
            let _ = reply_tx.send(reply_result);
        };
        // Boxing keeps Tokio's task code from being compiled for each command.
        (tokio::spawn(task.boxed()), coming)
    }

    /// Finishes a step: runs all ready work, performs the checks and returns the result.
    pub(super) async fn step(&mut self) -> Result<StepResult<E>, String> {
        sleep(SETTLE).await;
        if let Some(failure) = self.failures.lock().pop() {
            return Err(failure);
        }
        let records = self.stores().records(&self.observer.id, self.shown).await?;
        let active = is_active(&self.entity);
        let seen = self.look(active).await;
        self.check(&records, &seen).await?;

        let events: Result<Vec<_>, _> = records.iter().map(checks::decode::<E::Event>).collect();
        // The test may have supplied undecodable events on purpose.
        let events = if seen.is_ok() { events? } else { events.unwrap_or_default() };
        self.shown = records.last().map_or(self.shown, |record| record.seq);
        let revision = seen.as_ref().map_or(self.shown, |seen| seen.revision);
        let bytes = seen.and_then(|seen| seen.bytes);
        let decode = |bytes: &Result<Vec<u8>, String>| decode_state(bytes.as_ref()?);
        let (before, after) = (decode(&self.state), decode(&bytes));
        self.state = bytes;
        Ok(StepResult {
            events: events.into_iter().flatten().collect(),
            records,
            before,
            after,
            revision,
            active,
        })
    }

    /// Returns the in-memory state, or the state that recovery would produce if the entity is not
    /// in memory. This neither starts the entity nor consumes a fault scheduled for it.
    async fn look(&self, active: bool) -> Result<ObservedState, String> {
        if active && let Ok(seen) = self.observer.observe(&self.entity).await {
            return Ok(seen);
        }
        self.observer.recover(true).await
    }

    async fn check(
        &self,
        records: &[EventRecord],
        seen: &Result<ObservedState, String>,
    ) -> Result<(), String> {
        // The test notices a missing state when it asks for the state or a reply.
        let Ok(seen) = seen else { return Ok(()) };
        if self.off.is_on(Check::Events) {
            records
                .iter()
                .try_for_each(|it| checks::event::<E::Event>(it, it.seq <= self.given))?;
        }
        if self.off.is_on(Check::Snapshot) {
            checks::snapshot(seen)?;
        }
        if self.off.is_on(Check::Replay) {
            self.check_replay(seen).await?;
        }
        Ok(())
    }

    async fn check_replay(&self, seen: &ObservedState) -> Result<(), String> {
        let head = self.stores().journal.head(&self.observer.id).await;
        let complete = head.is_ok_and(|head| head.deleted_to == Seq::ZERO);
        if !complete {
            return checks::replayed(seen, self.observer.recover(true).await);
        }
        let from_events = self.observer.recover(false).await;
        if let (Ok(events), true) = (&from_events, self.has_snapshot().await) {
            checks::agreed(events, self.observer.recover(true).await)?;
        }
        checks::replayed(seen, from_events)
    }

    async fn has_snapshot(&self) -> bool {
        use duractor_snapshot::{Criteria, SnapshotStore};
        let newest = self.stores().snapshots.load(&self.observer.id, Criteria::ALL).await;
        newest.is_ok_and(|newest| newest.is_some())
    }
}

/// Starts a node with all registered kinds.
async fn start<E: EventSourced>(
    observer: &Observer<E>,
    sim: &SimEnv,
    kinds: &[Register],
) -> Result<(Node, EntityRef<E>), String> {
    let live =
        || Arc::new(StoreHandle { stores: observer.stores.clone(), access: Access::ReadWrite });
    let builder = Node::builder("").env(sim.env()).journal(live()).snapshots(live());
    let builder = kinds.iter().fold(builder, |builder, register| register(builder));
    let started = builder.start().await;
    let node = started.map_err(|error| format!("failed to start the node: {error}"))?;
    duractor::testing::mute_metrics(&node);
    let entity = observer.reference(&node, observer.id.local_key())?;
    Ok((node, entity))
}
