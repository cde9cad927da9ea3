//! A deterministic simulated disk that loses, tears and corrupts data as real disks do. All of its
//! behavior is derived from a seed.
//!
//! # Durability model
//!
//! A written byte is *volatile* until a sync of its file succeeds, and *durable* afterwards. A
//! directory entry (a file or directory that was created, renamed or removed) is volatile until its
//! directory is synced. Reads see volatile data. Killing only the process ([`SimDisk::kill`]) loses
//! none of it, but a power loss ([`SimDisk::crash`]) can; see [`Keep`]:
//!
//! - A **sector** (512 bytes) is written atomically. Without a sync, sectors reach the disk in any
//!   order and at any time. After a crash, each sector independently holds any one of the contents
//!   it has had since the last sync.
//! - After a crash, a file's **length** is any one of the lengths it has had since the last sync.
//!   Unwritten bytes below that length read as zeros.
//! - Of the unsynced changes to **directory entries**, a crash keeps a prefix, ordered across the
//!   whole disk, as a journaling file system would. With [`DiskFaults::unordered`] it keeps any
//!   subset. A rename is atomic. Syncing a file does not make its name durable, and syncing a
//!   directory does not make the contents of its files durable. A directory is itself an entry in
//!   its parent.
//! - The crashed process loses its handles and locks. Any task that it left running can neither
//!   read nor write: all of its operations fail.
//!
//! # Faults and the required guarantees
//!
//! The invariants are those of `docs/internals/ARCHITECTURE.md`: **A**, no acknowledged event is lost,
//! reordered, changed or duplicated; and **S**, nothing is silently wrong.
//!
//! | fault | effect on the operation | a storage engine must preserve |
//! |---|---|---|
//! | crash, at any operation | kept, lost or torn | A and S, even for a crash during recovery |
//! | [`Fault::Eio`] on a write | fails; some leading sectors are written | A and S: the write is not acknowledged, and is later complete or absent |
//! | [`Fault::Eio`] on a read | fails | S: a typed error, never treated as absent data or the end of the log |
//! | [`Fault::Eio`] on a directory entry | fails without effect | A and S |
//! | [`Fault::Full`], capacity | fails; the leading bytes that fit are written | A and S; reads continue, and writes resume when there is space |
//! | [`Fault::DropPages`] | sync fails; unsynced sectors revert | A and S: no write waiting for the sync is acknowledged, even if a second sync succeeds |
//! | [`Fault::MarkClean`] | sync fails; unsynced sectors stay readable until the crash | as above: readable data is not necessarily durable |
//! | bit flip, [`Fault::ZeroSector`], [`Fault::Misdirect`] | succeeds, or no operation is involved | S: corruption is rejected or repaired, never returned as data or truncated as a torn tail |
//! | [`Fault::Lie`] | sync succeeds, but nothing is durable | nothing can be preserved; a test that misses this fault is ineffective |
//!
//! # Implementation
//!
//! Each module uses only those listed before it: `image` (one file's bytes), `names` (files and
//! directories), `faults` (fault injection rules), `state` (files, names and crashes), `operation`
//! (the individual disk operations), `mount` (the [`Disk`] implementation), and this module (the
//! controls for tests).
//!
//! # Examples
//!
//! ```
//! use duractor_journal::disk::{Disk, DiskFile};
//! use duractor_testkit::{DiskFaults, Keep, SimDisk};
//! use std::path::Path;
//!
//! # fn main() -> std::io::Result<()> {
//! let disk = SimDisk::new(1, DiskFaults::default());
//! let file = disk.create(Path::new("/log"))?;
//! disk.sync_dir(Path::new("/"))?;
//! file.write_at(0, b"synced")?;
//! file.sync_data()?;
//! file.write_at(0, b"forgot")?;
//!
//! disk.crash_keeping(Keep::None);
//! assert_eq!(disk.peek(Path::new("/log")).as_deref(), Some(&b"synced"[..]));
//! assert!(file.write_at(0, b"ghost").is_err());
//! # Ok(())
//! # }
//! ```

pub mod contract;
mod faults;
mod image;
mod mount;
mod names;
mod operation;
mod state;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use duractor_journal::disk::{Disk, DiskFile, DiskLock};
use mount::{Mount, SharedState};
use parking_lot::{Mutex, MutexGuard};
use state::State;

