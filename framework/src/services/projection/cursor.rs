//! How far a projection is in a shard, as an entity of that shard: so it is where the worker is, and a log that
//! is put back to an earlier state takes it along.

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

/// The cursor of the projection with this name in a shard, where there are `shards`.
pub(super) fn cursor_of(name: &str, shard: ShardId, shards: u16) -> Result<EntityId, InvalidId> {
    entity_in(KIND, &format!("{name}@"), shard, shards)
}

pub(crate) struct Cursors;

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Moved {
    #[event(name = "reached")]
    Reached { position: Position },
}

/// All up to this position was projected. Answered with how far that is known of. It needs no fencing token:
/// what a deposed worker says is true as well.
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
        // Repeats are seen by what they say.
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
    use crate::entity::golden;

    #[test]
    fn events_and_keys_stay_as_they_are() {
        let reached = Moved::Reached { position: Position::from_u64(300) };
        golden::<Moved>(&[(&[reached], "reached", 1, "ac02")]);
        let cursor = cursor_of("totals", ShardId(0), 1).unwrap();
        assert_eq!(cursor.to_string(), "duractor.cursor/totals@0-0");
    }
}
