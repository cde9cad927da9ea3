//! Runs random programs of all effects on a simulated cluster, and compares each run with a
//! sequential model.
//!
//! Three nodes and a client send the commands while shards are handed over. In one seed of four, a
//! node also loses power, and in one of eight a backup is restored. Only then, or if the outboxes
//! are full, may a `tell` or a `send` be lost. `SIM_SEEDS` sets the number of seeds, and `SIM_SEED`
//! replays one.

mod check;
mod entity;
mod program;

use duractor::{
    Client, RequestId,
    activity::{ActivitySettings, with_state},
};
use duractor_testkit::sim::Check;
use futures_util::future::{OptionFuture, join, join_all, join3};
use tokio::time::{Instant, sleep};

use self::{
    check::{Fate, Sender, Sent, check},
    entity::{Machine, Run, Shared, State},
    program::{CALLERS, Call, DISTANT, KEYS, OpId},
};
use crate::common::*;

const SHARDS: u16 = 2;
/// How long a caller waits for a command that may be stashed.
const STASH_PATIENCE: Duration = millis(300);

fn sim() -> Sim {
    let sim = Sim::new(|node, world: &World| {
        let clear = with_state(Shared::of(world), Shared::clear);
        node.register(Machine::new(world)).activity(ActivitySettings::default(), clear)
    });
    // The model takes the place of this check, which would call the recording handlers again.
    sim.shards(SHARDS).without(Check::Linearizable)
}

async fn script(world: World) -> Result<(), String> {
    let shared = Shared::of(&world);
    let crashes = world.seed() % 4 == 3;
    let restores = world.seed() % 8 == 5;
    let may_lose = crashes || restores || shared.program.is_cramped;
    let unattended = if may_lose { Fate::MayRun } else { Fate::Runs };
    world.cluster(1).unwrap().rebalance_pause("a test").await.unwrap();
    let client = world.connect_client().await.unwrap();
    let run = Callers { world: &world, shared: &shared, client: &client, unattended };
    let callers = join_all((0..CALLERS).map(|caller| run.call_all(caller)));
    let back_up = OptionFuture::from(restores.then_some(async {
        sleep(millis(world.rng().below(500))).await;
        (Instant::now(), world.back_up().await)
    }));
    let (sent, (), backup) = join3(callers, disturb(&world, &shared, crashes), back_up).await;
    client.shutdown().await;
    let kept = |(sent, ended): (Sent, Instant)| match &backup {
        Some((began, _)) if ended >= *began => Sent { fate: Fate::MayRun, ..sent },
        _ => sent,
    };
    let mut sent: Vec<_> = sent.into_iter().flatten().map(kept).collect();
    if let Some((began, backup)) = &backup {
        (1..=3).for_each(|node| shared.crash(&world, node));
        world.restore(backup).await;
        (0..KEYS.len()).for_each(|entity| shared.restarted(entity, *began));
    }
    run.retry_all(&mut sent).await;

    world.advance_wall_clock(2 * DISTANT);
    await_idle(&world, &shared).await;
    // A write shows whether the decisions before it were committed.
    for (key, &op) in KEYS.iter().zip(&shared.program.probes) {
        let reply = world.ask::<Machine, _>(*key, Run(op)).await;
        let (_, state) = reply.map_err(|error| format!("service: {error}"))?;
        sent.push(Sent { sender: Sender::Caller(0), op, fate: Fate::Replied(state) });
    }
    let traces = shared.traces.lock().unwrap();
    for step in traces.iter().flat_map(|trace| &trace.steps) {
        world.trace(step.describe(&shared.program, Instant::now() - world.elapsed()));
    }
    // A restore can lose a call, and the retry then makes another.
    let mut called = BTreeSet::new();
    if let Some(op) = shared.calls.lock().unwrap().values().find(|op| !called.insert(**op))
        && !restores
    {
        return Err(format!("once: op {op} made a second call"));
    }
    check(&shared.program.ops, &*traces, sent, unattended)
}

