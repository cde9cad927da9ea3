//! Shard splits under load, in any site. The other features' invariants show their mistakes.

use super::super::prelude::*;

pub(crate) struct Splits;

impl Feature for Splits {
    fn deploy(&self, layout: &mut Layout, rng: &mut Rng) {
        // A standalone node cannot split.
        layout.nodes = layout.nodes.max(1);
        layout.config.insert("cluster.auto_split", rng.chance(0.5).to_string());
    }

    fn operate<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            wait(rng.below(swarm.load_ms() / 2)).await;
            let world = swarm.any_world(&mut rng);
            let count = 1 + rng.below(3);
            let mut at_ms = 0;
            let splits = (0..count).map(|_| {
                at_ms += rng.below(swarm.load_ms() / 2 / count);
                split(&world, at_ms, rng.fork())
            });
            join_all(splits).await;
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        for world in swarm.worlds() {
            let map = shard_map(&*world, world.shards());
            let all = (0..swarm.diaries()).map(entities::id_of);
            swarm.run.acted(Name::Splits, all.filter(|id| map.of(id).0 >= map.initial()));
        }
        Box::pin(async { Ok(()) })
    }
}

/// Asks a random node to split a shard after a delay. A split that fails may happen too.
async fn split(world: &World, after_ms: u64, mut rng: Rng) {
    wait(after_ms).await;
    let shard = world.any_shard(&mut rng);
    let split = async |node: &Node| match node.cluster() {
        Some(cluster) => cluster.split(shard, "growth").await.map_err(|it| it.to_string()),
        None => Err("a standalone node cannot split".to_owned()),
    };
    let outcome = world.ask_on(world.any_node(&mut rng), split).await;
    world.log_step(71, || format!("the split of {shard}: {outcome:?}"));
    world.run.recorder.add("splits", u64::from(outcome.is_ok()));
}
