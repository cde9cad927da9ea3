//! A sequential model of an entity, and the comparison of a run with it.
//!
//! The model handles each entity's commands one at a time, in the order in which the run committed
//! them. That yields the states, and the commands that must, may or must not have followed.

use std::collections::VecDeque;

use duractor::Timestamp;
use tokio::time::Instant;

use super::{
    entity::{Handled, State, Step, Trace},
    program::{Action, KEYS, Name, Op, OpId},
};
use crate::common::*;

/// The longest time from a decision to its commit, and from a timer's due time to its command.
const SLACK: Duration = millis(400);

/// Returns an error with a formatted message unless a condition holds.
macro_rules! ensure {
    ($holds:expr, $($message:tt)*) => {
        if !$holds {
            return Err(format!($($message)*));
        }
    };
}

/// The source of commands that keep their order on the way to each entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sender {
    Caller(usize),
    /// The `send`s of an entity in one process.
    Sends(usize, u64),
    Deliveries(usize),
    /// The last retry of this operation.
    Retry(OpId),
}

/// What must have become of a command that does not panic.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fate {
    Runs,
    /// It runs, and leaves the entity in this state.
    Replied(State),
    /// It runs, but the entity is deleted before the call's result arrives.
    Dropped,
    MayRun,
    Rejected,
}

/// A command that was sent.
pub(super) struct Sent {
    pub(super) sender: Sender,
    pub(super) op: OpId,
    pub(super) fate: Fate,
}

/// Compares a run with the model. `sent` has the callers' commands, each caller's in order.
/// `unattended` is the fate of commands for which nobody waits.
pub(super) fn check(
    ops: &[Op],
    traces: &[Trace],
    mut sent: Vec<Sent>,
    unattended: Fate,
) -> Result<(), String> {
    // Each operation that ran, with its position and the state after it.
    let mut ran = BTreeMap::new();
    let mut unexplained = BTreeSet::new();
    let steps = traces.iter().flat_map(|trace| &trace.steps);
    let resumed = steps.filter_map(|it| match it.command {
        Handled::Resumed(op) => Some((op, it.state.noted())),
        _ => None,
    });
    let resumed: BTreeMap<_, _> = resumed.collect();
    for (entity, trace) in traces.iter().enumerate() {
        let mut model = Model::new(ops, entity, trace, unattended);
        for (position, step) in trace.steps.iter().enumerate() {
            ensure!(step.state == model.state, "state: {step:?} should see {:?}", model.state);
            if let Some(op) = model.waiting.iter().find(|op| ops[**op].wait.unwrap().is_exclusive) {
                let is_own = matches!(step.command, Handled::Resumed(it) if it == *op);
                ensure!(is_own, "exclusion: {step:?} ran while op {op} waited");
            }
            let op = match step.command {
                Handled::Op(op) => op,
                Handled::Outcome(by, op) => {
                    model.outcome(by, op, &resumed)?;
                    model.state = model.state.noted();
                    continue;
                }
                Handled::Resumed(op) => {
                    ensure!(model.waiting.remove(&op), "once: op {op} got a result too many");
                    model.state = model.state.noted();
                    continue;
                }
            };
            if !model.take_timer(op, step)? && !model.take_reminder(op, step)? {
                unexplained.insert(op);
            }
            let state = model.run(op, step, &mut sent)?;
            let state =
                if ops[op].wait.is_some() { resumed.get(&op).copied() } else { Some(state) };
            ensure!(ran.insert(op, (position, state)).is_none(), "once: op {op} ran twice");
        }
        model.finish()?;
    }
    // The position of each sender's latest command: of all, and of those that cannot be stashed.
    let mut latest = BTreeMap::new();
    for Sent { sender, op, fate } in sent {
        unexplained.remove(&op);
        let Some(&(position, state)) = ran.get(&op) else {
            let may_be_missing = matches!(fate, Fate::MayRun | Fate::Rejected);
            ensure!(may_be_missing || ops[op].panic.is_some(), "loss: op {op} of {sender:?}");
            continue;
        };
        ensure!(fate != Fate::Rejected, "once: op {op} was rejected, but ran");
        ensure!(!matches!(fate, Fate::Replied(it) if Some(it) != state), "state: op {op}'s reply");
        ensure!(fate != Fate::Dropped || state.is_none(), "loss: the reply of op {op}");
        let (all, ungated) = latest.entry((sender, ops[op].entity)).or_insert((0, 0));
        // A command passes those in the stash, unless it is a delivery or would be stashed too.
        let passes = !ops[op].is_gated && !matches!(sender, Sender::Deliveries(_));
        let earlier = if passes { *ungated } else { *all };
        ensure!(position >= earlier, "order: op {op} of {sender:?} overtook an earlier command");
        *all = position.max(*all);
        if passes {
            *ungated = position;
        }
    }
    ensure!(
        unexplained.is_empty(),
        "once: ops {unexplained:?} ran, but were cancelled or not sent"
    );
    Ok(())
}

