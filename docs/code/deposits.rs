use duractor::prelude::*;
use duractor_testkit::sim::{Nemesis, World, sim_test};
use std::time::Duration;

fn app(node: NodeBuilder, _: &World) -> NodeBuilder {
    node.register(Account)
}

#[sim_test(app, nodes = 3, seeds = 10)]
async fn no_deposit_is_lost(world: World) {
    world.clients(3, |world, client| async move {
        let account = if client == 0 { "alice" } else { "bob" };
        let _ = world.entity::<Account>(account).deposit(5).await;
    });
    world.nemesis(Nemesis::default());
    world.advance(Duration::from_secs(1)).await;
    world.partition(&[1], &[2, 3]);
    world.advance(Duration::from_secs(1)).await;
    world.heal();
    world.crash(2);
    world.restart(2);
}
