//! The operator, who upgrades the nodes, pauses and resets projections, and handles dead letters.

use duractor::projection::ProjectionError;

use super::{
    entities::Entity,
    run::{FATAL_KEY, Model, Release},
    world::World,
};
use crate::scenarios::{deployment::Deployment, prelude::*};

async fn pause(most_ms: u64, rng: &mut Rng) {
    sleep(Duration::from_millis(1 + rng.below(most_ms))).await;
}

/// Installs a release with a rolling restart.
pub(super) async fn upgrade(world: Arc<World>, release: Release, mut rng: Rng) {
    pause(world.run.plan.load_ms / 3, &mut rng).await;
    world.fault("upgrade");
    let mut nodes = world.ids();
    while !nodes.is_empty() {
        let node = nodes.swap_remove(rng.index(nodes.len()));
        world.hosts().releases.insert(node, release);
        world.log_step(41, || format!("node {node} gets the versions {release:?}"));
        // A process that is still starting may have registered the old versions.
        match world.process(node) {
            Some(_) => world.shut_down(node).await,
            None => world.stop(node, Stop::Killed),
        }
        world.start(node, false);
        for _ in 0..20 {
            pause(100, &mut rng).await;
            if world.process(node).is_some() {
                break;
            }
        }
    }
}

/// Pauses and resets projections until the load ends. An order may fail, and still take effect.
pub(super) async fn give_orders(world: Arc<World>, mut rng: Rng) {
    loop {
        pause(2_500, &mut rng).await;
        if world.run.notes().is_ending {
            return;
        }
        let model = Model::ALL[rng.index(Model::ALL.len())];
        let resets = world.run.plan.resets && rng.chance(0.8);
        let kind = if resets { "reset" } else { "pause" };
        world.fault(kind);
        world.run.notes().reset.extend(resets.then_some(model));
        world.log_step(42, || format!("{kind} {model:?}"));
        let paused = Duration::from_millis(rng.below(800));
        let order = move |node: Arc<Node>| async move {
            let projections = node.projections();
            if resets {
                return projections.reset(model.name()).await;
            }
            projections.pause(model.name()).await?;
            sleep(paused).await;
            projections.resume(model.name()).await
        };
        let outcome = world.on(world.any_node(&mut rng), order).await;
        world.log_step(43, || format!("{kind} {model:?}: {outcome:?}"));
    }
}

/// Cures poison events and handles dead letters until the load ends.
pub(super) async fn tend_queues(world: Arc<World>, mut rng: Rng) {
    while !world.run.notes().is_ending {
        pause(500, &mut rng).await;
        if rng.chance(0.6) {
            let mut notes = world.run.notes();
            notes.cured = notes.cured.max(notes.written);
        }
        for model in [Model::Table, Model::Local] {
            let empty = move |node: Arc<Node>| async move { empty_queues(&node, model).await };
            let outcome = world.on(world.any_node(&mut rng), empty).await;
            world.log_step(44, || format!("dead letters of {model:?}: {outcome:?}"));
        }
    }
}

/// Discards the parked events that can never succeed, and retries the others.
pub(super) async fn empty_queues(node: &Node, model: Model) -> Result<(), ProjectionError> {
    let projections = node.projections();
    let letters = projections.dead_letters(model.name(), 100).await?;
    sometimes!(letters.iter().any(|it| it.events > 1), "events_parked_behind_poison");
    let waiting = letters.iter().filter(|letter| !letter.is_retrying);
    for entity in waiting.map(|letter| Entity::of(&letter.entity)).collect::<BTreeSet<_>>() {
        if entity.key == FATAL_KEY {
            projections.discard(model.name(), &entity.id()).await?;
            sometimes!(true, "dead_letters_discarded");
        } else {
            let count = projections.retry(model.name(), Some(&entity.id())).await?;
            sometimes!(count > 0, "dead_letters_retried");
        }
    }
    Ok(())
}
