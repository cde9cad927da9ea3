#[cfg(test)]
use duractor_testkit::sim::{Nemesis, World, sim_test};

#[cfg(test)]
#[sim_test(|node: NodeBuilder, _: &World| node.register(Counter), nodes = 3, seeds = 10)]
async fn every_command_counts_once(world: World) {
    world.nemesis(Nemesis::default());
    for total in 1..=10 {
        assert_eq!(world.entity::<Counter>("one").add(1).await.unwrap(), total);
        world.advance(std::time::Duration::from_millis(500)).await;
    }
}
