//! The files that the log is made of right now, and questions that are put to all of them.
//!
//! Readers take the set as it is and keep it: files that are replaced meanwhile stay readable
//! through it.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock, atomic::Ordering},
};

use super::{
    active::Live,
    footer::ShardRow,
    head_cache::Known,
    index::{EntityIndex, Run},
    read_mode::{Access, Missed},
    sealed::Sealed,
};
use crate::{
    error::JournalError,
    id::{EntityId, Seq, ShardId},
    journal::Head,
};

/// A file to read from.
#[derive(Clone)]
pub(crate) enum Source {
    Live(Arc<Live>),
    Sealed(Arc<Sealed>),
}

impl Source {
    pub(crate) fn path(&self) -> &PathBuf {
        match self {
            Source::Live(live) => &live.path,
            Source::Sealed(sealed) => &sealed.path,
        }
    }

    /// The first segment whose frames the file holds.
    pub(crate) fn first_segment(&self) -> u64 {
        match self {
            Source::Live(live) => live.id,
            Source::Sealed(sealed) => sealed.header.first,
        }
    }

    /// The last segment whose frames the file holds.
    pub(crate) fn last_segment(&self) -> u64 {
        match self {
            Source::Live(live) => live.id,
            Source::Sealed(sealed) => sealed.header.last,
        }
    }

    /// The newest deletion of an entity in the file, by entries up to `upto`. What a sealed file has is
    /// within that: it was sealed so.
    fn deleted_by(&self, entity: &EntityId, upto: u64) -> Result<Option<Seq>, JournalError> {
        match self {
            Source::Live(live) => Ok(live.with(|index| index.deleted_by(entity, upto))),
            Source::Sealed(sealed) if sealed.trailer.deletions == 0 => Ok(None),
            Source::Sealed(sealed) => {
                let known = sealed.entity(entity, Access::Waiting).map_err(Missed::into_error)?;
                Ok(known.and_then(|known| known.deleted_to))
            }
        }
    }

    /// What the file knows of an entity, and the sequence number of its oldest event there. Runs
    /// come with it from a sealed file, where they are few.
    pub(crate) fn head(
        &self,
        entity: &EntityId,
        access: Access,
    ) -> Result<Option<(Option<Seq>, EntityIndex)>, Missed> {
        match self {
            Source::Live(live) => Ok(live.head(entity)),
            Source::Sealed(sealed) => {
                Ok(sealed.entity(entity, access)?.map(|index| (index.first_seq(), index)))
            }
        }
    }
}

/// An entity's head, and the files that hold its events.
pub(crate) type Found = (Head, Vec<(Source, Vec<Run>)>);

/// All files. Never changed, only replaced: by [`Files::change`], which keeps the two lists in the
/// order of segments. Sealed files and segments form one chain of segment numbers, in which a
/// sealed file may lie between segments.
///
/// Where a file *replaces* a shard, it begins with all that the shard has: no older file is asked
/// for it.
#[derive(Clone, Default)]
pub(crate) struct FileSet {
    pub sealed: Vec<Arc<Sealed>>,
    /// The last one is written to.
    pub live: Vec<Arc<Live>>,
    /// All of them, the oldest first.
    chain: Vec<Source>,
    /// Where in the chain a shard begins that was replaced.
    floors: BTreeMap<ShardId, usize>,
    /// How many shards there are.
    shards: u16,
}

impl FileSet {
    /// Brings everything in order after the lists were changed.
    fn arrange(&mut self) {
        self.sealed.sort_by_key(|sealed| sealed.header.first);
        self.live.sort_by_key(|live| live.id);
        let sealed = self.sealed.iter().cloned().map(Source::Sealed);
        self.chain = sealed.chain(self.live.iter().cloned().map(Source::Live)).collect();
        self.chain.sort_by_key(Source::first_segment);
        self.floors.clear();
        for (at, source) in self.chain.iter().enumerate() {
            let Source::Sealed(sealed) = source else { continue };
            let replaced = sealed.shards.iter().filter(|row| row.replaces());
            self.floors.extend(replaced.map(|row| (row.shard, at)));
        }
    }

    /// All files, the oldest first.
    pub(crate) fn sources(&self) -> &[Source] {
        &self.chain
    }

