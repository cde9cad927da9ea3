//! Keeping a standby's wakeup indexes equal to those of its source, which may have other shards.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor_journal::{EntityId, EventRecord, ShardId, ShardMap};
use duractor_snapshot::Snapshot;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::entity::{Enter, Entries, Entry, Leave, Noted, wakeup_index_of};
use crate::{
    codec::event::Event,
    entity::{error::AskError, state_machine::image},
    runtime::{dispatch, node_context::NodeContext},
    support::task::deadline,
};

const TIMEOUT: Duration = Duration::from_secs(10);
const CHANGES_AT_ONCE: usize = 1024;

/// A change of one entity's entry.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct WakeupChange {
    entry: Entry,
    /// If this is not set, the entity is also woken as its existing entry says.
    replaces: bool,
}

/// The combined changes of a source's indexes.
#[derive(Default)]
pub(crate) struct WakeupChanges(pub(crate) BTreeMap<EntityId, WakeupChange>);

impl WakeupChanges {
    /// Adds an event of an index. `map` is the source's.
    pub(crate) fn add_event(&mut self, record: &EventRecord, map: &ShardMap) -> Result<(), String> {
        let event = &record.event;
        let decoded = Noted::decode(&event.name, event.schema_version, &event.payload);
        for noted in decoded.map_err(|error| error.to_string())? {
            let (entity, entry) = match noted {
                Noted::Entered { entity, due, remembered } => (entity, Entry { due, remembered }),
                Noted::Left { entity } => (entity, Entry::default()),
            };
            if map.of(&entity) == map.of(&record.entity) {
                self.0.insert(entity, WakeupChange { entry, replaces: true });
            } else {
                // A split has moved the entity, and the two indexes arrive in any order.
                self.add(entity, entry);
            }
        }
        Ok(())
    }

    /// Adds the entries of a snapshot that stands in for deleted events of an index.
    pub(crate) fn add_snapshot(&mut self, snapshot: &Snapshot) -> Result<(), String> {
        let state = image::split(image::generation(&snapshot.state).1)?.state;
        let entries: Entries = postcard::from_bytes(state).map_err(|error| error.to_string())?;
        entries.into_iter().for_each(|(entity, entry)| self.add(entity, entry));
        Ok(())
    }

    fn add(&mut self, entity: EntityId, Entry { due, remembered }: Entry) {
        let entry = &mut self.0.entry(entity).or_default().entry;
        entry.due = entry.due.into_iter().chain(due).min();
        entry.remembered |= remembered;
    }
}

/// Applies changes to the index of a shard.
pub(crate) async fn change_wakeups(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    changes: Vec<(EntityId, WakeupChange)>,
) -> Result<(), AskError> {
    let index = &wakeup_index_of(shard, &shared.map.get())?;
    let mut asks = Vec::new();
    for (entity, WakeupChange { entry: Entry { due, remembered }, replaces }) in changes {
        let change = async move {
            let tries = (true, deadline(TIMEOUT));
            if replaces {
                let leave = Leave { entity: entity.clone(), due, forget: !remembered };
                dispatch::ask(shared, index, &leave, tries).await?;
            }
            if remembered || !replaces {
                let enter = Enter { entity, due, remember: remembered };
                dispatch::ask(shared, index, &enter, tries).await?;
            }
            Ok(())
        };
        asks.push(change.boxed());
    }
    stream::iter(asks).buffered(CHANGES_AT_ONCE).try_collect().boxed().await
}