struct Timer {
    op: OpId,
    set: Instant,
    due: Instant,
}

struct Model<'a> {
    ops: &'a [Op],
    entity: usize,
    trace: &'a Trace,
    unattended: Fate,
    state: State,
    timers: BTreeMap<Name, Timer>,
    /// The timers whose commands may have been stashed before they were cancelled.
    fired: Vec<Timer>,
    reminders: BTreeMap<Name, (Timestamp, OpId)>,
    /// For each receiver, the deliveries whose outcomes are awaited.
    awaited: [VecDeque<OpId>; KEYS.len()],
    /// The operations that wait for their calls.
    waiting: BTreeSet<OpId>,
}

impl<'a> Model<'a> {
    fn new(ops: &'a [Op], entity: usize, trace: &'a Trace, unattended: Fate) -> Self {
        let (state, timers, fired, reminders, awaited, waiting) = Default::default();
        Self { ops, entity, trace, unattended, state, timers, fired, reminders, awaited, waiting }
    }

    /// Returns how long the entity's lookups and exclusive calls have held back its commands.
    fn blocked(&self) -> Duration {
        let blocked = self.trace.steps.windows(2).map(|steps| match steps[0].command {
            Handled::Op(op) if self.ops[op].wait.is_some_and(|wait| wait.is_exclusive) => {
                steps[1].at - steps[0].at
            }
            Handled::Op(op) => self.ops[op].lookup.unwrap_or_default(),
            _ => Duration::ZERO,
        });
        blocked.sum()
    }

    /// Returns whether nothing in an operation itself can delay or prevent it.
    fn is_plain(&self, op: OpId) -> bool {
        !self.ops[op].is_gated && self.ops[op].panic.is_none()
    }

    /// Executes an operation, and returns the state in its reply.
    fn run(&mut self, op: OpId, step: &Step, sent: &mut Vec<Sent>) -> Result<State, String> {
        let (ops, at) = (self.ops, step.at);
        self.state = self.state.after(op, self.state.is_closed);
        let mut replied = self.state;
        self.waiting.extend(ops[op].wait.map(|_| op));
        for action in &ops[op].actions {
            match *action {
                Action::Close | Action::Open => {
                    self.state.is_closed = *action == Action::Close;
                    replied = self.state;
                }
                Action::Timer(name, after, op) => {
                    self.cancel_timers(Some(name), at)?;
                    self.timers.insert(name, Timer { op, set: at, due: at + after });
                }
                Action::CancelTimer(name) => self.cancel_timers(Some(name), at)?,
                Action::Remind(name, after, op) => {
                    self.reminders.insert(name, (step.wall.plus(after), op));
                }
                Action::CancelReminder(name) => drop(self.reminders.remove(&name)),
                Action::Send(op) => {
                    let sender = Sender::Sends(self.entity, step.process);
                    sent.push(Sent { sender, op, fate: self.unattended });
                }
                Action::Deliver(op) | Action::DeliverThen(op) => {
                    if *action == Action::DeliverThen(op) {
                        self.awaited[ops[op].entity].push_back(op);
                    }
                    sent.push(Sent {
                        sender: Sender::Deliveries(self.entity),
                        op,
                        fate: Fate::Runs,
                    });
                }
                Action::Passivate => self.cancel_timers(None, at)?,
                Action::Delete => {
                    self.cancel_timers(None, at)?;
                    (self.state, self.reminders, self.awaited, self.waiting) = Default::default();
                }
            }
        }
        Ok(replied)
    }