use crate::simulator::rng::Rng;

pub use faults::{DiskCounts, DiskFaults, Fault, Op, Rule};
pub use image::Keep;

/// A simulated disk with controls for crashes and fault injection.
///
/// Used directly as a [`Disk`], it serves whichever process is running. The disk returned by
/// [`SimDisk::mount`] serves only the current process.
pub struct SimDisk {
    shared: SharedState,
}

impl SimDisk {
    /// Creates an empty disk whose random choices are derived from `seed`. All paths start at `/`,
    /// which always exists.
    #[must_use]
    pub fn new(seed: u64, faults: DiskFaults) -> Arc<Self> {
        Arc::new(Self { shared: Arc::new(Mutex::new(State::new(seed, faults))) })
    }

    /// Returns the disk as seen by the current process. Once that process crashes or is killed,
    /// every operation through it fails, so leftover tasks cannot touch the next process's files.
    #[must_use]
    pub fn mount(&self) -> Arc<dyn Disk> {
        Arc::new(self.now())
    }

    fn now(&self) -> Mount {
        Mount { boot: self.state().boot, shared: Arc::clone(&self.shared) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.lock()
    }

    /// Returns a copy that uses `seed` for all further random choices, so that one history can be
    /// crashed in many ways. Handles, locks and mounts stay with the original.
    #[must_use]
    pub fn fork(&self, seed: u64) -> Arc<Self> {
        let mut state = self.state().clone();
        state.rng = Rng::new(seed);
        state.kill();
        Arc::new(Self { shared: Arc::new(Mutex::new(state)) })
    }

    /// Returns a copy that was made file by file, so that its directories have another identity.
    #[doc(hidden)]
    pub fn copy_files(&self) -> Arc<Self> {
        let copy = self.fork(0);
        copy.state().identity ^= 1;
        copy
    }

    /// Returns a clone of the volume, whose directories keep their identity.
    #[doc(hidden)]
    pub fn clone_volume(&self) -> Arc<Self> {
        let copy = self.fork(0);
        copy.state().volume += 1;
        copy
    }

    // ----- crashes and kills

    /// Simulates a power loss and restart. Unsynced changes survive according to [`Keep::Random`].
    pub fn crash(&self) {
        self.crash_keeping(Keep::Random);
    }

    /// Simulates a power loss and restart, keeping unsynced changes according to `keep`. Also use
    /// it to choose what survives after a crash point was reached.
    pub fn crash_keeping(&self, keep: Keep) {
        self.state().crash(keep);
    }

    /// Kills only the process, like SIGKILL. All written data survives, synced or not; handles and
    /// locks are released. Does nothing while the power is off.
    pub fn kill(&self) {
        let mut state = self.state();
        if !state.down {
            state.kill();
        }
    }

    /// Returns an empty disk of the same kind, with no fault rules or capacity limit.
    pub(crate) fn empty_replacement(&self, seed: u64) -> Arc<Self> {
        let state = self.state();
        let DiskFaults { sector_bytes, unordered_names, .. } = state.faults;
        Self::new(seed, DiskFaults { sector_bytes, unordered_names, ..DiskFaults::default() })
    }

    /// Destroys the disk permanently and frees its contents, even if handles are still open.
    pub fn scrap(&self) {
        self.state().scrap();
    }

    /// Cuts the power during the `n`-th mutating operation from now, counting from 1.
    pub fn crash_at(&self, n: u64) {
        self.inject(Rule::crash(n));
    }

    /// Returns whether a crash point was reached. If so, every operation fails until
    /// [`SimDisk::restart`].
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.state().down
    }

    /// Restores power after a crash point was reached; what survives is chosen at random. Returns
    /// whether the power was off, and does nothing if it was not.
    pub fn restart(&self) -> bool {
        let down = self.is_down();
        if down {
            self.crash();
        }
        down
    }

    // ----- faults

    /// Adds a fault rule, which counts operations from now on.
    pub fn inject(&self, rule: Rule) {
        self.state().faults.rules.push(rule);
    }

    /// Removes one rule equal to `rule`, if there is one.
    pub(crate) fn remove_rule(&self, rule: &Rule) {
        let mut state = self.state();
        let rules = &mut state.faults.rules;
        if let Some(at) = rules.iter().position(|other| other.is(rule)) {
            rules.remove(at);
        }
    }

