//! An external merge sort of lines, by entity and then by sequence number.
//!
//! In that order, an import needs to remember only one entity at a time.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    io::{self, BufRead, BufReader, BufWriter, Cursor, Read, Seek, Write},
    mem,
};

use duractor_journal::EntityId;
use serde::{Deserialize, Serialize};

/// The memory for lines that are sorted together.
const RUN_BYTES: usize = 8 << 20;
/// The memory that a line takes besides its text, roughly.
const LINE_OVERHEAD: usize = 128;
/// The number of runs that are merged into one.
const FAN_IN: usize = 32;
const BUFFER_BYTES: usize = 64 << 10;

/// The sequence number with which a line that has none is sorted.
pub(super) const UNNUMBERED: u64 = u64::MAX;

/// A temporary file.
pub(super) trait Scratch: Read + Write + Seek + Send {}

impl<T: Read + Write + Seek + Send> Scratch for T {}

pub(super) type NewScratch<'a> = &'a mut dyn FnMut() -> io::Result<Box<dyn Scratch>>;

/// What is known about a line without parsing it. The order of the fields is the sort order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) entity: EntityId,
    pub(super) seq: u64,
    pub(super) is_snapshot: bool,
    pub(super) line: u64,
    /// The number of events after `seq` that a snapshot includes.
    pub(super) ahead: u64,
    /// Whether the line can give the entity pending work.
    pub(super) is_system: bool,
}

/// A run that is being written. Each line is its place and its text, each after its length.
pub(super) struct RunWriter(BufWriter<Box<dyn Scratch>>);

impl RunWriter {
    fn new(file: Box<dyn Scratch>) -> Self {
        Self(BufWriter::with_capacity(BUFFER_BYTES, file))
    }

    pub(super) fn push(&mut self, place: &Place, text: &[u8]) -> io::Result<()> {
        for part in [&postcard::to_allocvec(place).map_err(io::Error::other)?[..], text] {
            self.0.write_all(&(part.len() as u32).to_le_bytes())?;
            self.0.write_all(part)?;
        }
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<Run> {
        let file = self.0.into_inner().map_err(io::IntoInnerError::into_error)?;
        let mut run = Run(BufReader::with_capacity(BUFFER_BYTES, file));
        run.rewind()?;
        Ok(run)
    }
}

/// Sorted lines. Calls of [`place`](Self::place) and [`part`](Self::part) must alternate.
pub(super) struct Run(BufReader<Box<dyn Scratch>>);

impl Run {
    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.0.rewind()
    }

    /// Reads the place of the next line.
    pub(super) fn place(&mut self) -> io::Result<Option<Place>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }
        postcard::from_bytes(&self.part()?).map(Some).map_err(io::Error::other)
    }

    /// Reads the text of the line whose place was just read.
    pub(super) fn part(&mut self) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

/// Passes the lines of all runs to `each` in order. Only one line's text is in memory at a time.
pub(super) fn merge(
    mut runs: Vec<Run>,
    mut each: impl FnMut(Place, Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    let mut heads = BinaryHeap::new();
    for (at, run) in runs.iter_mut().enumerate() {
        heads.extend(run.place()?.map(|place| Reverse((place, at))));
    }
    while let Some(Reverse((place, at))) = heads.pop() {
        each(place, runs[at].part()?)?;
        heads.extend(runs[at].place()?.map(|place| Reverse((place, at))));
    }
    Ok(())
}

/// Collects lines into sorted runs.
pub(super) struct Sorter<'a> {
    scratch: NewScratch<'a>,
    run_bytes: usize,
    lines: Vec<(Place, Box<str>)>,
    bytes: usize,
    /// The runs by the number of merges that made them.
    levels: Vec<Vec<Run>>,
}

impl<'a> Sorter<'a> {
    pub(super) fn new(scratch: NewScratch<'a>) -> Self {
        Self { scratch, run_bytes: RUN_BYTES, lines: Vec::new(), bytes: 0, levels: Vec::new() }
    }

    pub(super) fn push(&mut self, place: Place, text: &str) -> io::Result<()> {
        self.bytes += text.len() + LINE_OVERHEAD;
        self.lines.push((place, text.into()));
        if self.bytes < self.run_bytes {
            return Ok(());
        }
        let file = (self.scratch)()?;
        let mut run = self.sort_into(file)?;
        for level in &mut self.levels {
            if level.len() + 1 < FAN_IN {
                level.push(run);
                return Ok(());
            }
            let mut merged = RunWriter::new((self.scratch)()?);
            level.push(run);
            merge(mem::take(level), |place, text| merged.push(&place, &text))?;
            run = merged.finish()?;
        }
        self.levels.push(vec![run]);
        Ok(())
    }

    fn sort_into(&mut self, file: Box<dyn Scratch>) -> io::Result<Run> {
        let mut run = RunWriter::new(file);
        self.lines.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        self.lines.drain(..).try_for_each(|(place, text)| run.push(&place, text.as_bytes()))?;
        self.bytes = 0;
        run.finish()
    }

    /// Returns the runs, and a place for the result of merging them. A small input stays in memory.
    pub(super) fn finish(mut self) -> io::Result<(Vec<Run>, RunWriter)> {
        let memory = || -> Box<dyn Scratch> { Box::new(Cursor::new(Vec::new())) };
        let result = if self.levels.is_empty() { memory() } else { (self.scratch)()? };
        let last = self.sort_into(memory())?;
        Ok((self.levels.into_iter().flatten().chain([last]).collect(), RunWriter::new(result)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_sorted_through_several_levels_of_few_runs() {
        let mut scratch = || Ok(Box::new(Cursor::new(Vec::new())) as Box<dyn Scratch>);
        let mut sorter = Sorter { run_bytes: 2 * LINE_OVERHEAD, ..Sorter::new(&mut scratch) };
        let place = |line: u64| Place {
            entity: EntityId::new("k", &(line * 7919 % 101).to_string()).unwrap(),
            seq: UNNUMBERED,
            is_snapshot: false,
            line,
            ahead: 0,
            is_system: false,
        };
        for line in 0..2_201 {
            sorter.push(place(line), &line.to_string()).unwrap();
            assert!(sorter.lines.len() < 2 && sorter.levels.iter().all(|it| it.len() < FAN_IN));
        }
        assert_eq!(sorter.levels.len(), 3);
        let mut sorted = Vec::new();
        let each = |place: Place, text: Vec<u8>| {
            assert_eq!(text, place.line.to_string().as_bytes());
            sorted.push(place);
            Ok(())
        };
        merge(sorter.finish().unwrap().0, each).unwrap();
        let mut expected: Vec<_> = (0..2_201).map(place).collect();
        expected.sort();
        assert_eq!(sorted, expected);
    }
}
