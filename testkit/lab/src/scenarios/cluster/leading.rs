//! The workload of leader-only calls, made from all nodes.
//!
//! Two nodes never act as leader at once, and tokens never decrease (**W**). A handler runs at most
//! once per call, and both replies and errors that report no effect are accurate (**L**). At the
//! end of the run, every node can reach the leader (**V**).

use duractor::coordination::{LeaderError, Leadership};

use super::world::World;
use crate::scenarios::prelude::*;

/// The name under which the leader uses the shared resource.
const LEADER: &str = "the leader";
/// Grace period beyond a call's own timeout.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// Invariant V: time limit for the leader to reply after all faults are healed.
const REPLIES_WITHIN: Duration = Duration::from_secs(10);

commands! {
    /// Makes the leader perform multi-step work. Replies with the leader's token.
    #[derive(Debug, Clone)]
    struct Work { call: u64, steps: u32 } -> u64;
}

pub(super) fn register(world: &Arc<World>, builder: NodeBuilder, boot: Boot) -> NodeBuilder {
    if world.plan.extra.callers == 0 {
        return builder;
    }
    let world = Arc::downgrade(world);
    builder.leader_handler(move |leadership: Leadership, command: Work| {
        let world = world.clone();
        async move {
            match world.upgrade() {
                Some(world) => work(&world, leadership, command, boot).await,
                None => 0,
            }
        }
    })
}

/// The leader's handler.
async fn work(world: &World, leadership: Leadership, command: Work, boot: Boot) -> u64 {
    let (Work { call, steps }, token) = (command, leadership.token());
    if world.process_of(boot).is_none() {
        // The process has ended, so its reply is never delivered.
        return token;
    }
    world.log_step(22 ^ call << 8, || format!("call {call} runs in process {boot}: {token}"));
    world.check(world.calls.begin(call));
    let run = world.resource.join(LEADER, token, boot);
    for _ in 0..steps {
        sleep(Duration::from_millis(40)).await;
        run.work();
    }
    if let Some(violation) = world.resource.violation() {
        world.violated(violation);
    }
    if world.process_of(boot).is_some() {
        world.calls.end(call);
    }
    token
}

/// Calls the leader until the load phase ends.
pub(crate) async fn run(world: Arc<World>, mut rng: Rng) {
    while !world.is_ending() {
        if let Some((process, host)) = world.any_process(&mut rng) {
            once(&world, &process, &host, &mut rng).await;
        }
        check_single_leader(&world);
        world.pause(4, &mut rng).await;
    }
}

async fn once(world: &World, process: &Process, host: &Node, rng: &mut Rng) {
    let leader = host.leader();
    let most = if rng.chance(0.3) { 30 } else { 3 };
    let work = Work { call: world.calls.new_call(), steps: rng.below(most) as u32 };
    let time_limit = Duration::from_millis(100 + rng.below(2_000));
    let reply = match rng.below(10) {
        0..6 => {
            let forwarded = leader.forward(work.clone(), time_limit);
            world.call(process, time_limit + GRACE_PERIOD, forwarded).await
        }
        6..8 => world.call(process, GRACE_PERIOD, leader.call(work.clone())).await,
        _ => {
            let run = work.clone();
            let here = leader
                .run_if_leader(move |leadership| self::work(world, leadership, run, process.boot));
            world.call(process, GRACE_PERIOD, here).await
        }
    };
    check_result(world, process, work.call, reply.as_ref());
}

/// Checks a call's result and returns whether it succeeded.
fn check_result(
    world: &World,
    process: &Process,
    call: u64,
    reply: Option<&Result<u64, LeaderError>>,
) -> bool {
    use LeaderError as E;
    let node = process.node;
    world.log_step(66 ^ call << 8, || format!("call {call} by node {node}: {reply:?}"));
    let Some(reply) = reply else {
        if !process.is_dead() {
            world.violated(format!("V: node {node} got no result for call {call} to the leader"));
        }
        return false;
    };
    let effect = reply.as_ref().err().map(LeaderError::commit_status);
    world.check(world.calls.reply(call, effect));
    match reply {
        Ok(_) => world.count("leader_calls"),
        Err(
            E::NotLeader { .. }
            | E::LeadershipLost
            | E::Timeout
            | E::Unreachable { .. }
            | E::ShuttingDown,
        ) => {}
        Err(error) => {
            world.violated(format!("S: call {call} to the leader failed unexpectedly: {error}"))
        }
    }
    reply.is_ok()
}

/// Checks that at most one node currently considers itself the leader.
fn check_single_leader(world: &World) {
    let hosts = world.processes().into_iter().filter_map(|process| {
        Some(process.node).zip(process.up().host.filter(|host| host.leader().is_leader()))
    });
    let lead: Vec<_> = hosts.map(|(node, _)| node).collect();
    if lead.len() > 1 {
        world.violated(format!("W: nodes {lead:?} are leaders at the same time"));
    }
}

/// Checks that every node gets a reply from the leader.
pub(crate) async fn check_reachable(world: &Arc<World>) {
    if world.plan.extra.callers == 0 {
        return;
    }
    for id in world.machines.nodes.keys().copied() {
        let until = Instant::now() + REPLIES_WITHIN;
        loop {
            if let Some((process, host)) = world.process(id) {
                let call = world.calls.new_call();
                let work = Work { call, steps: 1 };
                let forwarded = host.leader().forward(work, REPLIES_WITHIN);
                let reply = world.call(&process, REPLIES_WITHIN + GRACE_PERIOD, forwarded).await;
                if check_result(world, &process, call, reply.as_ref()) {
                    break;
                }
            }
            if Instant::now() > until {
                return world.violated(format!("V: node {id} gets no reply from the leader"));
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}