    /// Removes all fault rules. A capacity limit stays in force.
    pub fn heal(&self) {
        self.state().faults.rules.clear();
    }

    /// Limits the total size of all files in bytes. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().faults.capacity_bytes = bytes;
    }

    /// Flips a bit (0 to 7) of a byte in both the volatile and the durable data. Returns `false` if
    /// the file has no such byte.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u32) -> bool {
        usize::try_from(offset).is_ok_and(|at| self.state().flip(path, at, bit))
    }

    /// Flips `n` bits, chosen uniformly from all files, and returns them.
    pub fn flip_random_bits(&self, n: usize) -> Vec<Flip> {
        self.flip_random_bits_where(n, |_| true)
    }

    /// Like [`SimDisk::flip_random_bits`], but only in files for which `of` returns `true`.
    pub fn flip_random_bits_where(&self, n: usize, of: impl Fn(&Path) -> bool) -> Vec<Flip> {
        let mut state = self.state();
        let mut files = state.files();
        files.retain(|(path, len)| *len > 0 && of(path));
        let all = files.iter().map(|(_, len)| len * 8).sum();
        let mut flips = Vec::new();
        for _ in 0..if all == 0 { 0 } else { n } {
            let mut bit = state.rng.below(all);
            let file = files.iter().find(|(_, len)| {
                let here = bit < len * 8;
                if !here {
                    bit -= len * 8;
                }
                here
            });
            let Some((path, _)) = file else { break };
            let flip = Flip { path: path.clone(), offset: bit / 8, bit: (bit % 8) as u32 };
            state.flip(path, flip.offset as usize, flip.bit);
            flips.push(flip);
        }
        flips
    }

    /// Zeroes a sector of a file in both the volatile and the durable data. Returns `false` if
    /// there is no such file.
    pub fn zero_sector(&self, path: &Path, sector: usize) -> bool {
        self.state().zero_sector(path, sector)
    }

    // ----- inspection: neither counted nor traced

    /// Returns a file's contents as reads currently see them.
    #[must_use]
    pub fn peek(&self, path: &Path) -> Option<Vec<u8>> {
        self.state().peek(path, false)
    }

    /// Returns the durable contents under this path.
    #[must_use]
    pub fn peek_durable(&self, path: &Path) -> Option<Vec<u8>> {
        self.state().peek(path, true)
    }

    /// Returns all files, sorted by path, with their lengths in bytes.
    #[must_use]
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        self.state().files()
    }

    /// Returns the number of bytes used by files. A removed file counts until its last handle is
    /// closed.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.state().used()
    }

    /// Returns the counts of requested operations and injected faults.
    #[must_use]
    pub fn counts(&self) -> DiskCounts {
        self.state().counts.clone()
    }

    /// Returns the number of failed file syncs.
    pub(crate) fn failed_syncs(&self) -> u64 {
        let state = self.state();
        state.counts.faults(Fault::DropPages) + state.counts.faults(Fault::MarkClean)
    }

    /// Returns whether a file sync has failed, in which case the disk's users may report failure.
    #[doc(hidden)]
    pub fn has_failed(&self) -> bool {
        self.failed_syncs() > 0
    }

    /// Returns whether the disk has a capacity limit.
    pub(crate) fn is_limited(&self) -> bool {
        self.state().faults.capacity_bytes.is_some()
    }

    /// Returns whether bits were flipped, in which case files may fail verification.
    #[doc(hidden)]
    pub fn has_flipped_bits(&self) -> bool {
        self.state().counts.flipped() > 0
    }

    /// Returns a hash of all operations on the disk, in order. It is equal for two runs of a seed.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.state().trace()
    }
}

/// A bit that was flipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flip {
    /// The file.
    pub path: PathBuf,
    /// Offset of the byte in the file.
    pub offset: u64,
    /// The bit, 0 to 7.
    pub bit: u32,
}

impl Disk for SimDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.now().create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.now().list(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.now().create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.now().open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.now().rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.now().remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.now().sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.now().lock(path)
    }

    fn volume(&self, dir: &Path) -> io::Result<u64> {
        self.now().volume(dir)
    }

    fn lasting_volume(&self, dir: &Path) -> Option<u64> {
        self.now().lasting_volume(dir)
    }

    fn identity(&self, dir: &Path) -> io::Result<u64> {
        self.now().identity(dir)
    }
}
