//! Writing of a sealed file in a single sequential pass.
//!
//! The file's index comes last. Index data that does not fit in memory is *spilled*: it is written
//! between two entities, or between runs of a large entity, where readers never look, and is read
//! back when the index is written.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    io,
    ops::Deref,
};

use super::{
    event_index::writer::{IndexWriter, Output},
    footer::{
        Checkpoint, ORDER_PLACES, PAGE_BYTES, PAGE_ROWS, ROW_BYTES, ShardRow, Trailer,
        decode_order, decode_page, encode_entity, encode_order, encode_order_top, encode_shards,
    },
    index::{BatchLocation, EntityIndex, Run, SegmentIndex},
    packed::{Packer, Packing},
    request_index::{self, RequestWriter},
    tier::{objects::locate, upload::Upload},
};
use crate::{
    buggify::buggify,
    disk::DiskFile,
    id::{EntityId, Position, Seq, ShardId, Term, is_framework_kind},
    log::format::{
        bloom::{self, FILTER_BYTES, page_of},
        frame::{HEADER_BYTES, Header, Kind, claimed, stamp, verify},
        label::Outline,
        layout::{Encoding, FileHeader, SYNC_BYTES},
    },
};

/// Size of the write buffer.
const BUFFER_BYTES: usize = 1 << 20;
/// Maximum size of a run, which is read in one piece.
const RUN_BYTES: u32 = 64 << 10;
/// Maximum number of batches and entities indexed in memory, at up to 24 bytes each.
const MAX_ROWS_IN_MEMORY: usize = 1 << 18;

/// A shard's metadata in the file, in addition to its batches.
#[derive(Debug, Clone, Default)]
pub(crate) struct ShardMark {
    pub last: Position,
    pub epoch: Term,
    pub term: Term,
    pub checkpoint: Option<Checkpoint>,
}

/// A sealed file under construction.
pub(crate) struct Builder<F> {
    file: F,
    packer: Option<Packer>,
    /// The streams of a [tiered](super::tier) file.
    upload: Option<Upload>,
    salt: u64,
    buffer: Vec<u8>,
    /// File offset of the buffer's first byte.
    flushed: u64,
    synced: u64,
    current: EntityIndex,
    rows: Vec<(u64, u64)>,
    deletions: u64,
    /// Each shard's batches. Only the shard part of [`SegmentIndex`] is used.
    order: SegmentIndex,
    /// Number of batches that `order` holds in memory.
    places: usize,
    /// Limit on the sum of `places` and the length of `rows`.
    max_rows: usize,
    /// Spilled data: the offsets of complete directory pages, and each shard's batches.
    pages: Vec<u64>,
    spilled: BTreeMap<ShardId, Vec<SortedRun>>,
    event_index: IndexWriter,
    requests: RequestWriter,
}

/// A sorted run of a shard's batches, in commit order.
struct SortedRun {
    /// The batches that are in memory.
    places: std::vec::IntoIter<BatchLocation>,
    /// Start and end offsets of the frames that hold the remaining batches.
    at: u64,
    end: u64,
}

impl<F: Deref<Target = dyn DiskFile>> Builder<F> {
    /// Starts a file that is stored as `packing` says, and is tiered if there is an `upload`.
    pub(crate) fn packed(
        file: F,
        header: FileHeader,
        packing: &Packing,
        upload: Option<Upload>,
    ) -> io::Result<Self> {
        Ok(Self { packer: Packer::new(header, packing)?, upload, ..Self::new(file, header) })
    }

    pub(crate) fn encoding(&self) -> Encoding {
        self.packer.as_ref().map_or(Encoding::Plain, Packer::encoding)
    }

    pub(crate) fn new(file: F, header: FileHeader) -> Self {
        Self {
            file,
            packer: None,
            upload: None,
            salt: header.salt,
            buffer: header.to_bytes().to_vec(),
            flushed: 0,
            synced: 0,
            current: EntityIndex::default(),
            rows: Vec::new(),
            deletions: 0,
            order: SegmentIndex::default(),
            places: 0,
            max_rows: MAX_ROWS_IN_MEMORY,
            pages: Vec::new(),
            spilled: BTreeMap::new(),
            event_index: IndexWriter::default(),
            requests: RequestWriter::default(),
        }
    }

    fn at(&self) -> u64 {
        self.flushed + self.buffer.len() as u64
    }

    /// Returns the offset of the next frame of [`push_listing`](Self::push_listing).
    fn listing_at(&self) -> u64 {
        self.upload.as_ref().map_or(self.at(), Upload::index_end)
    }

