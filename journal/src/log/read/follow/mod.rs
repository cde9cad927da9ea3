//! Filtered reads of a shard's records through the [event
//! index](crate::log::segment::event_index).
//!
//! The index only selects the batches to read. Every record is then checked against the filter, and
//! against deletions and erasures, as in a tail.

mod lookup;
mod plan;
mod sealed;

use std::sync::Arc;

use bytes::Bytes;

use self::lookup::{Lookup, Window, last_of};
use super::{
    deleted::DeletedFilter,
    replay::{Extent, read_frames},
};
use crate::{
    error::JournalError,
    follow::{Backlog, Filter, Page},
    id::{Position, ShardId, Timestamp},
    log::{
        format::{
            codec::Decoder,
            frame::{Header, Kind},
            label::Outline,
        },
        segment::{
            file_set::{FileSet, Files, Source},
            index::BatchLocation,
            read_mode::{ReadMiss, ReadMode},
        },
    },
    record::EventRecord,
};

/// The work after which a page ends, measured in bytes read.
const PAGE_WORK: u64 = 256 << 10;
/// The same for a reader's first page. It doubles with each full page, so that a consumer that
/// stalls early has caused little work.
const FIRST_PAGE_WORK: u64 = 4 << 10;
/// The most work that is done on a thread that must not block.
const INLINE_WORK: u64 = 64 << 10;
/// The work that one lookup in the index counts for.
const LOOKUP_WORK: u64 = 1 << 10;
/// A backlog reads one page, and up to this many in search of its first record.
const BACKLOG_PAGES: usize = 16;

/// A reader of a shard's matching records in commit order.
pub(crate) struct Follow {
    files: Arc<Files>,
    shard: ShardId,
    filter: Filter,
    lookup: Lookup,
    /// All matches up to this position have been read.
    after: Position,
    page_work: u64,
    /// The unread batches of the last lookup.
    window: Option<Window>,
    decoder: Decoder,
    deleted: DeletedFilter,
}

impl Follow {
    pub(crate) fn new(files: Arc<Files>, shard: ShardId, filter: Filter, after: Position) -> Self {
        let lookup = Lookup::new(shard, &filter);
        let deleted = DeletedFilter::new(shard);
        let decoder = Decoder::new(None);
        Self {
            files,
            shard,
            filter,
            lookup,
            after,
            page_work: FIRST_PAGE_WORK,
            window: None,
            decoder,
            deleted,
        }
    }

    /// Returns whether maintenance has been given a file to index since the last call.
    pub(crate) fn take_rewrite_request(&mut self) -> bool {
        std::mem::take(&mut self.lookup.requested_rewrite)
    }

    /// Returns the next page, or `None` if everything up to `end` has been returned. `end` must be
    /// the end of an applied entry.
    pub(crate) fn next(
        &mut self,
        end: Position,
        access: ReadMode,
    ) -> Result<Option<Page>, ReadMiss> {
        let set = self.files.now();
        let (start, end) = (self.after, self.readable(&set, end));
        let most = if access == ReadMode::Cached { INLINE_WORK } else { PAGE_WORK };
        let mut work = self.page_work.min(most);
        let mut records = Vec::new();
        while work > 0 && self.after < end {
            match self.step(&set, (end, access), &mut work) {
                Ok(found) => records.extend(found),
                Err(miss) if self.after == start => return Err(miss),
                // Return what was read. The next call repeats the step.
                Err(_) => break,
            }
        }
        self.page_work = PAGE_WORK.min(self.page_work << u8::from(work == 0));
        Ok((self.after > start).then_some(Page { records, through: self.after }))
    }

    /// Limits `end` to the data in `set`, from which the shard may have been dropped since `end`
    /// was read. A page must not claim to cover those records.
    fn readable(&self, set: &FileSet, end: Position) -> Position {
        if set.checkpoint(self.shard).is_none_or(|(_, row)| !row.drops()) {
            return end;
        }
        let last =
            set.of(self.shard).iter().rev().find_map(|source| last_of(set, source, self.shard));
        end.min(last.map_or(Position::ZERO, |last| Position::after_entry(last.index())))
    }

