//! The workload that deletes entities and uses their keys again.
//!
//! One client sends one command at a time, so it knows each basket's contents exactly. After a
//! command that may or may not have taken effect, it continues with a new key.

use super::world::World;
use crate::scenarios::prelude::*;

pub(super) struct Basket(pub(super) EntitySettings);

#[derive(Event)]
pub(super) struct Filled {
    item: u64,
}

commands! {
    /// Adds an item and replies with all of them. With `deletes`, the basket is then deleted.
    pub(super) struct Fill { item: u64, deletes: bool } -> Vec<u64>;
}

impl EventSourced for Basket {
    const KIND: &'static str = "basket";
    type State = Vec<u64>;
    type Event = Filled;
    type Commands = (Fill,);

    fn apply(items: &mut Vec<u64>, filled: &Filled) {
        items.push(filled.item);
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Basket, Fill, |_, fill, _| {
    let effect = Self::persist(Filled { item: fill.item }).reply(Clone::clone);
    if fill.deletes { effect.delete() } else { effect }
});

/// The client of this workload.
pub(super) struct DeletionWorkload {
    world: Arc<World>,
    rng: Rng,
    key: usize,
    items: Vec<u64>,
}

impl DeletionWorkload {
    pub(super) fn new(world: &Arc<World>) -> Self {
        Self { rng: world.fork_rng(), world: world.clone(), key: 0, items: Vec::new() }
    }

    pub(super) async fn run(mut self) {
        while !self.world.is_ending() {
            if self.step().await.is_none() {
                (self.key, self.items) = (self.key + 1, Vec::new());
            }
            let ms = self.rng.below(16 * self.world.plan.pause_ms + 1);
            sleep(Duration::from_millis(ms + 1)).await;
        }
    }

    /// Runs one operation through a random node. Returns `None` if it fails.
    async fn step(&mut self) -> Option<()> {
        let (world, key) = (self.world.clone(), self.key);
        let Some((process, host)) = world.any_process(&mut self.rng) else {
            return Some(());
        };
        let basket = world.find::<Basket>(&host, key)?;
        let limit = world.plan.settings.ask_timeout + Duration::from_secs(2);
        let (exists, item) = (!self.items.is_empty(), self.rng.below(1_000));
        let is_right = match self.rng.below(8) {
            0 => {
                self.items.clear();
                let deleted = async move { basket.delete().await }.boxed();
                world.call(&process, limit, deleted).await?.ok()? == exists
            }
            1 => {
                let listed = world.call(&process, 30 * limit, list(Node::clone(&host)).boxed());
                let Some(Some(keys)) = listed.await else { return Some(()) };
                keys.contains(&key.to_string()) == exists
            }
            choice => {
                let deletes = choice == 2;
                let asked = basket.ask(Fill { item, deletes }).with_generated_request_id();
                let items = world.call(&process, limit, asked.into_future()).await?.ok()?;
                self.items.push(item);
                let is_right = items == self.items;
                if deletes {
                    self.items.clear();
                    world.count("deletions");
                }
                is_right
            }
        };
        if !is_right {
            world.violated(format!("L: basket {key} does not reflect its commands and deletions"));
        }
        Some(())
    }
}

async fn list(node: Node) -> Option<Vec<String>> {
    node.keys::<Basket>(None, usize::MAX).await.ok()
}
