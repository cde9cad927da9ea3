//! The clients that write, and then read their own writes on any node.

use duractor::projection::{ConsistencyToken, ProjectionError};

use super::{
    entities::{Entity, Kind},
    run::Model,
    tables::Promise,
    world::World,
};
use crate::scenarios::{
    deployment::{CALL_TIMEOUT, Deployment},
    prelude::*,
};

pub(super) const WRITERS: usize = 2;
/// The longest pause between two writes of a client.
const PAUSE_MS: u64 = 70;
const WAIT_TIMEOUT: Duration = Duration::from_millis(600);

/// Writes until the load ends.
pub(super) async fn write(world: Arc<World>, mut rng: Rng) {
    let (run, mut entities) = (&world.run, Entity::all().collect::<Vec<_>>());
    // Most checks use the kind that keeps its events.
    entities.extend(Entity::all().filter(|entity| entity.kind == Kind::Kept));
    while !run.notes().is_ending {
        sleep(Duration::from_millis(1 + rng.below(PAUSE_MS))).await;
        let (entity, began) = (entities[rng.index(entities.len())], Instant::now());
        let first = run.notes().written + 1;
        let number = first + [0, 0, 1, 2][rng.index(4)];
        run.notes().written = number;
        let add = move |node: Arc<Node>| async move {
            entity.add(&node, (first..=number).collect()).await
        };
        let token = world.on(world.any_node(&mut rng), add).await.map(|it| it.to_string());
        let mark = u64::from(token.is_ok());
        world.log_step(mark, || format!("{first} to {number} for {entity:?}: {token:?}"));
        let Ok(token) = token else { continue };
        run.recorder.update(|report| report.acked += 1);
        // A rebuild may miss the events of the other kinds, which are deleted.
        if matches!(entity.kind, Kind::Kept | Kind::Card) {
            for model in
                Model::ALL.into_iter().filter(|it| run.plan.belongs_in(*it, entity, number))
            {
                let (node, promise) = (world.any_node(&mut rng), Promise { entity, number, began });
                tokio::spawn(read(world.clone(), (node, model), token.clone(), promise));
            }
        }
    }
}

/// Waits for a token, and checks that readers then see its write.
async fn read(world: Arc<World>, (id, model): (NodeId, Model), token: String, promise: Promise) {
    let Ok(token) = token.parse::<ConsistencyToken>() else {
        return world.violated(format!("S: the token {token} cannot be parsed"));
    };
    let Some((process, node)) = world.process(id) else { return };
    let projections = node.projections();
    let wait = projections.wait_for(model.name(), &token, WAIT_TIMEOUT);
    let Some(waited) = world.call(&process, CALL_TIMEOUT, wait).await else { return };
    let (mark, number) = (10 + u64::from(waited.is_ok()), promise.number);
    world.log_step(mark, || format!("node {id} waited for {number} in {model:?}: {waited:?}"));
    sometimes!(matches!(waited, Err(ProjectionError::Parked { .. })), "waits_for_parked_writes");
    match waited {
        Ok(()) => world.count("writes_awaited"),
        Err(error @ (ProjectionError::ForeignToken | ProjectionError::Unknown { .. })) => {
            return world.violated(format!("S: waiting for {number} in {model:?} failed: {error}"));
        }
        Err(_) => return,
    }
    if model != Model::Local {
        return world.database.tables().promise(&world.run, model, promise);
    }
    let promises = world.hosts().local.get_mut(&process.boot).map(|(_, promises)| {
        promises.push(promise);
        promises.clone()
    });
    let Ok((version, lists)) = world.read_local(&process).await else {
        return world.count("local_reads_failed");
    };
    let was_reset = world.run.notes().reset.contains(&model);
    let broken = promises.into_iter().flatten().find(|it| !it.is_kept_by(&lists));
    if let Some(Promise { entity, number, .. }) = broken.filter(|_| !was_reset) {
        world.violated(format!(
            "L: version {version} of {model:?} on node {id} lacks {number} of {entity:?} after \
             `wait_for`"
        ));
    }
}
