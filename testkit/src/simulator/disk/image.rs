//! Contents of one simulated file: volatile bytes, durable bytes and unsynced writes.

use std::ops::Range;

use crate::simulator::rng::Rng;

/// Which unsynced changes survive a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Keep {
    /// None: every file and directory reverts to its last sync.
    None,
    /// All, as if only the process had died.
    All,
    /// Each sector independently holds any one of the contents it has had since the last sync, and
    /// the file has any one of its lengths since then.
    Sectors,
    /// A prefix of the writes, the last of which is cut at a sector boundary.
    Torn,
    /// One of the above, chosen at random for each file and for the directories.
    Random,
}

impl Keep {
    /// Resolves `Random` to a concrete choice.
    pub(super) fn resolve(self, rng: &mut Rng) -> Self {
        match self {
            Self::Random => [Self::None, Self::All, Self::Sectors, Self::Torn][rng.index(4)],
            chosen => chosen,
        }
    }
}

/// An unsynced change to a file.
#[derive(Debug, Clone)]
enum Change {
    Write { offset: usize, data: Vec<u8> },
    SetLen(usize),
}

impl Change {
    /// Returns the file's length after this change.
    fn len_after(&self, len: usize) -> usize {
        match self {
            Self::Write { offset, data } => len.max(offset + data.len()),
            Self::SetLen(new) => *new,
        }
    }

    /// Returns the bytes that this change affects in a file of length `len`.
    fn range(&self, len: usize) -> Range<usize> {
        match self {
            Self::Write { offset, data } => *offset..offset + data.len(),
            Self::SetLen(new) => len.min(*new)..len.max(*new),
        }
    }

    fn apply(&self, bytes: &mut Vec<u8>) {
        bytes.resize(self.len_after(bytes.len()), 0);
        if let Self::Write { offset, data } = self {
            bytes[*offset..offset + data.len()].copy_from_slice(data);
        }
    }

    /// Applies the part of this change that lies in `part`, leaving the length alone.
    fn apply_part(&self, bytes: &mut [u8], part: Range<usize>) {
        match self {
            Self::Write { offset, data } => {
                bytes[part.clone()].copy_from_slice(&data[part.start - offset..part.end - offset]);
            }
            Self::SetLen(_) => bytes[part].fill(0),
        }
    }
}

/// One file's contents. `volatile` equals `durable` with `pending` applied, except for bytes that a
/// failed sync marked clean.
#[derive(Debug, Clone, Default)]
pub(super) struct Image {
    volatile: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<Change>,
    /// Whether some readable bytes are neither synced nor pending.
    marked_clean: bool,
}

impl Image {
    pub(super) fn volatile(&self) -> &[u8] {
        &self.volatile
    }

    pub(super) fn durable(&self) -> &[u8] {
        &self.durable
    }

    pub(super) fn len(&self) -> usize {
        self.volatile.len()
    }

    pub(super) fn write(&mut self, offset: usize, data: &[u8]) {
        if !data.is_empty() {
            self.change(Change::Write { offset, data: data.to_vec() });
        }
    }

    pub(super) fn set_len(&mut self, len: usize) {
        self.change(Change::SetLen(len));
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.volatile);
        self.pending.push(change);
    }

    /// Simulates a successful sync: all pending changes become durable.
    pub(super) fn sync(&mut self) {
        for change in self.pending.drain(..) {
            change.apply(&mut self.durable);
        }
    }

    /// Simulates a failed sync: some sectors reach the disk and the others never will. Their pages
    /// are either dropped, so that reads return the contents on disk, or marked clean, so that
    /// reads return the written data until the next crash.
    pub(super) fn fail_sync(&mut self, drop_pages: bool, sector: usize, rng: &mut Rng) {
        if self.pending.is_empty() {
            return;
        }
        self.keep_sectors(sector, rng);
        self.marked_clean = true;
        if drop_pages {
            self.revert();
        }
    }

    /// Simulates a power loss: reads afterwards see only what survived on disk.
    pub(super) fn crash(&mut self, keep: Keep, sector: usize, rng: &mut Rng) {
        if self.pending.is_empty() && !self.marked_clean {
            return;
        }
        match keep.resolve(rng) {
            Keep::All => self.sync(),
            Keep::Sectors => self.keep_sectors(sector, rng),
            Keep::Torn => self.keep_torn(sector, rng),
            Keep::None | Keep::Random => self.pending.clear(),
        }
        self.revert();
    }

    fn revert(&mut self) {
        self.volatile.clone_from(&self.durable);
        self.marked_clean = false;
    }

    fn keep_torn(&mut self, sector: usize, rng: &mut Rng) {
        let whole = rng.index(self.pending.len() + 1);
        for (i, change) in self.pending.drain(..).enumerate().take(whole + 1) {
            match change {
                change if i < whole => change.apply(&mut self.durable),
                Change::Write { offset, mut data } => {
                    data.truncate(torn_len(offset, data.len(), sector, rng));
                    Change::Write { offset, data }.apply(&mut self.durable);
                }
                // A length change is atomic.
                Change::SetLen(_) => {}
            }
        }
    }

    fn keep_sectors(&mut self, sector: usize, rng: &mut Rng) {
        let before = self.durable.len();
        let mut lens = vec![before];
        let mut len = before;
        for change in &self.pending {
            len = change.len_after(len);
            lens.push(len);
        }
        let longest = lens.iter().copied().max().unwrap_or(before);

        // Number of changes that each sector keeps. It always keeps a prefix of them, because a
        // sector reaches the disk as it is in memory at that moment.
        let mut kept = vec![0_u32; longest.div_ceil(sector)];
        for (change, &len) in self.pending.iter().zip(&lens) {
            for part in parts(change.range(len), sector) {
                kept[part.start / sector] += 1;
            }
        }
        for count in &mut kept {
            *count = rng.below(u64::from(*count) + 1) as u32;
        }
        self.durable.resize(longest, 0);
        for (change, &len) in self.pending.iter().zip(&lens) {
            for part in parts(change.range(len), sector) {
                let left = &mut kept[part.start / sector];
                if *left > 0 {
                    *left -= 1;
                    change.apply_part(&mut self.durable, part);
                }
            }
        }
        self.durable.truncate(lens[rng.index(lens.len())]);
        self.pending.clear();
    }

    /// Corrupts a range in the volatile, durable and pending data, unlike a write. `f` receives
    /// each byte's offset in the range and its value.
    pub(super) fn corrupt(&mut self, range: Range<usize>, f: impl Fn(usize, u8) -> u8) {
        corrupt_in(&mut self.volatile, 0, &range, &f);
        corrupt_in(&mut self.durable, 0, &range, &f);
        for change in &mut self.pending {
            if let Change::Write { offset, data } = change {
                corrupt_in(data, *offset, &range, &f);
            }
        }
    }
}