    /// Cancels the timer with a name, or all timers. Fails if one should have fired by now.
    fn cancel_timers(&mut self, name: Option<Name>, now: Instant) -> Result<(), String> {
        let all = self.timers.extract_if(.., |it, _| name.is_none_or(|name| name == *it));
        for (_, timer) in all.collect::<Vec<_>>() {
            let (op, limit) = (timer.op, timer.due + SLACK + self.blocked());
            // Commands also wait in the mailbox for some time after a restart.
            let mut restarts = self.trace.restarts.iter();
            let is_excused = restarts.any(|&(from, to)| from <= limit && to + SLACK >= timer.set);
            ensure!(now <= limit || is_excused || !self.is_plain(op), "timer: op {op} never ran");
            if self.ops[op].is_gated && now >= timer.due {
                self.fired.push(timer);
            }
        }
        Ok(())
    }

    /// Removes the timer that sent an operation, and returns whether there is one.
    fn take_timer(&mut self, op: OpId, step: &Step) -> Result<bool, String> {
        let running = self.timers.extract_if(.., |_, it| it.op == op).next().map(|(_, it)| it);
        let timer = running.or_else(|| self.fired.extract_if(.., |it| it.op == op).next());
        ensure!(timer.as_ref().is_none_or(|it| it.due <= step.at), "timer: op {op} ran early");
        Ok(timer.is_some())
    }

    /// Removes the reminder that sent an operation, and returns whether there is one.
    fn take_reminder(&mut self, op: OpId, step: &Step) -> Result<bool, String> {
        let Some((_, (due, _))) = self.reminders.extract_if(.., |_, it| it.1 == op).next() else {
            return Ok(false);
        };
        ensure!(due <= step.wall, "reminder: op {op} ran early");
        let earlier = self.reminders.values().find(|it| it.0 < due && self.is_plain(it.1));
        ensure!(earlier.is_none(), "order: reminder {op} ran before {earlier:?}");
        Ok(true)
    }

    /// Handles the outcome of the oldest delivery to a receiver. It has a reply, unless the
    /// operation panicked or its call's result was dropped.
    fn outcome(
        &mut self,
        by: usize,
        replied: Option<OpId>,
        resumed: &BTreeMap<OpId, State>,
    ) -> Result<(), String> {
        let op = self.awaited[by].pop_front();
        let has_reply = |op: &OpId| {
            self.ops[*op].panic.is_none()
                && (self.ops[*op].wait.is_none() || resumed.contains_key(op))
        };
        let expected = op.map(|op| Some(op).filter(has_reply));
        ensure!(expected == Some(replied), "outcome: {replied:?} for op {op:?}");
        Ok(())
    }

    /// Checks that no work is left.
    fn finish(mut self) -> Result<(), String> {
        self.cancel_timers(None, Instant::now())?;
        self.reminders.retain(|_, it| self.ops[it.1].panic.is_none());
        ensure!(self.waiting.is_empty(), "loss: the results of ops {:?}", self.waiting);
        ensure!(self.reminders.is_empty(), "loss: reminders {:?}", self.reminders);
        ensure!(self.awaited.iter().all(VecDeque::is_empty), "loss: outcomes {:?}", self.awaited);
        Ok(())
    }
}
