//! Runs random programs with random events, and compares a run that was never replayed with one that
//! is replayed at every event and one whose node crashes at random points.
//!
//! The test causes one event per second: it ends a call, or sends a signal or the cancellation.
//! Sleeps end at fixed tenths of a second, so that they race neither with those events nor with an
//! ask, whose duration varies. `SIM_SEED` replays one seed, and `SIM_SEED_OFFSET` and `SIM_SEEDS`
//! set the first seed and the length of the long runs.

use std::{env, ops::Range};

use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

use super::*;

commands! {
    /// Waits until the test ends it.
    struct Gated(u64) -> u64;
    struct Program { seed: u64, is_child: bool, rounds: u64, log: Vec<String> } -> Vec<String>;
}

#[derive(Debug, Clone, Copy)]
enum Wait {
    Call(u64),
    Sleep(u64),
    Signal,
    Cancellation,
}

#[derive(Debug)]
enum Op {
    Wait(Wait),
    Ask(u64),
    TrySignal,
    SignalWithin(u64),
    Patch,
    Progress,
    OnRollback(Wait),
    Rollback,
    Child(u64),
    Shield(Vec<Op>),
    Timeout(u64, Vec<Op>),
    Join([Vec<Op>; 2]),
    EagerSelect([Wait; 2]),
    /// Async blocks, each of which begins with a wait.
    LazySelect([Wait; 2], [Vec<Op>; 2]),
}

struct Generator {
    rng: Rng,
    /// A child gets no signals, and has no children.
    is_child: bool,
}

impl Generator {
    /// Returns a wait. Those of different sides are not equal, unless they are signals.
    fn wait(&mut self, side: u64) -> Wait {
        match self.rng.below(3) {
            0 if !self.is_child => Wait::Signal,
            0 | 1 => Wait::Sleep(self.rng.below(3) * 1_000 + 1_100 + 100 * side),
            _ => Wait::Call(self.rng.below(2) + 10 * side),
        }
    }

    fn branches(&mut self) -> [Wait; 2] {
        [if self.rng.chance(0.15) { Wait::Cancellation } else { self.wait(0) }, self.wait(1)]
    }

    fn ops(&mut self, depth: u64) -> Vec<Op> {
        (0..=depth + self.rng.below(2)).map(|_| self.op(depth)).collect()
    }

    fn op(&mut self, depth: u64) -> Op {
        let ms = self.rng.below(4) * 1_000 + 1_300;
        match self.rng.below(if depth == 0 { 11 } else { 18 }) {
            0 => Op::Ask(self.rng.below(3)),
            1 => Op::TrySignal,
            2 => Op::SignalWithin(ms),
            3 => Op::Patch,
            4 => Op::Progress,
            5 => Op::OnRollback(self.wait(0)),
            6 => Op::Rollback,
            7 if !self.is_child => Op::Child(self.rng.next_u64()),
            8 => Op::EagerSelect(self.branches()),
            7..=10 => Op::Wait(self.wait(0)),
            11 => Op::Shield(self.ops(depth - 1)),
            12 => Op::Timeout(ms, self.ops(depth - 1)),
            13 | 14 => Op::Join([self.ops(depth - 1), self.ops(depth - 1)]),
            _ => Op::LazySelect(self.branches(), [self.ops(depth - 1), self.ops(depth - 1)]),
        }
    }
}

/// A run of a program, with a log of everything that it has seen.
#[derive(Clone)]
struct Interpreter {
    flow: Flow,
    log: Rc<RefCell<Vec<String>>>,
}

impl Interpreter {
    fn log(&self, seen: impl std::fmt::Debug) {
        self.log.borrow_mut().push(format!("{seen:?}"));
    }

    /// Logs a signal, and returns whether there was one.
    fn log_note(&self, note: Option<Note>) -> bool {
        let line = note.as_ref().map_or("no note".into(), |Note(note)| format!("note {note}"));
        self.log.borrow_mut().push(line);
        note.is_some()
    }

    /// Returns the time until `ms` after the start of the current second.
    fn until(&self, ms: u64) -> Duration {
        millis(ms - self.flow.now().0 % 1_000)
    }

