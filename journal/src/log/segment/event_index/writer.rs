//! Building the event index of a sealed file.
//!
//! Batches arrive by entity, but are indexed in commit order. The writer therefore keeps a summary
//! of each, spills the summaries to the file in sorted runs when there are too many, and merges the
//! runs at the end.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    io,
    ops::Range,
};

use super::{
    stored::{
        Block, MIN_EVENTS, PageRow, Posting, encode_postings, encode_root, encode_table, rows,
        unzigzag, zigzag,
    },
    time_key,
};
use crate::{
    buggify::buggify,
    id::{Position, ShardId},
    log::format::{
        codec::put_varint,
        frame::HEADER_BYTES,
        label::{Label, Outline},
    },
};

/// Size of the summaries at which they are spilled.
const MAX_BYTES_IN_MEMORY: usize = 8 << 20;
/// Size at which a frame of spilled summaries ends. A merge keeps one frame per run in memory.
const SPILL_FRAME_BYTES: usize = 4000;
/// A block ends at this number of batches or of labels.
const BLOCK_BATCHES: usize = 1 << 15;
const BLOCK_LABELS: usize = 1 << 18;
/// Number of postings per page.
const PAGE_POSTINGS: usize = 512;

/// The file that is being written.
pub(crate) trait Output {
    /// Appends a frame that starts with space for its header, and returns its offset.
    fn append(&mut self, frame: &[u8]) -> io::Result<u64>;

    /// Reads back an appended frame, including its header.
    fn read(&mut self, offset: u64) -> io::Result<Vec<u8>>;
}

/// The indexed properties of a batch.
#[derive(Clone)]
struct Summary {
    last: Position,
    time: u64,
    /// A range of [`Run::labels`]. The last one is the key's, which all events have.
    labels: Range<u32>,
}

/// Summaries of one shard's batches.
#[derive(Default)]
struct Run {
    summaries: Vec<Summary>,
    labels: Vec<(Label, u32)>,
    /// The next summary to merge.
    next: usize,
    /// The offsets of the spilled frames that follow `summaries`.
    spilled: Range<u64>,
}

impl Run {
    fn labels_of(&self, summary: &Summary) -> &[(Label, u32)] {
        &self.labels[summary.labels.start as usize..summary.labels.end as usize]
    }

    /// Sorts the summaries and writes them to the file. Each number is relative to the same one of
    /// the previous summary in its frame.
    fn spill(mut self, out: &mut dyn Output) -> io::Result<Run> {
        self.summaries.sort_unstable_by_key(|summary| summary.last);
        let mut summaries = self.summaries.iter().peekable();
        let mut spilled = None::<Range<u64>>;
        while summaries.peek().is_some() {
            let mut frame = vec![0; HEADER_BYTES];
            let mut last = 0;
            let mut time = 0_u64;
            let mut before = &[][..];
            while frame.len() < SPILL_FRAME_BYTES
                && let Some(summary) = summaries.next()
            {
                let labels = self.labels_of(summary);
                put_varint(&mut frame, summary.last.to_u64() - last);
                put_varint(&mut frame, zigzag(summary.time.wrapping_sub(time) as i64));
                put_varint(&mut frame, labels.len() as u64);
                for (n, (label, events)) in labels.iter().enumerate() {
                    let change = label.0 ^ before.get(n).map_or(0, |it: &(Label, u32)| it.0.0);
                    put_varint(&mut frame, u64::from(change) << 1 | u64::from(*events != 1));
                    if *events != 1 {
                        put_varint(&mut frame, u64::from(*events));
                    }
                }
                (last, time, before) = (summary.last.to_u64(), summary.time, labels);
            }
            let offset = out.append(&frame)?;
            spilled = Some(spilled.map_or(offset, |it| it.start)..offset + frame.len() as u64);
        }
        Ok(Run { spilled: spilled.unwrap_or_default(), ..Run::default() })
    }

    /// Replaces the summaries with those of a spilled frame.
    fn load(&mut self, payload: &[u8]) -> Option<()> {
        let labels = &mut self.labels;
        let mut before = 0..0;
        let (mut last, mut time) = (0_u64, 0_u64);
        labels.clear();
        self.summaries = rows(payload, |reader| {
            last = last.checked_add(reader.varint()?)?;
            time = time.wrapping_add_signed(unzigzag(reader.varint()?));
            let start = labels.len() as u32;
            for _ in 0..reader.varint()? {
                let head = reader.varint()?;
                let events = if head & 1 != 0 { reader.varint()? as u32 } else { 1 };
                let base = before.next().map_or(0, |n: u32| labels[n as usize].0.0);
                labels.push((Label((head >> 1) as u32 ^ base), events));
            }
            before = start..labels.len() as u32;
            Some(Summary { last: Position::from_u64(last), time, labels: before.clone() })
        })?;
        self.next = 0;
        Some(())
    }

    /// Returns the position of the next summary, after reading it back if necessary.
    fn front(&mut self, out: &mut dyn Output) -> io::Result<Option<Position>> {
        if self.next == self.summaries.len() && !self.spilled.is_empty() {
            let frame = out.read(self.spilled.start)?;
            self.load(&frame[HEADER_BYTES..]).ok_or(io::ErrorKind::InvalidData)?;
            self.spilled.start += frame.len() as u64;
        }
        Ok(self.summaries.get(self.next).map(|summary| summary.last))
    }
}

