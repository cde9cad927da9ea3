//! Applying the changes of a standby's source.
//!
//! Events are imported as they are. Wakeup indexes and erasures belong to a shard, and the source
//! may have other shards, so their changes are translated.

use std::collections::BTreeMap;

use duractor_journal::{
    EntityId, EventRecord, Seq, ShardId, ShardMap, Term,
    erasure::{Erasure, REGISTER, erased_tenant},
};
use duractor_snapshot::Snapshot;
use futures_util::{FutureExt, future::try_join};
use serde::{Deserialize, Serialize};

use super::{
    runtime::{Pending, SiteRuntime},
    watch::is_shared,
};
use crate::{
    entity::{
        error::AskError,
        multi_site::stamp::{Clock, MULTI_SITE_TAG},
        state_machine::image,
        system_state::{SystemState, is_reserved},
    },
    runtime::{
        actor::{detached, unread},
        mailbox::Mailbox,
        wakeups::{WakeupChange, WakeupChanges, change_wakeups, is_address},
    },
    services::{erasure::copied::CopiedErasure, erasure_notice as notice, export},
};

/// The generation that marks a snapshot whose state has an outdated shape.
const OUTDATED: u64 = 0;

/// The deletion of an entity's events.
pub struct Deletion {
    /// The entity.
    pub entity: EntityId,
    /// The last deleted event.
    pub to: Seq,
    /// A snapshot that covers the events, if one existed.
    pub snapshot: Option<Snapshot>,
}

/// The changes for one of a standby's shards.
#[derive(Default)]
pub struct ShardChanges {
    /// The events, in order for each entity.
    pub events: Vec<EventRecord>,
    /// The deletions.
    pub deletions: Vec<Deletion>,
    /// The translated changes.
    pub system: SystemChanges,
}

/// The changes of a shard's wakeup index and erasures.
#[derive(Default, Serialize, Deserialize)]
pub struct SystemChanges {
    wakeups: Vec<(EntityId, WakeupChange)>,
    erasures: Vec<CopiedErasure>,
}

impl SystemChanges {
    /// Returns whether an entity is erased.
    #[must_use]
    pub fn erases(&self) -> bool {
        !self.erasures.is_empty()
    }
}

impl SiteRuntime {
    /// Returns whether an entity belongs to the application's data and not to one cluster.
    #[must_use]
    pub fn is_shared(entity: &EntityId) -> bool {
        is_shared(entity.kind())
    }

    /// Returns the kinds that accept commands at every site.
    #[must_use]
    pub fn multi_site_kinds(&self) -> &[&'static str] {
        self.shared.site().multi_site_kinds.get().map_or(&[], Vec::as_slice)
    }

    /// Returns whether standbys have an exact copy of an entity.
    #[must_use]
    pub fn is_copied(&self, entity: &EntityId) -> bool {
        Self::is_shared(entity) && !self.multi_site_kinds().contains(&entity.kind())
    }

    /// Returns whether a standby needs a record.
    #[must_use]
    pub fn is_needed(EventRecord { entity, event, .. }: &EventRecord) -> bool {
        let is_translated = is_address(entity) || [REGISTER, notice::KIND].contains(&entity.kind());
        is_translated || Self::is_shared(entity) && event.tags.iter().all(|it| it != MULTI_SITE_TAG)
    }

    /// Marks a snapshot for another site if its state has an outdated shape.
    pub fn mark_outdated(&self, snapshot: &mut Snapshot) {
        if image::generation(&snapshot.state).0 != self.generation(snapshot) {
            snapshot.state = image::with_generation(Some(OUTDATED), &snapshot.state);
        }
    }

    fn generation(&self, snapshot: &Snapshot) -> Option<u64> {
        let kind = self.shared.registry(snapshot.entity.kind())?;
        kind.rules.generations.get(&snapshot.schema_version).copied()
    }

