//! A shard's wakeup index, stored as an entity of that shard: which entities to wake, and when.

use std::collections::BTreeMap;

use duractor_journal::{EntityId, InvalidId, Seq, ShardId, ShardMap, Tenant, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
};

/// The entity kind of wakeup indexes.
const KIND: &str = "duractor.agenda";
/// The minimum number of events between snapshots. The interval grows with the number of entries.
const SNAPSHOT_EVERY: u64 = 1024;
/// The mailbox capacity. It is large because one index serves all entities of its shard.
const MAILBOX: usize = 1 << 16;

/// Returns the id of a shard's wakeup index. Splits pin it, so it never changes.
pub(crate) fn wakeup_index_of(shard: ShardId, map: &ShardMap) -> Result<EntityId, InvalidId> {
    entity_in(KIND, "", shard, map)
}

/// Returns the first in a sequence of keys starting with `prefix` that hashes to a shard. A split
/// may move that entity, unless it is pinned.
pub(crate) fn entity_in(
    kind: &str,
    prefix: &str,
    shard: ShardId,
    map: &ShardMap,
) -> Result<EntityId, InvalidId> {
    first_key((&Tenant::DEFAULT, kind), prefix, shard, |id| map.of(id) == shard)
}

/// Returns an entity that stores something about a shard, under an id that no split changes. It is
/// in that shard until the first split, and afterwards in any shard with the same root.
pub(crate) fn entity_for(
    kind: &str,
    prefix: &str,
    shard: ShardId,
    map: &ShardMap,
) -> Result<EntityId, InvalidId> {
    first_key((&Tenant::DEFAULT, kind), prefix, shard, |id| {
        id.shard(map.initial()) == map.root(shard)
    })
}

/// Returns the address for a tenant's requests about a whole shard, from which the shard's owner
/// takes the tenant. Every split of the shard changes it, so that the owner can [tell](is_outdated)
/// whether the sender means the same entities.
pub(crate) fn shard_address(
    tenant: &Tenant,
    shard: ShardId,
    map: &ShardMap,
) -> Result<EntityId, InvalidId> {
    first_key((tenant, KIND), &depth_prefix(map, shard), shard, |id| map.of(id) == shard)
}

/// Returns whether an entity may be the [address](shard_address) of a shard.
pub(crate) fn is_address(entity: &EntityId) -> bool {
    entity.kind() == KIND
}

/// Returns whether an [address](shard_address) is from another map than this.
pub(crate) fn is_outdated(entity: &EntityId, map: &ShardMap) -> bool {
    let prefix = |shard: ShardId| format!("{}{}-", depth_prefix(map, shard), shard.0);
    !entity.local_key().starts_with(&prefix(map.of(entity)))
}

/// Returns the beginning of a key that is valid until the shard's next split.
pub(crate) fn depth_prefix(map: &ShardMap, shard: ShardId) -> String {
    match map.depth(shard) {
        0 => String::new(),
        depth => format!("{depth}."),
    }
}

fn first_key(
    (tenant, kind): (&Tenant, &str),
    prefix: &str,
    shard: ShardId,
    fits: impl Fn(&EntityId) -> bool,
) -> Result<EntityId, InvalidId> {
    let mut n = 0_u64;
    loop {
        let id = tenant.entity_id(kind, &format!("{prefix}{}-{n}", shard.0))?;
        if fits(&id) {
            return Ok(id);
        }
        n += 1;
    }
}

pub(crate) struct WakeupIndex;

/// The index entry of one entity. Stored, so the field order must not change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// When to wake the entity.
    pub(crate) due: Option<Timestamp>,
    /// Whether each new owner of the shard must start the entity.
    pub(crate) remembered: bool,
}

pub(crate) type Entries = BTreeMap<EntityId, Entry>;

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Noted {
    #[event(name = "entered")]
    Entered { entity: EntityId, due: Option<Timestamp>, remembered: bool },
    #[event(name = "left")]
    Left { entity: EntityId },
}

/// Requests that the entity be woken no later than `due`.
#[derive(Debug, Clone, Command)]
#[command(name = "enter", reply = ())]
pub(crate) struct Enter {
    pub(crate) entity: EntityId,
    pub(crate) due: Option<Timestamp>,
    pub(crate) remember: bool,
}

