//! Creation of sealed files, from a full segment or by merging adjacent sealed files.
//!
//! In both cases, the output groups frames by entity and omits deleted events, erased entities
//! and the events of replaced shards. Every frame is verified before it gets its new checksum.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use super::{
    active::Live,
    build::{Builder, ShardMark},
    cursor::Cursor,
    dropped,
    file_set::{FileSet, Source},
    footer::Base,
    index::{Run, ShardIndex},
    packed::Packing,
    read_ahead::buffered,
    sealed::Sealed,
    tier::{claims::Claims, upload::Upload},
};
use crate::{
    disk::{Disk, DiskFile},
    error::JournalError,
    id::{Seq, ShardId},
    log::format::{
        codec::decode_batch_name,
        frame::{HEADER_BYTES, Header, Kind},
        framing::Framing,
        layout::{FileHeader, FileKind, create_atomically, sealed_name},
    },
};

/// Target size of each read, which bounds memory use regardless of file size.
const READ_BYTES: u64 = 256 << 10;
/// The number of runs from which a segment is read in one piece.
const MANY_RUNS: usize = 4096;
/// The size up to which it is.
const MAX_LOADED_BYTES: u64 = 64 << 20;

/// Fills a buffer from an offset in an input.
type Read<'a> = &'a dyn Fn(u64, &mut [u8]) -> io::Result<()>;

/// Context for building a sealed file.
pub(crate) struct Sealing<'a> {
    pub disk: &'a dyn Disk,
    pub dir: &'a Path,
    pub salt: u64,
    pub log_id: u64,
    pub packing: Packing,
    pub claims: &'a Arc<Claims>,
    /// The size of the inputs, if the new file's events go to object storage.
    pub tiered_bytes: Option<u64>,
    /// All files of the log, because deletions in newer files also apply.
    pub set: &'a FileSet,
    /// Per shard, the last entry whose deletions apply: the applied index recorded on disk.
    pub marked: &'a [Option<u64>],
    /// Polled periodically to cancel the work when the log stops.
    pub stopped: &'a dyn Fn() -> bool,
}

