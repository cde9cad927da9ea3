//! An entity that executes a [`Program`], and records what its handlers saw.

use std::panic::resume_unwind;

use duractor::{
    Outcome, Timestamp,
    activity::{ActivityError, Attempt, Resumed},
};
use tokio::time::{Instant, sleep};

use super::program::{Action, KEYS, OpId, Panic, Program};
use crate::common::*;

#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct State {
    /// A hash of the operations since the last deletion, in their order.
    digest: u64,
    /// The number of events since then.
    events: u64,
    pub(super) is_closed: bool,
}

impl State {
    pub(super) fn after(self, op: OpId, is_closed: bool) -> Self {
        let digest = self.digest.wrapping_mul(1_000_003).wrapping_add(op as u64 + 1);
        Self { digest, is_closed, ..self.noted() }
    }

    pub(super) fn noted(self) -> Self {
        Self { events: self.events + 1, ..self }
    }
}

#[derive(Event)]
pub(super) enum Done {
    Ran { op: OpId, is_closed: bool },
    Noted,
    Poisoned,
}

commands! {
    /// Replies with its operation and the state after it.
    pub(super) struct Run(pub(super) OpId) -> (OpId, State);
    pub(super) struct Returned(Outcome<Run>) -> ();
    /// The call for which an operation waits.
    pub(super) struct Clear(OpId) -> ();
}

impl From<Outcome<Run>> for Returned {
    fn from(outcome: Outcome<Run>) -> Self {
        Self(outcome)
    }
}

/// A command that a handler decided to write an event for.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) command: Handled,
    revision: Seq,
    /// The state that the handler saw.
    pub(super) state: State,
    /// The node's process, which differs after a restart.
    pub(super) process: u64,
    pub(super) at: Instant,
    pub(super) wall: Timestamp,
}

