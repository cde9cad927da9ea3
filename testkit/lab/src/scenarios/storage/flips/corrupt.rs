//! File corruption methods.

use duractor_journal::disk::Disk;

use super::base::Base;
use crate::scenarios::{frames::End, prelude::*, storage::Planted};

const SECTOR: usize = 512;

/// One corruption trial on a copy of the base files.
pub(super) struct Trial<'a> {
    pub(super) planted: Option<Planted>,
    pub(super) base: &'a Base,
    pub(super) disk: &'a Arc<SimDisk>,
    pub(super) env: Env,
    pub(super) rng: Rng,
    pub(super) trace: Trace,
    pub(super) report: &'a mut Report,
}

impl Trial<'_> {
    /// Corrupts files whose paths start with `of`, and returns the affected bytes.
    pub(super) fn corrupt_files(&mut self, of: &str) -> Vec<(PathBuf, usize)> {
        let mut files = self.disk.files();
        files.retain(|(path, len)| path.to_string_lossy().starts_with(of) && *len > 0);
        let files: Vec<_> = files.into_iter().map(|(path, _)| path).collect();
        let corrupted = match self.rng.below(100) {
            0..55 => self.flip(&files, 1),
            55..75 => {
                let several = 2 + self.rng.index(7);
                self.flip(&files, several)
            }
            75..90 => self.zero(&files),
            _ => self.misplace(&files),
        };
        self.trace.line(|| format!("  corrupted: {corrupted:?}"));
        corrupted
    }

    /// Picks a byte of a file, usually outside its unused (zeroed) regions.
    fn place(&mut self, files: &[PathBuf]) -> Option<(PathBuf, usize)> {
        let used = self.rng.chance(0.9);
        for _ in 0..1_000 {
            let path = self.rng.pick(files)?;
            let bytes = self.disk.peek(path)?;
            let at = self.rng.index(bytes.len());
            let around = at.saturating_sub(8)..(at + 8).min(bytes.len());
            if !used || bytes[around].iter().any(|byte| *byte != 0) {
                return Some((path.clone(), at));
            }
        }
        None
    }

    fn flip(&mut self, files: &[PathBuf], bits: usize) -> Vec<(PathBuf, usize)> {
        let mut corrupted = Vec::new();
        for _ in 0..bits {
            let Some((path, at)) = self.place(files) else { break };
            let bit = self.rng.below(8) as u32;
            self.disk.flip_bit(&path, at as u64, bit);
            corrupted.push((path, at));
        }
        corrupted
    }

    fn zero(&mut self, files: &[PathBuf]) -> Vec<(PathBuf, usize)> {
        let Some((path, at)) = self.place(files) else { return Vec::new() };
        self.disk.zero_sector(&path, at / SECTOR);
        self.report.fault("sector_zeroed", 1);
        let start = at / SECTOR * SECTOR;
        (start..start + SECTOR).map(|at| (path.clone(), at)).collect()
    }

    /// Overwrites a batch frame with another of the same length, like a misdirected write.
    fn misplace(&mut self, files: &[PathBuf]) -> Vec<(PathBuf, usize)> {
        let mut found: BTreeMap<usize, Vec<(usize, Frame)>> = BTreeMap::new();
        for (file, path) in files.iter().enumerate().filter(|(_, path)| is_log(path)) {
            let bytes = self.disk.peek(path).unwrap_or_default();
            for frame in frames(&bytes).into_iter().filter(|frame| frame.kind == 1) {
                found.entry(frame.len).or_default().push((file, frame));
            }
        }
        found.retain(|_, same| same.len() > 1);
        let groups: Vec<_> = found.into_values().collect();
        let Some(group) = self.rng.pick(&groups) else { return self.flip(files, 1) };
        let from = self.rng.index(group.len());
        let to = (from + 1 + self.rng.index(group.len() - 1)) % group.len();
        let ((from, source), (to, place)) = (&group[from], &group[to]);
        let bytes = self.disk.peek(&files[*from]).unwrap_or_default();
        let frame = &bytes[source.at..source.at + source.len];
        let written = self.disk.open(&files[*to]).and_then(|file| {
            file.write_at(place.at as u64, frame)?;
            file.sync_data()
        });
        self.report.fault("frame_misplaced", u64::from(written.is_ok()));
        (place.at..place.at + place.len).map(|at| (files[*to].clone(), at)).collect()
    }

    /// Returns the end of the most recently written segment.
    pub(super) fn tail(&self) -> Option<End> {
        let files = self.disk.files();
        let segments =
            files.iter().filter(|(path, _)| path.extension().is_some_and(|e| e == "log"));
        segments.rev().find_map(|(path, _)| {
            let frames = frames(&self.disk.peek(path)?);
            let [.., last, mark] = frames.as_slice() else { return None };
            Some(End { path: path.clone(), commit: last.flush, mark: mark.at })
        })
    }
}