    #[track_caller]
    fn wait(&self, wait: Wait) -> LocalBoxFuture<'static, ()> {
        let (flow, this) = (&self.flow, self.clone());
        match wait {
            Wait::Call(it) => flow.call(Gated(it)).map(move |it| this.log(it)).boxed_local(),
            Wait::Sleep(ms) => {
                flow.sleep(self.until(ms)).map(move |it| this.log((ms, it))).boxed_local()
            }
            Wait::Signal => flow.signal().map(move |it| _ = this.log_note(it.ok())).boxed_local(),
            Wait::Cancellation => flow.cancelled().boxed_local(),
        }
    }

    fn ops<'a>(&'a self, ops: &'a [Op]) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            for op in ops {
                self.op(op).await;
            }
        })
    }

    async fn op(&self, op: &Op) {
        let flow = &self.flow;
        match op {
            Op::Wait(wait) => self.wait(*wait).await,
            &Op::Ask(cents) => self.log(flow.ask::<Till, _>(&flow.key(), Deposit { cents }).await),
            Op::TrySignal => _ = self.log_note(flow.try_signal()),
            Op::SignalWithin(ms) => {
                _ = self.log_note(flow.signal_within(self.until(*ms)).await.ok())
            }
            Op::Patch => self.log(flow.patched("patch")),
            Op::Progress => flow.set_progress::<Program>(&self.log.borrow().len()),
            &Op::OnRollback(wait) => {
                let this = self.clone();
                flow.on_rollback(move |_| this.wait(wait).map(Ok));
            }
            Op::Rollback => self.log(flow.rollback().await),
            &Op::Child(seed) => {
                let child = Program { seed, is_child: true, rounds: seed % 2, log: Vec::new() };
                self.log(flow.child(&seed.to_string(), child).await);
            }
            Op::Shield(ops) => flow.shield(self.ops(ops)).await,
            Op::Timeout(ms, ops) => self.log(flow.timeout(self.until(*ms), self.ops(ops)).await),
            Op::Join([left, right]) => _ = join(self.ops(left), self.ops(right)).await,
            Op::EagerSelect([left, right]) => tokio::select! {
                () = self.wait(*left) => self.log("left"),
                () = self.wait(*right) => self.log("right"),
            },
            Op::LazySelect(waits, [left, right]) => tokio::select! {
                () = async { self.wait(waits[0]).await; self.ops(left).await } => self.log("left"),
                () = async { self.wait(waits[1]).await; self.ops(right).await } => self.log("right"),
            },
        }
    }
}

impl Workflow for Program {
    const KIND: &'static str = "program";
    type Activities = (Gated,);
    type Signals = (Note,);

    async fn run(self, flow: Flow) -> Vec<String> {
        let Self { seed, is_child, rounds, log } = self;
        // Whether a cancelled call still succeeds depends on the crashes.
        let flow = flow.with_close_policy(ClosePolicy::Abandon);
        let mut generator = Generator { rng: Rng::new(seed), is_child };
        let run = Interpreter { flow: flow.clone(), log: Rc::new(RefCell::new(log)) };
        // The calls keep the start and the end of a child from racing with its parent's commands.
        run.wait(Wait::Call(20)).await;
        run.ops(&generator.ops(if is_child { 1 } else { 2 })).await;
        run.wait(Wait::Call(20)).await;
        if rounds > 0 {
            let (seed, rounds, log) = (generator.rng.next_u64(), rounds - 1, run.log.take());
            return flow.continue_as_new(Self { seed, is_child, rounds, log }).await;
        }
        while run.log_note(flow.try_signal()) {}
        run.log.take()
    }

    fn settings() -> EntitySettings {
        EntitySettings::default().idle_timeout(DAY)
    }
}

impl Progress for Program {
    type Value = usize;
}

/// A call's run, its input, and its reply once it has one.
type GatedCall = (String, u64, Option<u64>);

/// The calls by idempotency key.
#[derive(Default)]
struct Gate {
    calls: Mutex<BTreeMap<String, GatedCall>>,
    opened: Notify,
}

impl Gate {
    async fn pass(self: Arc<Self>, input: Gated, attempt: Attempt) -> Result<u64, ActivityError> {
        loop {
            let key = attempt.idempotency_key().to_owned();
            let call = (attempt.entity().key().to_owned(), input.0, None);
            let reply = self.calls.lock().unwrap().entry(key).or_insert(call).2;
            match reply {
                Some(reply) => return Ok(reply),
                None => self.opened.notified().await,
            }
        }
    }

    /// Ends one of the calls that are waiting, if there are any.
    fn open(&self, choice: usize, reply: u64) {
        let mut calls = self.calls.lock().unwrap();
        let mut waiting = Vec::from_iter(calls.values_mut().filter(|call| call.2.is_none()));
        if let Some(at) = choice.checked_rem(waiting.len()) {
            waiting[at].2 = Some(reply);
        }
        self.opened.notify_waiters();
    }

