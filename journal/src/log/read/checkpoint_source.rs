//! The image of a shard: its live records, entity by entity, cut exactly at an entry of its group's
//! log. It is sent to a replica that is too far behind or has damaged files.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;

use super::replay::{read_frames, take_chunk};
use crate::{
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId, Term},
    log::{
        format::{
            chunk::{ChunkBuilder, Cut, ImageCursor, damaged},
            codec::decode_batch_head,
            entry::LogId,
            frame::{Header, Kind},
        },
        segment::{
            cursor::ParkedCursors,
            erased::Erased,
            file_set::{FileSet, Label, Source},
            index::{EntityIndex, Run},
            merged::Merged,
            read_mode::{ReadMiss, ReadMode},
        },
    },
    shard_map::ShardMap,
};

/// Maximum size of a chunk, unless it consists of a single larger batch.
const MAX_CHUNK_BYTES: usize = 256 << 10;

/// The image of a shard, produced in chunks. It pins its source files, so their disk space is not
/// reclaimed until it is dropped. Its reads block on the disk.
pub(crate) struct Image {
    cut: Cut,
    map: ShardMap,
    /// The per-file parts, which keep their files alive.
    parts: Merged<Part>,
    place: ImageCursor,
    current: Option<Current>,
    /// Whether deletions after the cut are ignored; see [`Image::exact`].
    exact: bool,
    /// The image omits the entities that were erased up to its cut.
    erased: Arc<Erased>,
}

/// One file's data for the shard.
struct Part {
    source: Source,
    label: Label,
    /// In a segment, the offset of the cut.
    end: u64,
}

/// The entity that is currently being emitted.
struct Current {
    entity: EntityId,
    /// The locations of its batches, oldest first.
    files_to_read: VecDeque<FileBatches>,
    /// Batches that were read but not yet emitted.
    batches: VecDeque<Batch>,
    /// Its highest sequence number as of the cut, as far as has been read.
    last_seq: Seq,
    deleted_to: Seq,
    /// The last sequence number that was emitted or skipped by a seek.
    sent: Seq,
}

/// An entity's batches in one file.
struct FileBatches {
    source: Source,
    runs: VecDeque<Run>,
    /// The highest sequence number according to the file.
    last_seq: Seq,
    /// Whether none of the file's data is after the cut.
    whole: bool,
}

struct Batch {
    header: Header,
    payload: Bytes,
    first: Seq,
    last: Seq,
}

impl Image {
    /// Opens the image as of the entry `at`, at which the writer epoch was `epoch`.
    ///
    /// That entry must be applied locally, and later entries are ignored, with one exception:
    /// events that were deleted later may already be missing, in which case the image records them
    /// as deleted.
    ///
    /// # Errors
    ///
    /// Returns any read error.
    pub(crate) fn open(
        files: &Arc<FileSet>,
        shard: ShardId,
        at: LogId,
        epoch: Term,
    ) -> Result<Image, JournalError> {
        let mut image = Self::unread(files, shard, at, epoch)?;
        image.parts.seek(None)?;
        Ok(image)
    }

    /// Like [`open`](Self::open), for a caller that begins with a [`seek`](Self::seek).
    pub(super) fn unread(
        files: &Arc<FileSet>,
        shard: ShardId,
        at: LogId,
        epoch: Term,
    ) -> Result<Image, JournalError> {
        let cut = Cut { shard, at, epoch };
        let map = files.map().clone();
        if map.children(shard).any(|(_, split)| split.index > at.index) {
            let reason = format!("it was split after entry {}", at.index);
            return Err(JournalError::Unavailable { shard, reason });
        }
        let parts = files.of(shard).iter().filter_map(|source| {
            let label = files.label(shard, source)?;
            Some((source.clone(), label, Part::new(source.clone(), label, &cut)))
        });
        let parts = Merged::new(parts, &map, shard);
        let erased = files.erased(shard, ReadMode::Blocking).map_err(ReadMiss::into_error)?.clone();
        let place = ImageCursor::Start;
        let image = Image { cut, map, parts, place, current: None, exact: false, erased };
        if image.erased.omitted_after(at.index) { Err(image.rewritten()) } else { Ok(image) }
    }

