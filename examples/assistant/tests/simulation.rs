//! The assistant on three simulated nodes.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::time::Duration;

use assistant::*;
use duractor::NodeBuilder;
use duractor_testkit::sim::{Fault, Nemesis, World, sim_test};

fn app(node: NodeBuilder, world: &World) -> NodeBuilder {
    node.register(Wallet).register(Conversation).activity(model_settings(), world.mock(model))
}

#[sim_test(app, nodes = 3, seeds = 3)]
async fn each_question_is_paid_and_answered_once(world: World) {
    world.nemesis(Nemesis::of([Fault::Crash, Fault::Kill, Fault::Partition]).at_most(4));
    let acme = world.tenant("acme");
    let (wallet, chat) = (acme.entity::<Wallet>("ada"), acme.entity::<Conversation>("ada"));
    wallet.top_up(3 * PRICE).await.unwrap();
    for expected in [Ok(2 * PRICE), Ok(PRICE), Ok(0), Err(Refused::NoCredit)] {
        let reply = chat.post("ada".into(), "Why?".into()).await;
        assert_eq!(reply.map_err(|error| error.rejected().unwrap()), expected);
        world.advance(Duration::from_secs(1)).await;
    }
    let is_done = async || chat.answers().await.is_ok_and(|count| count == 3);
    world.until("all are answered", Duration::from_secs(120), is_done).await;
}