    /// Adds a batch of the current entity. `frame` includes its old header, and `seqs` is its first
    /// and last sequence number.
    pub(crate) fn batch(
        &mut self,
        header: Header,
        frame: &[u8],
        seqs: (u64, u64),
    ) -> io::Result<()> {
        // A single entity may have more batches than fit in memory.
        self.spill_if_full()?;
        let header = Header { flush: 0, ..header };
        let offset = match self.upload.as_mut().filter(|_| !stays_local(&frame[HEADER_BYTES..])) {
            Some(upload) => {
                let number = self.order.shards.get(&header.shard).map_or(0, |it| it.places.len());
                upload.batch(header, frame, number)?
            }
            None => self.push(header, frame)?,
        };
        let place = BatchLocation {
            position: header.position,
            records: (seqs.1 - seqs.0 + 1) as u32,
            offset,
            len: frame.len() as u32,
        };
        self.order.events += u64::from(place.records);
        self.order.shard(header.shard, header.term, place.last()).places.push(place);
        self.places += 1;
        self.event_index.add(header.shard, place.last(), &frame[HEADER_BYTES..]);
        self.requests.add(&frame[HEADER_BYTES..], seqs.1);
        match self.current.runs.last_mut() {
            // A spill ends the current run.
            Some(run)
                if run.offset + u64::from(run.len) == offset
                    && run.len + place.len <= RUN_BYTES =>
            {
                run.last_seq = seqs.1;
                run.len += place.len;
            }
            _ => self.current.runs.push(Run {
                first_seq: seqs.0,
                last_seq: seqs.1,
                offset,
                len: place.len,
            }),
        }
        Ok(())
    }

    /// Ends the current entity, whose batches have already been added. Entities must be added in
    /// order of hash and id.
    pub(crate) fn entity(
        &mut self,
        entity: &EntityId,
        last_seq: Seq,
        deleted_to: Option<Seq>,
    ) -> io::Result<()> {
        let mut index = std::mem::take(&mut self.current);
        (index.last_seq, index.deleted_to) = (last_seq, deleted_to);
        self.deletions += u64::from(deleted_to.is_some());
        let offset = self.push_index(Kind::Entity, &encode_entity(entity, &index))?;
        self.rows.push((entity.hash64(), offset));
        self.requests.end_entity(entity.hash64());
        self.spill_if_full()
    }

    /// Spills the index if it has reached its memory limit.
    fn spill_if_full(&mut self) -> io::Result<()> {
        if self.upload.as_ref().is_some_and(Upload::is_stripe_full) {
            self.end_stripe()?;
        }
        let forced = buggify("index_put_aside");
        if forced || self.places + self.rows.len() >= self.max_rows {
            self.spill()?;
        }
        if forced || self.event_index.is_full() {
            let mut index = std::mem::take(&mut self.event_index);
            index.spill(self)?;
            self.event_index = index;
        }
        if self.requests.is_full() {
            let mut requests = std::mem::take(&mut self.requests);
            requests.write_table(self)?;
            self.requests = requests;
        }
        Ok(())
    }

    /// Writes the second copies of a tiered file's batches, and has the commit order refer to them.
    fn end_stripe(&mut self) -> io::Result<()> {
        let Some(upload) = &mut self.upload else { return Ok(()) };
        upload.end_stripe(|shard, number, offset| {
            if let Some(index) = self.order.shards.get_mut(&shard) {
                index.places[number].offset = offset;
            }
        })
    }

    /// Spills the in-memory index. If this happens within an entity, its next batch starts a new
    /// run.
    fn spill(&mut self) -> io::Result<()> {
        self.end_stripe()?;
        self.places = 0;
        let mut shards = std::mem::take(&mut self.order.shards);
        for (shard, index) in &mut shards {
            let mut places = std::mem::take(&mut index.places);
            if places.is_empty() {
                continue;
            }
            places.sort_unstable_by_key(|place| place.position);
            let at = self.listing_at();
            for part in places.chunks(ORDER_PLACES) {
                self.push_listing(Kind::Order, &encode_order(part))?;
            }
            let sorted_run =
                SortedRun { places: Vec::new().into_iter(), at, end: self.listing_at() };
            self.spilled.entry(*shard).or_default().push(sorted_run);
        }
        self.order.shards = shards;
        let rest = self.rows.split_off(self.rows.len() / PAGE_ROWS * PAGE_ROWS);
        let whole = std::mem::replace(&mut self.rows, rest);
        for page in whole.chunks(PAGE_ROWS) {
            self.pages.push(self.at());
            self.page(page)?;
        }
        Ok(())
    }

