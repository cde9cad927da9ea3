//! Fault injection rules for the simulated disk.

use std::{collections::BTreeMap, io, path::Path};

use crate::simulator::rng::Rng;

/// A disk operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Op {
    /// [`Disk::create_dir_all`](duractor_journal::disk::Disk::create_dir_all).
    CreateDir,
    /// [`Disk::list`](duractor_journal::disk::Disk::list).
    List,
    /// [`Disk::create`](duractor_journal::disk::Disk::create).
    Create,
    /// [`Disk::open`](duractor_journal::disk::Disk::open).
    Open,
    /// [`Disk::rename`](duractor_journal::disk::Disk::rename).
    Rename,
    /// [`Disk::remove`](duractor_journal::disk::Disk::remove).
    Remove,
    /// [`Disk::sync_dir`](duractor_journal::disk::Disk::sync_dir).
    SyncDir,
    /// [`Disk::lock`](duractor_journal::disk::Disk::lock).
    Lock,
    /// [`DiskFile::read_at`](duractor_journal::disk::DiskFile::read_at).
    Read,
    /// [`DiskFile::write_at`](duractor_journal::disk::DiskFile::write_at).
    Write,
    /// [`DiskFile::set_len`](duractor_journal::disk::DiskFile::set_len).
    SetLen,
    /// [`DiskFile::sync_data`](duractor_journal::disk::DiskFile::sync_data).
    Sync,
    /// [`DiskFile::len`](duractor_journal::disk::DiskFile::len).
    Len,
}

impl Op {
    /// Returns whether the operation changes the disk or what is durable on it. A crash between two
    /// non-mutating operations produces no new state to test.
    #[must_use]
    pub fn changes(self) -> bool {
        !matches!(self, Self::List | Self::Open | Self::Lock | Self::Read | Self::Len)
    }
}

/// A disk fault that can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// The operation fails with EIO. A write may still store some leading sectors. A sync fails as
    /// with `DropPages` or `MarkClean`, chosen at random. Any other operation has no effect.
    Eio,
    /// Like `Eio`, but the error is ENOSPC ([`io::ErrorKind::StorageFull`]). Applies to operations
    /// that need space: create, write, set length and sync.
    Full,
    /// A file sync fails with EIO. Some sectors become durable; the others revert to their contents
    /// on disk.
    DropPages,
    /// A file sync fails with EIO. Some sectors become durable. The others read back as written,
    /// but no later sync writes them and the next crash loses them.
    MarkClean,
    /// A file or directory sync reports success but makes nothing durable. No storage engine
    /// survives this; it exists to show that a test would notice.
    Lie,
    /// A write reports success but lands in another sector of this or another file.
    Misdirect,
    /// A write reports success, but one of its sectors is zeroed on disk.
    ZeroSector,
    /// The power fails during the operation, which may be kept, lost or torn. Every operation then
    /// fails until [`SimDisk::restart`](super::SimDisk::restart).
    Crash,
}

impl Fault {
    fn applies_to(self, op: Op) -> bool {
        match self {
            Self::Eio | Self::Crash => true,
            Self::Full => matches!(op, Op::Create | Op::Write | Op::SetLen | Op::Sync),
            Self::DropPages | Self::MarkClean => op == Op::Sync,
            Self::Lie => matches!(op, Op::Sync | Op::SyncDir),
            Self::Misdirect | Self::ZeroSector => op == Op::Write,
        }
    }

    /// Returns the error that the faulty operation reports.
    pub(super) fn error(self) -> io::Error {
        match self {
            Self::Full => io::Error::from_raw_os_error(ENOSPC),
            Self::Crash => crashed(),
            _ => io::Error::from_raw_os_error(EIO),
        }
    }
}

const EIO: i32 = 5;
const ENOSPC: i32 = 28;