    async fn boot(self: &Arc<Self>, sim: &SimEnv) -> Node {
        let (gate, settings) = (self.clone(), ActivitySettings::default().timeout(DAY));
        let node = small_node(sim).await.workflow::<Program>().register(Till);
        let node = node.activity(settings, move |it, attempt| gate.clone().pass(it, attempt));
        let node = node.start().await.unwrap();
        // A run that is not in memory would be woken a little later.
        let runs = Vec::from_iter(self.calls.lock().unwrap().values().map(|it| it.0.clone()));
        for key in BTreeSet::from_iter(runs) {
            _ = node.entity::<Run<Program>>(&key).unwrap().ask(Status::default()).await;
        }
        node
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Replays {
    Never,
    AtEveryEvent,
    AfterCrashes,
}

/// Returns everything that can be observed of a run: its progress, its output and its calls.
async fn observe(sim: SimEnv, replays: Replays) -> Result<Vec<String>, String> {
    let (mut rng, gate) = (Rng::new(sim.seed()), Arc::new(Gate::default()));
    let (mut node, mut crashes) = (gate.boot(&sim).await, rng.fork());
    let (seed, rounds, cancel_at) = (rng.next_u64(), rng.below(3), rng.below(30));
    let run = |node: &Node| node.entity::<Run<Program>>("root").unwrap();
    let failed = |error: AskError| error.to_string();
    let program = Program { seed, is_child: false, rounds, log: Vec::new() };
    run(&node).ask(Start(program)).await.map_err(failed)?;
    let (began, mut seen, mut accepted) = (Instant::now(), Vec::new(), Vec::new());
    for second in 1..500 {
        sleep_until(began + secs(second)).await;
        if second == cancel_at {
            run(&node).ask(Cancel).await.map_err(failed)?;
        } else if rng.chance(0.7) {
            gate.open(rng.index(60), second);
        } else if run(&node).ask(Signal(Note(second))).await.map_err(failed)? {
            accepted.push(format!("note {second}"));
        }
        sleep_until(began + secs(second) + millis(400)).await;
        if replays == Replays::AfterCrashes && crashes.chance(0.2) {
            node.kill().await;
            sim.kill();
            node = gate.boot(&sim).await;
        }
        seen.push(format!("progress {:?}", run(&node).progress().await.map_err(failed)?));
        let status = run(&node).ask(Status::default()).await.map_err(failed)?;
        let WorkflowStatus::Finished(log) = status else { continue };
        if !log.iter().filter(|line| line.starts_with("note")).eq(&accepted) {
            return Err(format!("the signals {accepted:?} were accepted, but the log is {log:?}"));
        }
        seen.extend(log);
        seen.extend(gate.calls.lock().unwrap().iter().map(|call| format!("{call:?}")));
        return Ok(seen);
    }
    Err("the run did not end".into())
}

fn check(seed: u64) -> Result<(), String> {
    let run = |replays| {
        let before = always_replay(replays == Replays::AtEveryEvent);
        let seen = run_sim(seed, async |sim| observe(sim, replays).await);
        always_replay(before);
        seen.map_err(|error| format!("{replays:?}: {error}"))
    };
    let expected = run(Replays::Never)?;
    for replays in [Replays::AtEveryEvent, Replays::AfterCrashes] {
        let seen = run(replays)?;
        if seen != expected {
            return Err(format!("{replays:?}: expected\n{expected:?}\nbut saw\n{seen:?}"));
        }
    }
    Ok(())
}

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|it| it.parse().unwrap())
}

pub(super) fn check_all(seeds: Range<u64>, check: fn(u64) -> Result<(), String>) {
    for seed in number("SIM_SEED").map_or(seeds, |seed| seed..seed + 1) {
        check(seed).unwrap_or_else(|error| panic!("{error}\nreplay: SIM_SEED={seed}"));
    }
}

#[test]
fn replayed_run_equals_one_that_never_was() {
    check_all(0..2, check);
}

mod slow {
    use duractor::planted::{Planted, plant};

    use super::*;

    fn many_seeds() -> Range<u64> {
        let first = number("SIM_SEED_OFFSET").unwrap_or(0);
        first..first + number("SIM_SEEDS").unwrap_or(200)
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn many_replayed_runs_equal_those_that_never_were() {
        check_all(many_seeds(), check);
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn many_stopped_trees_run_nothing() {
        check_all(many_seeds(), trees::check);
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn planted_bugs_are_found() {
        for (bug, check) in [
            (Planted::RandomBranch, check as fn(_) -> _),
            (Planted::SignalsNotCarried, check),
            (Planted::KeysReseeded, trees::check),
            (Planted::QueueUnmarked, trees::check),
            (Planted::OwnedWorkForgotten, trees::check),
        ] {
            plant(Some(bug));
            let seed = (0..200).find(|seed| check(*seed).is_err());
            plant(None);
            let seed = seed.unwrap_or_else(|| panic!("{bug:?} was not found"));
            assert_eq!(check(seed), Ok(()), "seed {seed} fails without {bug:?} too");
            println!("{bug:?}: found by seed {seed}");
        }
    }
}
