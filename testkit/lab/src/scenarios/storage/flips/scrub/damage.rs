//! Damage to the log files of one node.

use crate::scenarios::prelude::*;

/// The generator polynomial of CRC-32C. Flipping these bits leaves a frame's checksum valid.
const POLYNOMIAL: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];

/// A byte in which a bit was flipped, with its original value.
#[derive(Debug)]
pub(super) struct Flipped {
    pub(super) path: PathBuf,
    at: usize,
    original: u8,
}

impl Flipped {
    pub(super) fn remains(&self, disk: &SimDisk) -> bool {
        disk.peek(&self.path).is_some_and(|bytes| bytes.get(self.at) != Some(&self.original))
    }
}

/// Flips one to three bits in headers, events and indexes. With `in_tail`, they are in the last
/// group commit, where recovery cannot tell them from a torn write.
pub(super) fn flip(disk: &SimDisk, rng: &mut Rng, in_tail: bool) -> Vec<Flipped> {
    let mut files = Vec::new();
    for (path, _) in disk.files() {
        let bytes = disk.peek(&path).unwrap_or_default();
        let is_segment = path.extension().is_some_and(|it| it == "log");
        match frames(&bytes).last().filter(|_| is_log(&path)) {
            Some(last) if in_tail && is_segment => {
                files = vec![(path, last.flush..last.at + last.len, bytes)];
            }
            _ if in_tail => {}
            Some(last) if is_segment => files.push((path, 0..last.at + last.len, bytes)),
            Some(_) => {
                // A sealed file ends with its index.
                let from = if rng.chance(0.5) { bytes.len().saturating_sub(200) } else { 0 };
                files.push((path, from..bytes.len(), bytes));
            }
            None if path.ends_with("META") && rng.chance(0.2) => files.push((path, 0..64, bytes)),
            None => {}
        }
    }
    let mut flipped = Vec::new();
    for _ in 0..1 + rng.below(3) {
        let Some((path, range, bytes)) = rng.pick(&files) else { break };
        let at = range.start + rng.index(range.len());
        disk.flip_bit(path, at as u64, rng.below(8) as u32);
        flipped.push(Flipped { path: path.clone(), at, original: bytes[at] });
    }
    flipped
}

/// Changes a payload wherever it is stored, without invalidating any checksum. Returns whether it
/// was found.
pub(super) fn alter(disk: &SimDisk, payload: &[u8]) -> bool {
    let mut found = false;
    for (path, _) in disk.files() {
        let bytes = disk.peek(&path).unwrap_or_default();
        for frame in frames(&bytes) {
            let stored = bytes.get(frame.at..frame.at + frame.len).unwrap_or_default();
            let Some(at) = stored.windows(payload.len()).position(|it| it == payload) else {
                continue;
            };
            for bit in (0..40).filter(|bit| (POLYNOMIAL[bit / 8] >> (bit % 8)) & 1 == 1) {
                disk.flip_bit(&path, (frame.at + at + bit / 8) as u64, (bit % 8) as u32);
            }
            found = true;
        }
    }
    found
}
