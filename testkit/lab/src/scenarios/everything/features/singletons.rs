//! Singletons, a pool of workers and a worker in each shard, which use the [`Resource`] and
//! sometimes fail. After a load, all of them run.

use duractor::Singleton;

use super::{
    super::prelude::*,
    resource::{Access, Resource},
};

/// Invariant V: the time limit for a singleton to run. One that has failed waits for up to 10 s.
const RUNS_WITHIN: Duration = Duration::from_secs(20);
/// How long a singleton takes to finish, during which its successor must not start.
const FINISH_MS: u64 = 20;

pub(crate) struct Singletons {
    singletons: usize,
    workers: usize,
    resource: Resource,
}

impl Singletons {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        let (singletons, workers) = (1 + rng.index(3), 1 + rng.index(4));
        Self { singletons, workers, resource: Resource::default() }
    }
}

async fn run(access: Access, singleton: Singleton) -> Result<(), BoxError> {
    let name = format!("singleton {}", singleton.name());
    let Some(_use) = access.enter(&name, singleton.token(), false) else { return Ok(()) };
    access.run.recorder.count("singleton_runs");
    let fails_after_ms = Rng::new(singleton.token() ^ singleton.shard().0 as u64).below(5_000);
    let has_failed =
        timeout(Duration::from_millis(fails_after_ms), singleton.ending()).await.is_err();
    // The delay before a restart grows with each failure, so there are none during the checks.
    if has_failed && !access.run.is_ending() {
        return Err("an injected failure".into());
    }
    singleton.ending().await;
    wait(FINISH_MS).await;
    Ok(())
}

impl Feature for Singletons {
    fn register(&self, world: &World, process: &Process, mut builder: NodeBuilder) -> NodeBuilder {
        let Some(access) = self.resource.access(world, process.boot) else { return builder };
        let task = move |singleton| run(access.clone(), singleton);
        for number in 0..self.singletons {
            builder = builder.singleton(&format!("solo-{number}"), task.clone());
        }
        builder.workers("crew", self.workers, task.clone()).shard_workers("tender", task)
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            let world = swarm.primary();
            let shards = shard_map(&*world, world.shards()).count().into();
            let all = [("solo-", self.singletons), ("crew-", self.workers), ("tender@", shards)];
            for (prefix, count) in all {
                for name in (0..count).map(|number| format!("singleton {prefix}{number}")) {
                    let runs = || self.resource.is_in_use(&world, &name);
                    let runs = async || runs().then_some(()).ok_or("it does not run".into());
                    world.within(RUNS_WITHIN, &name, runs).await?;
                }
            }
            swarm.acted_on_all(Name::Singletons);
            Ok(())
        })
    }
}