    /// Reads some batches and deducts them from `work`. Advances only if it succeeds.
    fn step(
        &mut self,
        set: &FileSet,
        (end, access): (Position, ReadMode),
        work: &mut u64,
    ) -> Result<Vec<EventRecord>, ReadMiss> {
        let window = match self.window.take() {
            Some(window) => Some(window),
            None => {
                *work = work.saturating_sub(LOOKUP_WORK);
                self.lookup.window(set, (self.after, end), access)?
            }
        };
        let Some(mut window) = window else {
            self.after = end;
            return Ok(Vec::new());
        };
        let (mut count, mut bytes) = (0, 0);
        while let Some(place) = window.places.get(count).filter(|_| count == 0 || bytes < *work) {
            (count, bytes) = (count + 1, bytes + u64::from(place.len));
        }
        let is_last = count == window.places.len();
        let is_inline = is_last && bytes <= INLINE_WORK && is_newest(set, &window.source);
        let places = &window.places.make_contiguous()[..count];
        let read = match access {
            _ if places.is_empty() => Ok(Vec::new()),
            // Older files and long reads are left to a thread that may block.
            ReadMode::Cached if !is_inline => Err(ReadMiss::WouldBlock),
            _ => self.read(set, &window.source, places, access),
        };
        if read.is_ok() {
            *work = work.saturating_sub(bytes);
            let last = window.places.drain(..count).next_back().filter(|_| !is_last);
            self.after = self.after.max(last.map_or(window.through, |place| place.last()));
        }
        // Keep no file open while there is nothing to read from it.
        self.window = Some(window).filter(|window| !window.places.is_empty());
        read
    }

    fn read(
        &mut self,
        set: &FileSet,
        source: &Source,
        places: &[BatchLocation],
        access: ReadMode,
    ) -> Result<Vec<EventRecord>, ReadMiss> {
        let extents: Vec<_> = places.iter().copied().map(Extent::from).collect();
        let mut records = Vec::new();
        let mut expected = places.iter();
        read_frames(source, &extents, access, |header, frame| {
            expected
                .next()
                .filter(|it| header.kind == Kind::Batch && it.position == header.position)?;
            decode(&mut self.decoder, &self.filter, (header, frame), &mut records)
        })?;
        records.retain(|record| record.position > self.after && self.filter.matches(record));
        records.retain(|record| set.owns(self.shard, &record.entity));
        if !records.is_empty() {
            self.deleted.apply(set, source, &mut records)?;
            let erased = set.erased(self.shard, access)?;
            records.retain(|record| erased.entry(&record.entity).is_none());
        }
        Ok(records)
    }

    /// Returns an upper bound on the number of unread matches up to `end`, from the index alone.
    pub(crate) fn bound(&mut self, end: Position) -> Result<u64, JournalError> {
        self.lookup.count(&self.files.now(), (self.after, end))
    }

    /// Counts the matches up to `end`: the first ones by reading them, and the rest from the index.
    /// Call this on a thread that may block.
    pub(crate) fn backlog(&mut self, end: Position) -> Result<Backlog, JournalError> {
        let mut backlog = Backlog::default();
        self.page_work = PAGE_WORK;
        for _ in 0..BACKLOG_PAGES {
            let page = self.next(end, ReadMode::Blocking).map_err(ReadMiss::into_error)?;
            let Some(Page { records, .. }) = page else { return Ok(backlog) };
            if let Some(first) = records.first() {
                backlog = Backlog { events: records.len() as u64, oldest: Some(first.timestamp) };
                break;
            }
        }
        let rest = self.bound(end)?;
        backlog.events = backlog.events.saturating_add(rest);
        if backlog.oldest.is_none() && rest > 0 {
            backlog.oldest = self.next_timestamp(end).map_err(ReadMiss::into_error)?;
        }
        Ok(backlog)
    }

    /// Returns the timestamp of the next batch that the index selects, whether or not it matches.
    fn next_timestamp(&mut self, end: Position) -> Result<Option<Timestamp>, ReadMiss> {
        let set = self.files.now();
        let mut time = None;
        while let Some(window) = self.lookup.window(&set, (self.after, end), ReadMode::Blocking)? {
            if let Some(&place) = window.places.front() {
                read_frames(&window.source, &[place.into()], ReadMode::Blocking, |_, frame| {
                    time = Some(Timestamp(Outline::read(frame)?.timestamp));
                    Some(())
                })?;
                break;
            }
            self.after = window.through;
        }
        Ok(time)
    }
}

/// Returns whether `source` is the segment being written, so that any deletion of its events is
/// known in memory.
fn is_newest(set: &FileSet, source: &Source) -> bool {
    match (set.sources().last(), source) {
        (Some(Source::Live(newest)), Source::Live(live)) => Arc::ptr_eq(newest, live),
        _ => false,
    }
}

/// Decodes the events of a batch, except those that cannot match because of their tags.
fn decode(
    decoder: &mut Decoder,
    filter: &Filter,
    (header, frame): (&Header, &Bytes),
    out: &mut Vec<EventRecord>,
) -> Option<()> {
    if filter.tags.is_empty() {
        return decoder.batch(header, frame, |_| true, out);
    }
    let is_among = |texts: &[String], text: &[u8]| texts.iter().any(|it| it.as_bytes() == text);
    let mut outline = Outline::read(frame)?;
    let wanted = |_| {
        let mut is_tagged = false;
        let name = outline.next_event(|tag| is_tagged |= is_among(&filter.tags, tag));
        // The decoder reports a malformed event.
        is_tagged || name.is_none_or(|name| is_among(&filter.always, name))
    };
    decoder.batch(header, frame, wanted, out)
}