impl Sealing<'_> {
    /// Seals a segment.
    pub(crate) fn segment(&self, live: &Live) -> Result<Arc<Sealed>, JournalError> {
        let mut marks: BTreeMap<ShardId, ShardMark> = live.with(|index| {
            let mark = |i: &ShardIndex| ShardMark {
                last: i.last,
                epoch: i.epoch,
                term: i.term,
                checkpoint: None,
            };
            // Keep every shard: its later entries may be in segments that still exist.
            index.shards.iter().map(|(shard, i)| (*shard, mark(i))).collect()
        });
        let entities = marks.keys().flat_map(|shard| live.entities_from(*shard, 0));
        let mut entities: Vec<_> = entities.map(|(at, id)| (id.hash64(), id, at)).collect();
        entities
            .retain(|(hash, ..)| !self.set.replaced_after(self.set.map().of_hash(*hash), live.id));
        dropped::prune(self.set, (live.id, live.id), &mut marks);
        self.mark_children((live.id, live.id), &mut marks);
        entities.sort_unstable();
        let loaded = load(live);
        let read = |offset, buffer: &mut [u8]| {
            let part = loaded.get(offset as usize..).and_then(|it| it.get(..buffer.len()));
            let Some(part) = part else { return live.file.read_exact_at(offset, buffer) };
            buffer.copy_from_slice(part);
            Ok(())
        };
        // Only a checkpoint puts a sealed file after a segment, so the filters are rarely needed.
        let is_before_a_file = self.set.sealed.last().is_some_and(|it| it.header.last > live.id);
        self.build((live.id, live.id, 1), &marks, |builder| {
            let mut buffer = Vec::new();
            for (hash, entity, at) in &entities {
                let shard = self.set.holder(self.set.map().of_hash(*hash));
                self.check_stopped()?;
                if self.set.omit(entity, self.marked) {
                    continue;
                }
                let known = live.with(|index| index.entities[*at as usize].clone());
                let deleted_to = known.deleted_to.max(match is_before_a_file {
                    true => self.set.deleted_after(entity, live.id, self.marked)?,
                    false => self.set.deleted_in_segments(entity, self.marked),
                });
                let deleted_to = match planted!(PurgeRetained) {
                    true => deleted_to.max(Some(known.last_seq)),
                    false => deleted_to,
                };
                let from = (&read as Read, live.path.as_path(), live.framing());
                self.copy_runs(builder, from, &known.runs, (shard, deleted_to), &mut buffer)?;
                builder.entity(entity, known.last_seq, deleted_to)?;
            }
            Ok(())
        })
    }

    /// Merges adjacent sealed files, given oldest first. With a single input, compacts it by
    /// dropping deleted events.
    pub(crate) fn merge(&self, inputs: &[Arc<Sealed>]) -> Result<Arc<Sealed>, JournalError> {
        let (Some(first), Some(last)) = (inputs.first(), inputs.last()) else {
            return Err(JournalError::io("merging", self.dir, &io::ErrorKind::InvalidInput.into()));
        };
        let last_segment = last.header.last;
        let generation = inputs.iter().map(|i| i.header.generation).max().unwrap_or(0) + 1;
        let mut marks = merged_marks(inputs);
        dropped::prune(self.set, (first.header.first, last_segment), &mut marks);
        self.mark_children((first.header.first, last_segment), &mut marks);
        self.build((first.header.first, last_segment, generation), &marks, |builder| {
            let mut buffer = Vec::new();
            let cursors =
                inputs.iter().map(|input| current_entities(self.set, &buffered(input), |_| true));
            let mut cursors = cursors.collect::<Result<Vec<_>, _>>()?;
            while let Some((_, entity)) = cursors.iter().filter_map(Cursor::front).min() {
                let entity = entity.clone();
                self.check_stopped()?;
                let mut last_seq = Seq::ZERO;
                let mut deleted_to = self.set.deleted_after(&entity, last_segment, self.marked)?;
                let mut parts = Vec::new();
                for cursor in &mut cursors {
                    if let Some(index) = cursor.take(&entity)? {
                        last_seq = last_seq.max(index.last_seq);
                        deleted_to = deleted_to.max(index.deleted_to);
                        parts.push((cursor.sealed().clone(), index.runs));
                    }
                }
                if self.set.omit(&entity, self.marked) {
                    continue;
                }
                let shard = self.set.holder(self.set.map().of(&entity));
                for (input, runs) in &parts {
                    let framing = Framing::plain(input.header.salt);
                    let read = |offset, buffer: &mut [u8]| input.file.read_exact_at(offset, buffer);
                    let from = (&read as Read, input.path.as_path(), framing);
                    self.copy_runs(builder, from, runs, (shard, deleted_to), &mut buffer)?;
                }
                builder.entity(&entity, last_seq, deleted_to)?;
            }
            Ok(())
        })
    }

    /// Gives each shard that was split off a row, if the new file would otherwise appear to list
    /// that shard's records under an ancestor. The file holds the segments `first` to `last`.
    fn mark_children(&self, (first, last): (u64, u64), marks: &mut BTreeMap<ShardId, ShardMark>) {
        let set = self.set;
        let map = self.set.map();
        let inputs =
            || set.sources().iter().filter(|it| (first..=last).contains(&it.first_segment()));
        for child in map.shards().skip(map.initial().into()) {
            if set.checkpoint(child).is_some_and(|(file, _)| first <= file.header.last) {
                let valid =
                    inputs().filter(|input| !set.replaced_after(child, input.last_segment()));
                let labels = valid.filter_map(|input| set.label(child, input));
                let mark = marks.entry(child).or_default();
                mark.last = labels.map(|label| label.last).fold(mark.last, Ord::max);
            }
        }
    }

    /// Copies the runs that contain undeleted events. Contiguous runs are read together.
    fn copy_runs(
        &self,
        builder: &mut Builder<&dyn DiskFile>,
        (read, path, framing): (Read<'_>, &Path, Framing<'_>),
        runs: &[Run],
        (shard, deleted_to): (ShardId, Option<Seq>),
        buffer: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let deleted = deleted_to.unwrap_or_default().0;
        let kept: Vec<_> = runs.iter().filter(|run| run.last_seq > deleted).collect();
        let mut runs = &kept[..];
        while let Some(first) = runs.first() {
            let mut count = 1;
            let mut len = u64::from(first.len);
            while let Some(next) = runs.get(count)
                && next.offset == first.offset + len
                && len < READ_BYTES
            {
                len += u64::from(next.len);
                count += 1;
            }
            buffer.resize(len as usize, 0);
            read(first.offset, buffer).map_err(|e| JournalError::read(path, &e))?;
            for run in &runs[..count] {
                self.check_stopped()?;
                let bytes = &mut buffer[(run.offset - first.offset) as usize..][..run.len as usize];
                copy(builder, bytes, (path, framing), run, (shard, deleted_to))?;
            }
            runs = &runs[count..];
        }
        Ok(())
    }

    fn check_stopped(&self) -> Result<(), Failure> {
        if (self.stopped)() { Err(Failure::Read(JournalError::Closed)) } else { Ok(()) }
    }

    fn build(
        &self,
        (first, last, generation): (u64, u64, u32),
        marks: &BTreeMap<ShardId, ShardMark>,
        fill: impl FnOnce(&mut Builder<&dyn DiskFile>) -> Result<(), Failure>,
    ) -> Result<Arc<Sealed>, JournalError> {
        let (salt, log_id) = (self.salt, self.log_id);
        let tiered = self.tiered_bytes.map(|bytes| (self.claims.lease(salt), bytes));
        let shards = self.set.map().count();
        let upload = tiered.clone().map(|(lease, bytes)| Upload::new(lease, shards, bytes));
        let kind = FileKind::sealed(tiered.is_some());
        let header = FileHeader { kind, first, last, generation, salt, log_id };
        let name = sealed_name(first, last, generation);
        let path = self.dir.join(&name);
        let mut unreadable = None;
        let created = create_atomically(self.disk, self.dir, &name, |file| {
            let mut builder = Builder::packed(file, header, &self.packing, upload)?;
            match fill(&mut builder) {
                Ok(()) => builder.finish(marks),
                Err(Failure::Write(error)) => Err(error),
                Err(Failure::Read(error)) => {
                    unreadable = Some(error);
                    Err(io::ErrorKind::InvalidData.into())
                }
            }
        });
        match (created, unreadable) {
            (Ok((file, ())), _) => {
                Ok(Arc::new(Sealed::load(path, file, self.packing.keyring.as_ref(), self.claims)?))
            }
            (Err(_), Some(error)) => Err(error),
            (Err(error), None) => Err(JournalError::write("sealing", path, &error)),
        }
    }
}