/// Records that the entity needs no wakeup before `due`, or none at all.
#[derive(Debug, Clone, Command)]
#[command(name = "leave", reply = ())]
pub(crate) struct Leave {
    pub(crate) entity: EntityId,
    pub(crate) due: Option<Timestamp>,
    pub(crate) forget: bool,
}

impl EventSourced for WakeupIndex {
    const KIND: &'static str = KIND;
    type State = Entries;
    type Event = Noted;
    type Commands = (Enter, Leave);

    fn apply(entries: &mut Entries, event: &Noted) {
        match event {
            Noted::Entered { entity, due, remembered } => {
                entries.insert(entity.clone(), Entry { due: *due, remembered: *remembered });
            }
            Noted::Left { entity } => {
                entries.remove(entity);
            }
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default()
            .mailbox(MAILBOX)
            .dedup_count(0)
            .keep_snapshots(2)
            .delete_events(true)
    }

    fn wants_snapshot(&self, entries: &Entries, _: &Noted, revision: Seq) -> bool {
        let every = SNAPSHOT_EVERY.max((entries.len() as u64).next_power_of_two());
        revision.0.is_multiple_of(every)
    }
}

/// Sets an entry, writing an event only if it changes.
fn set(entries: &Entries, entity: EntityId, entry: Entry) -> Effect<WakeupIndex, ()> {
    let known = entries.get(&entity).copied().unwrap_or_default();
    if known == entry {
        return Effect::reply(());
    }
    let Entry { due, remembered } = entry;
    if entry == Entry::default() {
        return WakeupIndex::persist(Noted::Left { entity }).no_reply();
    }
    WakeupIndex::persist(Noted::Entered { entity, due, remembered }).no_reply()
}

impl Handle<Enter> for WakeupIndex {
    fn handle(&self, entries: &Entries, enter: Enter, _: &Context) -> Effect<Self, ()> {
        let Enter { entity, due, remember } = enter;
        let known = entries.get(&entity).copied().unwrap_or_default();
        let due = [known.due, due].into_iter().flatten().min();
        set(entries, entity, Entry { due, remembered: known.remembered || remember })
    }
}

impl Handle<Leave> for WakeupIndex {
    fn handle(&self, entries: &Entries, leave: Leave, _: &Context) -> Effect<Self, ()> {
        let Leave { entity, due, forget } = leave;
        let known = entries.get(&entity).copied().unwrap_or_default();
        set(entries, entity, Entry { due, remembered: known.remembered && !forget })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn each_shard_has_its_own_index() {
        for shards in [1, 12, 256] {
            for shard in (0..shards).map(ShardId) {
                assert_eq!(wakeup_index_of(shard, &shards.into()).unwrap().shard(shards), shard);
            }
        }
        // Golden value: existing clusters store their wakeup indexes under these ids.
        assert_eq!(wakeup_index_of(ShardId(3), &12.into()).unwrap().to_string(), INDEX_3_OF_12);
    }

    const INDEX_3_OF_12: &str = "duractor.agenda/3-1";

    /// Checks the entry size behind the snapshot capacity stated in `docs/guides/messages.md`.
    #[test]
    fn entry_takes_ten_bytes_plus_kind_and_key() {
        let entry = Entry { due: Some(Timestamp(1_800_000_000_000)), remembered: true };
        let of = |n: u32| (EntityId::new("device", &format!("{n:036}")).unwrap(), entry);
        let bytes = |count: u32| {
            let entries: Entries = (0..count).map(of).collect();
            postcard::to_allocvec(&entries).unwrap().len()
        };
        assert_eq!(bytes(101) - bytes(100), 10 + "device".len() + 36);
    }

    #[test]
    fn stored_format_is_stable() {
        let entity = || EntityId::new("k", "1").unwrap();
        let due = Some(Timestamp(300));
        let entered = Noted::Entered { entity: entity(), due, remembered: true };
        golden::<Noted>(&[
            (&[entered], "entered", 1, "01ac02016b013101"),
            (&[Noted::Left { entity: entity() }], "left", 1, "016b0131"),
        ]);
    }
}
