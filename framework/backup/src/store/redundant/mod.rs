//! A store that spreads its objects over several others, so that some of those can be lost.
//!
//! Data objects, which are written once under a unique name, are split into Reed-Solomon shards.
//! Every other object is copied whole, so that one location is enough to finish or replace a write
//! that was interrupted. A write succeeds once a [quorum](Layout::quorum) has it, and a read asks
//! all locations.
//!
//! Two mirrors have no quorum without both, so the one that is left [continues alone](roster). Its
//! conditional writes have version 1, which outranks an interrupted one in the other mirror.

mod list;
mod repair;
mod roster;
mod tally;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use duractor_journal::Env;
use futures_util::{FutureExt, stream::BoxStream};
use parking_lot::Mutex;
use tokio::sync::RwLock;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use self::repair::Redundancy;
pub(crate) use self::repair::Stalled;
use self::{
    list::Newest,
    repair::Findings,
    roster::{Answer, GRACE, Locations, Roster, Seat, set_of, successes, within},
    tally::{Slot, Verdict, fragment_of, judge},
};
use super::{Store, StoreError, StoreFuture};
use crate::{
    error::BackupError,
    format::{
        fragment::{self, Fragment, Layout, MAX_LOCATIONS, OVERHEAD_BYTES, Write},
        names,
    },
};

#[derive(Clone)]
pub(crate) struct Redundant {
    locations: Arc<Locations>,
    env: Env,
    mode: Mode,
    findings: Arc<Mutex<Findings>>,
    newest: Arc<Newest>,
    /// Held for reading by repairs and for writing by deletions, which a repair would undo.
    deleting: Arc<RwLock<()>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Quorum,
    /// Writes need a quorum even of two mirrors.
    Majority,
    /// Reads fail unless a quorum has the object intact.
    Confirming,
    /// Reads change nothing, and so may return a conditional write that has not won yet.
    ReadOnly,
    /// Listing and deleting fail unless they reach every location.
    Everywhere,
}

type Slots = Vec<Answer<Slot>>;

async fn read(store: &dyn Store, layout: Layout, index: usize, name: &str) -> Answer<Slot> {
    let Some(stored) = store.get(name).await? else { return Ok(Slot::Absent) };
    let fragment = roster::decode(layout, name, &stored)?;
    let fragment = fragment.filter(|it| it.shard.is_none_or(|shard| shard == index));
    Ok(fragment.map_or(Slot::Damaged, Slot::Has))
}

/// Asks a location to vote for a conditional write, and returns the vote that it has cast.
async fn offer(store: &dyn Store, index: usize, name: &str, copy: &Fragment) -> Answer<Slot> {
    match store.create(name, copy.encode(name)).await? {
        true => Ok(Slot::Has(copy.clone())),
        false => read(store, copy.layout, index, name).await,
    }
}

fn copy_of(slots: &Slots, write: Write) -> Option<Fragment> {
    slots.iter().find_map(|slot| fragment_of(slot, write)).cloned()
}

impl Redundant {
    pub(crate) fn new(
        stores: Vec<(String, Arc<dyn Store>)>,
        parity: usize,
        env: Env,
    ) -> Result<Self, BackupError> {
        let count = stores.len();
        let layout = Layout { locations: count, parity };
        let mut seen = BTreeSet::new();
        let reason = match stores.iter().find(|(name, _)| !seen.insert(name)) {
            Some((name, _)) => format!("{name} is in the list twice"),
            None if !(2..=MAX_LOCATIONS).contains(&count) => {
                format!("a list needs 2 to {MAX_LOCATIONS} locations, but has {count}")
            }
            None if !layout.is_valid() => {
                format!("with {count} locations, parity must be from 1 to {}", count - 1)
            }
            None => {
                return Ok(Self {
                    locations: Arc::new(Locations::new(layout, stores)),
                    env,
                    mode: Mode::Quorum,
                    findings: Arc::default(),
                    newest: Arc::default(),
                    deleting: Arc::default(),
                });
            }
        };
        Err(BackupError::InvalidUrl { reason })
    }

