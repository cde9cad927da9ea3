//! The log's current set of files, and queries across all of them.
//!
//! A reader holds a snapshot of the set, through which files that are replaced in the meantime stay
//! readable.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

use parking_lot::RwLock;

use super::{
    active::Live,
    cursor::ParkedCursors,
    entity_filter::{EntityFilter, Scope},
    erased::{Erased, RegisterRuns},
    footer::{Base, ShardRow},
    head_cache::CachedHead,
    index::{EntityIndex, Run},
    read_mode::{ReadMiss, ReadMode},
    sealed::Sealed,
};
use crate::{
    erasure::register_of,
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId},
    journal::Head,
    log::format::framing::Framing,
    shard_map::ShardMap,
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

    /// Returns the first segment whose frames the file holds.
    pub(crate) fn first_segment(&self) -> u64 {
        match self {
            Source::Live(live) => live.id,
            Source::Sealed(sealed) => sealed.header.first,
        }
    }

    /// Returns the last segment whose frames the file holds.
    pub(crate) fn last_segment(&self) -> u64 {
        match self {
            Source::Live(live) => live.id,
            Source::Sealed(sealed) => sealed.header.last,
        }
    }

    /// Returns whether the file records any deletion.
    pub(crate) fn has_deletions(&self) -> bool {
        match self {
            Source::Live(live) => live.with(|index| index.has_deletions()),
            Source::Sealed(sealed) => sealed.trailer.deletions > 0,
        }
    }

    /// Returns the last position that the file lists under a shard, if it lists the shard.
    fn last_of(&self, shard: ShardId) -> Option<Position> {
        match self {
            Source::Live(live) => {
                live.with(|index| index.shards.get(&shard).map(|known| known.last))
            }
            Source::Sealed(sealed) => sealed.shard(shard).map(|row| row.last),
        }
    }

    /// Returns the entity's latest deletion in this file among the entries up to `upto`. Sealing
    /// guarantees that all deletions in a sealed file are within that bound.
    fn deleted_by(&self, entity: &EntityId, upto: u64) -> Result<Option<Seq>, JournalError> {
        match self {
            Source::Live(live) => Ok(live.with(|index| index.deleted_by(entity, upto))),
            Source::Sealed(sealed) if sealed.trailer.deletions == 0 => Ok(None),
            Source::Sealed(sealed) => {
                let known =
                    sealed.entity(entity, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
                Ok(known.and_then(|known| known.deleted_to))
            }
        }
    }

    /// Returns the sequence number of the entity's oldest event in this file, and its index entry.
    /// Runs are included only for a sealed file, which has few.
    pub(crate) fn head(
        &self,
        entity: &EntityId,
        access: ReadMode,
    ) -> Result<Option<(Option<Seq>, EntityIndex)>, ReadMiss> {
        match self {
            Source::Live(live) => Ok(live.head(entity)),
            Source::Sealed(sealed) => {
                Ok(sealed.entity(entity, access)?.map(|index| (index.first_seq(), index)))
            }
        }
    }
}

/// The shard under which a file lists the records of some shard.
///
/// A split copies nothing, so files from before it list the new shard's records under an ancestor,
/// until they are rewritten. Readers must therefore keep only the records that their shard
/// [owns](FileSet::owns).
#[derive(Debug, Clone, Copy)]
pub(crate) struct Label {
    pub shard: ShardId,
    /// Later positions belong to the ancestor alone.
    pub through: Position,
    /// The last position in the file, up to `through`.
    pub last: Position,
}

/// An entity's head, and the files that hold its events.
pub(crate) type EntitySources = (Head, Vec<(Source, Vec<Run>)>);

