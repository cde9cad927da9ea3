//! The entities' states, the clients' record of their writes, and the comparison of the two.

use std::fmt::Debug;

use super::entities::{self, ASK_TIMEOUT, Entry, PURSES};
use crate::scenarios::{
    bank::{Listing, Purse},
    prelude::*,
};

pub(crate) const FOREVER: Timestamp = Timestamp(u64::MAX);

/// A write, by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Write {
    Transfer(u64),
    Entry(u64),
    /// The writes to the draft are numbered from 1, and each follows the previous one's reply.
    Draft(u64),
}

impl Write {
    /// Returns the write that adds an entry, unless the cluster adds it by itself.
    pub(crate) fn of(entry: Entry) -> Option<Self> {
        match entry {
            Entry::Wrote(write)
            | Entry::Called(write)
            | Entry::Started(write)
            | Entry::Sent { write, .. } => Some(Self::Entry(write)),
            Entry::Joined(transfer) => Some(Self::Transfer(transfer)),
            Entry::Took { .. } | Entry::Answered(_) | Entry::Consumed(_) => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    /// The diary that gets an entry.
    pub(crate) diary: Option<usize>,
    pub(crate) began: Timestamp,
    pub(crate) acked: Option<Timestamp>,
}

/// What a state must contain.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    /// Every write that was acknowledged before this time.
    pub(crate) acked_before: Timestamp,
    /// No write that was requested after this time.
    pub(crate) begun_by: Timestamp,
}

impl Bounds {
    /// Every acknowledged write.
    pub(crate) const ALL: Self = Self::before(FOREVER);

    pub(crate) const fn before(acked_before: Timestamp) -> Self {
        Self { acked_before, begun_by: FOREVER }
    }
}

/// The states of all entities.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) purses: Vec<Vec<(u64, i64)>>,
    /// `None` stands for an erased diary.
    pub(crate) diaries: Vec<Option<Vec<Entry>>>,
    pub(crate) draft: Vec<Entry>,
}

impl Contents {
    /// Reads all entities. They reply once their transactions are resolved.
    pub(crate) async fn read(node: &Node, diaries: usize) -> Result<Self, AskError> {
        let mut contents = Self { draft: entities::read_draft(node).await?, ..Self::default() };
        for diary in 0..diaries {
            contents.diaries.push(entities::read(node, diary, false).await?);
        }
        for purse in 0..PURSES {
            let purse = node.entity::<Purse>(&purse.to_string())?;
            contents.purses.push(purse.ask(Listing).timeout(ASK_TIMEOUT).await?);
        }
        Ok(contents)
    }

