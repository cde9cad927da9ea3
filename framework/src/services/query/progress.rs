//! A named position in a shard that only advances, such as a projection's, stored as an entity.
//! Until the shard is split, that entity is in the shard, and therefore local to its owner.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, InvalidId, Position, ShardId, ShardMap};

use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
    runtime::{
        dispatch,
        node_context::NodeContext,
        wakeups::{entity_for, entity_in},
    },
    support::task::deadline,
};

/// The kind of these entities.
const KIND: &str = "duractor.cursor";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the id of the named cursor in a shard.
pub(crate) fn cursor_of(name: &str, shard: ShardId, map: &ShardMap) -> Result<EntityId, InvalidId> {
    entity_for(KIND, &format!("{name}@"), shard, map)
}

/// Advances a cursor to `position` unless it is further, and returns where it is.
pub(crate) async fn reach(
    shared: &Arc<NodeContext>,
    name: &str,
    shard: ShardId,
    position: Position,
) -> Result<Position, AskError> {
    let id = cursor_of(name, shard, &shared.map.get())?;
    dispatch::ask(shared, &id, &Reach { position }, (true, deadline(COMMAND_TIMEOUT))).await
}

/// Makes sure that a shard's log has an entry after `position`.
pub(crate) async fn write_after(
    shared: &Arc<NodeContext>,
    (shard, map): (ShardId, &ShardMap),
    position: Position,
) -> Result<(), AskError> {
    let id = entity_in(KIND, "~end@", shard, map)?;
    dispatch::ask(shared, &id, &Reach { position }, (true, deadline(COMMAND_TIMEOUT)))
        .await
        .map(drop)
}

pub(crate) struct Cursors;

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Moved {
    #[event(name = "reached")]
    Reached { position: Position },
}

/// Records that everything up to this position has been projected, and replies with the stored
/// position. It needs no fencing token, because a deposed worker's report is still true.
#[derive(Debug, Clone, Command)]
#[command(reply = Position, name = "reach")]
pub(crate) struct Reach {
    position: Position,
}

impl EventSourced for Cursors {
    const KIND: &'static str = KIND;
    type State = Position;
    type Event = Moved;
    type Commands = (Reach,);

    fn apply(at: &mut Position, Moved::Reached { position }: &Moved) {
        *at = *position;
    }

    fn settings(&self) -> EntitySettings {
        let settings = EntitySettings::default().snapshot_every(100).delete_events(true);
        // The command is idempotent, so duplicates need no tracking.
        settings.dedup_count(0)
    }
}

impl Handle<Reach> for Cursors {
    fn handle(&self, at: &Position, reach: Reach, _: &Context) -> Effect<Self, Position> {
        if reach.position > *at {
            Self::persist(Moved::Reached { position: reach.position }).reply(|at| *at)
        } else {
            Effect::reply(*at)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn event_encoding_and_keys_are_stable() {
        let reached = Moved::Reached { position: Position::from_u64(300) };
        golden::<Moved>(&[(&[reached], "reached", 1, "ac02")]);
        let cursor = cursor_of("totals", ShardId(0), &1.into()).unwrap();
        assert_eq!(cursor.to_string(), "duractor.cursor/totals@0-0");
    }
}