    /// Returns this store for a reader that must not change it, with findings of its own.
    pub(crate) fn read_only(&self) -> Self {
        let (findings, newest) = Default::default();
        Self { mode: Mode::ReadOnly, findings, newest, ..self.clone() }
    }

    /// Returns this store for a reader of the newest manifest, whom other listings must not disturb.
    pub(crate) fn undisturbed(&self) -> Self {
        let newest = if self.mode == Mode::ReadOnly { self.newest.clone() } else { Arc::default() };
        Self { newest, ..self.clone() }
    }

    /// Returns this store with listings and deletions that leave no location out.
    pub(crate) fn everywhere(&self) -> Self {
        Self { mode: Mode::Everywhere, ..self.clone() }
    }

    /// Returns this store with writes that never continue in one of two mirrors.
    pub(crate) fn by_majority(&self) -> Self {
        Self { mode: Mode::Majority, ..self.clone() }
    }

    /// Returns this store for reading back a write whose source is about to be removed.
    pub(crate) fn confirming(&self) -> Self {
        Self { mode: Mode::Confirming, ..self.clone() }
    }

    /// Returns whether enough locations have a write to read it in this mode.
    fn is_confirmed(&self, write: Write, slots: &[Answer<Slot>]) -> bool {
        let holders = slots.iter().filter_map(|slot| fragment_of(slot, write)).count();
        self.mode != Mode::Confirming || holders >= self.layout().quorum()
    }

    /// Records that the locations are equal, after a complete survey has left nothing to repair.
    pub(crate) async fn mark_level(&self) -> Answer<()> {
        self.locations.mark_level(self.roster().await?).await
    }

    /// Returns the one of two mirrors that is lost, unless the other is known to be ahead of it.
    pub(crate) async fn unread_mirror(&self) -> Option<String> {
        let roster = self.roster().await.ok()?;
        let left = roster.survivor().filter(|at| !roster.seats[*at].is_ahead())?;
        Some(self.locations.names[1 - left].clone())
    }

    /// Marks every location that has no mark, including those that could be unmounted shares.
    pub(crate) async fn init(&self) -> Answer<()> {
        let mut roster = self.locations.seat_all().await;
        for seat in roster.seats.iter_mut().filter(|seat| **seat == Seat::Unmarked) {
            *seat = Seat::Blank { is_damaged: false };
        }
        if roster.archive.is_some() || roster.unusable() == 0 {
            roster = self.locations.mark(roster).await;
        }
        let usable: Vec<_> = roster.seats.iter().map(Seat::check).collect();
        match roster.unusable() {
            0 => Ok(()),
            _ => Err(self.locations.explain("some locations cannot be marked", &usable)),
        }
    }

    fn layout(&self) -> Layout {
        self.locations.layout
    }

    /// Returns how many locations a listing or a deletion needs, given the usual number.
    fn needed(&self, usual: usize) -> usize {
        if self.mode == Mode::Everywhere { self.layout().locations } else { usual }
    }

    pub(crate) fn parity(&self) -> usize {
        self.layout().parity
    }

    fn is_pair(&self) -> bool {
        self.layout().locations == 2
    }

    /// Returns the one of two mirrors that continues alone.
    fn survivor(&self, roster: &Roster) -> Option<usize> {
        roster.survivor().filter(|_| matches!(self.mode, Mode::Quorum | Mode::ReadOnly))
    }

    /// Returns the number of locations that a write must reach.
    fn quorum(&self, roster: &Roster) -> usize {
        self.survivor(roster).map_or(self.layout().quorum(), |_| 1)
    }