    /// Reads back a frame that is already in the file: spilled data or a directory page.
    fn read_back(&self, at: u64) -> io::Result<Vec<u8>> {
        let read = |frame: &mut [u8]| match (self.upload.as_ref().zip(locate(at)), &self.packer) {
            (Some((upload, (_, offset))), _) => upload.read_index(offset, frame),
            (None, Some(packer)) => packer.read(&*self.file, at, frame),
            (None, None) => self.file.read_exact_at(at, frame),
        };
        let mut frame = vec![0; HEADER_BYTES];
        read(&mut frame)?;
        let len = claimed(&frame).map_or(HEADER_BYTES, |header| header.frame_bytes());
        frame.resize(len, 0);
        read(&mut frame)?;
        if verify(&frame, self.salt, at).is_none() {
            let what = "the index failed verification";
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        Ok(frame)
    }

    /// Writes the index and flushes the buffer. The caller must sync the file.
    pub(crate) fn finish(mut self, marks: &BTreeMap<ShardId, ShardMark>) -> io::Result<()> {
        let mut trailer = Trailer {
            entities_end: self.at(),
            entities: (self.pages.len() * PAGE_ROWS + self.rows.len()) as u64,
            events: self.order.events,
            deletions: self.deletions,
            ..Trailer::default()
        };
        self.push_index(Kind::End, &[0; HEADER_BYTES])?;
        self.end_stripe()?;
        if !self.spilled.is_empty() || !self.pages.is_empty() {
            // Flush, because the spilled data is about to be read back.
            self.flush()?;
        }
        let shards = self.shards(marks)?;
        trailer.directory = self.at();
        for at in std::mem::take(&mut self.pages) {
            trailer.pages += 1;
            self.push_index(Kind::Directory, &self.read_back(at)?)?;
        }
        let rows = std::mem::take(&mut self.rows);
        for page in rows.chunks(PAGE_ROWS) {
            trailer.pages += 1;
            self.page(page)?;
        }
        // A one-page directory is as fast to read as a filter.
        if trailer.pages > 1 || buggify("filter_of_few") {
            trailer.filter = self.filter(trailer.directory, trailer.pages)?;
        }
        let mut roots = Vec::from_iter(std::mem::take(&mut self.event_index).finish(&mut self)?);
        if !roots.is_empty() {
            roots.push(std::mem::take(&mut self.requests).finish(&mut self)?);
        }
        if let Some(upload) = self.upload.take() {
            trailer.entities_end = self.push_index(Kind::End, &upload.finish()?.encode())?;
        }
        trailer.shards = self.push_index(Kind::Shards, &encode_shards(&shards))?;
        for root in roots {
            self.push_index(Kind::Directory, &root)?;
        }
        self.push_index(Kind::Trailer, &trailer.encode())?;
        self.flush()?;
        self.packer.take().map_or(Ok(()), |packer| packer.finish(&*self.file))
    }

    fn shards(&mut self, marks: &BTreeMap<ShardId, ShardMark>) -> io::Result<Vec<ShardRow>> {
        for (shard, mark) in marks {
            self.order.shard(*shard, mark.epoch, mark.last);
        }
        let mut rows = Vec::new();
        for (shard, mut index) in std::mem::take(&mut self.order.shards) {
            index.places.sort_unstable_by_key(|place| place.position);
            let mut sorted_runs = self.spilled.remove(&shard).unwrap_or_default();
            sorted_runs.push(SortedRun { places: index.places.into_iter(), at: 0, end: 0 });
            rows.push(ShardRow {
                shard,
                last: index.last,
                epoch: index.epoch,
                term: marks.get(&shard).map_or(index.term, |mark| mark.term),
                checkpoint: marks.get(&shard).and_then(|mark| mark.checkpoint.clone()),
                ..self.order(sorted_runs)?
            });
        }
        Ok(rows)
    }

    /// Merges the sorted runs and writes them as a shard's commit order. Returns a row with only
    /// the fields that describe that order.
    fn order(&mut self, mut sorted_runs: Vec<SortedRun>) -> io::Result<ShardRow> {
        let mut row = ShardRow::default();
        let (mut parts, mut part) = (Vec::new(), Vec::new());
        // A heap of each run's next batch, because a large shard has hundreds of runs.
        let mut fronts: BinaryHeap<Reverse<(Position, usize)>> = BinaryHeap::new();
        for (n, sorted_run) in sorted_runs.iter_mut().enumerate() {
            fronts.extend(self.front(sorted_run)?.map(|front| Reverse((front, n))));
        }
        while let Some(Reverse((_, n))) = fronts.pop() {
            let Some(place) = sorted_runs[n].places.next() else { continue };
            fronts.extend(self.front(&mut sorted_runs[n])?.map(|front| Reverse((front, n))));
            if row.events == 0 {
                row.first = place.position;
            }
            row.last_batch = place.last();
            row.events += u64::from(place.records);
            part.push(place);
            if part.len() == ORDER_PLACES || fronts.is_empty() {
                parts.push((row.last_batch, self.push_listing(Kind::Order, &encode_order(&part))?));
                part.clear();
            }
        }
        if !parts.is_empty() {
            row.top = self.push_index(Kind::OrderTop, &encode_order_top(&parts))?;
        }
        Ok(row)
    }

    /// Returns the position of a sorted run's next batch.
    fn front(&self, sorted_run: &mut SortedRun) -> io::Result<Option<Position>> {
        if sorted_run.places.as_slice().is_empty() && sorted_run.at < sorted_run.end {
            let frame = self.read_back(sorted_run.at)?;
            let places = decode_order(&frame[HEADER_BYTES..]);
            sorted_run.places = places.ok_or(io::ErrorKind::InvalidData)?.into_iter();
            sorted_run.at += frame.len() as u64;
        }
        Ok(sorted_run.places.as_slice().first().map(|place| place.position))
    }

    fn page(&mut self, rows: &[(u64, u64)]) -> io::Result<()> {
        let mut frame = Vec::with_capacity(HEADER_BYTES + PAGE_ROWS * ROW_BYTES);
        frame.resize(HEADER_BYTES, 0);
        for (hash, offset) in rows {
            frame.extend_from_slice(&hash.to_le_bytes());
            frame.extend_from_slice(&offset.to_le_bytes());
        }
        frame.resize(HEADER_BYTES + PAGE_ROWS * ROW_BYTES, 0);
        self.push_index(Kind::Directory, &frame).map(drop)
    }

    /// Writes the Bloom filter and returns its offset. Reads the directory back, because it may not
    /// all be in memory.
    fn filter(&mut self, directory: u64, pages: u64) -> io::Result<u64> {
        self.flush()?;
        let start = self.at();
        let mut complete = 0;
        let mut page = [0_u8; FILTER_BYTES];
        for n in 0..pages {
            let frame = self.read_back(directory + n * PAGE_BYTES as u64)?;
            let rows = decode_page(&frame[HEADER_BYTES..]).ok_or(io::ErrorKind::InvalidData)?;
            for (hash, _) in rows {
                // Hashes are sorted, so all pages before this hash's page are complete.
                while complete < page_of(hash, pages) {
                    self.push_index(Kind::Directory, &page)?;
                    page.fill(0);
                    complete += 1;
                }
                bloom::add(&mut page[HEADER_BYTES..], hash);
            }
        }
        for _ in complete..pages {
            self.push_index(Kind::Directory, &page)?;
            page.fill(0);
        }
        Ok(start)
    }

    /// Appends a frame other than a batch, and returns its offset.
    fn push_index(&mut self, kind: Kind, frame: &[u8]) -> io::Result<u64> {
        self.push(Header::new(kind, frame.len() - HEADER_BYTES), frame)
    }

    /// Like [`push_index`](Self::push_index), for a frame that lists batches. It moves with them.
    fn push_listing(&mut self, kind: Kind, frame: &[u8]) -> io::Result<u64> {
        match &mut self.upload {
            Some(upload) => upload.index(Header::new(kind, frame.len() - HEADER_BYTES), frame),
            None => self.push_index(kind, frame),
        }
    }

    /// Appends a frame, stamped for its new offset, and returns that.
    fn push(&mut self, header: Header, frame: &[u8]) -> io::Result<u64> {
        let offset = self.at();
        let start = self.buffer.len();
        self.buffer.extend_from_slice(frame);
        stamp(&mut self.buffer[start..], self.salt, offset, header);
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(offset)
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.packer {
            Some(packer) => packer.append(&*self.file, &self.buffer)?,
            None => self.file.write_at(self.flushed, &self.buffer)?,
        }
        self.flushed += self.buffer.len() as u64;
        self.buffer.clear();
        if self.flushed - self.synced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.synced = self.flushed;
        }
        Ok(())
    }
}

