//! A file that is being imported: reading and sorting it, and cutting it into batches.

use std::{
    fmt,
    io::{self, Read, Seek, Write},
    mem,
};

use duractor_journal::{EntityId, Tenant};
use serde::{Deserialize, Serialize};

use super::{
    input::{Lines, MAX_LINE_BYTES, Next, too_long},
    line::{FORMAT, Line, Marker, Parsed, parse},
    report::{BadLine, ImportError, ImportReport},
    sort::{NewScratch, Place, Run, Scratch, Sorter, UNNUMBERED, merge},
};
use crate::entity::system_state::is_reserved;

/// A batch ends once it has this many bytes or lines.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_LINES: usize = 16_384;

/// The size of the largest [`ImportBatch`]: 36 MiB.
pub const MAX_BATCH_BYTES: usize = BATCH_BYTES + MAX_LINE_BYTES;

/// One of the passes that an import makes over its lines, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ImportStep {
    /// Checks the lines against the schemas and the stored events, and writes nothing.
    Check,
    /// Writes the lines that the cluster does not have.
    Write,
    /// Schedules the entities' pending work, which stays paused until an operator resumes it. This
    /// comes last, so that no delivery reaches an entity that has yet to be imported.
    Wake,
}

/// Lines that are sorted by entity and sequence number, for
/// [`Node::import_batch`](crate::Node::import_batch).
#[derive(Clone)]
#[non_exhaustive]
pub struct ImportBatch {
    /// What to do with the lines.
    pub step: ImportStep,
    /// The sequence number that the first entity has reached in earlier batches, or 0.
    pub after: u64,
    /// The lines.
    pub text: Vec<u8>,
    /// The tenant that receives all lines. See [`Import::into_tenant`].
    pub tenant: Option<Tenant>,
}

impl ImportBatch {
    /// Creates a batch.
    #[must_use]
    pub fn new(step: ImportStep, after: u64, text: Vec<u8>) -> Self {
        Self { step, after, text, tenant: None }
    }
}

/// Leaves out the payloads.
impl fmt::Debug for ImportBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut batch = f.debug_struct("ImportBatch");
        batch.field("step", &self.step).field("after", &self.after).finish_non_exhaustive()
    }
}

/// A file of JSON lines that has been read, and the progress of its import.
///
/// Pass it to [`Node::import`](crate::Node::import). To import through another channel, such as the
/// admin API, alternate between [`next_batch`](Self::next_batch) and [`record`](Self::record), and
/// then call [`finish`](Self::finish).
pub struct Import {
    sorted: Run,
    /// The number of lines in `sorted`, and of those that this step has read.
    total: u64,
    done: u64,
    duplicates: u64,
    has_system_lines: bool,
    /// A problem that is reported only if the check finds no other, which would explain it better.
    shortfall: Option<BadLine>,
    tenant: Option<Tenant>,
    /// The first line whose tenant differs from that of the line before it.
    mixed_at: Option<u64>,
    dry_run: bool,
    step: ImportStep,
    /// The last line that this step has put in a batch.
    previous: Option<Place>,
    /// The numbers that the lines of the latest batch have in the file.
    numbers: Vec<u64>,
    report: ImportReport,
}

impl fmt::Debug for Import {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut import = f.debug_struct("Import");
        import.field("step", &self.step).field("lines", &self.total).finish_non_exhaustive()
    }
}

