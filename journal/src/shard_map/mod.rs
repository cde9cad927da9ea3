//! The mapping from entities to shards, and how splits change it.
//!
//! A hash first selects one of the *initial* shards, as `hash % initial`. Each split then gives the
//! upper half of one shard's range of hashes to a new shard.

mod per_shard;
mod shared;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use self::per_shard::PerShard;
pub use self::shared::SharedShardMap;
use crate::id::{EntityId, MAX_SHARDS, Position, ShardId, Term};

/// No shard may hold less than one in this many keys. The framework finds a shard's own entities by
/// trying keys, which takes about as many attempts.
const MAX_PARTS: u32 = 4096;

/// The mapping from entities to shards. Cheap to clone.
///
/// # Examples
///
/// ```
/// use duractor_journal::{EntityId, ShardId, ShardMap};
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let before = ShardMap::new(12);
/// let after = before.split(ShardId(3), [])?;
/// let entity = EntityId::new("order", "17")?;
/// if before.of(&entity) == ShardId(3) {
///     assert!([ShardId(3), ShardId(12)].contains(&after.of(&entity)));
/// } else {
///     assert_eq!(after.of(&entity), before.of(&entity));
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(u16, Vec<Split>)", into = "(u16, Vec<Split>)")]
pub struct ShardMap {
    initial: u16,
    table: Option<Arc<Table>>,
}

/// One split. The new shard's number is the number of shards before it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Split {
    /// The shard that was split. It keeps the lower half of its hashes.
    pub parent: ShardId,
    /// The term of the parent's log entry that committed the split.
    pub term: Term,
    /// The index of that entry, or 0 if the split precedes the log, as after a restore.
    pub index: u64,
    /// The hashes that stay in the parent even if they are in the upper half.
    pub pinned: Vec<u64>,
}

/// The reason that a shard cannot be split.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SplitError {
    /// The shard does not exist.
    #[error("{0} does not exist")]
    UnknownShard(ShardId),
    /// There are already [`MAX_SHARDS`] shards.
    #[error("the cluster already has the maximum of {MAX_SHARDS} shards")]
    TooManyShards,
    /// The halves would be too small.
    #[error("each half of {0} would hold less than 1/{MAX_PARTS} of the keys")]
    TooSmall(ShardId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Table {
    splits: Vec<Split>,
    /// Indexed by shard.
    ranges: Vec<Range>,
    /// The shards by their initial shard and lowest hash.
    starts: BTreeMap<(ShardId, u64), ShardId>,
    pinned: BTreeMap<u64, ShardId>,
}

/// A shard's hashes: those of `root` that share their first `depth` bits with `start`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Range {
    root: ShardId,
    start: u64,
    depth: u32,
}

impl Split {
    /// Returns the last position that the new shard has inherited from its parent.
    #[must_use]
    pub fn position(&self) -> Position {
        Position::after_entry(self.index)
    }
}

impl ShardMap {
    /// Creates the map of `shards` shards, none of which was split.
    #[must_use]
    pub fn new(shards: u16) -> Self {
        Self { initial: shards.max(1), table: None }
    }

    /// Returns the number of shards before any split.
    #[must_use]
    pub fn initial(&self) -> u16 {
        self.initial
    }

    /// Returns the number of shards. They are numbered consecutively from 0.
    #[must_use]
    pub fn count(&self) -> u16 {
        self.initial + self.splits().len() as u16
    }