/// An immutable set of all files, which [`Files::change`] replaces while keeping both lists in
/// segment order. Sealed files and segments form one chain of segment numbers, in which a sealed
/// file may lie between segments.
///
/// A file that *replaces* a shard holds all of that shard's data up to that point, so older files
/// are not consulted for the shard.
#[derive(Clone)]
pub(crate) struct FileSet {
    pub sealed: Vec<Arc<Sealed>>,
    /// The unsealed segments. The last one is being written.
    pub live: Vec<Arc<Live>>,
    /// All files, oldest first.
    chain: Vec<Source>,
    /// The filters over the entities of the [marked](Sealed::filtered) files, by [`Scope`].
    pub filters: [Option<Arc<EntityFilter>>; Scope::ALL.len()],
    /// For each filter, the chain divided into ranges of one cohort, or of files that it lacks.
    spans: [Vec<Span>; Scope::ALL.len()],
    /// Where the data of each replaced shard starts.
    floors: BTreeMap<ShardId, Floor>,
    map: ShardMap,
    /// The erased entities, by shard.
    erased: Vec<Arc<Erased>>,
    /// Each set has its own, so that they keep no replaced file open.
    pub parked: Arc<ParkedCursors>,
}

/// Indexes into a file set's chain, and the cohort of those files in a filter.
type Span = (Range<usize>, Option<u64>);

/// Two indexes into a file set's chain.
#[derive(Clone, Copy)]
struct Floor {
    /// The first file that is valid for the shard.
    first: usize,
    /// The file with the shard's checkpoint. It is a later one only if the data is inherited.
    checkpoint: usize,
}

impl FileSet {
    /// Sorts the lists and rebuilds the derived fields after a change.
    fn arrange(&mut self) {
        self.sealed.sort_by_key(|sealed| sealed.header.first);
        self.live.sort_by_key(|live| live.id);
        let sealed = self.sealed.iter().cloned().map(Source::Sealed);
        self.chain = sealed.chain(self.live.iter().cloned().map(Source::Live)).collect();
        self.chain.sort_by_key(Source::first_segment);
        self.spans = Scope::ALL.map(|scope| {
            let cohort = |source: &Source| match source {
                Source::Live(_) => None,
                Source::Sealed(sealed) => sealed.filtered[scope as usize].cohort(),
            };
            let mut end = 0;
            let span = |files: &[Source]| {
                end += files.len();
                (end - files.len()..end, cohort(&files[0]))
            };
            self.chain.chunk_by(|a, b| cohort(a) == cohort(b)).map(span).collect()
        });
        self.parked = Arc::default();
        self.floors.clear();
        for (at, source) in self.chain.iter().enumerate() {
            let Source::Sealed(sealed) = source else { continue };
            for row in &sealed.shards {
                let first = match row.checkpoint.as_ref().map(|checkpoint| checkpoint.base) {
                    None => continue,
                    Some(Base::Inherited { from }) => {
                        self.chain.partition_point(|it| it.last_segment() < from)
                    }
                    Some(_) => at,
                };
                self.floors.insert(row.shard, Floor { first, checkpoint: at });
            }
        }
        for shard in self.map.shards().skip(self.erased.len()) {
            self.erased.push(Arc::new(Erased::unread(register_of(shard, &self.map))));
        }
        for n in 0..self.erased.len() {
            let floor = self.checkpoint(ShardId(n as u16)).map(|(file, _)| file.header.salt);
            if self.erased[n].floor != floor {
                self.erased[n] = self.erased[n].restart(floor);
            }
        }
    }

    /// Returns all files, oldest first.
    pub(crate) fn sources(&self) -> &[Source] {
        &self.chain
    }

    /// Returns the files that are valid for a shard, oldest first.
    pub(crate) fn of(&self, shard: ShardId) -> &[Source] {
        &self.chain[self.floors.get(&self.holder(shard)).map_or(0, |floor| floor.first)..]
    }

    /// Returns the valid files that may have an entity, newest first.
    pub(crate) fn of_entity(&self, entity: &EntityId) -> impl Iterator<Item = &Source> {
        // Usually no shard has been replaced, so the hash is not needed.
        let valid = if self.floors.is_empty() { &self.chain } else { self.of(self.map.of(entity)) };
        let first = self.chain.len() - valid.len();
        let hash = entity.hash64();
        let may_have = move |scope: Scope, cohort| {
            self.filters[scope as usize].as_ref().is_none_or(|it| it.may_have(hash, cohort))
        };
        let scope = if may_have(Scope::Log, 0) { Scope::Cohort } else { Scope::Log };
        let spans = self.spans[scope as usize].iter().rev().take_while(move |it| it.0.end > first);
        spans
            .filter(move |(_, cohort)| cohort.is_none_or(|cohort| may_have(scope, cohort)))
            .flat_map(move |(span, _)| self.chain[span.start.max(first)..span.end].iter().rev())
    }