/// The event index of a sealed file under construction.
#[derive(Default)]
pub(crate) struct IndexWriter {
    current: BTreeMap<ShardId, Run>,
    spilled: BTreeMap<ShardId, Vec<Run>>,
    /// The size of the summaries in `current`.
    bytes: usize,
    events: u64,
    /// Whether a batch is malformed, in which case the file gets no index.
    incomplete: bool,
    /// The labels of the batch being added.
    labels: Vec<(Label, u32)>,
}

impl IndexWriter {
    /// Adds a batch whose last record is at `last`.
    pub(crate) fn add(&mut self, shard: ShardId, last: Position, payload: &[u8]) {
        let read = Outline::read(payload).and_then(|outline| {
            let time = time_key(outline.timestamp);
            let events = outline.count;
            outline.labels(&mut self.labels).map(|()| (time, events))
        });
        let Some((time, events)) = read else {
            self.incomplete = true;
            return;
        };
        let run = self.current.entry(shard).or_default();
        let start = run.labels.len() as u32;
        run.labels.extend_from_slice(&self.labels);
        run.summaries.push(Summary { last, time, labels: start..run.labels.len() as u32 });
        self.bytes += size_of::<Summary>() + size_of_val(&self.labels[..]);
        self.events += u64::from(events);
    }

    /// Returns whether the summaries have reached their memory limit.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES_IN_MEMORY
    }

    /// Moves the summaries from memory to the file.
    pub(crate) fn spill(&mut self, out: &mut dyn Output) -> io::Result<()> {
        self.bytes = 0;
        for (shard, run) in std::mem::take(&mut self.current) {
            self.spilled.entry(shard).or_default().push(run.spill(out)?);
        }
        Ok(())
    }

    /// Writes the blocks. Returns the root, which the caller must append, or `None` if the file
    /// gets no index.
    pub(crate) fn finish(mut self, out: &mut dyn Output) -> io::Result<Option<Vec<u8>>> {
        if self.incomplete || self.events < MIN_EVENTS {
            return Ok(None);
        }
        for (shard, mut run) in self.current {
            run.summaries.sort_unstable_by_key(|summary| summary.last);
            self.spilled.entry(shard).or_default().push(run);
        }
        let mut blocks = Vec::new();
        for (shard, runs) in self.spilled {
            merge(shard, runs, out, &mut blocks)?;
        }
        Ok(Some(encode_root(&blocks)))
    }
}

/// Merges a shard's runs and writes them as blocks.
fn merge(
    shard: ShardId,
    mut runs: Vec<Run>,
    out: &mut dyn Output,
    blocks: &mut Vec<Block>,
) -> io::Result<()> {
    let mut fronts = BinaryHeap::new();
    for (n, run) in runs.iter_mut().enumerate() {
        fronts.extend(run.front(out)?.map(|front| Reverse((front, n))));
    }
    let mut labels = Vec::new();
    let mut times = Vec::<Posting>::new();
    let mut first_batch = 0;
    while let Some(Reverse((last, n))) = fronts.pop() {
        let run = &mut runs[n];
        let batch = times.len() as u32;
        let summary = &run.summaries[run.next];
        let own = run.labels_of(summary);
        let posting =
            |&(label, events): &(Label, u32)| Posting { key: label.0.into(), batch, events };
        labels.extend(own.iter().map(posting));
        times.push(Posting { key: summary.time, batch, events: own.last().map_or(0, |it| it.1) });
        run.next += 1;
        fronts.extend(run.front(out)?.map(|front| Reverse((front, n))));
        let is_full = times.len() == BLOCK_BATCHES || labels.len() >= BLOCK_LABELS;
        if is_full || fronts.is_empty() || buggify("short_index_block") {
            let table = write_pages([&mut labels[..], &mut times[..]], out)?;
            let batches = batch + 1;
            let events = events_in(&times);
            let keys = times[0].key..=times[batch as usize].key;
            blocks.push(Block { shard, first_batch, batches, events, last, times: keys, table });
            first_batch += u64::from(batches);
            labels.clear();
            times.clear();
        }
    }
    Ok(())
}

/// Sorts and writes a block's postings, and returns the offset of its table.
fn write_pages(lists: [&mut [Posting]; 2], out: &mut dyn Output) -> io::Result<u64> {
    let mut table = Vec::new();
    for postings in lists {
        // A stable sort keeps batches in order, and is fast for timestamps that are nearly sorted.
        postings.sort_by_key(|posting| posting.key);
        for page in postings.chunks(PAGE_POSTINGS) {
            let keys = page[0].key..=page[page.len() - 1].key;
            let events = events_in(page);
            table.push(PageRow { keys, events, offset: out.append(&encode_postings(page))? });
        }
    }
    out.append(&encode_table(&table))
}

fn events_in(postings: &[Posting]) -> u64 {
    postings.iter().map(|posting| u64::from(posting.events)).sum()
}