/// Returns how many bytes of a `len`-byte write land if it is cut at a random sector boundary.
pub(super) fn torn_len(offset: usize, len: usize, sector: usize, rng: &mut Rng) -> usize {
    let borders = (offset + len).div_ceil(sector) - offset / sector;
    let border = (offset / sector + rng.index(borders.max(1))) * sector;
    border.saturating_sub(offset).min(len)
}

fn parts(range: Range<usize>, sector: usize) -> impl Iterator<Item = Range<usize>> {
    (range.start / sector..range.end.div_ceil(sector))
        .map(move |s| range.start.max(s * sector)..range.end.min((s + 1) * sector))
        .filter(|part| !part.is_empty())
}

fn corrupt_in(bytes: &mut [u8], at: usize, range: &Range<usize>, f: &impl Fn(usize, u8) -> u8) {
    let start = range.start.max(at);
    let end = range.end.min(at + bytes.len());
    for place in start..end {
        let byte = &mut bytes[place - at];
        *byte = f(place - range.start, *byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(len: usize) -> Image {
        let mut image = Image::default();
        image.write(0, &vec![1; len]);
        image.sync();
        image
    }

    #[test]
    fn crash_keeps_one_version_of_each_sector() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let mut image = image(1_024);
            image.write(0, &[2; 1_024]);
            image.write(256, &[3; 256]);
            image.crash(Keep::Sectors, 512, &mut Rng::new(seed));
            let sectors = (
                (image.durable()[0], image.durable()[256]),
                (image.durable()[512], image.durable()[1_023]),
            );
            // A sector never keeps the second write without the first.
            assert!([(1, 1), (2, 2), (2, 3)].contains(&sectors.0), "{sectors:?}");
            assert!([(1, 1), (2, 2)].contains(&sectors.1), "{sectors:?}");
            assert_eq!(image.volatile(), image.durable());
            seen.insert(sectors);
        }
        assert_eq!(seen.len(), 6);
    }

    #[test]
    fn crash_keeps_any_length_since_last_sync() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let mut image = image(600);
            image.set_len(100);
            image.write(700, &[9; 10]);
            image.crash(Keep::Sectors, 512, &mut Rng::new(seed));
            seen.insert(image.len());
        }
        assert_eq!(seen.into_iter().collect::<Vec<_>>(), [100, 600, 710]);
    }

    #[test]
    fn torn_write_ends_at_sector_boundary() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let mut image = image(100);
            image.write(100, &[2; 1_000]);
            image.crash(Keep::Torn, 512, &mut Rng::new(seed));
            assert!(image.durable()[100..].iter().all(|&b| b == 2));
            seen.insert(image.len());
        }
        assert_eq!(seen.into_iter().collect::<Vec<_>>(), [100, 512, 1_024, 1_100]);
    }

    #[test]
    fn pages_marked_clean_are_readable_until_crash() {
        for seed in 0..50 {
            let mut image = image(512);
            image.write(0, &[2; 512]);
            image.fail_sync(false, 512, &mut Rng::new(seed));
            image.sync();
            assert_eq!(image.volatile(), [2; 512]);
            let durable = image.durable().to_vec();
            image.crash(Keep::All, 512, &mut Rng::new(seed));
            assert_eq!(image.volatile(), durable);
        }
    }

    #[test]
    fn truncated_and_extended_range_is_old_data_or_zeros() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let mut image = image(512);
            image.set_len(0);
            image.set_len(512);
            image.crash(Keep::Sectors, 512, &mut Rng::new(seed));
            seen.insert(image.volatile().first().copied());
        }
        assert_eq!(seen.into_iter().collect::<Vec<_>>(), [None, Some(0), Some(1)]);
    }
}