    async fn roster(&self) -> Answer<Roster> {
        let roster = match self.mode {
            Mode::Everywhere => self.locations.read_marks().await?,
            _ => self.locations.roster().await?,
        };
        // A mirror that looks empty counts as lost if it cannot be marked.
        let has_blank = roster.seats.iter().any(|seat| matches!(seat, Seat::Blank { .. }));
        match has_blank && roster.archive.is_some() && self.is_pair() && self.mode == Mode::Quorum {
            true => Ok(self.locations.mark(roster).await),
            false => Ok(roster),
        }
    }

    /// Returns the roster for a write. The first write marks all locations.
    async fn roster_to_write(&self) -> Answer<Roster> {
        let roster = self.roster().await?;
        Ok(if roster.archive.is_none() { self.locations.mark(roster).await } else { roster })
    }

    fn new_id(&self, contents: &[u8]) -> u64 {
        xxh3_64_with_seed(contents, self.env.entropy.next_u64())
    }

    fn is_sharded(&self, name: &str) -> bool {
        self.layout().data() > 1 && names::is_data(name)
    }

    fn unreadable(&self, slots: &Slots) -> StoreError {
        self.locations.explain("too few locations can be read", slots)
    }

    async fn code<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> Result<T, reed_solomon_simd::Error> + Send + 'static,
    ) -> Answer<T> {
        let done = self.env.offload(job).await;
        let done = done.ok_or_else(|| StoreError("a background job was cancelled".into()))?;
        done.map_err(|error| StoreError(error.to_string()))
    }

    /// Judges a read. A manifest is not absent while the location that listed it fails.
    fn verdict(&self, name: &str, slots: &[Answer<Slot>]) -> Verdict {
        match judge(self.layout(), slots) {
            Verdict::Absent if self.newest.holder(name).is_some_and(|at| slots[at].is_err()) => {
                Verdict::Unknown
            }
            verdict => verdict,
        }
    }

    async fn read_all(&self, roster: &Roster, name: &str) -> Slots {
        let layout = self.layout();
        let requests =
            self.locations.requests(roster, |at, store| read(store, layout, at, name).boxed());
        let is_enough = |slots: &[Answer<Slot>]| match self.verdict(name, slots) {
            Verdict::Found(write) => self.is_confirmed(write, slots),
            Verdict::Unknown => false,
            _ => self.mode == Mode::ReadOnly || successes(slots) >= layout.quorum(),
        };
        self.locations.ask(requests, &is_enough).await
    }

    /// Offers a conditional write to the locations that have not voted, and returns the winner.
    async fn elect(
        &self,
        roster: &Roster,
        name: &str,
        slots: &mut Slots,
        copy: &Fragment,
    ) -> Answer<Write> {
        let layout = self.layout();
        let requests = self.locations.requests(roster, |at, store| match slots[at].clone() {
            Ok(Slot::Absent) | Err(_) => offer(store, at, name, copy).boxed(),
            voted => async { voted }.boxed(),
        });
        let is_enough = |slots: &[Answer<Slot>]| matches!(judge(layout, slots), Verdict::Found(_));
        *slots = self.locations.ask(requests, &is_enough).await;
        match judge(layout, slots) {
            Verdict::Found(write) => Ok(write),
            _ => Err(self.locations.explain("too few locations agree on the object", slots)),
        }
    }

    /// Finds the write that counts. Completes a conditional write that was interrupted.
    async fn find(&self, roster: &Roster, name: &str) -> Answer<Option<(Write, Slots)>> {
        let mut slots = self.read_all(roster, name).await;
        // An object that was removed during the read looks like an interrupted write, and
        // completing that write would bring it back.
        if self.mode != Mode::ReadOnly
            && matches!(judge(self.layout(), &slots), Verdict::Leading(_))
        {
            slots = self.read_all(roster, name).await;
        }
        let write = match self.verdict(name, &slots) {
            // Another node may have written it to the other mirror alone.
            Verdict::Absent if self.is_pair() && successes(&slots) < 2 && names::is_data(name) => {
                return Err(self.unreadable(&slots));
            }
            Verdict::Absent => return Ok(None),
            Verdict::Unknown => return Err(self.unreadable(&slots)),
            Verdict::Found(write) => write,
            Verdict::Leading(write) => match copy_of(&slots, write) {
                Some(copy) if self.mode != Mode::ReadOnly && self.survivor(roster).is_none() => {
                    self.elect(roster, name, &mut slots, &copy).await?
                }
                _ => write,
            },
        };
        Ok(Some((write, slots)))
    }

    async fn contents(&self, write: Write, slots: &Slots) -> Answer<Bytes> {
        if let Some(copy) = copy_of(slots, write).filter(|_| !write.is_sharded) {
            return Ok(copy.body);
        }
        let shards = slots.iter().filter_map(|slot| fragment_of(slot, write));
        let shards = shards.filter_map(|it| Some((it.shard?, it.body.clone()))).collect();
        let layout = self.layout();
        self.code(move || fragment::join(layout, write.size, shards)).await
    }

    async fn split(&self, name: &str, write: Write, contents: Bytes) -> Answer<Vec<Bytes>> {
        let name = name.to_owned();
        let layout = self.layout();
        self.code(move || fragment::split(&name, layout, write, contents)).await
    }

    /// Awaits the writes of an object, and fails unless a quorum has it afterwards.
    async fn spread(
        &self,
        roster: &Roster,
        name: &str,
        writes: Vec<StoreFuture<'_, ()>>,
    ) -> Answer<()> {
        let quorum = self.quorum(roster);
        let written = self.locations.ask(writes, &|it| successes(it) >= quorum).await;
        self.locations.require(quorum, &written)?;
        self.note(roster, name, set_of(&written, Result::is_err));
        Ok(())
    }

    /// Returns the write that a new conditional write must support, which is its own unless another
    /// one has begun. Competing writers ask the same location first, and so rarely split the votes.
    async fn nominate(&self, name: &str, slots: &mut Slots, own: Fragment) -> Answer<Fragment> {
        for (at, store) in self.locations.stores.iter().enumerate() {
            if matches!(slots[at], Ok(Slot::Absent)) {
                slots[at] = within(5 * GRACE, offer(&**store, at, name, &own).boxed()).await;
            }
            if let Ok(Slot::Has(first)) = &slots[at] {
                return Ok(first.clone());
            }
            // Two mirrors must never vote differently, because either may continue with its vote.
            if self.is_pair() && slots[at].is_err() {
                break;
            }
        }
        Err(self.locations.explain("no location accepts the object", slots))
    }
}