    /// Returns whether a file after segment `after` replaces the shard, which makes its data in
    /// that segment and earlier ones obsolete.
    pub(crate) fn replaced_after(&self, shard: ShardId, after: u64) -> bool {
        let floor = self.floors.get(&self.holder(shard));
        floor.is_some_and(|floor| self.chain[floor.first].first_segment() > after)
    }

    /// Returns the newest file that replaces a shard, with its row for that shard.
    pub(crate) fn checkpoint(&self, shard: ShardId) -> Option<(&Arc<Sealed>, &ShardRow)> {
        let Source::Sealed(sealed) = &self.chain[self.floors.get(&shard)?.checkpoint] else {
            return None;
        };
        Some((sealed, sealed.shard(shard)?))
    }

    /// Returns how many events of a sealed file are obsolete because their shard was replaced.
    pub(crate) fn replaced_events(&self, sealed: &Sealed) -> u64 {
        let is_replaced = |row: &&ShardRow| self.replaced_after(row.shard, sealed.header.last);
        sealed.shards.iter().filter(is_replaced).map(|row| row.events).sum()
    }

    /// Returns the approximate size of a shard's data in the sealed files.
    pub(crate) fn bytes_of(&self, shard: ShardId) -> u64 {
        let bytes = |source: &Source| match source {
            Source::Sealed(sealed) => {
                sealed.shard(shard).map_or(0, |row| sealed.bytes_of(row.events))
            }
            Source::Live(_) => 0,
        };
        self.of(shard).iter().map(bytes).sum()
    }

