//! The tickets that hold something in one entity, with an index that finds the dead ones.
//!
//! A ticket is checked against the lease table when it is added, when its lease was due to expire,
//! and when its session reports a change. The cost of a command therefore does not depend on the
//! number of tickets.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duractor_journal::Seq;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    ids::Ticket,
    lease::{LeaseTable, Version},
};

/// The minimum number of events between an entity's snapshots.
const MIN_SNAPSHOT_INTERVAL: usize = 128;

/// Returns whether to take a snapshot of a state with this many tickets. The interval grows with
/// the state, so that the bytes written per event do not.
pub(super) fn is_snapshot_due(tickets: usize, revision: Seq) -> bool {
    revision.0.is_multiple_of(tickets.max(MIN_SNAPSHOT_INTERVAL).next_power_of_two() as u64)
}

/// The holders of permits, or the arrived parties of a barrier. Stored as a map.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Roster<V> {
    entries: BTreeMap<Ticket, V>,
    #[serde(skip)]
    checks: Mutex<Checks>,
}

/// A cache of what the lease table says about the tickets.
#[derive(Default)]
pub(super) struct Checks {
    /// The version of the lease table at the last check, if there was one.
    version: Option<Version>,
    /// When each ticket must be checked next, or `None` for at once. May include removed tickets.
    due: BTreeSet<(Option<Instant>, Ticket)>,
    pub(super) dead: BTreeSet<Ticket>,
}

impl<V> Default for Roster<V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), checks: Mutex::default() }
    }
}

impl<V> Roster<V> {
    pub(super) fn entries(&self) -> &BTreeMap<Ticket, V> {
        &self.entries
    }

    pub(super) fn insert(&mut self, ticket: Ticket, value: V) {
        self.entries.insert(ticket, value);
        let mut checks = self.checks.lock();
        if checks.version.is_some() {
            checks.due.insert((None, ticket));
        }
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<V> {
        self.checks.lock().dead.remove(&ticket);
        self.entries.remove(&ticket)
    }

    /// Brings the set of dead tickets up to date. `ttl` returns an entry's lease duration.
    pub(super) fn check(
        &self,
        table: &LeaseTable,
        now: Instant,
        ttl: fn(&V) -> Duration,
    ) -> MutexGuard<'_, Checks> {
        let mut checks = self.checks.lock();
        let size = self.entries.len();
        let changed = checks.version.and_then(|version| table.changed_since(version));
        match changed.filter(|changed| changed.len() <= size && checks.due.len() <= 2 * size) {
            Some(sessions) => {
                let entries = sessions.flat_map(|it| self.entries.range(Ticket::all_of(*it)));
                let dead = entries.filter(|(ticket, it)| !table.holds(now, **ticket, ttl(it)));
                checks.dead.extend(dead.map(|(ticket, _)| *ticket));
            }
            None => {
                let due = self.entries.keys().map(|ticket| (None, *ticket)).collect();
                *checks = Checks { due, ..Checks::default() };
            }
        }
        checks.version = Some(table.version());
        while let Some(&(at, ticket)) = checks.due.first()
            && at <= Some(now)
        {
            checks.due.pop_first();
            let Some(entry) = self.entries.get(&ticket) else { continue };
            match table.held_until(ticket, ttl(entry)) {
                Some(until) if now < until => checks.due.insert((Some(until), ticket)),
                _ => checks.dead.insert(ticket),
            };
        }
        checks
    }
}