/// Returns whether a batch belongs to one of the framework's own entities, which a node needs to
/// start and to serve any command.
fn stays_local(payload: &[u8]) -> bool {
    Outline::read(payload).is_some_and(|batch| is_framework_kind(batch.kind))
}

impl<F: Deref<Target = dyn DiskFile>> Output for Builder<F> {
    fn append(&mut self, frame: &[u8]) -> io::Result<u64> {
        self.push_listing(Kind::Directory, frame)
    }

    fn read(&mut self, offset: u64) -> io::Result<Vec<u8>> {
        if offset >= self.flushed {
            self.flush()?;
        }
        self.read_back(offset)
    }
}

impl<F: Deref<Target = dyn DiskFile>> request_index::Output for Builder<F> {
    fn bucket(&mut self, frame: &[u8]) -> io::Result<u64> {
        self.push_listing(Kind::Directory, frame)
    }

    fn filter_page(&mut self, frame: &[u8]) -> io::Result<u64> {
        self.push_index(Kind::Directory, frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{
        segment::{read_mode::ReadMode, sealed::Sealed},
        tests::sealed_file::{self, empty_batch, entities},
    };

    const SHARD: ShardId = ShardId(3);

    /// Builds a file with one batch per entity, indexing at most `max_rows` rows in memory.
    fn build(entities: &[EntityId], max_rows: usize) -> Sealed {
        sealed_file::build(1, |builder| {
            builder.max_rows = max_rows;
            for (n, entity) in (0..).zip(entities) {
                // Use each position once, in scrambled order.
                let header = empty_batch(SHARD, 1 + n * 7919 % 2000);
                builder.batch(header, &[0; HEADER_BYTES], (1, 1)).expect("written");
                builder.entity(entity, Seq(1), None).expect("written");
            }
        })
    }

    fn order(sealed: &Sealed) -> Vec<u64> {
        let (mut after, mut found) = (Position::ZERO, Vec::new());
        loop {
            let part = sealed.order(SHARD, after).expect("readable");
            let Some(last) = part.last() else { return found };
            after = last.last();
            found.extend(part.iter().map(|place| place.position.index()));
        }
    }

    #[test]
    fn spilled_index_matches_in_memory_index() {
        let entities = entities(0..2000);
        let (small, whole) = (build(&entities, 300), build(&entities, MAX_ROWS_IN_MEMORY));
        assert!(small.len > whole.len, "the index was spilled");
        assert_eq!(order(&whole), (1..=2000).collect::<Vec<_>>());
        assert_eq!(order(&small), order(&whole));
        assert_eq!(small.trailer.entities, 2000);
        for entity in &entities {
            let known = small.entity(entity, ReadMode::Blocking).expect("readable");
            assert_eq!(known.map(|known| known.last_seq), Some(Seq(1)), "{entity}");
        }
    }

    /// Files from earlier releases have no filter, and a damaged filter must not hide entities.
    #[test]
    fn lookup_falls_back_to_directory_without_filter() {
        let (there, others) = (entities(0..2000), entities(2000..4000));
        let [whole, mut old, damaged] = [(); 3].map(|()| build(&there, MAX_ROWS_IN_MEMORY));
        old.trailer.filter = 0;
        let Trailer { filter, pages, .. } = damaged.trailer;
        assert!(filter > 0, "the file has a filter");
        let corrupted = vec![0xff; pages as usize * FILTER_BYTES];
        damaged.file.write_at(filter, &corrupted).expect("written");
        for file in [whole, old, damaged] {
            let knows = |entity: &EntityId| {
                file.entity(entity, ReadMode::Blocking).expect("readable").is_some()
            };
            assert!(there.iter().all(knows));
            assert!(!others.iter().any(knows));
        }
    }

    #[test]
    fn index_is_spilled_within_large_entity() {
        let entities = entities(0..1);
        let sealed = sealed_file::build(1, |builder| {
            builder.max_rows = 300;
            for n in 1..=2000 {
                builder.batch(empty_batch(SHARD, n), &[0; HEADER_BYTES], (n, n)).expect("written");
                assert!(builder.places <= 300, "{} batches are in memory", builder.places);
            }
            builder.entity(&entities[0], Seq(2000), None).expect("written");
        });
        assert_eq!(order(&sealed), (1..=2000).collect::<Vec<_>>());

        let known = sealed.entity(&entities[0], ReadMode::Blocking).expect("readable");
        let mut found = Vec::new();
        for run in known.expect("the entity exists").runs {
            let mut bytes = vec![0; run.len as usize];
            sealed.file.read_exact_at(run.offset, &mut bytes).expect("readable");
            for at in (0..bytes.len()).step_by(HEADER_BYTES) {
                let frame = verify(&bytes[at..], 5, run.offset + at as u64);
                let (header, _) = frame.expect("a frame");
                assert_eq!(header.kind, Kind::Batch);
                found.push(header.position.index());
            }
        }
        assert_eq!(found, (1..=2000).collect::<Vec<_>>());
    }
}
