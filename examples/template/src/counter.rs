//! A counter. Replace it with your own entity.

use duractor::prelude::*;

/// The event that is stored. Its name is pinned, so the Rust type can be renamed.
#[derive(Event)]
#[event(name = "added")]
pub struct Added(u64);

/// Adds to the counter, and replies with its new value.
#[derive(Command)]
#[command(name = "add", reply = u64)]
pub struct Add(pub u64);

pub struct Counter;

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Event = Added;
    type Commands = (Add,);

    fn apply(total: &mut u64, Added(by): &Added) {
        *total += by;
    }
}

impl Handle<Add> for Counter {
    fn handle(&self, _: &u64, Add(by): Add, _: &Context) -> Effect<Self, u64> {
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
            let _ = world.ask::<Counter, _>("one", Add(1)).await;
        });
        world.nemesis(Nemesis::default());
        world.advance(Duration::from_secs(3)).await;
    }
}