impl Import {
    /// Reads and sorts all lines, in UTF-8 or UTF-16. This function blocks.
    ///
    /// An input of more than 8 MiB is sorted in empty files from `scratch`, such as
    /// `tempfile::tempfile`. They take up to about twice its size, and are not encrypted.
    ///
    /// # Errors
    ///
    /// - [`ImportError::BadLines`] if a line is malformed or longer than [`MAX_LINE_BYTES`], or if
    ///   the input is an incomplete export.
    /// - [`ImportError::Input`] or [`ImportError::Scratch`] for an I/O error.
    pub fn read<F: Read + Write + Seek + Send + 'static>(
        mut input: impl Read,
        mut scratch: impl FnMut() -> io::Result<F>,
    ) -> Result<Self, ImportError> {
        Self::read_erased(&mut input, &mut || Ok(Box::new(scratch()?) as Box<dyn Scratch>))
    }

    fn read_erased(input: &mut dyn Read, scratch: NewScratch<'_>) -> Result<Self, ImportError> {
        let mut sorter = Sorter::new(scratch);
        let mut report = ImportReport::default();
        let mut mixed_at = None;
        let shortfall = collect(input, &mut sorter, &mut report, &mut mixed_at)?;
        if !report.bad_lines.is_empty() {
            return Err(ImportError::BadLines(report.bad_lines));
        }
        let (runs, mut sorted) = sorter.finish()?;
        let mut numbering = Numbering::default();
        let mut total = 0;
        let mut duplicates = 0;
        let mut has_system_lines = false;
        merge(runs, |place, text| {
            let line = place.line;
            numbering.end_entity_unless(Some(&place.entity), &mut report);
            match numbering.add(place, text) {
                Ok(Some((place, text))) => {
                    total += 1;
                    has_system_lines |= place.is_system;
                    sorted.push(place, text)?;
                }
                Ok(None) => duplicates += 1,
                Err(reason) => report.reject(line, reason),
            }
            Ok(())
        })?;
        numbering.end_entity_unless(None, &mut report);
        if !report.bad_lines.is_empty() {
            return Err(ImportError::BadLines(report.bad_lines));
        }
        Ok(Self {
            sorted: sorted.finish()?,
            total,
            done: 0,
            duplicates,
            has_system_lines,
            shortfall,
            tenant: None,
            mixed_at,
            dry_run: false,
            step: ImportStep::Check,
            previous: None,
            numbers: Vec::new(),
            report,
        })
    }

    /// Makes the import stop after the check, and report what it would write.
    #[must_use]
    pub fn dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    /// Imports all lines into one tenant. Either they all name that tenant, or none names any.
    /// Otherwise the import fails with [`ImportError::BadLines`].
    #[must_use]
    pub fn into_tenant(mut self, tenant: Tenant) -> Self {
        if let Some(line) = self.mixed_at.take() {
            let reason = format!("the file has several tenants, but the import is into {tenant}");
            self.report.reject(line, reason);
        }
        Self { tenant: Some(tenant), ..self }
    }

    /// Returns the number of lines that the current step has put in batches, and the total.
    #[must_use]
    pub fn progress(&self) -> (u64, u64) {
        (self.done, self.total)
    }

    /// Returns the next batch, or `None` if the import has ended. This function blocks.
    ///
    /// # Errors
    ///
    /// Returns [`ImportError::Scratch`] if the sorted lines cannot be read.
    pub fn next_batch(&mut self) -> Result<Option<ImportBatch>, ImportError> {
        loop {
            let has_failed = !self.report.bad_lines.is_empty();
            if self.report.is_full() || (has_failed && self.step != ImportStep::Check) {
                return Ok(None);
            }
            if let Some(batch) = self.fill()? {
                return Ok(Some(batch));
            }
            self.step = match self.step {
                ImportStep::Check if !(has_failed || self.dry_run || self.shortfall.is_some()) => {
                    self.report = ImportReport::default();
                    ImportStep::Write
                }
                ImportStep::Write if self.has_system_lines => ImportStep::Wake,
                _ => return Ok(None),
            };
            (self.done, self.previous) = (0, None);
            self.sorted.rewind()?;
        }
    }

    fn fill(&mut self) -> io::Result<Option<ImportBatch>> {
        let mut batch = ImportBatch::new(self.step, 0, Vec::new());
        batch.tenant.clone_from(&self.tenant);
        self.numbers.clear();
        while batch.text.len() < BATCH_BYTES
            && self.numbers.len() < BATCH_LINES
            && let Some(place) = self.sorted.place()?
        {
            let text = self.sorted.part()?;
            self.done += 1;
            let previous = self.previous.as_ref().filter(|it| it.entity == place.entity);
            // One line suffices to name an entity.
            if self.step == ImportStep::Wake && (!place.is_system || previous.is_some()) {
                continue;
            }
            if self.numbers.is_empty() {
                batch.after = previous.map_or(0, |previous| previous.seq);
            }
            batch.text.extend(text);
            batch.text.push(b'\n');
            self.numbers.push(place.line);
            self.previous = Some(place);
        }
        Ok((!self.numbers.is_empty()).then_some(batch))
    }

    /// Records the result of the latest batch.
    pub fn record(&mut self, mut report: ImportReport) {
        for bad in &mut report.bad_lines {
            let in_file = self.numbers.get((bad.line as usize).wrapping_sub(1));
            bad.line = in_file.copied().unwrap_or_default();
        }
        self.report.add(report);
    }

    /// Returns the result of the import, once there are no more batches.
    ///
    /// # Errors
    ///
    /// Returns [`ImportError::BadLines`] or [`ImportError::Overtaken`].
    pub fn finish(self) -> Result<ImportReport, ImportError> {
        let Self { mut report, step, shortfall, duplicates, .. } = self;
        report.skipped += duplicates;
        match (mem::take(&mut report.bad_lines), shortfall) {
            (lines, None) if lines.is_empty() => Ok(report),
            (lines, Some(bad)) if lines.is_empty() => Err(ImportError::BadLines(vec![bad])),
            (lines, _) if step == ImportStep::Check => Err(ImportError::BadLines(lines)),
            (lines, _) => Err(ImportError::Overtaken(lines)),
        }
    }
}