    /// Makes a newly opened image ignore deletions after its cut too, so that it is the same on
    /// every replica, whenever they have applied deletions and rewritten files.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Unavailable`] if a sealed file has entries from after the cut. Later
    /// reads return it if a sealed file lacks events that were deleted after the cut.
    pub(super) fn exact(self) -> Result<Image, JournalError> {
        if !self.parts.files().all(|part| part.is_whole(&self.cut)) {
            return Err(self.rewritten());
        }
        Ok(Image { exact: true, ..self })
    }

    /// Restricts a newly opened image to the files that have entries after `since`, and to the
    /// entities after `after`. It is then good only for [`next_deleted`](Self::next_deleted).
    pub(crate) fn narrow(
        &mut self,
        since: Position,
        after: Option<EntityId>,
    ) -> Result<(), JournalError> {
        self.parts.retain(|Part { source, label, .. }| match source {
            Source::Sealed(sealed) => sealed.trailer.deletions > 0 && label.last > since,
            Source::Live(live) => live.with(|index| {
                let last = index.shards.get(&label.shard).and_then(|known| known.deletions.last());
                last.is_some_and(|(position, ..)| *position > since)
            }),
        });
        after.map_or(Ok(()), |after| self.seek(&ImageCursor::Entity(after).encode()))
    }

    /// Returns the position after the data emitted so far.
    pub(super) fn place(&self) -> &ImageCursor {
        &self.place
    }

    fn rewritten(&self) -> JournalError {
        let reason = format!("its files were rewritten after entry {}", self.cut.at.index);
        JournalError::Unavailable { shard: self.cut.shard, reason }
    }

    /// Returns the cursor after the data emitted so far.
    pub(crate) fn cursor(&self) -> Bytes {
        self.place.encode()
    }

    /// Resumes after a receiver's
    /// [cursor](crate::log::segment::checkpoint_receiver::CheckpointReceiver::cursor), which may
    /// come from chunks of this image or of another replica's.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Corrupt`] if the cursor is malformed, or any read error.
    pub(crate) fn seek(&mut self, cursor: &[u8]) -> Result<(), JournalError> {
        self.resume(cursor, &ParkedCursors::default())
    }

    /// Keeps the position of an image that is between two entities, for [`resume`](Self::resume).
    pub(super) fn park(self, parked: &ParkedCursors) {
        if let (ImageCursor::Entity(entity), None) = (self.place, self.current) {
            parked.park(entity, self.parts.into_cursors());
        }
    }

    /// Like [`seek`](Self::seek), but uses the cursors that are parked with this image's files.
    pub(super) fn resume(
        &mut self,
        cursor: &[u8],
        parked: &ParkedCursors,
    ) -> Result<(), JournalError> {
        let place =
            ImageCursor::decode(cursor).ok_or_else(|| damaged("the cursor is malformed"))?;
        self.current = None;
        let entity = match &place {
            ImageCursor::Batch(entity, _) | ImageCursor::Entity(entity) => Some(entity),
            ImageCursor::Start | ImageCursor::End => None,
        };
        let parked = match &place {
            ImageCursor::Entity(entity) if self.map.of(entity) == self.cut.shard => {
                parked.take(entity)
            }
            _ => None,
        };
        self.parts.resume(entity, parked.unwrap_or_default())?;
        match &place {
            ImageCursor::Entity(entity) => self.parts.take(entity, |_, _| {})?,
            ImageCursor::Batch(entity, seq) => {
                self.current = Some(Current { sent: *seq, ..self.begin(entity.clone())? });
            }
            ImageCursor::Start | ImageCursor::End => {}
        }
        self.place = place;
        Ok(())
    }

