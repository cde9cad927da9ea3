//! Queries on a journal that wraps another, with only the required methods and `inner`.

use super::*;
use crate::common::group::wrapper_methods;

struct Minimal(Arc<MemoryJournal>);

impl Minimal {
    fn memory(&self) -> &MemoryJournal {
        &self.0
    }
}

impl Journal for Minimal {
    wrapper_methods!();
}

#[tokio::test(start_paused = true)]
async fn query_over_one_event_ends() {
    let world = World::new();
    let builder = world.builder().journal(Arc::new(Minimal(world.journal.clone())));
    let node = builder.register(Player::default()).start().await.unwrap();
    score(&node, "a", &[1]).await;
    assert_eq!(scores(all(&mut node.events_of(players())).await), "a: [1]");
}
