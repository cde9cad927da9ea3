//! Reading of records in bounded chunks: an entity's events in order, and a shard's records in
//! commit order.

use std::{collections::VecDeque, sync::Arc};

use bytes::{Buf, Bytes, BytesMut};

use super::deleted::DeletedFilter;
use crate::{
    disk::DiskFile,
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId},
    journal::{Head, ReplayRange},
    log::{
        format::{
            codec::Decoder,
            frame::{HEADER_BYTES, Header, Kind},
            framing::Framing,
        },
        segment::{
            file_set::{FileSet, Files, Source},
            index::{BatchLocation, Run},
            read_mode::{ReadMiss, ReadMode},
        },
    },
    record::EventRecord,
};

/// Approximate size of the frames that make up one chunk.
const CHUNK_BYTES: u64 = 256 << 10;
/// Frames that are separated by at most this many bytes are read together.
const GAP_BYTES: u64 = 4096;
/// Number of runs or batches per lookup in a segment's index.
const LOOKUP_BATCH: usize = 1024;

/// A byte range of complete frames in a file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Extent {
    pub offset: u64,
    pub len: u64,
}

impl From<Run> for Extent {
    fn from(run: Run) -> Self {
        Extent { offset: run.offset, len: run.len.into() }
    }
}

impl From<BatchLocation> for Extent {
    fn from(place: BatchLocation) -> Self {
        Extent { offset: place.offset, len: place.len.into() }
    }
}

/// Reads the extents, coalescing nearby ones into large reads, and passes each frame to `each`.
pub(crate) fn read_frames(
    source: &Source,
    extents: &[Extent],
    access: ReadMode,
    mut each: impl FnMut(&Header, &Bytes) -> Option<()>,
) -> Result<(), ReadMiss> {
    let (path, file, framing): (_, &Arc<dyn DiskFile>, _) = match source {
        Source::Live(live) => (&live.path, &live.file, live.framing()),
        Source::Sealed(sealed) => (&sealed.path, &sealed.file, Framing::plain(sealed.header.salt)),
    };
    let mut rest = extents;
    while let Some(first) = rest.first() {
        let (count, end) = coalesce(rest);
        let len = match source {
            Source::Live(live) => live.capacity,
            Source::Sealed(sealed) => sealed.end_of(first.offset),
        };
        if end > len {
            let what = "the file ends before the indexed data";
            return Err(JournalError::corrupt(path, first.offset, what).into());
        }
        let mut buffer = BytesMut::zeroed((end - first.offset) as usize);
        access.read(path, &**file, first.offset, &mut buffer)?;
        for extent in &rest[..count] {
            let mut at = extent.offset;
            while at < extent.offset + extent.len {
                // The buffer holds the bytes from the end of the previous frame on.
                let gap = buffer.len().checked_sub((end - at) as usize);
                let opened = gap.and_then(|gap| {
                    buffer.advance(gap);
                    framing.open(&mut buffer, at)
                });
                let (header, stored) = opened.ok_or_else(|| {
                    JournalError::corrupt(path, at, "a frame failed verification")
                })?;
                buffer.advance(HEADER_BYTES);
                each(&header, &buffer.split_to(header.len as usize).freeze())
                    .ok_or_else(|| JournalError::corrupt(path, at, "a frame is malformed"))?;
                at += stored as u64;
            }
        }
        rest = &rest[count..];
    }
    Ok(())
}

/// Returns how many extents to coalesce into one read, and the end offset of that read.
fn coalesce(extents: &[Extent]) -> (usize, u64) {
    let start = extents[0].offset;
    let mut end = start.saturating_add(extents[0].len);
    let mut count = 1;
    for next in &extents[1..] {
        let next_end = next.offset.saturating_add(next.len);
        if next.offset < end || next.offset - end > GAP_BYTES || next_end - start > 2 * CHUNK_BYTES
        {
            break;
        }
        end = next_end;
        count += 1;
    }
    (count, end)
}

/// Takes items from the front until they add up to one chunk.
pub(crate) fn take_chunk(items: &mut VecDeque<impl Into<Extent>>) -> Vec<Extent> {
    let mut taken = Vec::new();
    let mut bytes = 0;
    while bytes < CHUNK_BYTES
        && let Some(item) = items.pop_front()
    {
        let extent: Extent = item.into();
        bytes += extent.len;
        taken.push(extent);
    }
    taken
}