    /// Returns the next chunk, or `None` after the last. Call this on a thread that may block.
    ///
    /// A chunk has at most `max_bytes` and at most 256 KiB, unless it consists of a single larger
    /// batch.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Unavailable`] if the cut is so old that later writes and deletions
    /// make it impossible to reconstruct; use a later cut. Also returns any read error.
    pub(crate) fn next_chunk(&mut self, max_bytes: usize) -> Result<Option<Bytes>, JournalError> {
        if self.place == ImageCursor::End {
            return Ok(None);
        }
        let max = max_bytes.min(MAX_CHUNK_BYTES);
        let mut chunk = ChunkBuilder::new(&self.cut, &self.place);
        while chunk.is_empty() || chunk.len() < max {
            let Some(current) = &mut self.current else {
                let Some(entity) = self.parts.front().cloned() else {
                    chunk.end();
                    self.place = ImageCursor::End;
                    break;
                };
                self.current = Some(self.begin(entity)?);
                continue;
            };
            match current.next(&self.cut, &self.map)? {
                Some(batch) if !chunk.is_empty() && chunk.len() + batch.payload.len() > max => {
                    current.batches.push_front(batch);
                    break;
                }
                Some(batch) => {
                    chunk.batch(&batch.header, &batch.payload);
                    current.sent = batch.last;
                    self.place = ImageCursor::Batch(current.entity.clone(), batch.last);
                }
                None => {
                    if current.last_seq > Seq::ZERO {
                        let deleted_to = current.deleted_to.min(current.last_seq);
                        chunk.entity(&current.entity, current.last_seq, deleted_to);
                        self.place = ImageCursor::Entity(current.entity.clone());
                    }
                    self.current = None;
                }
            }
        }
        Ok(Some(chunk.finish()))
    }

    /// Returns the next entities that have deleted events, with their deletion points, or an empty
    /// list at the end.
    ///
    /// Call this on a thread that may block, and do not mix it with
    /// [`next_chunk`](Self::next_chunk).
    ///
    /// # Errors
    ///
    /// Returns any read error.
    pub(crate) fn next_deleted(
        &mut self,
        max: usize,
    ) -> Result<Vec<(EntityId, Seq)>, JournalError> {
        let mut found = Vec::new();
        while found.len() < max
            && let Some(entity) = self.parts.front().cloned()
        {
            let Current { entity, deleted_to, .. } = self.begin(entity)?;
            if deleted_to > Seq::ZERO {
                found.push((entity, deleted_to));
            }
        }
        Ok(found)
    }

    /// Collects the locations of an entity's batches from all files.
    fn begin(&mut self, entity: EntityId) -> Result<Current, JournalError> {
        let mut files_to_read = VecDeque::new();
        let (mut deleted_to, mut later) = (None, None);
        self.parts.take(&entity, |part, index| {
            let (file_batches, mut deleted) = part.batches(&entity, index, &self.cut);
            if let (true, Source::Live(live)) = (self.exact, &part.source) {
                let upto = self.cut.at.index;
                deleted = live.with(|index| index.deleted_by(&entity, upto));
                later = later.or_else(|| live.with(|index| index.deleted_next(&entity, upto)));
            }
            files_to_read.push_back(file_batches);
            deleted_to = deleted_to.max(deleted);
        })?;
        if self.erased.entry(&entity).is_some_and(|entry| entry <= self.cut.at.index) {
            (files_to_read, deleted_to, later) = (VecDeque::new(), None, None);
        }
        // Each deletion extends further than all earlier ones, so a sealed file that reaches the
        // first one after the cut was written with it.
        if later.is_some() && deleted_to >= later {
            return Err(self.rewritten());
        }
        let deleted_to = deleted_to.unwrap_or_default();
        for file_batches in &mut files_to_read {
            // If the file extends beyond the cut, all batches must be read to find the cut.
            if file_batches.whole {
                file_batches.runs.retain(|run| run.last_seq > deleted_to.0);
            }
        }
        Ok(Current {
            entity,
            files_to_read,
            batches: VecDeque::new(),
            last_seq: Seq::ZERO,
            deleted_to,
            sent: Seq::ZERO,
        })
    }
}

impl Part {
    fn new(source: Source, label: Label, cut: &Cut) -> Part {
        let Source::Live(live) = &source else { return Part { source, label, end: 0 } };
        let end = live.with(|index| {
            let places = index.shards.get(&label.shard).map_or(&[][..], |known| &known.places);
            let end = places.partition_point(|place| cut.holds(place.position));
            // Anything indexed from now on is after the cut, and later in the file than these
            // batches.
            places[..end].last().map_or(0, |place| place.offset + u64::from(place.len))
        });
        Part { source, label, end }
    }

    /// Returns whether none of the batches that the part yields is after the cut.
    fn is_whole(&self, cut: &Cut) -> bool {
        matches!(self.source, Source::Live(_)) || cut.holds(self.label.last)
    }