    /// Divides a source's changes among this cluster's shards. With `compacted`, the snapshots
    /// stand in for events that are missing.
    ///
    /// # Errors
    ///
    /// Returns the reason if the changes cannot be applied here.
    pub fn divide(
        &self,
        (events, deletions): (Vec<EventRecord>, Vec<Deletion>),
        source: &ShardMap,
        compacted: bool,
    ) -> Result<BTreeMap<ShardId, ShardChanges>, String> {
        let map = self.shared.map.get();
        let mut shards = BTreeMap::<_, ShardChanges>::new();
        let mut wakeups = WakeupChanges::default();
        let mut notices = BTreeMap::new();
        for record in events.into_iter().filter(Self::is_needed) {
            if self.is_copied(&record.entity) {
                shards.entry(map.of(&record.entity)).or_default().events.push(record);
            } else if is_address(&record.entity) {
                wakeups.add_event(&record, source)?;
            } else if let Some(entity) = notice::entity(&record) {
                notices.insert(Erasure::of(&entity, 1), entity);
            } else if let Some(mut copied) = CopiedErasure::of(&record) {
                copied.entity = notices.remove(&copied.erasure);
                let shard = map.of_hash(copied.erasure.hash64());
                shards.entry(shard).or_default().system.erasures.push(copied);
            } else if erased_tenant(&record).is_some() {
                for shard in map.shards() {
                    let erasures = &mut shards.entry(shard).or_default().system.erasures;
                    erasures.extend(CopiedErasure::of_tenant(&record, shard));
                }
            } else if !is_reserved(record.entity.kind()) && !is_reserved(&record.event.name) {
                return Err(format!(
                    "the kind {:?} is multi-site here, but the source has events that were written \
                     without that setting; only a new kind can be multi-site",
                    record.entity.kind()
                ));
            }
        }
        for deletion in deletions {
            let Some(snapshot) = &deletion.snapshot else { continue };
            if self.is_copied(&deletion.entity) && clock_of(snapshot).is_none() {
                shards.entry(map.of(&deletion.entity)).or_default().deletions.push(deletion);
            } else if compacted && is_address(&deletion.entity) {
                wakeups.add_snapshot(snapshot)?;
            }
        }
        for (entity, change) in wakeups.0.into_iter().filter(|_| !planted!(StandbyLosesWakeups)) {
            shards.entry(map.of(&entity)).or_default().system.wakeups.push((entity, change));
        }
        Ok(shards)
    }

    /// Applies changes to a shard that this node owns under `epoch`. It is safe to repeat this.
    ///
    /// Unless the changes are `compacted`, a snapshot may include events that the source has not
    /// sent and may never send. Such deletions are returned instead.
    pub fn apply(
        &self,
        (shard, epoch): (ShardId, Term),
        ShardChanges { events, deletions, system }: ShardChanges,
        compacted: bool,
    ) -> Pending<'_, Vec<Deletion>> {
        Box::pin(async move {
            let shared = &self.shared;
            let map = self.shared.map.get();
            let entities = events.iter().map(|it| &it.entity);
            let entities = entities.chain(deletions.iter().map(|it| &it.entity));
            let entities = entities.chain(system.wakeups.iter().map(|it| &it.0));
            let erased = system.erasures.iter().filter_map(CopiedErasure::hash64);
            if entities.map(EntityId::hash64).chain(erased).any(|it| map.of_hash(it) != shard) {
                return Err(AskError::unavailable(shard, "it was split"));
            }
            let import = shared.feeds.import(&*shared.journal, events, epoch);
            let import = import.map(|imported| imported.map_err(AskError::journal));
            try_join(import, change_wakeups(shared, shard, system.wakeups)).await?;
            let early = self.delete((shard, epoch), deletions, compacted).await?;
            for erasure in system.erasures {
                self.erasures()?.copy(shard, erasure).await?;
            }
            Ok(early)
        })
    }

    async fn delete(
        &self,
        owner: (ShardId, Term),
        deletions: Vec<Deletion>,
        compacted: bool,
    ) -> Result<Vec<Deletion>, AskError> {
        let mut early = Vec::new();
        let mut due = BTreeMap::<EntityId, (Snapshot, Seq)>::new();
        for Deletion { entity, mut to, snapshot } in deletions {
            let head = self.shared.journal.head(&entity).await.map_err(AskError::journal)?;
            let Some(mut snapshot) = snapshot.filter(|it| it.seq >= head.deleted_to) else {
                continue;
            };
            if snapshot.seq > head.last_seq && !compacted {
                early.push(Deletion { entity, to, snapshot: Some(snapshot) });
                continue;
            }
            if image::generation(&snapshot.state).0 != Some(OUTDATED) {
                snapshot.state =
                    image::with_generation(self.generation(&snapshot), &snapshot.state);
            }
            if let Some(kind) = self.shared.registry(entity.kind()).filter(|_| to <= head.last_seq)
            {
                let read = unread::deletable(&Mailbox::new(&entity, &kind), to).await;
                to = read.map_err(AskError::journal)?.unwrap_or_default();
            }
            if due.get(&entity).is_none_or(|(known, at)| (known.seq, *at) < (snapshot.seq, to)) {
                due.insert(entity, (snapshot, to));
            }
        }
        export::install(&self.shared, owner, due.into_values().collect(), 1).await?;
        Ok(early)
    }

    /// Checks that an entity can be recovered, if its kind is registered.
    pub fn check_recovery<'a>(&'a self, entity: &'a EntityId) -> Pending<'a, ()> {
        Box::pin(async move {
            let Some(kind) = self.shared.registry(entity.kind()) else { return Ok(()) };
            detached::complete(&kind, entity).await.map(drop)
        })
    }
}

/// Returns the clock in a snapshot of a multi-site entity, whose kind this node may not know.
pub(super) fn clock_of(snapshot: &Snapshot) -> Option<Clock> {
    let parts = image::split(image::generation(&snapshot.state).1).ok()?;
    SystemState::unpack(parts.system).ok()?.clock().cloned()
}
