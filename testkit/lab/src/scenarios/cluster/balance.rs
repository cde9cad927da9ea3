//! Checks of load-based leadership moves: counts them, and verifies that none happens while
//! balancing is paused.

use duractor::cluster::{
    ClusterState,
    event::{ClusterEvent, state_entity},
};

use super::world::World;
use crate::scenarios::prelude::*;

/// Replays the cluster's state history and checks its leadership moves.
pub(crate) async fn check(world: &Arc<World>) {
    if !world.plan.extra.balanced {
        return;
    }
    for process in world.processes() {
        let Some(cluster) = process.up().cluster else { continue };
        match moves(&*cluster.journal()).await {
            Ok(moves) => {
                world.recorder.add("moved_for_load", moves);
                return;
            }
            Err(violation) => world.violated(violation),
        }
    }
}

/// Returns the number of load-based leadership moves.
async fn moves(journal: &dyn Journal) -> Result<u64, String> {
    let entity =
        state_entity(journal.shard_map().get().initial()).map_err(|error| error.to_string())?;
    let records = journal.replay(&entity, ReplayRange::ALL).try_collect::<Vec<_>>().await;
    let (mut state, mut moves) = (ClusterState::default(), 0);
    for record in records.map_err(|error| error.to_string())?.iter().flatten() {
        let (event, at) = (&record.event, record.timestamp);
        // Events of later levels have another type, and do not pause balancing.
        if ClusterEvent::schemas().iter().all(|schema| schema.name != &*event.name) {
            continue;
        }
        let events = ClusterEvent::decode(&event.name, event.schema_version, &event.payload);
        for event in events.map_err(|error| format!("S: {error}"))? {
            if let ClusterEvent::LeaderPreferred { pinned: false, .. } = &event {
                moves += 1;
                if let Some(reason) = state.held_back() {
                    return Err(format!(
                        "leadership moved for load while balancing was paused ({reason}): {event:?}"
                    ));
                }
            }
            state.apply(&event, record.seq, at);
        }
    }
    Ok(moves)
}
