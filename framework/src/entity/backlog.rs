//! A node's record of overflowing outboxes, which passes backpressure on to callers.
//!
//! Accepted work is never refused, so an outbox that deliveries fill can exceed its limit while
//! those of their senders stay empty. Such an entity is the *source* of a backlog. Until it is back
//! within its limit, a caller's command is rejected if it delivers to the source, or to an entity
//! that feeds the source.
//!
//! Every entry names its source and is removed when that source recovers. Entities in a cycle
//! therefore cannot keep each other's entries alive.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use duractor_journal::EntityId;
use parking_lot::{Mutex, MutexGuard};

/// The backlogs that a node knows of.
#[derive(Debug, Default)]
pub(crate) struct Backlogs {
    /// Whether the table has entries. Usually it has none, and is not locked.
    any: AtomicBool,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// The sources that this node runs.
    overflowing: BTreeSet<EntityId>,
    /// Entities on any node whose incoming deliveries add to a backlog, each with its source.
    feeding: BTreeMap<EntityId, EntityId>,
    /// The receiver that blocks the outbox of each source, if that is known.
    blockers: BTreeMap<EntityId, EntityId>,
}

impl Table {
    fn source(&self, entity: &EntityId) -> Option<&EntityId> {
        self.overflowing.get(entity).or_else(|| self.feeding.get(entity))
    }
}

/// A backlog that is recorded until this guard is dropped.
#[derive(Debug)]
pub(crate) struct BacklogGuard {
    backlogs: Arc<Backlogs>,
    source: EntityId,
    /// Whether the source itself holds the guard.
    is_own: bool,
}

impl Backlogs {
    fn lock_if_any(&self) -> Option<MutexGuard<'_, Table>> {
        self.any.load(Relaxed).then(|| self.table.lock())
    }

    /// Returns the source of the backlog to which a delivery to `receiver` would add.
    pub(crate) fn source(&self, receiver: &EntityId) -> Option<EntityId> {
        self.lock_if_any()?.source(receiver).cloned()
    }

    /// Like [`source`](Self::source), for an entity that this node runs. Disregards a report from
    /// the entity's previous node that it is a source itself.
    pub(crate) fn source_of_local(&self, entity: &EntityId) -> Option<EntityId> {
        let table = self.lock_if_any()?;
        let fed = || table.feeding.get(entity).filter(|source| *source != entity);
        table.overflowing.get(entity).or_else(fed).cloned()
    }

    /// Records that the outbox of an entity on this node exceeds its limit.
    pub(crate) fn overflow(self: &Arc<Self>, entity: &EntityId) -> BacklogGuard {
        let mut table = self.table.lock();
        table.overflowing.insert(entity.clone());
        self.any.store(true, Relaxed);
        BacklogGuard { backlogs: self.clone(), source: entity.clone(), is_own: true }
    }

    /// Returns the receiver that blocks the outbox of a source.
    pub(crate) fn blocker(&self, source: &EntityId) -> Option<EntityId> {
        self.lock_if_any()?.blockers.get(source).cloned()
    }

    /// Records that `sender` feeds the backlog of `receiver`, if that still has one.
    pub(crate) fn feed(&self, sender: &EntityId, receiver: &EntityId) {
        let mut table = self.table.lock();
        if let Some(source) = table.source(receiver).cloned() {
            table.feeding.entry(sender.clone()).or_insert(source);
        }
    }

    /// Records another node's report that deliveries to `receiver` add to the backlog of `source`.
    /// Returns `None` if the receiver already has an entry.
    pub(crate) fn learn(
        self: &Arc<Self>,
        receiver: &EntityId,
        source: &EntityId,
    ) -> Option<BacklogGuard> {
        let mut table = self.table.lock();
        if table.source(receiver).is_some() {
            return None;
        }
        table.feeding.insert(receiver.clone(), source.clone());
        self.any.store(true, Relaxed);
        Some(BacklogGuard { backlogs: self.clone(), source: source.clone(), is_own: false })
    }
}

impl BacklogGuard {
    /// Records which receiver blocks the source's outbox.
    pub(crate) fn set_blocker(&self, receiver: Option<&EntityId>) {
        let blockers = &mut self.backlogs.table.lock().blockers;
        match receiver {
            Some(receiver) => blockers.insert(self.source.clone(), receiver.clone()),
            None => blockers.remove(&self.source),
        };
    }
}

impl Drop for BacklogGuard {
    fn drop(&mut self) {
        let mut table = self.backlogs.table.lock();
        if self.is_own {
            table.overflowing.remove(&self.source);
        }
        if !table.overflowing.contains(&self.source) {
            table.blockers.remove(&self.source);
        }
        table.feeding.retain(|_, source| *source != self.source);
        let any = !table.overflowing.is_empty() || !table.feeding.is_empty();
        self.backlogs.any.store(any, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(key: &str) -> EntityId {
        EntityId::new("k", key).unwrap()
    }

    #[test]
    fn entries_in_a_cycle_end_with_their_source() {
        let (backlogs, [a, b, source]) = (Arc::<Backlogs>::default(), ["a", "b", "s"].map(id));
        let guard = backlogs.overflow(&source);
        backlogs.feed(&a, &source);
        backlogs.feed(&b, &a);
        backlogs.feed(&a, &b);
        assert_eq!(backlogs.source(&b), Some(source));
        drop(guard);
        backlogs.feed(&a, &b);
        assert_eq!([backlogs.source(&a), backlogs.source(&b)], [None, None]);
    }

    #[test]
    fn report_does_not_confirm_itself_after_the_source_moves_here() {
        let (backlogs, source) = (Arc::<Backlogs>::default(), id("s"));
        let _guard = backlogs.learn(&source, &source).unwrap();
        assert!(backlogs.learn(&source, &source).is_none());
        assert_eq!(backlogs.source(&source), Some(source.clone()));
        assert_eq!(backlogs.source_of_local(&source), None);
    }
}