    /// Returns all shards in the order of their numbers.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + Clone + use<> {
        (0..self.count()).map(ShardId)
    }

    /// Returns the splits, oldest first.
    #[must_use]
    pub fn splits(&self) -> &[Split] {
        self.table.as_ref().map_or(&[], |table| &table.splits)
    }

    /// Returns an entity's shard.
    #[must_use]
    pub fn of(&self, entity: &EntityId) -> ShardId {
        self.of_hash(entity.hash64())
    }

    /// Returns the shard of the entities with this [hash](EntityId::hash64).
    #[must_use]
    pub fn of_hash(&self, hash: u64) -> ShardId {
        let root = ShardId::of_hash(hash, self.initial);
        let Some(table) = &self.table else { return root };
        let by_range = || table.starts.range(..=(root, hash)).next_back().map(|(_, shard)| shard);
        table.pinned.get(&hash).or_else(by_range).copied().unwrap_or(root)
    }

    fn range(&self, shard: ShardId) -> Range {
        let known = self.table.as_ref().and_then(|it| it.ranges.get(usize::from(shard.0)));
        known.copied().unwrap_or(Range { root: shard, start: 0, depth: 0 })
    }

    /// Returns the initial shard that a shard descends from, which may be the shard itself.
    #[must_use]
    pub fn root(&self, shard: ShardId) -> ShardId {
        self.range(shard).root
    }

    /// Returns how often a shard's range was halved. It holds `1 / (initial << depth)` of the keys.
    #[must_use]
    pub fn depth(&self, shard: ShardId) -> u32 {
        self.range(shard).depth
    }

    /// Returns the ranges of hashes, in order, that a shard has among those of its
    /// [root](Self::root).
    #[doc(hidden)]
    #[must_use]
    pub fn hashes(&self, shard: ShardId) -> Vec<RangeInclusive<u64>> {
        let Range { root, start, depth } = self.range(shard);
        let own = start..=start | u64::MAX >> depth;
        let pinned = self.table.iter().flat_map(|table| &table.pinned);
        let pinned: BTreeMap<_, _> = pinned.filter(|(_, of)| self.root(**of) == root).collect();
        let pieces = pinned.keys().map(|hash| (**hash, **hash)).chain([(start, *own.end())]);
        let cuts = pieces.flat_map(|(first, last)| [Some(first), last.checked_add(1)]);
        let cuts: BTreeSet<u64> = cuts.flatten().collect();
        let lasts = cuts.iter().skip(1).map(|next| next - 1).chain([u64::MAX]);
        let is_here = |hash: &u64| pinned.get(hash).map_or(own.contains(hash), |of| **of == shard);
        let pieces = cuts.iter().zip(lasts).map(|(first, last)| *first..=last);
        pieces.filter(|piece| is_here(piece.start())).collect()
    }

    /// Returns the split that created a shard, or `None` for an initial shard.
    #[must_use]
    pub fn origin(&self, shard: ShardId) -> Option<&Split> {
        self.splits().get(usize::from(shard.0.checked_sub(self.initial)?))
    }

    /// Returns the shards that were split off a shard, oldest first.
    pub fn children(&self, shard: ShardId) -> impl Iterator<Item = (ShardId, &Split)> {
        let all = (self.initial..).map(ShardId).zip(self.splits());
        all.filter(move |(_, split)| split.parent == shard)
    }

    /// Returns the shard that follows in the order of initial shard and hash. Splits do not change
    /// that order, so a listing that follows it can continue across them.
    #[must_use]
    pub fn next(&self, shard: ShardId) -> Option<ShardId> {
        let Range { root, start, .. } = self.range(shard);
        match &self.table {
            Some(table) => table.starts.range((root, start)..).nth(1).map(|(_, shard)| *shard),
            None => shard.0.checked_add(1).filter(|next| *next < self.initial).map(ShardId),
        }
    }

    /// Extends a list with one value per shard of an earlier map, by giving each later shard its
    /// parent's value. A list that lacks an initial shard is left as it is.
    pub fn inherit<T: Clone>(&self, values: &mut Vec<T>) {
        while let Some(split) =
            u16::try_from(values.len()).ok().and_then(|n| self.origin(ShardId(n)))
        {
            values.push(values[usize::from(split.parent.0)].clone());
        }
    }

    /// Returns the map after splitting a shard. The `pinned` entities stay in it.
    ///
    /// # Errors
    ///
    /// Fails if the shard does not exist, or if a limit is reached.
    pub fn split(
        &self,
        parent: ShardId,
        pinned: impl IntoIterator<Item = EntityId>,
    ) -> Result<Self, SplitError> {
        let pinned = pinned.into_iter().map(|entity| entity.hash64()).collect();
        self.clone().with(Split { parent, term: Term(0), index: 0, pinned })
    }

    /// Returns the map after one more split.
    ///
    /// # Errors
    ///
    /// Fails like [`split`](Self::split).
    pub fn with(mut self, split: Split) -> Result<Self, SplitError> {
        let parent = split.parent;
        let child = ShardId(self.count());
        if parent >= child {
            return Err(SplitError::UnknownShard(parent));
        }
        if child.0 >= MAX_SHARDS {
            return Err(SplitError::TooManyShards);
        }
        let mut range = self.range(parent);
        range.depth += 1;
        if u32::from(self.initial) << range.depth > MAX_PARTS {
            return Err(SplitError::TooSmall(parent));
        }
        let is_here = |hash: &&u64| self.of_hash(**hash) == parent;
        let pinned: Vec<_> =
            split.pinned.iter().filter(is_here).map(|hash| (*hash, parent)).collect();
        let mut table =
            self.table.take().map_or_else(|| Table::new(self.initial), Arc::unwrap_or_clone);
        let start = range.start | 1 << (u64::BITS - range.depth);
        table.ranges[usize::from(parent.0)] = range;
        table.ranges.push(Range { start, ..range });
        table.starts.insert((range.root, start), child);
        table.pinned.extend(pinned);
        table.splits.push(split);
        Ok(Self { table: Some(Arc::new(table)), ..self })
    }

    /// Returns the map as it was when it had `count` shards.
    #[must_use]
    pub fn prefix(&self, count: u16) -> Self {
        self.rebuilt(|splits| splits.truncate(count.saturating_sub(self.initial).into()))
    }

    /// Returns the same mapping for a new log, which all splits precede.
    #[must_use]
    pub fn without_history(&self) -> Self {
        self.rebuilt(|splits| splits.iter_mut().for_each(|it| (it.term, it.index) = (Term(0), 0)))
    }

    /// Returns the map with the entry that committed its last split.
    pub(crate) fn committed(&self, term: Term, index: u64) -> Self {
        self.rebuilt(|splits| {
            splits.last_mut().into_iter().for_each(|it| (it.term, it.index) = (term, index))
        })
    }

    /// Applies a change that keeps the splits valid.
    fn rebuilt(&self, change: impl FnOnce(&mut Vec<Split>)) -> Self {
        let mut splits = self.splits().to_vec();
        change(&mut splits);
        Self::try_from((self.initial, splits)).unwrap_or_else(|_| self.clone())
    }
}