impl Store for Redundant {
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        Box::pin(async move {
            let roster = self.roster().await?;
            let Some((write, slots)) = self.find(&roster, name).await? else {
                self.findings().forget(name);
                return Ok(None);
            };
            self.note(&roster, name, set_of(&slots, |slot| fragment_of(slot, write).is_none()));
            if !self.is_confirmed(write, &slots) {
                return Err(self.locations.explain("too few locations kept the object", &slots));
            }
            self.contents(write, &slots).await.map(Some)
        })
    }

    /// Estimates the size from the largest fragment, which may be padded or damaged.
    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        Box::pin(async move {
            let layout = self.layout();
            let requests = self.locations.requests(&self.roster().await?, |_, it| it.size(name));
            let sizes = self.locations.ask(requests, &|it| successes(it) >= layout.overlap()).await;
            self.locations.require(layout.overlap(), &sizes)?;
            let shards = if self.is_sharded(name) { layout.data() as u64 } else { 1 };
            let largest = sizes.into_iter().flatten().flatten().max();
            Ok(largest.map(|size| size.saturating_sub(OVERHEAD_BYTES as u64) * shards))
        })
    }

    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            let roster = self.roster_to_write().await?;
            let mut version = 1;
            if !names::is_data(name) {
                let slots = self.read_all(&roster, name).await;
                match judge(self.layout(), &slots) {
                    Verdict::Found(replaced) => version = replaced.version.saturating_add(1),
                    _ => self.locations.require(self.quorum(&roster), &slots)?,
                }
            }
            let id = self.new_id(&contents);
            let size = contents.len() as u64;
            let write = Write { version, id, size, is_sharded: self.is_sharded(name) };
            let stored = self.split(name, write, contents).await?;
            let writes =
                self.locations.requests(&roster, |at, it| it.put(name, stored[at].clone()));
            self.spread(&roster, name, writes).await
        })
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        Box::pin(async move {
            let layout = self.layout();
            let roster = self.roster_to_write().await?;
            let id = self.new_id(&contents);
            if let Some(at) = self.survivor(&roster) {
                self.locations.mark_ahead(&roster, at).await?;
                let copy = Fragment::whole(layout, 1, id, contents).encode(name);
                let requests =
                    self.locations.requests(&roster, |_, it| it.create(name, copy.clone()));
                let created = self.locations.ask(requests, &|_| false).await;
                return self.locations.require(1, &created).map(|()| created[at] == Ok(true));
            }
            let mut slots = self.read_all(&roster, name).await;
            // Votes that cannot decide would only be in a later writer's way.
            self.locations.require(layout.quorum(), &slots)?;
            let copy = match judge(layout, &slots) {
                Verdict::Found(Write { version: 1.., .. }) => return Ok(false),
                Verdict::Found(write) | Verdict::Leading(write) => copy_of(&slots, write),
                Verdict::Absent => {
                    let own = Fragment::whole(layout, 0, id, contents);
                    Some(self.nominate(name, &mut slots, own).await?)
                }
                Verdict::Unknown => None,
            };
            let copy = copy.ok_or_else(|| self.unreadable(&slots))?;
            let winner = self.elect(&roster, name, &mut slots, &copy).await?;
            let copy = copy_of(&slots, winner).filter(|_| winner.version == 0);
            let Some(stored) = copy.map(|copy| copy.encode(name)) else { return Ok(false) };
            // Without the losers' votes, the winner stays the same when locations are lost.
            let writes = self.locations.requests(&roster, |at, store| match slots[at].clone() {
                Err(error) => async { Err(error) }.boxed(),
                slot if fragment_of(&slot, winner).is_some() => async { Ok(()) }.boxed(),
                _ => store.put(name, stored.clone()),
            });
            self.spread(&roster, name, writes).await?;
            Ok(winner.id == id)
        })
    }

    /// What a location has missed is listed again when it returns, and can then be deleted again.
    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let roster = self.roster().await?;
            let _no_repairs = self.deleting.write().await;
            let needed = self.needed(self.quorum(&roster));
            let requests = self.locations.requests(&roster, |_, it| it.delete(names.clone()));
            let deleted = self.locations.ask(requests, &|it| successes(it) >= needed).await;
            let mut findings = self.findings();
            names.iter().for_each(|name| findings.forget(name));
            self.locations.require(needed, &deleted)
        })
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Answer<String>> {
        list::union(self.clone(), dir.to_owned(), after.to_owned())
    }

    fn dirs(&self) -> StoreFuture<'_, BTreeSet<String>> {
        Box::pin(async move {
            let needed = self.needed(self.layout().overlap());
            let requests = self.locations.requests(&self.roster().await?, |_, it| it.dirs());
            let listed = self.locations.ask(requests, &|it| successes(it) >= needed).await;
            self.locations.require(needed, &listed)?;
            Ok(listed.into_iter().flatten().flatten().collect())
        })
    }

    fn retains_versions(&self) -> bool {
        self.locations.stores.iter().any(|store| store.retains_versions())
    }

    fn may_be_unmounted(&self) -> bool {
        self.locations.stores.iter().any(|store| store.may_be_unmounted())
    }
}
