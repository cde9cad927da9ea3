//! Runs random programs of all effects on a simulated cluster, and compares each run with a
//! sequential model.
//!
//! Three nodes and a client send the commands while shards are handed over. In one seed of four, a
//! node also loses power, and only then may a `tell` or a `send` be lost. `SIM_SEEDS` sets the
//! number of seeds, and `SIM_SEED` replays one.

mod check;
mod entity;
mod program;

use duractor::Client;
use duractor_testkit::sim::Check;
use futures_util::future::{join, join_all};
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
    let sim = Sim::new(|node, world: &World| node.register(Machine::new(world)));
    // The model takes the place of this check, which would call the recording handlers again.
    sim.shards(SHARDS).without(Check::Linearizable)
}

async fn script(world: World) -> Result<(), String> {
    let shared = Shared::of(&world);
    let crashes = world.seed() % 4 == 3;
    let unattended = if crashes { Fate::MayRun } else { Fate::Runs };
    world.cluster(1).unwrap().rebalance_pause("a test").await.unwrap();
    let client = world.connect_client().await.unwrap();
    let run = Callers { world: &world, shared: &shared, client: &client, unattended };
    let callers = join_all((0..CALLERS).map(|caller| run.call_all(caller)));
    let (sent, ()) = join(callers, disturb(&world, &shared, crashes)).await;
    client.shutdown().await;
    let mut sent: Vec<_> = sent.into_iter().flatten().collect();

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
    check(&shared.program.ops, &*traces, sent, unattended)
}

struct Callers<'a> {
    world: &'a World,
    shared: &'a Shared,
    client: &'a Client,
    unattended: Fate,
}

impl Callers<'_> {
    /// Makes one caller's calls, and returns what the results imply.
    async fn call_all(&self, caller: usize) -> Vec<Sent> {
        let mut sent = Vec::new();
        for call in &self.shared.program.calls[caller] {
            if !call.pause.is_zero() {
                sleep(call.pause).await;
            }
            let op = &self.shared.program.ops[call.op];
            let fate = match self.call(caller as u32, call).await {
                Ok(Some((_, state))) => Fate::Replied(state),
                Ok(None) => self.unattended,
                Err(error) => {
                    self.world.trace(format!("op {}: {error}", call.op));
                    let is_own_fault = call.is_ask && (op.is_gated || op.panic.is_some());
                    if !is_own_fault && self.unattended == Fate::Runs {
                        self.world.fail(format!("service: op {} failed: {error}", call.op));
                    }
                    let is_known = error.commit_status() == CommitStatus::None;
                    if is_known { Fate::Rejected } else { Fate::MayRun }
                }
            };
            sent.push(Sent { sender: Sender::Caller(caller), op: call.op, fate });
        }
        sent
    }

    /// Sends a command through a node, or through the client if `node` is 0.
    async fn call(&self, node: u32, call: &Call) -> Result<Option<(OpId, State)>, AskError> {
        let op = &self.shared.program.ops[call.op];
        let timeout = if op.is_gated { STASH_PATIENCE } else { secs(5) };
        // The references of a node and of a client have the same methods, but no common trait.
        macro_rules! send {
            ($via:expr) => {{
                let entity = $via.entity::<Machine>(KEYS[op.entity])?;
                match call.is_ask {
                    true => entity.ask(Run(call.op)).timeout(timeout).await.map(Some),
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
        world.crash(node);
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
            if !work.deliveries.is_empty() || !work.reminders.is_empty() {
                return false;
            }
        }
        steps() == before
    };
    world.until("all accepted work has ended", secs(20), is_idle).await;
}

#[test]
fn programs_behave_as_the_model() {
    sim().seeds(4).test("model::programs_behave_as_the_model", script);
}

/// Cause: a reminder fired while one that was due earlier still waited for its commit. Consequence:
/// they ran out of order. Fix: it waits for that commit.
#[test]
fn reminder_waits_for_an_earlier_one_that_is_not_committed() {
    passes(sim(), 392, script);
}

mod slow {
    use duractor::planted::{Defect, plant_defect};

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
            (Defect::PoisonDelaysOthers, "service:"),
            (Defect::TellOvertakes, "order:"),
            (Defect::EndDecidedAtCommit, "timer:"),
        ] {
            let planted = async |world| {
                plant_defect(Some(bug));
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