    /// Returns each entry with its diary.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (usize, Entry)> {
        let diaries = self.diaries.iter().enumerate();
        diaries.flat_map(|(diary, entries)| entries.iter().flatten().map(move |it| (diary, *it)))
    }

    /// Returns the diaries that have a matching entry.
    pub(crate) fn having(&self, matches: impl Fn(Entry) -> bool) -> BTreeSet<EntityId> {
        let found = self.entries().filter(|(_, entry)| matches(*entry));
        let found: BTreeSet<_> = found.map(|(diary, _)| diary).collect();
        found.into_iter().map(entities::id_of).collect()
    }

    /// Returns the diaries that have an entry.
    pub(crate) fn written(&self) -> BTreeSet<EntityId> {
        self.having(|_| true)
    }

    pub(crate) fn is_erased(&self, diary: usize) -> bool {
        self.diaries[diary].is_none()
    }

    /// Returns the entries whose delivery or answer is missing. Fails if an entry is doubled, or
    /// was delivered out of order or without having been sent.
    pub(crate) fn unfinished(&self) -> Checked<Vec<Entry>> {
        let mut seen = BTreeSet::new();
        if let Some((diary, entry)) = self.entries().find(|it| !seen.insert(*it)) {
            return violated(format!("A: diary {diary} has {entry:?} twice"));
        }
        let lacks = |diary, entry| !self.is_erased(diary) && !seen.contains(&(diary, entry));
        self.check_delivery_order()?;
        let mut unfinished = Vec::new();
        for (diary, entry) in self.entries() {
            match entry {
                Entry::Sent { write, from, to } if lacks(to, Entry::Took { write, from }) => {
                    unfinished.push(entry);
                }
                Entry::Took { write, from }
                    if lacks(from, Entry::Sent { write, from, to: diary }) =>
                {
                    return violated(format!("A: diary {diary} took {write}, which nobody sent"));
                }
                Entry::Called(write) | Entry::Started(write)
                    if lacks(diary, Entry::Answered(write)) =>
                {
                    unfinished.push(entry);
                }
                Entry::Answered(write)
                    if lacks(diary, Entry::Called(write))
                        && lacks(diary, Entry::Started(write)) =>
                {
                    return violated(format!(
                        "A: diary {diary} has the answer to {write}, but no call"
                    ));
                }
                _ => {}
            }
        }
        Ok(unfinished)
    }

    /// Checks that each diary has taken the deliveries of each sender in the order of sending.
    fn check_delivery_order(&self) -> Checked {
        let mut pairs = BTreeMap::<_, [Vec<u64>; 2]>::new();
        for (diary, entry) in self.entries() {
            match entry {
                Entry::Sent { write, from, to } => {
                    pairs.entry((from, to)).or_default()[0].push(write)
                }
                Entry::Took { write, from } => {
                    pairs.entry((from, diary)).or_default()[1].push(write)
                }
                _ => {}
            }
        }
        let mut readable = pairs.iter().filter(|((from, _), _)| !self.is_erased(*from));
        readable.try_for_each(|((from, to), [sent, taken])| {
            check_prefix(&format!("the deliveries from diary {from} to {to}"), taken, sent)
        })
    }

    /// Returns a record that has not taken effect, given the numbers that were sent to each diary.
    /// Fails if a diary has skipped or reordered one.
    pub(crate) fn unconsumed(&self, records: &BTreeMap<usize, Vec<u64>>) -> Checked<Option<u64>> {
        let mut missing = None;
        for (diary, sent) in records.iter().filter(|it| !self.is_erased(*it.0)) {
            let number = |it: &Entry| if let Entry::Consumed(it) = it { Some(*it) } else { None };
            let found: Vec<_> = self.diaries[*diary].iter().flatten().filter_map(number).collect();
            check_prefix(&format!("the records of diary {diary}"), &found, sent)?;
            missing = missing.or(sent.get(found.len()).copied());
        }
        Ok(missing)
    }

    /// Returns how many purses have each transfer.
    fn transfers(&self) -> BTreeMap<u64, usize> {
        let mut transfers = BTreeMap::new();
        for (transfer, _) in self.purses.iter().flatten() {
            *transfers.entry(*transfer).or_default() += 1;
        }
        transfers
    }

    /// Checks that the money is conserved, and that each history is a prefix of the original's.
    /// Unless the work `is_paused`, deliveries may have arrived in another order.
    pub(crate) fn check_prefix_of(&self, original: &Self, is_paused: bool) -> Checked {
        let total: i64 = self.purses.iter().flatten().map(|(_, by)| by).sum();
        if total != 0 {
            return violated(format!("A: the purses' total is off by {total}"));
        }
        for (purse, (found, all)) in self.purses.iter().zip(&original.purses).enumerate() {
            check_prefix(&format!("purse {purse}"), found, all)?;
        }
        let whole = original.transfers();
        if let Some((half, _)) = self.transfers().iter().find(|(n, parts)| whole[*n] != **parts) {
            return violated(format!("A: transfer {half} is half applied"));
        }
        self.check_diaries(original, is_paused)?;
        self.unfinished().map(drop)
    }

    /// Like [`check_prefix_of`](Self::check_prefix_of), for each diary alone.
    pub(crate) fn check_diaries(&self, original: &Self, is_paused: bool) -> Checked {
        let ordered = |entries: &[Entry]| -> Vec<Entry> {
            let is_ordered = |it: &Entry| {
                is_paused
                    || !matches!(it, Entry::Took { .. } | Entry::Answered(_) | Entry::Consumed(_))
            };
            entries.iter().copied().filter(is_ordered).collect()
        };
        for (diary, both) in self.diaries.iter().zip(&original.diaries).enumerate() {
            if let (Some(found), Some(all)) = both {
                check_prefix(&format!("diary {diary}"), &ordered(found), &ordered(all))?;
            }
        }
        Ok(())
    }
}