impl Table {
    fn new(initial: u16) -> Self {
        let roots = (0..initial).map(ShardId);
        Self {
            splits: Vec::new(),
            ranges: roots.clone().map(|root| Range { root, start: 0, depth: 0 }).collect(),
            starts: roots.map(|root| ((root, 0), root)).collect(),
            pinned: BTreeMap::new(),
        }
    }
}

impl From<u16> for ShardMap {
    fn from(shards: u16) -> Self {
        Self::new(shards)
    }
}

impl From<&ShardMap> for ShardMap {
    fn from(map: &ShardMap) -> Self {
        map.clone()
    }
}

impl TryFrom<(u16, Vec<Split>)> for ShardMap {
    type Error = SplitError;

    fn try_from((initial, splits): (u16, Vec<Split>)) -> Result<Self, SplitError> {
        if initial > MAX_SHARDS {
            return Err(SplitError::TooManyShards);
        }
        splits.into_iter().try_fold(Self::new(initial), Self::with)
    }
}

impl From<ShardMap> for (u16, Vec<Split>) {
    fn from(map: ShardMap) -> Self {
        (map.initial, map.splits().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entities() -> impl Iterator<Item = EntityId> {
        (0..4000).map(|n| EntityId::new("k", &n.to_string()).expect("valid"))
    }

    fn after(initial: u16, parents: &[u16]) -> ShardMap {
        let split =
            |map: ShardMap, parent: &u16| map.split(ShardId(*parent), []).expect("possible");
        parents.iter().fold(ShardMap::new(initial), split)
    }

    #[test]
    fn a_split_moves_half_of_one_shard_and_nothing_else() {
        let (before, map) = (after(2, &[1]), after(2, &[1, 2]));
        let mut counts = [0_u32; 4];
        for entity in entities() {
            let (from, to) = (before.of(&entity), map.of(&entity));
            assert!(from == to || (from, to) == (ShardId(2), ShardId(3)), "{entity}");
            assert_eq!(map.root(to), entity.shard(2));
            counts[usize::from(to.0)] += 1;
        }
        for (count, expected) in counts.into_iter().zip([2000, 1000, 500, 500]) {
            assert!(count.abs_diff(expected) < expected / 8, "{counts:?}");
        }
        assert_eq!(map.prefix(3), before);
    }

    /// Stored data depends on this mapping.
    #[test]
    fn the_upper_half_of_the_range_moves() {
        let map = after(2, &[0, 0, 2]);
        let shards = [0, 1 << 62, 2 << 62, 3 << 62, u64::MAX].map(|hash| map.of_hash(hash).0);
        assert_eq!(shards, [0, 3, 2, 4, 1]);
        let order: Vec<_> = std::iter::successors(Some(ShardId(0)), |it| map.next(*it)).collect();
        assert_eq!(order, [0, 3, 2, 4, 1].map(ShardId));
        let mut values = vec!['a', 'b', 'c'];
        map.inherit(&mut values);
        assert_eq!(values, ['a', 'b', 'c', 'a', 'c']);
    }

    #[test]
    fn a_pinned_entity_stays_through_later_splits() {
        let entity = entities().find(|it| it.hash64() >> 62 == 3).expect("exists");
        let mut map = ShardMap::new(1).split(ShardId(0), [entity.clone()]).expect("possible");
        map = map.split(ShardId(1), [entity.clone()]).expect("possible");
        assert_eq!(map.of(&entity), ShardId(0));
    }

    #[test]
    fn limits_are_enforced() {
        let split = |map: &ShardMap, shard| map.split(ShardId(shard), []).err();
        assert_eq!(split(&ShardMap::new(2), 2), Some(SplitError::UnknownShard(ShardId(2))));
        assert_eq!(split(&ShardMap::new(MAX_SHARDS), 0), Some(SplitError::TooManyShards));
        assert_eq!(split(&after(1, &[0; 12]), 0), Some(SplitError::TooSmall(ShardId(0))));
    }
}
