//! The erased entities of each shard: an in-memory copy of its [register](crate::erasure), which
//! is read on first use and whenever the register has grown.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::BytesMut;
use parking_lot::RwLock;

use super::{
    index::Run,
    read_mode::{ReadMiss, ReadMode},
};
use crate::{
    disk::DiskFile,
    erasure::Erasure,
    error::JournalError,
    id::{EntityId, Seq},
    log::format::{
        codec::Decoder,
        frame::{HEADER_BYTES, Kind},
        framing::Framing,
    },
};

/// The most runs of one file that are read on a thread that must not block.
const MAX_CACHED_RUNS: usize = 64;

/// Runs of the register in one file.
pub(super) struct RegisterRuns<'a> {
    pub path: &'a std::path::Path,
    pub file: &'a dyn DiskFile,
    pub framing: Framing<'a>,
    pub runs: Vec<Run>,
}

/// The erased entities of one shard.
pub(crate) struct Erased {
    pub(super) register: EntityId,
    /// The salt of the file that replaces the shard, if any. Another file may have another register.
    pub(super) floor: Option<u64>,
    /// The register's last event, as far as writes have reported it.
    written: AtomicU64,
    /// One more than the last event that was read, or 0 before the first read.
    next: AtomicU64,
    any: AtomicBool,
    /// The index of the entry that committed each erasure, by digest.
    entries: RwLock<BTreeMap<[u8; 32], u64>>,
    /// The last entry whose erasure has made a rewrite omit something.
    omitted: AtomicU64,
}

impl Erased {
    pub(super) fn unread(register: EntityId) -> Self {
        Self {
            register,
            floor: None,
            written: AtomicU64::new(0),
            next: AtomicU64::new(0),
            any: AtomicBool::new(false),
            entries: RwLock::default(),
            omitted: AtomicU64::new(0),
        }
    }

    /// Returns an empty copy, for files that start with another checkpoint.
    pub(super) fn restart(&self, floor: Option<u64>) -> Arc<Self> {
        let omitted = AtomicU64::new(self.omitted.load(Ordering::Acquire));
        let unread = Self::unread(self.register.clone());
        Arc::new(Self { floor, omitted, ..unread })
    }

    /// Records that the register's events up to `last` are in the index.
    pub(crate) fn written(&self, last: Seq) {
        self.written.fetch_max(last.0, Ordering::AcqRel);
    }

    /// Returns the first event that must be read, or `None` if the copy is up to date.
    pub(super) fn missing(&self) -> Option<Seq> {
        let next = self.next.load(Ordering::Acquire);
        (next <= self.written.load(Ordering::Acquire)).then_some(Seq(next.max(1)))
    }

    /// Adds the erasures in these runs, which must contain all missing events up to `last`.
    pub(super) fn read(
        &self,
        files: Vec<RegisterRuns<'_>>,
        last: Seq,
        access: ReadMode,
    ) -> Result<(), ReadMiss> {
        let mut decoder = Decoder::new(None);
        let mut records = Vec::new();
        for RegisterRuns { path, file, framing, runs } in files {
            if access == ReadMode::Cached && runs.len() > MAX_CACHED_RUNS {
                return Err(ReadMiss::WouldBlock);
            }
            for run in runs {
                let mut bytes = BytesMut::zeroed(run.len as usize);
                access.read(path, file, run.offset, &mut bytes)?;
                while !bytes.is_empty() {
                    let offset = run.offset + (run.len as usize - bytes.len()) as u64;
                    let corrupt = || JournalError::corrupt(path, offset, "an erasure is damaged");
                    let (header, stored) = framing.open(&mut bytes, offset).ok_or_else(corrupt)?;
                    let frame = bytes.split_to(stored).freeze();
                    if header.kind == Kind::Batch {
                        let payload = frame.slice(HEADER_BYTES..header.frame_bytes());
                        let decoded = decoder.batch(&header, &payload, |_| true, &mut records);
                        decoded.ok_or_else(corrupt)?;
                    }
                }
                let mut entries = self.entries.write();
                for record in records.drain(..) {
                    if let Some(erasure) = Erasure::recorded_by(&record, 1) {
                        entries.entry(erasure.digest).or_insert(record.position.index());
                        self.any.store(true, Ordering::Release);
                    }
                }
            }
        }
        self.next.fetch_max(last.next().0, Ordering::AcqRel);
        Ok(())
    }

    /// Returns the register's last event.
    pub(crate) fn last_seq(&self) -> Seq {
        Seq(self.next.load(Ordering::Acquire).saturating_sub(1))
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.any.load(Ordering::Acquire)
    }

    /// Returns whether an erased entity has this hash.
    pub(crate) fn has_hash(&self, hash: u64) -> bool {
        let hash = hash.to_be_bytes();
        let mut least = [0; 32];
        least[..8].copy_from_slice(&hash);
        self.entries
            .read()
            .range(least..)
            .next()
            .is_some_and(|(digest, _)| digest.starts_with(&hash))
    }

    /// Returns the hashes of up to `max` erased entities.
    pub(crate) fn hashes(&self, max: usize) -> Vec<u64> {
        let hash = |digest: &[u8; 32]| digest.first_chunk().copied().map(u64::from_be_bytes);
        self.entries.read().keys().take(max).filter_map(hash).collect()
    }

    /// Returns the index of the entry that erased an entity.
    pub(crate) fn entry(&self, entity: &EntityId) -> Option<u64> {
        if self.is_empty() || !self.has_hash(entity.hash64()) {
            return None;
        }
        self.entries.read().get(&Erasure::of(entity, 1).digest).copied()
    }

    /// Returns whether a rewrite may omit an entity, because a durable marker covers its erasure.
    /// Its earlier writes are then never decided again.
    pub(super) fn omit(&self, entity: &EntityId, marked: Option<u64>) -> bool {
        let Some(entry) = self.entry(entity).filter(|at| Some(*at) <= marked) else { return false };
        self.omitted.fetch_max(entry, Ordering::AcqRel);
        true
    }

    /// Returns whether the files may lack an entity that was not yet erased at this entry.
    pub(crate) fn omitted_after(&self, index: u64) -> bool {
        self.omitted.load(Ordering::Acquire) > index
    }
}