    /// Returns the disk space that the files take.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let sealed = self.sealed.iter().map(|sealed| sealed.stored_len);
        sealed.chain(self.live.iter().map(|live| live.capacity)).sum()
    }

    pub(crate) fn map(&self) -> &ShardMap {
        &self.map
    }

    /// Replaces the shard map with one that has more splits.
    pub(crate) fn set_map(&mut self, map: ShardMap) {
        self.map = map;
    }

    /// Returns the shard as part of which a shard's entities are stored. That is the shard itself,
    /// unless it was split off and has no checkpoint on this node yet.
    pub(crate) fn holder(&self, mut shard: ShardId) -> ShardId {
        while let Some(split) = self.map.origin(shard).filter(|_| !self.floors.contains_key(&shard))
        {
            shard = split.parent;
        }
        shard
    }

    /// Returns whether an entity whose records are stored under a shard's [`Label`] belongs to it.
    pub(crate) fn owns(&self, shard: ShardId, entity: &EntityId) -> bool {
        self.map.splits().is_empty() || self.map.of(entity) == shard
    }

    /// Returns where a file has a shard's records, or `None` if it has none.
    pub(crate) fn label(&self, mut shard: ShardId, source: &Source) -> Option<Label> {
        let mut through = Position::MAX;
        loop {
            if let Some(last) = source.last_of(shard) {
                return Some(Label { shard, through, last: last.min(through) });
            }
            let split = self.map.origin(shard)?;
            let checkpoint = self.checkpoint(shard);
            if checkpoint.is_some_and(|(file, _)| source.first_segment() > file.header.last) {
                return None;
            }
            (shard, through) = (split.parent, through.min(split.position()));
        }
    }

    /// Returns the shards that may have records in a file.
    pub(crate) fn shards_in(&self, source: &Source) -> impl Iterator<Item = ShardId> {
        self.map.shards().filter(|shard| self.label(*shard, source).is_some())
    }

    /// Returns the oldest full segment if `is_allowed` allows sealing it.
    ///
    /// It never returns a newer segment first, even one that became free during the check, because
    /// the footer of a sealed segment asserts that all earlier segments are sealed.
    pub(crate) fn sealable(&self, is_allowed: impl Fn(&Live) -> bool) -> Option<&Arc<Live>> {
        let (_, full) = self.live.split_last()?;
        full.first().filter(|live| is_allowed(live))
    }

    /// Returns the contiguous ranges of [`sealed`](Self::sealed) whose files `is_allowed` allows
    /// merging. Only files with no segment or other file between them can be merged.
    pub(crate) fn mergeable_ranges(
        &self,
        is_allowed: impl Fn(&Sealed) -> bool,
    ) -> Vec<Range<usize>> {
        let mut ranges: Vec<Range<usize>> = Vec::new();
        for (at, sealed) in self.sealed.iter().enumerate().filter(|(_, sealed)| is_allowed(sealed))
        {
            let before = at.checked_sub(1).map(|before| self.sealed[before].header.last);
            match ranges.last_mut() {
                Some(range) if range.end == at && before == Some(sealed.header.first - 1) => {
                    range.end = at + 1;
                }
                _ => ranges.push(at..at + 1),
            }
        }
        ranges
    }

    /// Returns an entity's head and, oldest first, the files that hold its undeleted events from
    /// `from` onwards, each with the runs that are already known.
    ///
    /// Older files are not consulted, so the head omits deletions before `from` that only they
    /// record.
    pub(crate) fn find(
        &self,
        entity: &EntityId,
        from: Seq,
        access: ReadMode,
    ) -> Result<EntitySources, ReadMiss> {
        if self.is_erased(entity, access)? {
            return Ok((Head::ERASED, Vec::new()));
        }
        self.find_stored(entity, from, access)
    }

    /// Like [`find`](Self::find), but ignores erasures.
    fn find_stored(
        &self,
        entity: &EntityId,
        from: Seq,
        access: ReadMode,
    ) -> Result<EntitySources, ReadMiss> {
        let mut head = Head::default();
        let mut sources = Vec::new();
        for source in self.of_entity(entity) {
            let Some((first, known)) = source.head(entity, access)? else { continue };
            head.last_seq = head.last_seq.max(known.last_seq);
            head.deleted_to = head.deleted_to.max(known.deleted_to.unwrap_or_default());
            let wanted = from.max(head.deleted_to.next());
            // Neither this file nor any older one has the requested events.
            if known.last_seq > Seq::ZERO && known.last_seq < wanted {
                break;
            }
            let Some(first) = first else { continue };
            sources.push((source.clone(), known.runs));
            // Older files can record only deletions of events before this one.
            if first <= wanted {
                break;
            }
        }
        sources.reverse();
        Ok((head, sources))
    }

    /// Returns an entity's highest sequence number, from the newest file that has its events. With
    /// `deletions`, also returns its deletion point, which may require reading much older files.
    pub(crate) fn known(
        &self,
        entity: &EntityId,
        deletions: bool,
        access: ReadMode,
    ) -> Result<CachedHead, ReadMiss> {
        let from = if deletions { Seq::ZERO } else { Seq::MAX };
        let (Head { last_seq, deleted_to }, _) = self.find(entity, from, access)?;
        // For an entity without events, all files were consulted anyway.
        let asked = deletions || last_seq == Seq::ZERO;
        Ok(CachedHead { last_seq, deleted_to: asked.then_some(deleted_to) })
    }

    /// Adds an entity's events after `after` and up to `to` to the deleted counts of the sealed
    /// files. Call this on a thread that may block.
    pub(crate) fn count_dead(
        &self,
        entity: &EntityId,
        after: Seq,
        to: Seq,
    ) -> Result<(), ReadMiss> {
        for source in self.of_entity(entity) {
            let Some((first, known)) = source.head(entity, ReadMode::Blocking)? else { continue };
            if let Source::Sealed(sealed) = source {
                sealed.dead.fetch_add(known.events_between(after, to), Ordering::Relaxed);
            }
            // Older events were already deleted.
            if first.is_some_and(|first| first <= after.next()) {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether any file after segment `after` contains deletions.
    pub(crate) fn has_deletions_after(&self, after: u64) -> bool {
        self.chain.iter().any(|source| source.last_segment() > after && source.has_deletions())
    }

    /// Returns an entity's latest deletion in the files after segment `after`, among the entries
    /// covered by a durable marker. `marked` holds the last such index of each shard.
    ///
    /// Events deleted by later entries must be kept, because they may become visible again after a
    /// crash.
    pub(crate) fn deleted_after(
        &self,
        entity: &EntityId,
        after: u64,
        marked: &[Option<u64>],
    ) -> Result<Option<Seq>, JournalError> {
        let shard = usize::from(self.map.of(entity).0);
        let Some(upto) = marked.get(shard).copied().flatten() else { return Ok(None) };
        let newer = |source: &&Source| source.last_segment() > after;
        // Search from newest to oldest, because each deletion extends further than all earlier
        // ones.
        for source in self.of_entity(entity).take_while(newer) {
            if let Some(to) = source.deleted_by(entity, upto)? {
                return Ok(Some(to));
            }
        }
        Ok(None)
    }

    /// Like `deleted_after`, for the unsealed segments only.
    pub(crate) fn deleted_in_segments(
        &self,
        entity: &EntityId,
        marked: &[Option<u64>],
    ) -> Option<Seq> {
        let shard = usize::from(self.map.of(entity).0);
        let upto = marked.get(shard).copied().flatten()?;
        self.live.iter().rev().find_map(|live| live.with(|index| index.deleted_by(entity, upto)))
    }
}

/// Erasures.
impl FileSet {
    /// Returns a shard's erased entities, after reading any new events of its register.
    pub(crate) fn erased(
        &self,
        shard: ShardId,
        access: ReadMode,
    ) -> Result<&Arc<Erased>, ReadMiss> {
        let unknown = || JournalError::UnknownShard { shard, shards: self.map.count() };
        let erased = self.erased.get(usize::from(self.holder(shard).0)).ok_or_else(unknown)?;
        let Some(from) = erased.missing() else { return Ok(erased) };
        let (head, sources) = self.find_stored(&erased.register, from, access)?;
        let files = sources.iter().map(|(source, runs)| match source {
            Source::Live(live) => {
                let runs = live.runs(&erased.register, from, usize::MAX);
                RegisterRuns { path: &live.path, file: &*live.file, framing: live.framing(), runs }
            }
            Source::Sealed(sealed) => {
                let runs = runs.iter().filter(|run| run.last_seq >= from.0).copied().collect();
                let framing = Framing::plain(sealed.header.salt);
                RegisterRuns { path: &sealed.path, file: &*sealed.file, framing, runs }
            }
        });
        erased.read(files.collect(), head.last_seq, access)?;
        Ok(erased)
    }

    pub(crate) fn is_erased(&self, entity: &EntityId, access: ReadMode) -> Result<bool, ReadMiss> {
        Ok(self.erased(self.map.of(entity), access)?.entry(entity).is_some())
    }

    /// Records that a register has events up to `last` in the index, if it is that of `shard`. A
    /// shard also writes the register of its next child.
    pub(crate) fn register_written(&self, shard: ShardId, register: &EntityId, last: Seq) {
        let erased = self.erased.get(usize::from(shard.0));
        erased.filter(|erased| erased.register == *register).inspect(|erased| erased.written(last));
    }

    /// Returns whether a rewrite may omit an entity because it is erased. `marked` holds each
    /// shard's last entry that a durable marker covers. An unreadable register omits nothing.
    pub(crate) fn omit(&self, entity: &EntityId, marked: &[Option<u64>]) -> bool {
        let shard = self.map.of(entity);
        let marked = marked.get(usize::from(shard.0)).copied().flatten();
        self.erased(shard, ReadMode::Blocking).is_ok_and(|erased| erased.omit(entity, marked))
    }
}

/// The current set of files.
pub(crate) struct Files {
    current: RwLock<Arc<FileSet>>,
}

impl Files {
    /// Creates an empty set for a log with these shards.
    pub(crate) fn new(shards: impl Into<ShardMap>) -> Self {
        let (sealed, live, chain, filters, spans, floors, erased, parked) = Default::default();
        let map = shards.into();
        let mut set = FileSet { sealed, live, chain, filters, spans, floors, map, erased, parked };
        set.arrange();
        Self { current: RwLock::new(Arc::new(set)) }
    }

    /// Returns a snapshot of the current set.
    pub(crate) fn now(&self) -> Arc<FileSet> {
        self.current.read().clone()
    }

    /// Replaces the set with a modified copy. Files may be added and removed in any order.
    pub(crate) fn change(&self, change: impl FnOnce(&mut FileSet)) {
        let mut current = self.current.write();
        let mut set = FileSet::clone(&current);
        change(&mut set);
        set.arrange();
        *current = Arc::new(set);
    }
}
