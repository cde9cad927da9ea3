//! A counter. Replace it with your own entity.

use duractor::prelude::*;

/// The event that is stored. Its name is pinned, so the Rust type can be renamed.
#[derive(Event)]
#[event(name = "added")]
pub struct Added(u64);

pub struct Counter;

#[entity(kind = "counter")]
impl Counter {
    fn apply(total: &mut u64, Added(by): &Added) {
        *total += by;
    }

    /// Adds to the counter, and replies with its new value.
    #[command(name = "add")]
    pub fn add(by: u64) -> Effect<Self, u64> {
        Self::persist(Added(by)).reply(|total| *total)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use duractor_testkit::sim::{Nemesis, World, sim_test};

    use super::*;

    // The simulator checks every reply against the journal at the end of each run.
    #[sim_test(|node: NodeBuilder, _: &World| node.register(Counter), nodes = 3, seeds = 5)]
    async fn no_acknowledged_event_is_lost(world: World) {
        world.clients(3, |world, _| async move {
            let _ = world.entity::<Counter>("one").add(1).await;
        });
        world.nemesis(Nemesis::default());
        world.advance(Duration::from_secs(3)).await;
    }
}
