//! Finding the fragments that locations lack, rewriting them, and reporting what remains.
//!
//! Every read and write notes the locations that lack the object. A survey compares the locations'
//! listings, which finds missing fragments much sooner than reading everything.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use futures_util::{FutureExt, future::join_all};
use parking_lot::MutexGuard;

use super::{
    Mode, Redundant,
    list::Listing,
    roster::{Answer, MAX_AGE, Roster, Seat, Set, set_of, within},
    tally::fragment_of,
};
use crate::store::{Store, StoreError, transfer_time};

/// The most names that reads and writes note for one set of locations. Later reads find the others.
const MAX_NOTED: usize = 100_000;
/// The number of objects that are repaired at a time.
const CONCURRENCY: usize = 8;
const READ_TIMEOUT: Duration = Duration::from_secs(600);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The most findings that could all come from writes that were in progress.
const MAX_RECHECKED: usize = 32;

/// How intact the [redundant locations](crate::Location::redundant()) of a backup are.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redundancy {
    /// How many more locations can be lost without losing an object.
    pub spare_locations: usize,
    /// Each location that is lost, incomplete or damaged, with the reason.
    pub faults: Vec<String>,
}

impl fmt::Display for Redundancy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.faults.iter().try_for_each(|fault| write!(f, "{fault}; "))?;
        match self.spare_locations {
            0 => f.write_str("no more locations can fail without a loss"),
            1 => f.write_str("1 more location can fail without a loss"),
            spare => write!(f, "{spare} more locations can fail without a loss"),
        }
    }
}

/// The names of incomplete objects, by the locations that lack them.
#[derive(Default)]
pub(super) struct Findings(BTreeMap<Set, BTreeSet<String>>);

impl Findings {
    fn take(&mut self, name: &str) -> Set {
        let mut lacking = 0;
        self.0.retain(|set, names| {
            lacking |= if names.remove(name) { *set } else { 0 };
            !names.is_empty()
        });
        lacking
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.take(name);
    }

    /// Notes that locations lack an object. What is known about those in `kept` still holds.
    fn note(&mut self, name: &str, lacking: Set, kept: Set, limit: usize) {
        let lacking = lacking | self.take(name) & kept;
        if lacking != 0 && self.0.get(&lacking).is_none_or(|names| names.len() < limit) {
            self.0.entry(lacking).or_default().insert(name.to_owned());
        }
    }
}

/// The repairs that make no progress, and are left out for now.
#[derive(Default)]
pub(crate) struct Stalled {
    sets: BTreeSet<Set>,
    pub(crate) reason: Option<StoreError>,
}

impl Redundant {
    /// How long a process skips a location that has returned.
    pub(crate) const MAX_SKIP: Duration = MAX_AGE;

