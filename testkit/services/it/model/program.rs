//! Random programs: the commands that callers send, and the effect of each.

use crate::common::*;

/// The keys of the entities. The program refers to an entity by its index here.
pub(super) const KEYS: [&str; 3] = ["a", "b", "c"];
/// The number of callers: one on each node, and a client.
pub(super) const CALLERS: usize = 4;
/// A delay that only a step of the wall clock ends, so that several reminders are overdue at once.
pub(super) const DISTANT: Duration = secs(600);

/// An index into [`Program::ops`]. Each operation is sent at most once.
pub(super) type OpId = usize;
/// The name of a timer or reminder. There are few, so that they replace each other.
pub(super) type Name = usize;

/// A command, and what its handler does. Unless it panics or is stashed, it writes one event.
#[derive(Debug, Default)]
pub(super) struct Op {
    pub(super) entity: usize,
    /// Whether the command is stashed while the entity's gate is closed.
    pub(super) is_gated: bool,
    pub(super) panic: Option<Panic>,
    pub(super) actions: Vec<Action>,
    /// The duration of the lookup before the handler.
    pub(super) lookup: Option<Duration>,
    pub(super) wait: Option<Wait>,
}

/// A call for which a command waits. Its result writes another event, and decides the reply.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    pub(super) takes: Duration,
    pub(super) is_exclusive: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Panic {
    InHandle,
    InApply,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Action {
    Close,
    /// Opens the gate and unstashes.
    Open,
    Timer(Name, Duration, OpId),
    CancelTimer(Name),
    Remind(Name, Duration, OpId),
    CancelReminder(Name),
    Send(OpId),
    Deliver(OpId),
    DeliverThen(OpId),
    Passivate,
    /// Deletes the entity, which opens the gate, and unstashes.
    Delete,
}

/// A command that a caller sends after a pause.
pub(super) struct Call {
    pub(super) pause: Duration,
    pub(super) is_ask: bool,
    pub(super) op: OpId,
}

pub(super) struct Program {
    pub(super) ops: Vec<Op>,
    /// The calls of each caller. The last ones open every gate.
    pub(super) calls: Vec<Vec<Call>>,
    /// For each entity, an operation without actions that is sent after all the others have ended.
    pub(super) probes: Vec<OpId>,
    /// For each entity, an operation that opens its gate after the last retries.
    pub(super) openers: Vec<OpId>,
    /// Whether the outboxes are so small that they reject commands.
    pub(super) is_cramped: bool,
}

impl Program {
    /// Generates a program. Those of odd seeds also have calls and lookups.
    pub(super) fn generate(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        // Each program leaves out some features, so that the others have more effect.
        let mut rate = |rate: f64| if rng.chance(0.6) { rate } else { 0.0 };
        let (gating, panics, endings) = (rate(0.25), rate(0.06), rate(0.12));
        let mut generator = Generator { rng, ops: Vec::new(), gating, panics, endings };
        let calls = (0..CALLERS).map(|_| generator.calls()).collect();
        let probes = (0..KEYS.len()).map(|entity| generator.add(Op { entity, ..Op::default() }));
        let probes = probes.collect();
        let has_waits = seed % 2 == 1;
        let openers = if has_waits { generator.add_waits() } else { Vec::new() };
        let is_cramped = has_waits && generator.rng.chance(0.25);
        Self { probes, openers, is_cramped, calls, ops: generator.ops }
    }
}

struct Generator {
    rng: Rng,
    ops: Vec<Op>,
    gating: f64,
    panics: f64,
    endings: f64,
}

impl Generator {
    fn add(&mut self, op: Op) -> OpId {
        self.ops.push(op);
        self.ops.len() - 1
    }

    /// Lets some operations wait for a call or a lookup, and returns the openers.
    fn add_waits(&mut self) -> Vec<OpId> {
        let rng = &mut self.rng;
        let exclusive = rng.below(3) as f64 / 2.0;
        for op in self.ops.iter_mut().rev().skip(KEYS.len()) {
            let wait = Wait { takes: millis(rng.below(60)), is_exclusive: rng.chance(exclusive) };
            op.wait = (op.panic.is_none() && rng.chance(0.2)).then_some(wait);
            op.lookup = rng.chance(0.05).then(|| millis(rng.below(20)));
        }
        let opener = |entity| Op { entity, actions: vec![Action::Open], ..Op::default() };
        (0..KEYS.len()).map(|entity| self.add(opener(entity))).collect()
    }

    /// Generates bursts of commands for one entity each, so that the entity pipelines them.
    fn calls(&mut self) -> Vec<Call> {
        let mut calls = Vec::new();
        for _ in 0..5 {
            let entity = self.rng.index(KEYS.len());
            // A long pause keeps commands in the stash for longer than the ask timeout.
            let is_long = self.gating > 0.0 && self.rng.chance(0.01);
            let mut pause = millis(if is_long { 6_000 } else { self.rng.below(150) });
            let gap = millis(self.rng.below(3) * 4);
            for _ in 0..=self.rng.below(10) {
                let op = self.op(entity, 0);
                calls.push(Call { pause, is_ask: self.rng.chance(0.15), op });
                pause = gap;
            }
        }
        for entity in 0..KEYS.len() {
            let op = self.add(Op { entity, actions: vec![Action::Open], ..Op::default() });
            calls.push(Call { pause: Duration::ZERO, is_ask: true, op });
        }
        calls
    }

    /// Generates an operation that is `depth` steps away from a caller.
    fn op(&mut self, entity: usize, depth: u32) -> OpId {
        let is_gated = self.rng.chance(self.gating);
        let panic = if self.rng.chance(0.5) { Panic::InHandle } else { Panic::InApply };
        let panic = self.rng.chance(self.panics).then_some(panic);
        let mut actions = Vec::new();
        while panic.is_none() && depth < 2 && actions.len() < 3 && self.rng.chance(0.35) {
            actions.push(self.action(entity, depth + 1));
        }
        // Only a command that is handled before its caller's last ones may close the gate.
        if depth == 0 && !is_gated && self.rng.chance(self.gating) {
            actions.push(if self.rng.chance(0.5) { Action::Close } else { Action::Open });
        }
        if self.rng.chance(self.endings) {
            actions.push(if self.rng.chance(0.7) { Action::Passivate } else { Action::Delete });
        }
        self.add(Op { entity, is_gated, panic, actions, ..Op::default() })
    }

    fn action(&mut self, entity: usize, depth: u32) -> Action {
        let (name, other) = (self.rng.index(4), self.rng.index(KEYS.len()));
        let delay = millis(self.rng.below(4).pow(3) * self.rng.below(30));
        match self.rng.below(12) {
            0..3 => Action::Timer(name, delay, self.op(entity, depth)),
            3 => Action::CancelTimer(name),
            4 => Action::Remind(name, delay, self.op(entity, depth)),
            5 if depth == 1 => Action::Remind(name, DISTANT + delay * 10, self.op(entity, depth)),
            5 | 6 => Action::CancelReminder(name),
            7 | 8 => Action::Send(self.op(other, depth)),
            9 => Action::DeliverThen(self.op(other, depth)),
            _ => Action::Deliver(self.op(other, depth)),
        }
    }
}