    /// Returns an entity's batches in this file, and the deletion point that the file records.
    /// `stored` is its index if the file is sealed.
    fn batches(
        &self,
        entity: &EntityId,
        stored: Option<EntityIndex>,
        cut: &Cut,
    ) -> (FileBatches, Option<Seq>) {
        let index = match &self.source {
            Source::Sealed(_) => stored,
            Source::Live(live) => live.with(|index| {
                let known = index.entities.get(entity)?;
                let runs = &known.runs[..known.runs.partition_point(|run| run.offset < self.end)];
                let last_seq = runs.last().map_or(Seq::ZERO, |run| Seq(run.last_seq));
                Some(EntityIndex { runs: runs.to_vec(), last_seq, deleted_to: known.deleted_to })
            }),
        };
        let EntityIndex { runs, last_seq, deleted_to } = index.unwrap_or_default();
        let (source, whole) = (self.source.clone(), self.is_whole(cut));
        (FileBatches { source, runs: runs.into(), last_seq, whole }, deleted_to)
    }
}

impl Current {
    /// Returns the next retained batch, or `None` after the last one up to the cut.
    fn next(&mut self, cut: &Cut, map: &ShardMap) -> Result<Option<Batch>, JournalError> {
        loop {
            if let Some(batch) = self.batches.pop_front() {
                if !cut.holds(batch.header.position) {
                    self.cut_before(batch.first, cut)?;
                    continue;
                }
                self.last_seq = self.last_seq.max(batch.last);
                if batch.last <= self.deleted_to.max(self.sent) {
                    continue;
                }
                if batch.first > self.deleted_to.max(self.sent).next() {
                    return Err(self.gap(batch.first));
                }
                return Ok(Some(batch));
            }
            match self.files_to_read.front() {
                None => break,
                Some(file_batches) if file_batches.runs.is_empty() => self.finish_file(cut)?,
                Some(_) => self.read(map, cut)?,
            }
        }
        if self.last_seq > self.deleted_to.max(self.sent) {
            return Err(self.gap(self.last_seq.next()));
        }
        Ok(None)
    }

    /// Ends the entity, because the cut lies before event `first`.
    fn cut_before(&mut self, first: Seq, cut: &Cut) -> Result<(), JournalError> {
        self.batches.clear();
        self.files_to_read.clear();
        if self.last_seq.next() == first { Ok(()) } else { Err(self.cut_too_old(cut)) }
    }

    /// Moves on after all of the entity's batches in one file have been read.
    fn finish_file(&mut self, cut: &Cut) -> Result<(), JournalError> {
        let Some(file_batches) = self.files_to_read.pop_front() else { return Ok(()) };
        if file_batches.last_seq > self.last_seq && !file_batches.whole {
            // Its newest events were deleted and removed, so it is unknown whether they preceded
            // the cut.
            return Err(self.cut_too_old(cut));
        }
        self.last_seq = self.last_seq.max(file_batches.last_seq);
        Ok(())
    }

    /// Reads more batches.
    fn read(&mut self, map: &ShardMap, cut: &Cut) -> Result<(), JournalError> {
        let Some(file_batches) = self.files_to_read.front_mut() else { return Ok(()) };
        if file_batches.whole {
            let sent = self.sent.0;
            while file_batches.runs.front().is_some_and(|run| run.last_seq <= sent) {
                file_batches.runs.pop_front();
            }
        }
        let extents = take_chunk(&mut file_batches.runs);
        let (entity, batches) = (&self.entity, &mut self.batches);
        let read =
            read_frames(&file_batches.source, &extents, ReadMode::Blocking, |header, payload| {
                let head = decode_batch_head(payload).filter(|_| header.kind == Kind::Batch)?;
                let fits = head.entity == *entity && map.of(entity) == cut.shard;
                let last = Seq(head.first_seq.0.checked_add(head.count - 1)?);
                let header = *header;
                let payload = payload.clone();
                fits.then(|| {
                    batches.push_back(Batch { header, payload, first: head.first_seq, last })
                })
            });
        read.map_err(ReadMiss::into_error)
    }

    fn gap(&self, found: Seq) -> JournalError {
        let what = format!("events of {} are missing before event {found}", self.entity);
        JournalError::corrupt("the log", 0, what)
    }

    fn cut_too_old(&self, cut: &Cut) -> JournalError {
        let reason = format!(
            "events of {} were deleted and removed after entry {}, so it is unknown which of \
             them were written before that entry",
            self.entity, cut.at.index
        );
        JournalError::Unavailable { shard: cut.shard, reason }
    }
}