    pub(super) fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock()
    }

    /// Notes the locations that a request found without an object.
    pub(super) fn note(&self, roster: &Roster, name: &str, lacking: Set) {
        // A location that returns is surveyed, unless this is a verification.
        let skipped = if self.mode == Mode::ReadOnly { 0 } else { roster.unusable() };
        self.findings().note(name, lacking & !skipped, skipped, MAX_NOTED);
    }

    /// Returns the locations that may lack an object which this process has just written.
    pub(crate) fn take_lacking(&self, name: &str) -> Set {
        let skipped = self.locations.skipped();
        self.findings().take(name) | skipped
    }

    /// Notes what [`take_lacking`](Self::take_lacking) has returned, possibly in another process.
    pub(crate) fn note_lacking(&self, name: &str, lacking: Set) {
        let skipped = self.locations.skipped();
        self.findings().note(name, lacking & !skipped, Set::MAX, MAX_NOTED);
    }

    pub(crate) fn has_findings(&self) -> bool {
        !self.findings().0.is_empty()
    }

    /// Checks that each location responds, and marks those that were emptied. Returns whether one
    /// has come back since the last call.
    pub(crate) async fn inspect(&self) -> Answer<bool> {
        let roster = self.locations.mark(self.locations.read_marks().await?).await;
        Ok(self.locations.take_returns(&roster))
    }

    /// Returns whether any request has found a fault that has not been repaired. Makes no request.
    pub(crate) fn has_seen_faults(&self) -> bool {
        self.locations.have_lapsed() || self.has_findings()
    }

    /// Notes the objects in a directory that only some locations list.
    pub(crate) async fn survey(
        &self,
        dir: &str,
        after: &str,
        is_needed: &(dyn Fn(&str) -> bool + Sync),
    ) -> Answer<()> {
        let roster = self.roster().await?;
        let count = self.layout().locations;
        let usable = set_of(&roster.seats, |seat| seat.check().is_ok());
        let mut listing = Listing::new(&self.locations, &roster, (dir, after), count);
        let mut holders = BTreeMap::<String, Set>::new();
        while let Some((index, name)) = listing.next().await {
            if is_needed(&name) {
                // Only the names that some location has not listed yet take memory.
                let set = holders.remove(&name).unwrap_or(0) | 1 << index;
                holders.extend((set != usable).then_some((name, set)));
            }
        }
        let listed = set_of(&listing.ends, Result::is_ok);
        let mut findings = self.findings();
        for (name, set) in holders {
            findings.note(&name, listed & !set, Set::MAX, usize::MAX);
        }
        match listed == usable {
            true => Ok(()),
            false => Err(self.locations.describe("some locations cannot be listed", &listing.ends)),
        }
    }

    /// Repairs a few of the objects with the least redundancy. Returns the bytes that it read and
    /// wrote, or `None` if nothing can be repaired now.
    pub(crate) async fn repair_next(
        &self,
        is_needed: &(dyn Fn(&str) -> bool + Sync),
        stalled: &mut Stalled,
    ) -> Answer<Option<u64>> {
        let roster = self.roster().await?;
        let down = roster.unusable();
        let (set, names) = {
            let findings = self.findings();
            let sets = findings.0.iter();
            let sets = sets.filter(|(set, _)| **set & !down != 0 && !stalled.sets.contains(*set));
            let worst = sets.max_by_key(|(set, _)| (**set | down).count_ones());
            let Some((set, names)) = worst else { return Ok(None) };
            (*set, Vec::from_iter(names.iter().take(CONCURRENCY).cloned()))
        };
        let mut repairs = Vec::new();
        for name in &names {
            match is_needed(name) {
                true => repairs.push(self.repair(&roster, name)),
                false => self.findings().forget(name),
            }
        }
        let outcomes = join_all(repairs).await;
        let bytes = outcomes.iter().map(|(bytes, _)| bytes).sum();
        let is_left = |left: &BTreeSet<String>| names.iter().all(|name| left.contains(name));
        if self.findings().0.get(&set).is_some_and(is_left) {
            stalled.sets.insert(set);
            stalled.reason = outcomes.into_iter().find_map(|(_, outcome)| outcome.err());
        }
        Ok(Some(bytes))
    }

    /// Rewrites the fragments of an object that are not intact. Also returns the bytes transferred.
    async fn repair(&self, roster: &Roster, name: &str) -> (u64, Answer<()>) {
        let _no_deletions = self.deleting.read().await;
        let mut bytes = 0;
        let repair = async {
            let Some((write, slots)) =
                within(READ_TIMEOUT, self.find(roster, name).boxed()).await?
            else {
                // It was deleted, never finished, or is lost, which its readers report.
                self.findings().forget(name);
                return Ok(());
            };
            let stored = self.split(name, write, self.contents(write, &slots).await?).await?;
            let size = stored[0].len() as u64;
            let usable = stored.len() as u64 - u64::from(roster.unusable().count_ones());
            bytes = size * usable;
            let writes = self.locations.requests(roster, |at, store| {
                match fragment_of(&slots[at], write).is_some() || planted!(RepairUnwritten) {
                    true => async { Ok(()) }.boxed(),
                    false => {
                        let put = store.put(name, stored[at].clone());
                        within(WRITE_TIMEOUT + transfer_time(size), put).boxed()
                    }
                }
            });
            let written = join_all(writes).await;
            let failed = set_of(&written, Result::is_err);
            self.note(roster, name, failed);
            match failed & !roster.unusable() {
                0 => Ok(()),
                _ => Err(self.locations.describe("some locations cannot be written", &written)),
            }
        };
        let outcome = repair.await;
        (bytes, outcome)
    }

    /// Reads the objects with findings again, if there are few.
    pub(crate) async fn recheck(&self) {
        let names = {
            let findings = self.findings();
            Vec::from_iter(findings.0.values().flatten().take(MAX_RECHECKED + 1).cloned())
        };
        if names.len() <= MAX_RECHECKED {
            for name in &names {
                // After a failure, the finding stays.
                let _ = within(READ_TIMEOUT, self.get(name)).await;
            }
        }
    }

    /// Returns the redundancy that is left, as far as requests have shown.
    pub(crate) async fn redundancy(&self) -> Answer<Redundancy> {
        let roster = self.roster().await?;
        let findings = self.findings();
        let mut faults = Vec::new();
        for (index, (seat, name)) in roster.seats.iter().zip(&self.locations.names).enumerate() {
            let lacking = findings.0.iter().filter(|(set, _)| **set >> index & 1 == 1);
            let count: usize = lacking.map(|(_, names)| names.len()).sum();
            faults.push(match seat.check() {
                Err(error) => format!("{name} is lost ({error})"),
                Ok(()) if count > 0 => {
                    format!("{name} lacks or has damaged at least {count} of its objects")
                }
                Ok(()) if !seat.is_marked() => format!("{name} has lost its mark"),
                Ok(()) => continue,
            });
        }
        let lost = set_of(&roster.seats, |seat: &Seat| !seat.is_marked());
        let worst = findings.0.keys().map(|set| (set | lost).count_ones());
        let worst = worst.fold(lost.count_ones(), u32::max) as usize;
        Ok(Redundancy { spare_locations: self.layout().parity.saturating_sub(worst), faults })
    }
}
