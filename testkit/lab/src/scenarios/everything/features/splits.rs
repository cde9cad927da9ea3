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
            world.split_some(Some(rng.next_u64()), swarm.load_ms() / 2).await;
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
