//! Planted bugs that the tests must find. Some are in a disk wrapper, which runs the real code but
//! skips some of its disk operations. The others are inside the crates, behind their `planted`
//! feature.

use std::io;

use duractor_journal::disk::{Disk, DiskFile, DiskLock};

use super::Scenario;
use crate::scenarios::{
    planting::{Bug, bugs, with_bug},
    prelude::*,
};

bugs! {
    /// A bug in the storage layer.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Planted {
        /// Writes are acknowledged before they are fsynced. The fsync happens before the next
        /// write.
        AckBeforeFsync = "ack-before-fsync";
        /// A corrupted frame followed by durable frames is truncated as if it were a torn tail.
        CutAtDamage = "cut-at-damage", plants journal::CutAtDamage;
        /// A snapshot is loaded without verifying its checksum.
        UncheckedSnapshot = "unchecked-snapshot", plants snapshot::UncheckedValues;
        /// Frames also pass verification in a different file or at a different offset.
        UnboundFrames = "unbound-frames", plants journal::UnboundFrames;
        /// The remains of a torn tail are not zeroed.
        LeftoverTail = "leftover-tail", plants journal::LeftoverTail;
        /// On open, the last group commit is fsynced but not rewritten.
        NoRewrite = "no-rewrite";
        /// Directories are not synced.
        NoDirSync = "no-dir-sync";
    }
    const ALL: [Self; 7];
}

impl Planted {
    /// Returns the scenarios that can find the bug.
    #[must_use]
    pub fn found_by(self) -> &'static [Scenario] {
        match self {
            Planted::AckBeforeFsync | Planted::NoDirSync => &[Scenario::Log, Scenario::Snapshot],
            Planted::LeftoverTail | Planted::NoRewrite => &[Scenario::Log],
            Planted::CutAtDamage | Planted::UncheckedSnapshot | Planted::UnboundFrames => {
                &[Scenario::Flips]
            }
        }
    }
}

/// Returns a process's environment. Its disk is wrapped if `bug` is not inside the crates.
pub(crate) fn env_with(sim: &SimEnv, bug: Option<Planted>) -> Env {
    let mut env = sim.env();
    if let Some(bug) = bug.filter(|bug| bug.switch().is_none()) {
        env.disk = Arc::new(Wrapped { disk: env.disk, bug });
    }
    env
}

struct Wrapped {
    disk: Arc<dyn Disk>,
    bug: Planted,
}

impl Wrapped {
    fn file(&self, path: &Path, file: Arc<dyn DiskFile>, made: bool) -> Arc<dyn DiskFile> {
        let (late, making) = (AtomicU32::new(0), AtomicBool::new(made));
        let syncs_per_ack = if path.extension().is_some_and(|e| e == "redb") { 2 } else { 1 };
        Arc::new(WrappedFile { file, bug: self.bug, late, syncs_per_ack, making })
    }
}

impl Disk for Wrapped {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.create(path).map(|file| self.file(path, file, true))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path).map(|file| self.file(path, file, false))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        if self.bug == Planted::NoDirSync { Ok(()) } else { self.disk.sync_dir(dir) }
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock(path)
    }
}

struct WrappedFile {
    file: Arc<dyn DiskFile>,
    bug: Planted,
    /// Number of syncs that were reported but not yet performed.
    late: AtomicU32,
    /// Number of syncs that precede an acknowledgement. The snapshot store makes two.
    syncs_per_ack: u32,
    /// Whether the file was just created. Its first sync is part of its creation.
    making: AtomicBool,
}

impl WrappedFile {
    fn already_contains(&self, offset: u64, data: &[u8]) -> bool {
        let mut existing = vec![0; data.len()];
        self.file.read_exact_at(offset, &mut existing).is_ok() && existing == data
    }
}

impl DiskFile for WrappedFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        match self.bug {
            Planted::AckBeforeFsync if self.late.load(Ordering::Relaxed) >= self.syncs_per_ack => {
                self.late.store(0, Ordering::Relaxed);
                self.file.sync_data()?;
            }
            Planted::NoRewrite if self.already_contains(offset, data) => return Ok(()),
            _ => {}
        }
        self.file.write_at(offset, data)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.bug == Planted::AckBeforeFsync && !self.making.swap(false, Ordering::Relaxed) {
            self.late.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

/// Runs a seed with a bug planted.
pub(crate) fn checked(
    planted: Option<Planted>,
    seed: impl FnOnce(&mut Report) -> Checked,
) -> Report {
    with_bug(planted, || watched(seed))
}
