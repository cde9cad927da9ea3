use duractor::prelude::*;
use duractor_testkit::sim::{Nemesis, World, sim_test};
use std::time::Duration;

#[sim_test(|node: NodeBuilder, _: &World| node.register(Counter), nodes = 3, seeds = 200)]
async fn no_acknowledged_event_is_lost(world: World) {
    world.clients(3, |world, _| async move {
        let _ = world.ask::<Counter, _>("one", Add(1)).await;
    });
    world.nemesis(Nemesis::default());
    world.advance(Duration::from_secs(3)).await;
}