impl Step {
    /// Returns a line for the trace of a failed run, with times relative to `start`.
    pub(super) fn describe(&self, program: &Program, start: Instant) -> String {
        let (at, process) = (self.at - start, self.process);
        match self.command {
            Handled::Op(op) => format!("{at:?} process {process}: op {op}: {:?}", program.ops[op]),
            outcome => format!("{at:?} process {process}: {outcome:?}"),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Handled {
    Op(OpId),
    /// The outcome of a delivery to this entity, with the operation that its reply names.
    Outcome(usize, Option<OpId>),
    /// The result of the call for which this operation waits.
    Resumed(OpId),
}

/// What happened to one entity.
#[derive(Default)]
pub(super) struct Trace {
    pub(super) steps: Vec<Step>,
    /// The periods in which the entity may have lost its timers: moves and crashes.
    pub(super) restarts: Vec<(Instant, Instant)>,
    /// Whether a crash or a restore may have undone the last steps.
    pub(super) may_be_undone: bool,
}

pub(super) struct Shared {
    pub(super) program: Program,
    pub(super) traces: Mutex<[Trace; KEYS.len()]>,
    /// The operation of each idempotency key that the outside system has seen.
    pub(super) calls: Mutex<BTreeMap<String, OpId>>,
    processes: AtomicU64,
}

impl Shared {
    pub(super) fn of(world: &World) -> Arc<Self> {
        world.shared("model", || {
            let program = Program::generate(world.seed());
            let (traces, calls, processes) = Default::default();
            Arc::new(Self { program, traces, calls, processes })
        })
    }

    pub(super) async fn clear(
        self: Arc<Self>,
        Clear(op): Clear,
        attempt: Attempt,
    ) -> Result<(), ActivityError> {
        self.calls.lock().unwrap().insert(attempt.idempotency_key().to_owned(), op);
        sleep(self.program.ops[op].wait.unwrap().takes).await;
        Ok(())
    }

    /// Cuts a node's power, which undoes the decisions that it has not committed.
    pub(super) fn crash(&self, world: &World, node: u32) {
        world.crash(node);
        self.traces.lock().unwrap().iter_mut().for_each(|trace| trace.may_be_undone = true);
    }

    /// Records that an entity may have restarted at any time since `since`.
    pub(super) fn restarted(&self, entity: usize, since: Instant) {
        self.traces.lock().unwrap()[entity].restarts.push((since, Instant::now()));
    }
}

pub(super) struct Machine {
    shared: Arc<Shared>,
    process: u64,
    /// The handler's last decision and its entity, until the effect is accepted.
    decided: Mutex<Option<(usize, Step)>>,
}

impl Machine {
    pub(super) fn new(world: &World) -> Self {
        let shared = Shared::of(world);
        Self {
            process: shared.processes.fetch_add(1, Ordering::Relaxed),
            shared,
            decided: Mutex::default(),
        }
    }

    fn record(&self, command: Handled, state: State, cx: &Context) {
        let (revision, process) = (cx.revision(), self.process);
        let step = Step { command, revision, state, process, at: Instant::now(), wall: cx.now() };
        *self.decided.lock().unwrap() = Some((index(cx.key()), step));
    }

    /// Adds the last decision to its entity's trace.
    fn accept(&self) {
        let Some((entity, step)) = self.decided.lock().unwrap().take() else { return };
        let Trace { steps, may_be_undone, .. } = &mut self.shared.traces.lock().unwrap()[entity];
        // If the entity is at this revision again, the earlier decisions were not committed.
        steps.truncate(steps.partition_point(|it| it.revision < step.revision));
        // Duractor's own events may have raised the revision since then.
        let events_after = |it: &Step| match it.command {
            Handled::Op(op) if self.shared.program.ops[op].actions.contains(&Action::Delete) => 0,
            _ => it.state.events + 1,
        };
        if std::mem::take(may_be_undone) {
            while steps.pop_if(|it| events_after(it) != step.state.events).is_some() {}
        }
        steps.push(step);
    }
}

fn index(key: &str) -> usize {
    KEYS.iter().position(|it| *it == key).unwrap()
}

/// Panics without calling the panic hook, with which a simulation would report a violation.
fn poison() -> ! {
    resume_unwind(Box::new("poisoned"))
}

impl EventSourced for Machine {
    const KIND: &'static str = "machine";
    type State = State;
    type Event = Done;
    type Commands = (Run, Returned, Resumed<Run, Clear>);

    fn apply(state: &mut State, event: &Done) {
        match *event {
            Done::Ran { op, is_closed } => *state = state.after(op, is_closed),
            Done::Noted => *state = state.noted(),
            Done::Poisoned => poison(),
        }
    }

    /// This runs for each new event, unless a full outbox has rejected its command.
    fn tags(&self, event: &Done) -> Vec<String> {
        if !matches!(event, Done::Poisoned) {
            self.accept();
        }
        Vec::new()
    }

    fn settings(&self) -> EntitySettings {
        // Few attempts keep the runs short. Callers would notice a restart delay after a panic.
        let settings = EntitySettings::default().snapshot_every(16).delivery_attempts(4);
        let settings = settings.restart_backoff(secs(1), secs(10));
        if self.shared.program.is_cramped { settings.outbox(2) } else { settings }
    }
}

impl Handle<Run> for Machine {
    fn handle(&self, state: &State, Run(id): Run, cx: &Context) -> Effect<Self, (OpId, State)> {
        let Some(takes) = self.shared.program.ops[id].lookup else {
            return self.run(state, id, cx);
        };
        Effect::lookup(move |_| sleep(takes), move |it: &Self, state, (), cx| it.run(state, id, cx))
    }
}

impl Handle<Resumed<Run, Clear>> for Machine {
    fn handle(
        &self,
        state: &State,
        Resumed { input: Clear(op), .. }: Resumed<Run, Clear>,
        cx: &Context,
    ) -> Effect<Self, (OpId, State)> {
        self.record(Handled::Resumed(op), *state, cx);
        Self::persist(Done::Noted).reply(move |it| (op, *it))
    }
}

impl Machine {
    fn run(&self, state: &State, id: OpId, cx: &Context) -> Effect<Self, (OpId, State)> {
        let ops = &self.shared.program.ops;
        let op = &ops[id];
        if op.is_gated && state.is_closed {
            return Effect::stash(Run(id));
        }
        if let Some(panic) = op.panic {
            return match panic {
                Panic::InHandle => poison(),
                Panic::InApply => Self::persist(Done::Poisoned).reply_with((id, *state)),
            };
        }
        self.record(Handled::Op(id), *state, cx);
        let has = |action| op.actions.contains(&action);
        let is_closed = has(Action::Close) || state.is_closed && !has(Action::Open);
        let effect = Self::persist(Done::Ran { op: id, is_closed });
        let effect = match op.wait {
            None => effect.reply(move |it| (id, *it)),
            Some(wait) if wait.is_exclusive => effect.wait_for(Clear(id)),
            Some(_) => effect.wait_for(Clear(id)).interleave(),
        };
        let key = |op: OpId| KEYS[ops[op].entity];
        op.actions.iter().fold(effect, |effect, action| match *action {
            Action::Close => effect,
            Action::Open => effect.unstash(),
            Action::Timer(name, after, op) => effect.timer(name.to_string(), after, Run(op)),
            Action::CancelTimer(name) => effect.cancel_timer(name.to_string()),
            Action::Remind(name, after, op) => {
                effect.remind_after(name.to_string(), after, Run(op))
            }
            Action::CancelReminder(name) => effect.cancel_reminder(name.to_string()),
            Action::Send(op) => effect.send::<Self, _>(key(op), Run(op)),
            Action::Deliver(op) => effect.deliver::<Self, _>(key(op), Run(op)),
            Action::DeliverThen(op) => effect.deliver_then::<Self, _, Returned>(key(op), Run(op)),
            Action::Passivate => effect.passivate(),
            Action::Delete => effect.delete().unstash(),
        })
    }
}

impl Handle<Returned> for Machine {
    fn handle(&self, state: &State, Returned(outcome): Returned, cx: &Context) -> Effect<Self, ()> {
        let op = outcome.reply().ok().map(|(op, _)| op);
        self.record(Handled::Outcome(index(outcome.by().key()), op), *state, cx);
        Self::persist(Done::Noted).no_reply()
    }
}