fn check_prefix<T: PartialEq + Debug>(entity: &str, found: &[T], original: &[T]) -> Checked {
    let Some(at) = (0..found.len()).find(|at| found.get(*at) != original.get(*at)) else {
        return Ok(());
    };
    let (found, original) = (&found[at], original.get(at));
    violated(format!("A: entry {at} of {entity} is {found:?}, and {original:?} in the original"))
}

/// One sequence of states that really existed. A restore or a promotion begins another.
#[derive(Clone, Default)]
pub(crate) struct History {
    /// The writes that were requested, without those that an earlier history took with it.
    pub(crate) writes: BTreeMap<Write, Request>,
    /// The states when they were last read.
    pub(crate) contents: Contents,
}

impl History {
    /// Checks which writes a state has. Returns them, without those to the draft.
    pub(crate) fn check_writes(
        &self,
        found: &Contents,
        bounds: Bounds,
    ) -> Checked<BTreeSet<Write>> {
        let mut present: BTreeSet<_> = found.transfers().into_keys().map(Write::Transfer).collect();
        let mut joined = BTreeSet::new();
        // For each diary, when the last of its entries so far was requested.
        let mut latest = BTreeMap::new();
        for (diary, entry) in found.entries() {
            let Some(write) = Write::of(entry) else { continue };
            let Some(request) = self.writes.get(&write).filter(|it| it.diary == Some(diary)) else {
                return violated(format!("A: diary {diary} has {entry:?} of another history"));
            };
            let latest = latest.entry(diary).or_insert(request.began);
            if request.acked.is_some_and(|acked| acked < *latest) {
                return violated(format!("L: diary {diary} has {entry:?} after a later write"));
            }
            *latest = request.began.max(*latest);
            let set = if let Entry::Joined(_) = entry { &mut joined } else { &mut present };
            set.insert(write);
        }
        if let Some(write) = present.iter().find(|write| !self.writes.contains_key(write)) {
            return violated(format!("A: {write:?} is from another history"));
        }
        let (mut first, mut last) = (0, 0);
        for (write, request) in &self.writes {
            let must = request.acked.is_some_and(|acked| acked < bounds.acked_before);
            let may = request.began <= bounds.begun_by;
            let is_readable = request.diary.map(|diary| !found.is_erased(diary));
            let wrong = match (write, present.contains(write)) {
                (Write::Draft(number), _) => {
                    first = if must { *number } else { first };
                    last = if may { *number } else { last };
                    continue;
                }
                (Write::Entry(_), _) if is_readable == Some(false) => continue,
                (Write::Transfer(_), is_present)
                    if is_readable == Some(true) && is_present != joined.contains(write) =>
                {
                    "is half applied"
                }
                (_, false) if must => "is lost",
                (_, true) if !may => "is too new",
                _ => continue,
            };
            return violated(format!("A: {write:?} {wrong}: {request:?}, {bounds:?}"));
        }
        if !(first..=last).any(|number| entities::draft_after(number) == found.draft) {
            let draft = &found.draft;
            return violated(format!("A: the draft is {draft:?} after write {first} to {last}"));
        }
        Ok(present)
    }

    /// Checks that a state is an earlier one of this history. Returns the history that goes on from
    /// there.
    pub(crate) fn fork_at(&self, found: &Contents, bounds: Bounds) -> Checked<Self> {
        found.check_prefix_of(&self.contents, false)?;
        let present = self.check_writes(found, bounds)?;
        let mut writes = self.writes.clone();
        writes.retain(|write, request| {
            // The client repeats the draft's writes from the first that may be lost.
            request.acked = request
                .acked
                .filter(|acked| present.contains(write) || *acked < bounds.acked_before);
            present.contains(write) || matches!(write, Write::Draft(_))
        });
        Ok(Self { writes, contents: found.clone() })
    }
}