/// Returns the error for any operation attempted by a crashed process.
pub(super) fn crashed() -> io::Error {
    io::Error::other("simulated crash: the process that owns this handle has ended")
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum When {
    Nth(u64),
    From(u64),
    Chance(f64),
}

/// A fault and the operations into which it is injected. Operations are counted from the moment the
/// rule is added to the disk.
#[derive(Debug, Clone, PartialEq)]
pub struct Rule {
    op: Option<Op>,
    file: Option<String>,
    when: When,
    fault: Fault,
    seen: u64,
}

impl Rule {
    /// Creates a rule that injects `fault` into every operation of kind `op`.
    ///
    /// # Panics
    ///
    /// Panics if the fault does not apply to that kind of operation.
    #[must_use]
    pub fn on(op: Op, fault: Fault) -> Self {
        assert!(fault.applies_to(op), "{fault:?} does not apply to {op:?}");
        Self { op: Some(op), file: None, when: When::From(1), fault, seen: 0 }
    }

    /// Creates a rule that injects `fault` into every mutating operation to which it applies.
    #[must_use]
    pub fn on_changes(fault: Fault) -> Self {
        Self { op: None, file: None, when: When::From(1), fault, seen: 0 }
    }

    /// Creates a rule that cuts the power during the `n`-th mutating operation, counting from 1.
    #[must_use]
    pub fn crash(n: u64) -> Self {
        Self::on_changes(Fault::Crash).nth(n)
    }

    /// Restricts the rule to the `n`-th matching operation, counting from 1.
    #[must_use]
    pub fn nth(mut self, n: u64) -> Self {
        self.when = When::Nth(n);
        self
    }

    /// Restricts the rule to the `n`-th matching operation, counting from 1, and all later ones.
    #[must_use]
    pub fn from(mut self, n: u64) -> Self {
        self.when = When::From(n);
        self
    }

    /// Applies the rule to each matching operation with this probability, from 0.0 to 1.0.
    #[must_use]
    pub fn chance(mut self, probability: f64) -> Self {
        self.when = When::Chance(probability);
        self
    }

    /// Restricts the rule to files or directories whose current path contains `part`.
    #[must_use]
    pub fn file(mut self, part: impl Into<String>) -> Self {
        self.file = Some(part.into());
        self
    }

    /// Compares two rules, ignoring their operation counters.
    pub(super) fn is(&self, other: &Rule) -> bool {
        Self { seen: other.seen, ..self.clone() } == *other
    }

    fn applies_to(&mut self, op: Op, path: &Path, rng: &mut Rng) -> bool {
        let of_op = self.op.map_or_else(|| op.changes(), |of| of == op);
        let of_file =
            self.file.as_ref().is_none_or(|part| path.to_string_lossy().contains(part.as_str()));
        if !of_op || !of_file || !self.fault.applies_to(op) {
            return false;
        }
        self.seen += 1;
        match self.when {
            When::Nth(n) => self.seen == n,
            When::From(n) => self.seen >= n,
            When::Chance(probability) => rng.chance(probability),
        }
    }
}

/// Configuration of a simulated disk. The default injects no faults beyond the effects of a crash.
#[derive(Debug, Clone)]
pub struct DiskFaults {
    /// Unit of atomic writes in bytes: 512, or 4,096 for a disk that writes whole pages atomically.
    pub sector_bytes: usize,
    /// Maximum total size of all files in bytes. Exceeding it fails with ENOSPC.
    pub capacity_bytes: Option<u64>,
    /// Whether a crash may keep any subset of the unsynced directory changes. If `false`, it keeps
    /// a prefix of them, as a journaling file system does.
    pub unordered_names: bool,
    /// Fault rules. If several rules match an operation, the first one wins.
    pub rules: Vec<Rule>,
}

impl Default for DiskFaults {
    fn default() -> Self {
        Self { sector_bytes: 512, capacity_bytes: None, unordered_names: false, rules: Vec::new() }
    }
}

impl DiskFaults {
    /// Picks a random disk type for a simulated run: its sector size, and whether directory changes
    /// become durable in order.
    #[doc(hidden)]
    pub fn draw_kind(rng: &mut Rng) -> Self {
        Self {
            sector_bytes: if rng.chance(0.2) { 4096 } else { 512 },
            unordered_names: rng.chance(0.3),
            ..Self::default()
        }
    }

    /// Adds a fault rule.
    #[must_use]
    pub fn rule(mut self, rule: Rule) -> Self {
        self.rules.push(rule);
        self
    }

    /// Limits the total size of all files to `bytes`.
    #[must_use]
    pub fn capacity(mut self, bytes: u64) -> Self {
        self.capacity_bytes = Some(bytes);
        self
    }

    /// Lets directory changes become durable in any order.
    #[must_use]
    pub fn unordered(mut self) -> Self {
        self.unordered_names = true;
        self
    }

    /// Returns the fault to inject into this operation. Every matching rule counts the operation,
    /// even if an earlier rule wins.
    pub(super) fn draw(&mut self, op: Op, path: &Path, rng: &mut Rng) -> Option<Fault> {
        let mut injected = None;
        for rule in &mut self.rules {
            if rule.applies_to(op, path, rng) {
                injected = injected.or(Some(rule.fault));
            }
        }
        injected
    }
}

/// Counts of requested operations and injected faults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskCounts {
    pub(super) ops: BTreeMap<Op, u64>,
    pub(super) faults: BTreeMap<Fault, u64>,
    pub(super) flipped: u64,
}

impl DiskCounts {
    /// Returns how often this operation was requested, including failed attempts.
    #[must_use]
    pub fn ops(&self, op: Op) -> u64 {
        self.ops.get(&op).copied().unwrap_or(0)
    }

    /// Returns the number of mutating operations, which are the crash points for [`Rule::crash`].
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.ops.iter().filter(|(op, _)| op.changes()).map(|(_, count)| count).sum()
    }

    /// Returns how often this fault occurred. Exceeding the capacity counts as [`Fault::Full`].
    #[must_use]
    pub fn faults(&self, fault: Fault) -> u64 {
        self.faults.get(&fault).copied().unwrap_or(0)
    }

    /// Returns the number of flipped bits.
    #[must_use]
    pub fn flipped(&self) -> u64 {
        self.flipped
    }
}