/// Reads all lines into the sorter. Returns a problem if an export has lost lines in its middle.
fn collect(
    input: &mut dyn Read,
    sorter: &mut Sorter<'_>,
    report: &mut ImportReport,
    mixed_at: &mut Option<u64>,
) -> Result<Option<BadLine>, ImportError> {
    let mut lines = Lines::new(input).map_err(|source| ImportError::Input { line: 1, source })?;
    // Markers are only counted, because exports may have been concatenated, and lines reordered.
    let (mut starts, mut ends, mut expected, mut found) = (0_u64, 0_u64, 0_u64, 0_u64);
    let mut first_tenant = None;
    loop {
        if report.is_full() {
            return Ok(None);
        }
        let line = lines.number + 1;
        match lines.read().map_err(|source| ImportError::Input { line, source })? {
            Next::End => break,
            Next::Blank => {}
            Next::Invalid(reason) => report.reject(line, reason),
            Next::TooLong => {
                report.reject(line, too_long());
                return Ok(None);
            }
            Next::Text(text) => match parse(text, None) {
                Err(reason) => report.reject(line, reason),
                Ok(Parsed::Marker(Marker::Start { format: FORMAT, .. })) => starts += 1,
                Ok(Parsed::Marker(Marker::Start { format, .. })) => {
                    report.reject(line, format!("the format {format} needs a later release"));
                    return Ok(None);
                }
                Ok(Parsed::Marker(Marker::End { lines })) => {
                    (ends, expected) = (ends + 1, expected.saturating_add(lines));
                }
                Ok(Parsed::Marker(Marker::Failed { .. })) => {}
                Ok(Parsed::Line(_)) if !report.bad_lines.is_empty() => {}
                Ok(Parsed::Line(parsed)) => {
                    found += 1;
                    let first = first_tenant.get_or_insert_with(|| Tenant::of(&parsed.entity));
                    if !first.owns(&parsed.entity) {
                        mixed_at.get_or_insert(line);
                    }
                    sorter.push(place(*parsed, line), text)?;
                }
            },
        }
    }
    const REMEDY: &str = "export again or, to import only these lines, remove those that start \
                          with {\"export\"";
    if starts > ends {
        let reason = format!("the export is incomplete, because it has no end line; {REMEDY}");
        report.reject(lines.number, reason);
    }
    Ok((found < expected).then(|| BadLine {
        line: lines.number,
        reason: format!("the export is incomplete: it has {found} of {expected} lines; {REMEDY}"),
    }))
}

fn place(Line { entity, seq, ahead, name, .. }: Line<'_>, line: u64) -> Place {
    let is_snapshot = name.is_none();
    let is_system = name.as_deref().is_none_or(is_reserved);
    Place { entity, seq: seq.unwrap_or(UNNUMBERED), is_snapshot, line, ahead, is_system }
}

/// Numbers the sorted lines that have no sequence number, and finds duplicates.
#[derive(Default)]
struct Numbering {
    previous: Option<(Place, Vec<u8>)>,
    /// The last of the current entity's lines in the file that has a sequence number, or 0.
    last_numbered: u64,
    /// The last event that a snapshot of the current entity includes, and that snapshot's line.
    needed: (u64, u64),
}

impl Numbering {
    /// Checks the current entity if the next line is of another. It could not recover from a
    /// snapshot that is ahead of its events.
    fn end_entity_unless(&mut self, next: Option<&EntityId>, report: &mut ImportReport) {
        let Some((last, _)) = self.previous.take_if(|(it, _)| Some(&it.entity) != next) else {
            return;
        };
        let (seq, line) = mem::take(self).needed;
        if last.seq < seq {
            let entity = last.entity;
            report.reject(line, format!("this snapshot needs the events of {entity} up to {seq}"));
        }
    }

    /// Returns the line with its sequence number, or `None` if it repeats another.
    fn add(
        &mut self,
        mut place: Place,
        text: Vec<u8>,
    ) -> Result<Option<&(Place, Vec<u8>)>, String> {
        let previous = self.previous.as_ref();
        match previous {
            _ if place.seq == UNNUMBERED && place.line < self.last_numbered => {
                let entity = &place.entity;
                let later = self.last_numbered;
                return Err(format!("`seq` is missing, but line {later} of {entity} has it"));
            }
            _ if place.seq == UNNUMBERED => place.seq = previous.map_or(0, |(it, _)| it.seq) + 1,
            Some((it, same)) if (it.seq, it.is_snapshot) == (place.seq, place.is_snapshot) => {
                if *same == text {
                    return Ok(None);
                }
                let Place { entity, seq, line, .. } = it;
                return Err(format!("line {line} differs, and also has `seq` {seq} of {entity}"));
            }
            _ => self.last_numbered = self.last_numbered.max(place.line),
        }
        self.needed = self.needed.max((place.seq + place.ahead, place.line));
        Ok(Some(self.previous.insert((place, text))))
    }
}
