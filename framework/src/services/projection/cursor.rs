//! A projection's position in a shard, stored as an entity of that shard. It is therefore local to
//! the worker, and is rolled back with the log if that is restored to an earlier state.

use duractor_journal::{EntityId, InvalidId, Position, ShardId};

use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
    runtime::wakeups::entity_in,
};

/// The kind of these entities.
const KIND: &str = "duractor.cursor";

/// Returns the id of the named projection's cursor in a shard, given the total number of shards.
pub(super) fn cursor_of(name: &str, shard: ShardId, shards: u16) -> Result<EntityId, InvalidId> {
    entity_in(KIND, &format!("{name}@"), shard, shards)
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
    pub(super) position: Position,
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
        let cursor = cursor_of("totals", ShardId(0), 1).unwrap();
        assert_eq!(cursor.to_string(), "duractor.cursor/totals@0-0");
    }
}
