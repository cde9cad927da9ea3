//! Calls that only the leader executes, from all nodes.
//!
//! - Two nodes never act as the leader at once, which the [`Resource`] checks.
//! - A call is executed at most once. A reply means that it was, and an error without effect that
//!   it was not.
//! - After a load, every node reaches the leader.

use duractor::coordination::{LeaderError, Leadership};
use futures_util::future::try_join_all;

use super::{
    super::{prelude::*, swarm::AVAILABLE_WITHIN},
    resource::{Access, Resource},
};

/// One caller must be able to reach a new leader while others wait for the old one.
const CALLERS: usize = 4;
/// How much longer than its timeout a call may take.
const GRACE: Duration = Duration::from_secs(2);

commands! {
    #[derive(Clone, Copy)]
    struct Work { call: u64, takes_ms: u64 } -> ();
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Begun,
    Ended,
    Rejected,
}

#[derive(Clone, Default)]
pub(crate) struct Leader {
    resource: Resource,
    calls: Arc<Mutex<BTreeMap<u64, Stage>>>,
}

impl Leader {
    async fn execute(self, access: Access, leadership: Leadership, Work { call, takes_ms }: Work) {
        let Some(_use) = access.enter("the leader", leadership.token(), true) else { return };
        let earlier = self.calls.lock().insert(call, Stage::Begun);
        if let Some(stage) = earlier {
            let what = format!("L: call {call} to the leader is executed after it was {stage:?}");
            access.run.recorder.violated(what);
        }
        wait(takes_ms).await;
        self.calls.lock().insert(call, Stage::Ended);
    }

    /// Checks that a call's result tells the truth about its execution.
    fn check_result(&self, call: u64, result: &Result<(), LeaderError>) -> Checked {
        use LeaderError::{LeadershipLost, NotLeader, ShuttingDown, Timeout, Unreachable};
        let mut calls = self.calls.lock();
        let is_true = match result {
            Ok(()) => calls.get(&call) == Some(&Stage::Ended),
            Err(
                error @ (NotLeader { .. }
                | LeadershipLost
                | Timeout
                | Unreachable { .. }
                | ShuttingDown),
            ) => {
                error.commit_status() == CommitStatus::Unknown
                    || calls.insert(call, Stage::Rejected).is_none()
            }
            Err(error) => return violated(format!("S: a call to the leader failed: {error}")),
        };
        if is_true { Ok(()) } else { violated(format!("L: call {call} wrongly got {result:?}")) }
    }

    async fn call_often(&self, swarm: &Swarm, mut client: Client<'_>) -> Checked {
        while client.pause(4).await {
            let (world, rng) = (swarm.primary(), &mut client.rng);
            let most_ms = if rng.chance(0.3) { 1_200 } else { 120 };
            let work = Work { call: swarm.number(), takes_ms: rng.below(most_ms) };
            let (limit, way) = (Duration::from_millis(100 + rng.below(2_000)), rng.below(10));
            let id = world.any_node(rng);
            let Some(access) = self.resource.access(&world, world.place(id).last_boot()) else {
                continue;
            };
            let call = async |node: &Node| {
                let (leader, run) = (node.leader(), &swarm.run);
                let here = |leadership| self.clone().execute(access, leadership, work);
                match way {
                    0..6 => run.in_time(limit + GRACE, leader.forward(work, limit)).await,
                    6..8 => run.in_time(GRACE, leader.call(work)).await,
                    _ => run.in_time(GRACE, leader.run_if_leader(here)).await,
                }
            };
            if let Ok(result) = world.run_on(id, RECOVERY, call).await {
                world.log_step(66, || format!("call {} by node {id}: {result:?}", work.call));
                world.run.recorder.add("leader_calls", u64::from(result.is_ok()));
                self.check_result(work.call, &result)?;
            }
            let leads =
                |id: &NodeId| world.process(*id).is_some_and(|it| it.1.leader().is_leader());
            let leaders: Vec<_> = world.ids().into_iter().filter(leads).collect();
            if leaders.len() > 1 {
                return violated(format!(
                    "W: the nodes {leaders:?} are the leader at the same time"
                ));
            }
        }
        Ok(())
    }
}

impl Feature for Leader {
    fn register(&self, world: &World, process: &Process, builder: NodeBuilder) -> NodeBuilder {
        let Some(access) = self.resource.access(world, process.boot) else { return builder };
        let this = self.clone();
        builder.leader_handler(move |leadership, work: Work| {
            this.clone().execute(access.clone(), leadership, work)
        })
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let callers = (0..CALLERS).map(|_| self.call_often(swarm, Client::new(swarm, rng.fork())));
        Box::pin(try_join_all(callers).map(|all| all.map(drop)))
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            let call = async |node: &Node| {
                let work = Work { call: swarm.number(), takes_ms: 1 };
                node.leader().forward(work, AVAILABLE_WITHIN).await
            };
            swarm.primary().retry_on_all(AVAILABLE_WITHIN, "the leader", call).await?;
            swarm.acted_on_all(Name::Leader);
            Ok(())
        })
    }
}