    /// The files that count for a shard, the oldest first.
    pub(crate) fn of(&self, shard: ShardId) -> &[Source] {
        let from = self.floors.get(&shard).copied().unwrap_or(0);
        &self.chain[from..]
    }

    /// The files that count for an entity, the oldest first.
    fn of_entity(&self, entity: &EntityId) -> &[Source] {
        // As a rule no shard was replaced, and no hash is needed.
        if self.floors.is_empty() { &self.chain } else { self.of(entity.shard(self.shards)) }
    }

    /// Whether a file after the segment `after` replaces the shard: then what is in this segment
    /// and before counts for nothing.
    pub(crate) fn replaced_after(&self, shard: ShardId, after: u64) -> bool {
        self.floors.get(&shard).is_some_and(|at| self.chain[*at].first_segment() > after)
    }

    /// The file that replaces a shard, and what it says of it: the newest, if there are more.
    pub(crate) fn checkpoint(&self, shard: ShardId) -> Option<(&Arc<Sealed>, &ShardRow)> {
        let Source::Sealed(sealed) = &self.chain[*self.floors.get(&shard)?] else { return None };
        Some((sealed, sealed.shard(shard)?))
    }

    /// How many events of a sealed file count for nothing because their shard was replaced.
    pub(crate) fn replaced_events(&self, sealed: &Sealed) -> u64 {
        let gone = |row: &&ShardRow| self.replaced_after(row.shard, sealed.header.last);
        sealed.shards.iter().filter(gone).map(|row| row.events).sum()
    }

    /// About how many bytes the sealed files have of a shard.
    pub(crate) fn bytes_of(&self, shard: ShardId) -> u64 {
        let bytes = |source: &Source| match source {
            Source::Sealed(sealed) => {
                sealed.shard(shard).map_or(0, |row| sealed.bytes_of(row.events))
            }
            Source::Live(_) => 0,
        };
        self.of(shard).iter().map(bytes).sum()
    }

    /// How many shards there are.
    pub(crate) fn shards(&self) -> u16 {
        self.shards
    }

    /// The oldest full segment, if it `may` be sealed. Never a newer one before it, also where it became free while
    /// this looked: the footer of a sealed segment says that everything before it is sealed.
    pub(crate) fn sealable(&self, may: impl Fn(&Live) -> bool) -> Option<&Arc<Live>> {
        let (_, full) = self.live.split_last()?;
        full.first().filter(|live| may(live))
    }

    /// The sealed files that `may` be merged, in stretches without a segment or another file between
    /// them, as ranges of [`sealed`](Self::sealed): only such may be.
    pub(crate) fn neighbours(&self, may: impl Fn(&Sealed) -> bool) -> Vec<Range<usize>> {
        let mut stretches: Vec<Range<usize>> = Vec::new();
        for (at, sealed) in self.sealed.iter().enumerate().filter(|(_, sealed)| may(sealed)) {
            let before = at.checked_sub(1).map(|before| self.sealed[before].header.last);
            match stretches.last_mut() {
                Some(stretch) if stretch.end == at && before == Some(sealed.header.first - 1) => {
                    stretch.end = at + 1;
                }
                _ => stretches.push(at..at + 1),
            }
        }
        stretches
    }

    /// An entity's head, and its sources from the oldest on that hold events from `from` on after the
    /// deleted ones, each with the runs that are known already. Older files are not asked: the head does not
    /// tell of deletions before `from` that are known there alone.
    pub(crate) fn find(
        &self,
        entity: &EntityId,
        from: Seq,
        access: Access,
    ) -> Result<Found, Missed> {
        let mut head = Head::default();
        let mut sources = Vec::new();
        for source in self.of_entity(entity).iter().rev() {
            let Some((first, known)) = source.head(entity, access)? else { continue };
            head.last_seq = head.last_seq.max(known.last_seq);
            head.deleted_to = head.deleted_to.max(known.deleted_to.unwrap_or_default());
            let wanted = from.max(head.deleted_to.next());
            // Neither this file nor an older one has any of those.
            if known.last_seq > Seq::ZERO && known.last_seq < wanted {
                break;
            }
            let Some(first) = first else { continue };
            sources.push((source.clone(), known.runs));
            // Before this event was written, only events before it could be deleted.
            if first <= wanted {
                break;
            }
        }
        sources.reverse();
        Ok((head, sources))
    }