/// A reader of an entity's events, oldest first.
pub(crate) struct Replay {
    files: Arc<Files>,
    entity: EntityId,
    range: ReplayRange,
    /// `None` until the first chunk is requested.
    sources: Option<VecDeque<(Source, Vec<Run>)>>,
    /// The unread runs of the first source.
    runs: VecDeque<Run>,
    decoder: Decoder,
}

impl Replay {
    pub(crate) fn new(files: Arc<Files>, entity: EntityId, range: ReplayRange) -> Self {
        let decoder = Decoder::new(Some(entity.clone()));
        Self { files, entity, range, sources: None, runs: VecDeque::new(), decoder }
    }

    /// Returns the next events if that is possible without blocking. The result is empty at the
    /// end.
    pub(crate) fn next_cached(&mut self) -> Result<Vec<EventRecord>, ReadMiss> {
        self.begin(ReadMode::Cached)?;
        // Roll back any progress if the read turns out to block.
        let before = (self.range, self.sources.clone(), self.runs.clone());
        let read = self.next_by(ReadMode::Cached);
        if matches!(read, Err(ReadMiss::WouldBlock)) {
            (self.range, self.sources, self.runs) = before;
        }
        read
    }

    /// Returns the next events. The result is empty at the end.
    pub(crate) fn next(&mut self) -> Result<Vec<EventRecord>, JournalError> {
        self.next_with(ReadMode::Blocking).map_err(ReadMiss::into_error)
    }

    /// Returns the next events, as `access` allows. After a miss, the replay cannot continue.
    pub(crate) fn next_with(&mut self, access: ReadMode) -> Result<Vec<EventRecord>, ReadMiss> {
        self.begin(access)?;
        self.next_by(access)
    }

    /// Finds the files that hold the events, on the first call only.
    fn begin(&mut self, access: ReadMode) -> Result<(), ReadMiss> {
        if self.sources.is_none() {
            let from = self.range.from;
            let (head, sources) = self.files.now().find(&self.entity, from, access)?;
            self.range.from = self.range.from.max(head.deleted_to.next());
            self.range.to =
                if head == Head::ERASED { Seq::ZERO } else { self.range.to.min(head.last_seq) };
            self.sources = Some(sources.into());
        }
        Ok(())
    }

    fn next_by(&mut self, access: ReadMode) -> Result<Vec<EventRecord>, ReadMiss> {
        let mut records = Vec::new();
        let mut bytes = 0;
        // A short history is one chunk, even if it is spread over several files.
        while (records.is_empty() || bytes < CHUNK_BYTES / 4) && !self.is_done() {
            let Some(source) = self.source() else {
                return Err(self.gap("the end of the log").into());
            };
            bytes += self.read_chunk(&source, access, &mut records)?;
        }
        Ok(records)
    }

    /// Returns whether the last chunk has been returned.
    pub(crate) fn is_done(&self) -> bool {
        self.sources.is_some() && (self.range.from > self.range.to || self.range.max == 0)
    }

    /// Returns the source that holds the next event, and loads its runs.
    fn source(&mut self) -> Option<Source> {
        let sources = self.sources.get_or_insert_default();
        while let Some((source, known)) = sources.front_mut() {
            if self.runs.is_empty() {
                let from = self.range.from;
                match &source {
                    Source::Live(live) => {
                        self.runs.extend(live.runs(&self.entity, from, LOOKUP_BATCH))
                    }
                    Source::Sealed(_) => {
                        let wanted = |run: &Run| run.last_seq >= from.0;
                        self.runs.extend(std::mem::take(known).into_iter().filter(wanted));
                    }
                }
            }
            if !self.runs.is_empty() {
                return Some(source.clone());
            }
            sources.pop_front();
        }
        None
    }

