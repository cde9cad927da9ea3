//! Reading the entities' states, and comparing restored ones with the original's.

use std::fmt::Debug;

use super::{
    entities::{self, ASK_TIMEOUT, DIARIES, Entry, PURSES},
    load::{Timing, Write},
    world::World,
};
use crate::scenarios::{
    bank::{Listing, Purse},
    deployment::Deployment,
    prelude::*,
};

/// The states of all entities.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) purses: Vec<Vec<(u64, i64)>>,
    diaries: Vec<Vec<Entry>>,
    pub(super) draft: Vec<Entry>,
}

/// What a restore must contain.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    /// Every write that was acknowledged before this time.
    pub(super) acked_before: Timestamp,
    /// No write that was requested after this time.
    pub(super) begun_by: Timestamp,
}

async fn read(node: Arc<Node>) -> Result<Contents, AskError> {
    let mut contents =
        Contents { draft: entities::read_draft(&node).await?, ..Contents::default() };
    for diary in 0..DIARIES {
        contents.diaries.push(entities::read(&node, diary).await?);
    }
    for purse in 0..PURSES {
        let purse = node.entity::<Purse>(&purse.to_string())?;
        contents.purses.push(purse.ask(Listing).timeout(ASK_TIMEOUT).await?);
    }
    Ok(contents)
}

impl Contents {
    /// Reads all entities through a node. The purses reply once their transactions are resolved.
    pub(super) async fn read(world: &World, node: NodeId) -> Checked<Self> {
        world.eventually("the entities", async || world.on(node, read).await).await
    }

    /// Reads all entities once every delivery has been applied, and checks that none was applied
    /// twice or without having been sent.
    pub(super) async fn settled(world: &World, node: NodeId) -> Checked<Self> {
        let attempt = async || {
            let contents = world.on(node, read).await?;
            match contents.undelivered() {
                Ok(Some(write)) => Err(format!("delivery {write} was not applied")),
                checked => Ok(checked.map(|_| contents)),
            }
        };
        world.eventually("the deliveries", attempt).await?
    }

    /// Returns a delivery that was sent but not applied.
    fn undelivered(&self) -> Result<Option<u64>, Violation> {
        let (mut sent, mut took) = (BTreeSet::new(), BTreeSet::new());
        for (diary, entries) in (0..).zip(&self.diaries) {
            for entry in entries {
                let is_new = match *entry {
                    Entry::Wrote(_) => true,
                    Entry::Sent(write, to) => sent.insert((write, to)),
                    Entry::Took(write) => took.insert((write, diary)),
                };
                if !is_new {
                    return violated(format!("A: diary {diary} has {entry:?} twice"));
                }
            }
        }
        if let Some((write, diary)) = took.difference(&sent).next() {
            return violated(format!("A: diary {diary} took delivery {write}, which nobody sent"));
        }
        Ok(sent.difference(&took).next().map(|(write, _)| *write))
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
    pub(super) fn check_prefix_of(&self, original: &Self, is_paused: bool) -> Checked {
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
        let ordered = |entries: &[Entry]| -> Vec<Entry> {
            let is_ordered = |it: &Entry| is_paused || !matches!(it, Entry::Took(_));
            entries.iter().copied().filter(is_ordered).collect()
        };
        for (diary, (found, all)) in self.diaries.iter().zip(&original.diaries).enumerate() {
            check_prefix(&format!("diary {diary}"), &ordered(found), &ordered(all))?;
        }
        self.undelivered().map(drop)
    }

    /// Checks which writes are present. Returns their number.
    pub(super) fn check_writes(
        &self,
        writes: &BTreeMap<Write, Timing>,
        bounds: Bounds,
    ) -> Checked<u64> {
        let entries = self.diaries.iter().flatten().filter_map(|entry| match entry {
            Entry::Wrote(write) | Entry::Sent(write, _) => Some(Write::Entry(*write)),
            Entry::Took(_) => None,
        });
        let transfers = self.transfers().into_keys().map(Write::Transfer);
        let present: BTreeSet<_> = entries.chain(transfers).collect();
        let (mut first, mut last) = (0, 0);
        for (write, timing) in writes {
            let must = timing.acked.is_some_and(|acked| acked < bounds.acked_before);
            let may = timing.began <= bounds.begun_by;
            let wrong = match (write, present.contains(write)) {
                (Write::Draft(number), _) => {
                    first = if must { *number } else { first };
                    last = if may { *number } else { last };
                    continue;
                }
                (_, false) if must => "is lost",
                (_, true) if !may => "is too new",
                _ => continue,
            };
            return violated(format!("A: {write:?} {wrong}: {timing:?}, {bounds:?}"));
        }
        if !(first..=last).any(|number| entities::draft_after(number) == self.draft) {
            let draft = &self.draft;
            return violated(format!("A: the draft is {draft:?} after write {first} to {last}"));
        }
        Ok(present.len() as u64)
    }
}

fn check_prefix<T: PartialEq + Debug>(entity: &str, found: &[T], original: &[T]) -> Checked {
    let Some(at) = (0..found.len()).find(|at| found.get(*at) != original.get(*at)) else {
        return Ok(());
    };
    let (found, original) = (&found[at], original.get(at));
    violated(format!("A: entry {at} of {entity} is {found:?}, and {original:?} in the original"))
}