    /// An entity's head.
    pub(crate) fn head(&self, entity: &EntityId, access: Access) -> Result<Head, Missed> {
        self.find(entity, Seq::ZERO, access).map(|(head, _)| head)
    }

    /// An entity's newest event: the newest file that has some of it tells. With `deletions` also how far
    /// they are deleted, which may take a look into much older files.
    pub(crate) fn known(
        &self,
        entity: &EntityId,
        deletions: bool,
        access: Access,
    ) -> Result<Known, Missed> {
        let from = if deletions { Seq::ZERO } else { Seq::MAX };
        let (Head { last_seq, deleted_to }, _) = self.find(entity, from, access)?;
        // Of an entity without events all files were asked.
        let asked = deletions || last_seq == Seq::ZERO;
        Ok(Known { last_seq, deleted_to: asked.then_some(deleted_to) })
    }

    /// Notes in the sealed files how many events of an entity a deletion takes away: those after `after`,
    /// up to `to`. On a thread that may wait.
    pub(crate) fn count_dead(&self, entity: &EntityId, after: Seq, to: Seq) -> Result<(), Missed> {
        for source in self.of_entity(entity).iter().rev() {
            let Some((first, known)) = source.head(entity, Access::Waiting)? else { continue };
            if let Source::Sealed(sealed) = source {
                sealed.dead.fetch_add(known.events_between(after, to), Ordering::Relaxed);
            }
            // What is older was deleted before.
            if first.is_some_and(|first| first <= after.next()) {
                break;
            }
        }
        Ok(())
    }

    /// Whether files after the segment `after` have deletions.
    pub(crate) fn has_deletions_after(&self, after: u64) -> bool {
        self.chain.iter().filter(|source| source.last_segment() > after).any(
            |source| match source {
                Source::Live(live) => live.with(|index| index.has_deletions()),
                Source::Sealed(sealed) => sealed.trailer.deletions > 0,
            },
        )
    }

    /// The newest deletion of an entity in files after the segment `after`, by entries that a mark on
    /// disk tells of: `marked` has how far these go, by shard. What was deleted by later ones must stay,
    /// for after a crash it may count again.
    pub(crate) fn deleted_after(
        &self,
        entity: &EntityId,
        after: u64,
        marked: &[Option<u64>],
    ) -> Result<Option<Seq>, JournalError> {
        let shard = usize::from(entity.shard(self.shards).0);
        let Some(upto) = marked.get(shard).copied().flatten() else { return Ok(None) };
        let newer = |source: &&Source| source.last_segment() > after;
        // From the newest back: each deletion goes farther than those before it.
        for source in self.of_entity(entity).iter().rev().take_while(newer) {
            if let Some(to) = source.deleted_by(entity, upto)? {
                return Ok(Some(to));
            }
        }
        Ok(None)
    }

    /// The same for the segments that are not sealed.
    pub(crate) fn deleted_in_segments(
        &self,
        entity: &EntityId,
        marked: &[Option<u64>],
    ) -> Option<Seq> {
        let shard = usize::from(entity.shard(self.shards).0);
        let upto = marked.get(shard).copied().flatten()?;
        self.live.iter().rev().find_map(|live| live.with(|index| index.deleted_by(entity, upto)))
    }
}

/// The current set of files.
pub(crate) struct Files {
    current: RwLock<Arc<FileSet>>,
}

impl Files {
    /// No files yet, of a log with so many shards.
    pub(crate) fn new(shards: u16) -> Self {
        Self { current: RwLock::new(Arc::new(FileSet { shards, ..FileSet::default() })) }
    }

    /// The set as it is now.
    pub(crate) fn now(&self) -> Arc<FileSet> {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the set by a changed copy: files may be added and removed in any order.
    pub(crate) fn change(&self, change: impl FnOnce(&mut FileSet)) {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        let mut set = FileSet::clone(&current);
        change(&mut set);
        set.arrange();
        *current = Arc::new(set);
    }
}