    /// Reads the next runs, and returns their size.
    fn read_chunk(
        &mut self,
        source: &Source,
        access: ReadMode,
        out: &mut Vec<EventRecord>,
    ) -> Result<u64, ReadMiss> {
        let extents = take_chunk(&mut self.runs);
        let (decoder, range) = (&mut self.decoder, &mut self.range);
        let mut gap = None;
        read_frames(source, &extents, access, |header, frame| {
            let wanted = |seq: Seq| {
                if seq < range.from || seq > range.to || range.max == 0 {
                    return false;
                }
                if seq > range.from {
                    gap = gap.or(Some(seq));
                }
                range.from = seq.next();
                range.max -= 1;
                true
            };
            match header.kind {
                Kind::Batch => decoder.batch(header, frame, wanted, out),
                _ => Some(()),
            }
        })?;
        match gap {
            Some(seq) => Err(self.gap(&format!("event {seq}")).into()),
            None => Ok(extents.iter().map(|extent| extent.len).sum()),
        }
    }

    fn gap(&self, found: &str) -> JournalError {
        let what = format!("events of {} are missing before {found}", self.entity);
        JournalError::corrupt("the log", 0, what)
    }
}

/// Returns some of a file's batches that may have records of a shard after `after`, in order.
pub(super) fn places_after(
    set: &FileSet,
    source: &Source,
    shard: ShardId,
    after: Position,
) -> Result<VecDeque<BatchLocation>, JournalError> {
    let Some(label) = set.label(shard, source).filter(|label| after < label.through) else {
        return Ok(VecDeque::new());
    };
    let mut places = match source {
        Source::Live(live) => live.order(label.shard, after, LOOKUP_BATCH),
        Source::Sealed(sealed) => sealed.order(label.shard, after)?,
    };
    places.retain(|place| place.last() > after && place.position <= label.through);
    Ok(places.into())
}

/// A reader of a shard's undeleted records in commit order.
pub(crate) struct Tail {
    files: Arc<Files>,
    shard: ShardId,
    after: Position,
    source: Option<Source>,
    places: VecDeque<BatchLocation>,
    decoder: Decoder,
    deleted: DeletedFilter,
}

impl Tail {
    pub(crate) fn new(files: Arc<Files>, shard: ShardId, after: Position) -> Self {
        let decoder = Decoder::new(None);
        let deleted = DeletedFilter::new(shard);
        Self { files, shard, after, source: None, places: VecDeque::new(), decoder, deleted }
    }

    /// Returns the next records. The result is empty once all committed records have been returned.
    pub(crate) fn next(&mut self) -> Result<Vec<EventRecord>, JournalError> {
        let mut records = Vec::new();
        while records.is_empty() {
            if self.places.is_empty() && !self.look_up()? {
                break;
            }
            let Some(source) = self.source.clone() else { break };
            let extents = take_chunk(&mut self.places);
            let decoder = &mut self.decoder;
            read_frames(&source, &extents, ReadMode::Blocking, |header, frame| {
                decoder.batch(header, frame, |_| true, &mut records)
            })
            .map_err(ReadMiss::into_error)?;
            records.retain(|record| record.position > self.after);
            let Some(last) = records.last() else {
                let at = extents.first().map_or(0, |extent| extent.offset);
                let what = "the commit order index does not match the events";
                return Err(JournalError::corrupt(source.path(), at, what));
            };
            self.after = last.position;
            let set = self.files.now();
            self.deleted.apply(&set, &source, &mut records)?;
            let erased =
                set.erased(self.shard, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
            records.retain(|it| {
                erased.entry(&it.entity).is_none() && set.owns(self.shard, &it.entity)
            });
        }
        Ok(records)
    }

    /// Finds the batches after `after` in the oldest file that has any.
    fn look_up(&mut self) -> Result<bool, JournalError> {
        // Records in a later file may have been applied after an earlier file was checked, which
        // may by then have gained records that precede them. A second pass finds those.
        match self.look_up_once()? {
            None => Ok(false),
            Some(true) => Ok(true),
            Some(false) => Ok(self.look_up_once()?.is_some()),
        }
    }

    /// Searches the files once. Returns `None` if nothing was found, and otherwise whether it was
    /// in the first file.
    fn look_up_once(&mut self) -> Result<Option<bool>, JournalError> {
        let set = self.files.now();
        for (at, source) in set.of(self.shard).iter().enumerate() {
            let places = places_after(&set, source, self.shard, self.after)?;
            if !places.is_empty() {
                self.places = places;
                self.source = Some(source.clone());
                return Ok(Some(at == 0));
            }
        }
        Ok(None)
    }
}