struct Callers<'a> {
    world: &'a World,
    shared: &'a Shared,
    client: &'a Client,
    unattended: Fate,
}

impl Callers<'_> {
    /// Makes one caller's calls, and returns what each result implies and when it arrived.
    async fn call_all(&self, caller: usize) -> Vec<(Sent, Instant)> {
        let mut sent = Vec::new();
        for call in &self.shared.program.calls[caller] {
            if !call.pause.is_zero() {
                sleep(call.pause).await;
            }
            let fate = self.fate(caller as u32, call);
            let fate = if self.is_retried(call) {
                // An impatient caller retries while the first attempt still waits.
                let retry = async {
                    sleep(millis(20)).await;
                    self.fate(caller as u32, call).await
                };
                match join(fate, retry).await {
                    (Fate::Rejected | Fate::MayRun, Fate::Rejected) => Fate::MayRun,
                    (fate, Fate::Rejected | Fate::MayRun)
                    | (Fate::Rejected | Fate::MayRun, fate) => fate,
                    (first, second) => {
                        assert_eq!(first, second, "the replies to op {}", call.op);
                        first
                    }
                }
            } else {
                fate.await
            };
            sent.push((Sent { sender: Sender::Caller(caller), op: call.op, fate }, Instant::now()));
        }
        sent
    }

    /// Returns whether a call has a request id.
    fn is_retried(&self, call: &Call) -> bool {
        call.is_ask && self.shared.program.ops[call.op].wait.is_some()
    }

    /// Retries each call with a request id once more, and then opens the gates.
    async fn retry_all(&self, sent: &mut Vec<Sent>) {
        let program = &self.shared.program;
        for call in program.calls.iter().flatten().filter(|call| self.is_retried(call)) {
            // If it has not run yet, it now runs after its caller's later commands.
            sent.retain(|it| it.op != call.op || matches!(it.fate, Fate::Replied(_)));
            let fate = self.fate(1, call).await;
            let fate = if fate == Fate::Rejected { Fate::MayRun } else { fate };
            sent.push(Sent { sender: Sender::Retry(call.op), op: call.op, fate });
        }
        for (key, &op) in KEYS.iter().zip(&program.openers) {
            self.world.ask::<Machine, _>(*key, Run(op)).await.unwrap();
            sent.push(Sent { sender: Sender::Retry(op), op, fate: Fate::Runs });
        }
    }

    /// Makes one call, and returns what its result implies.
    async fn fate(&self, node: u32, call: &Call) -> Fate {
        let op = &self.shared.program.ops[call.op];
        match self.call(node, call).await {
            Ok(Some((_, state))) => Fate::Replied(state),
            Ok(None) => self.unattended,
            Err(error) if error.to_string().contains("no longer has its reply") => Fate::Dropped,
            Err(error) => {
                self.world.trace(format!("op {}: {error}", call.op));
                let is_own_fault = call.is_ask && (op.is_gated || op.panic.is_some());
                if !is_own_fault && self.unattended == Fate::Runs {
                    self.world.fail(format!("service: op {} failed: {error}", call.op));
                }
                let is_known = error.commit_status() == CommitStatus::None;
                if is_known { Fate::Rejected } else { Fate::MayRun }
            }
        }
    }

    /// Sends a command through a node, or through the client if `node` is 0.
    async fn call(&self, node: u32, call: &Call) -> Result<Option<(OpId, State)>, AskError> {
        let op = &self.shared.program.ops[call.op];
        let timeout = if op.is_gated { STASH_PATIENCE } else { secs(5) };
        // The references of a node and of a client have the same methods, but no common trait.
        macro_rules! send {
            ($via:expr) => {{
                let entity = $via.entity::<Machine>(KEYS[op.entity])?;
                let ask = entity.ask(Run(call.op)).timeout(timeout);
                match call.is_ask {
                    true if self.is_retried(call) => {
                        ask.request_id(RequestId::new(&call.op.to_string())?).await.map(Some)
                    }
                    true => ask.await.map(Some),
                    false => entity.tell(Run(call.op)).map(|()| None),
                }
            }};
        }
        if node == 0 {
            return send!(self.client);
        }
        self.world.until("the node is up", secs(30), async || self.world.is_up(node)).await;
        send!(self.world.node(node).unwrap())
    }
}