/// Returns the contents of a segment whose runs are too many to read one by one, or else nothing.
/// After a failure the runs are read anyway, because the damage may lie between them.
fn load(live: &Live) -> Vec<u8> {
    let (runs, end) = live.with(|index| {
        let runs = index.entities.values().flat_map(|known| &known.runs);
        runs.fold((0, 0), |(runs, end), run| (runs + 1, end.max(run.offset + u64::from(run.len))))
    });
    if runs < MANY_RUNS || end > MAX_LOADED_BYTES {
        return Vec::new();
    }
    let mut bytes = vec![0; end as usize];
    if live.file.read_exact_at(0, &mut bytes).is_ok() { bytes } else { Vec::new() }
}

/// An error while building a sealed file.
enum Failure {
    /// Reading the inputs failed.
    Read(JournalError),
    /// Writing the output failed.
    Write(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Write(error)
    }
}

impl From<JournalError> for Failure {
    fn from(error: JournalError) -> Self {
        Failure::Read(error)
    }
}

/// Copies the batches of a run that contain undeleted events, and lists them under `shard`.
fn copy(
    builder: &mut Builder<&dyn DiskFile>,
    stretch: &mut [u8],
    (path, framing): (&Path, Framing<'_>),
    run: &Run,
    (shard, deleted_to): (ShardId, Option<Seq>),
) -> Result<(), Failure> {
    let mut at = 0;
    while at < stretch.len() {
        let offset = run.offset + at as u64;
        let (header, stored) = framing
            .open(&mut stretch[at..], offset)
            .ok_or_else(|| JournalError::corrupt(path, offset, "frame failed verification"))?;
        let frame = &stretch[at..at + header.frame_bytes()];
        at += stored;
        if header.kind != Kind::Batch {
            continue;
        }
        let head = decode_batch_name(&frame[HEADER_BYTES..])
            .ok_or_else(|| JournalError::corrupt(path, offset, "frame has invalid contents"))?;
        let last = head.first_seq.plus(head.count - 1);
        if last > deleted_to.unwrap_or_default() {
            builder.batch(Header { shard, ..header }, frame, (head.first_seq.0, last.0))?;
        }
    }
    Ok(())
}

/// Computes the shard metadata of the file that replaces `inputs`.
fn merged_marks(inputs: &[Arc<Sealed>]) -> BTreeMap<ShardId, ShardMark> {
    let mut marks: BTreeMap<ShardId, ShardMark> = BTreeMap::new();
    for row in inputs.iter().flat_map(|input| &input.shards) {
        let mark = marks.entry(row.shard).or_default();
        if row.replaces() {
            *mark = ShardMark { checkpoint: row.checkpoint.clone(), ..ShardMark::default() };
        } else if let Some(before) = mark.checkpoint.as_mut().filter(|it| it.base == Base::Dropped)
        {
            before.base = Base::Refilled;
        }
        mark.last = mark.last.max(row.last);
        mark.epoch = mark.epoch.max(row.epoch);
        mark.term = mark.term.max(row.term);
    }
    marks
}

/// Returns a cursor over the entities of a sealed file whose hash is `wanted` and whose shard has
/// not been replaced by a newer file. Frames of other entities are never read: their shard may have
/// been replaced because they are corrupted.
pub(crate) fn current_entities(
    set: &FileSet,
    sealed: &Arc<Sealed>,
    wanted: impl Fn(u64) -> bool + Send + 'static,
) -> Result<Cursor, JournalError> {
    let is_replaced = |shard| set.replaced_after(shard, sealed.header.last);
    if set.shards_in(&Source::Sealed(sealed.clone())).all(is_replaced) {
        return Ok(Cursor::unread(sealed.clone(), Box::new(|_| false)));
    }
    let map = set.map().clone();
    let replaced: Vec<bool> = map.shards().map(is_replaced).collect();
    let filter = move |hash| wanted(hash) && !replaced[usize::from(map.of_hash(hash).0)];
    Cursor::new(sealed.clone(), Box::new(filter))
}
