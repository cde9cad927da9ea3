//! Checks that no external or on-disk input causes a panic, a hang, or an allocation as large as a
//! length that it declares. Runs the corpus in `testkit/lab/fuzz` and deterministic mutations of it.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Mutex,
};

use duractor_lab::fuzz::{GROUPS, Target, targets};
use duractor_testkit::Rng;
use peak_alloc::PeakAlloc;

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// Allocation allowance per input byte. Small values in collections can take this much.
const BYTES_PER_BYTE: usize = 256;

/// Returns the files of a target's corpus, sorted by name.
fn corpus(target: &Target) -> Vec<Vec<u8>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target.name);
    let files = fs::read_dir(&dir).unwrap_or_else(|error| panic!("{dir:?}: {error}"));
    let mut files: Vec<PathBuf> = files.map(|file| file.expect("a file").path()).collect();
    files.sort();
    files.iter().map(|file| fs::read(file).expect("readable")).collect()
}

/// Prints the input if the target panics.
struct PrintInputOnPanic<'a>(&'a Target, &'a [u8]);

impl Drop for PrintInputOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let bytes: String = self.1.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            eprintln!("{} failed. To save the input: printf '{bytes}' > FILE", self.0.name);
        }
    }
}

fn read(target: &Target, bytes: &[u8]) {
    let _guard = PrintInputOnPanic(target, bytes);
    let before = MEMORY.current_usage();
    MEMORY.reset_peak_usage();
    (target.read)(bytes);
    let took = MEMORY.peak_usage().saturating_sub(before);
    let allowed = target.room_bytes + BYTES_PER_BYTE * bytes.len();
    assert!(took <= allowed, "{took} bytes were allocated for an input of {} bytes", bytes.len());
}

/// Boundary values for length fields: single bytes, fixed-width integers and varints.
const LENGTHS: [&[u8]; 10] = [
    &[0],
    &[0x7f],
    &[0xff],
    &[0xff, 0xff],
    &[0xff, 0xff, 0xff, 0x7f],
    &[0xff, 0xff, 0xff, 0xff],
    &[0xff, 0xff, 0xff, 0xff, 0x07],
    &[0xff, 0xff, 0xff, 0xff, 0x0f],
    &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
    &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
];

/// Mutates an input to imitate corruption or a hostile peer.
fn mutate(rng: &mut Rng, corpus: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = rng.pick(corpus).cloned().unwrap_or_default();
    for _ in 0..=rng.below(3) {
        let at = rng.index(bytes.len() + 1);
        match rng.below(6) {
            0 => bytes.truncate(at),
            1 if at < bytes.len() => bytes[at] ^= 1 << rng.below(8),
            2 if at < bytes.len() => bytes[at] = rng.next_u64() as u8,
            3 => {
                // Replace one byte, or as many as it has, with a length.
                let length = LENGTHS[rng.index(LENGTHS.len())];
                let replaced = if rng.chance(0.5) { 1 } else { length.len() };
                drop(bytes.splice(at..bytes.len().min(at + replaced), length.iter().copied()));
            }
            4 => {
                // Splice in the end of another input.
                let other = rng.pick(corpus).map_or(&[][..], Vec::as_slice);
                bytes.truncate(at);
                bytes.extend_from_slice(&other[rng.index(other.len() + 1)..]);
            }
            _ => {
                let end = bytes.len().min(at + 1 + rng.index(16));
                let twice = bytes[at..end].to_vec();
                drop(bytes.splice(at..at, twice));
            }
        }
    }
    bytes
}

/// Reads every target's corpus, and this many mutations of it. Targets that open a log are slower,
/// and get a tenth as many.
fn read_all(mutations: usize) {
    // Allocations are counted across all threads.
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock();
    // Mutating only invalid inputs would test little.
    for (target, decoders) in GROUPS {
        let corpus = corpus(target);
        for (decoder, index) in decoders.iter().zip(0..) {
            let mut inputs = corpus.iter().filter_map(|bytes| bytes.strip_prefix(&[index]));
            assert!(inputs.any(decoder), "decoder {index} of {} has no valid input", target.name);
        }
    }
    for (target, seed) in targets().collect::<Vec<_>>().iter().zip(1..) {
        let corpus = corpus(target);
        assert!(!corpus.is_empty(), "{} has no corpus", target.name);
        corpus.iter().for_each(|bytes| read(target, bytes));
        let mut rng = Rng::new(seed);
        let opens_a_log = target.room_bytes > 4 << 20;
        for _ in 0..if opens_a_log { mutations / 10 } else { mutations } {
            read(target, &mutate(&mut rng, &corpus));
        }
    }
}

#[test]
fn no_input_panics_or_overallocates() {
    read_all(1_000);
}

mod slow {
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn no_mutation_panics_or_overallocates() {
        super::read_all(10_000);
    }
}