/// Hands shards over, and possibly crashes a node, while the callers are busy.
async fn disturb(world: &World, shared: &Shared, crashes: bool) {
    let mut rng = world.rng();
    let shard_of = |key| duractor::EntityId::new(Machine::KIND, key).unwrap().shard(SHARDS);
    for _ in 0..rng.below(5) {
        sleep(millis(rng.below(200))).await;
        let (shard, to) = (shard_of(KEYS[rng.index(KEYS.len())]), 1 + rng.below(3) as u32);
        let began = Instant::now();
        let result = world.cluster(to).unwrap().hand_over(shard, NodeId(to)).await;
        world.trace(format!("handover of {shard} to node {to}: {result:?}"));
        let moved = (0..KEYS.len()).filter(|entity| shard_of(KEYS[*entity]) == shard);
        moved.for_each(|entity| shared.restarted(entity, began));
    }
    if crashes {
        let (node, began) = (1 + rng.below(3) as u32, Instant::now());
        shared.crash(world, node);
        sleep(millis(rng.below(1_000))).await;
        world.restart(node);
        sleep(secs(2)).await;
        (0..KEYS.len()).for_each(|entity| shared.restarted(entity, began));
    }
}

/// Waits until no work is pending, and no command has run for longer than any timer's delay.
async fn await_idle(world: &World, shared: &Shared) {
    let steps = || shared.traces.lock().unwrap().iter().map(|it| it.steps.len()).sum::<usize>();
    let is_idle = async || {
        let before = steps();
        sleep(millis(1_300)).await;
        for key in KEYS {
            let entity = world.node(1).unwrap().entity::<Machine>(key).unwrap();
            let Ok(work) = entity.pending_work().await else { return false };
            // A command that was unstashed last may have set this after the first step.
            if work.reminders.iter().any(|it| it.due.since(world.now()) > DISTANT / 2) {
                world.advance_wall_clock(2 * DISTANT);
            }
            if !work.deliveries.is_empty() || !work.reminders.is_empty() || !work.calls.is_empty() {
                return false;
            }
        }
        steps() == before
    };
    world.until("all accepted work has ended", secs(20), is_idle).await;
}

#[test]
fn programs_behave_as_the_model() {
    sim().seeds(6).test("model::programs_behave_as_the_model", script);
}

#[test]
fn reminder_waits_for_an_earlier_one_that_is_not_committed() {
    passes(sim(), 392, script);
}

/// An entity that restarts during a lookup waits for that step again before it handles the command.
#[test]
fn handover_lets_a_call_run_for_which_a_result_waits() {
    passes(sim(), 161, script);
}

#[test]
fn lookup_survives_a_restart_of_its_entity() {
    passes(sim(), 201, script);
}

mod slow {
    use duractor::planted::{Planted, plant};

    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn many_programs_behave_as_the_model() {
        sim().seeds(200).test("model::slow::many_programs_behave_as_the_model", script);
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn planted_bugs_are_found() {
        for (bug, symptom) in [
            (Planted::PoisonDelaysOthers, "service:"),
            (Planted::TellOvertakes, "order:"),
            (Planted::EndDecidedAtCommit, "timer:"),
            (Planted::RetryCallsAgain, "a second call"),
        ] {
            let planted = async |world| {
                plant(Some(bug));
                script(world).await
            };
            let finds =
                |seed| sim().run(seed, planted).violation.is_some_and(|it| it.contains(symptom));
            let seed = (0..200).find(|seed| finds(*seed));
            println!(
                "{bug:?}: found by seed {}",
                seed.unwrap_or_else(|| panic!("{bug:?} was not found"))
            );
        }
    }
}
