//! The log's settings.

use std::path::PathBuf;

use crate::{
    disk::Disk,
    encryption::Keyring,
    error::JournalError,
    id::DEFAULT_SHARDS,
    log::format::splits,
    log::{
        format::{
            framing::read_start,
            layout::{FileName, Meta, parse_name},
        },
        segment::packed::Packing,
    },
    record::Limits,
    shard_map::ShardMap,
    tier::TierConfig,
};

/// The settings of a [`LogJournal`](crate::LogJournal). Create one with [`LogConfig::new`], and
/// then set the fields that you want to change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogConfig {
    /// The log's directory. It is created if necessary, and locked by one process at a time.
    pub dir: PathBuf,
    /// The number of shards in a new log, from 1 to 1024. Defaults to 12. An existing log keeps the
    /// number that it was created with, and fails to open unless this is that number or the default.
    pub shards: u16,
    /// The expected [id](crate::LogJournal::log_id) of the log in the directory.
    ///
    /// If that log is missing or has been replaced, opening fails with [`JournalError::Corrupt`]
    /// instead of starting afresh, because a replica must not forget what it has acknowledged.
    /// Defaults to `None`, which accepts any log or creates one.
    ///
    /// [`JournalError::Corrupt`]: crate::JournalError::Corrupt
    pub log_id: Option<u64>,
    /// Size limits for an append.
    pub limits: Limits,
    /// The size of a segment, from 16 KiB to 1 GiB. Defaults to 64 MiB. A larger batch gets its own
    /// segment. While events are small, a segment has at most 16 MiB, which bounds the memory of its
    /// index. While checkpoints are being received, some segments are a quarter of the size.
    pub segment_bytes: u64,
    /// The maximum total size of the [`fan_in`](Self::fan_in) similar-sized sealed files in a
    /// merge. Defaults to 512 MiB, and must be at most 2 GiB.
    ///
    /// With the defaults, files stop growing at about 256 MiB, because four of those exceed the
    /// limit. Merging uses about 72 bytes of memory per batch and 16 per entity, up to about 25 MB.
    pub merged_bytes: u64,
    /// The number of adjacent, similar-sized files that are merged at once. Defaults to 4. A lower
    /// value speeds up reads of cold entities but increases write amplification.
    pub fan_in: usize,
    /// The percentage of deleted events at which a sealed file is compacted. Defaults to 30. While
    /// disk space is low, 1% is enough.
    pub compact_at_percent: u8,
    /// The size of the write queue in bytes, beyond which appends are rejected as busy. Defaults to
    /// 64 MiB.
    pub queue_bytes: usize,
    /// The number of entity heads to cache across all shards, at about 100 bytes each. Defaults to
    /// 262,144.
    pub cached_heads: usize,
    /// The number of full segments that may wait to be sealed before the groups are asked to
    /// release their entries. Defaults to 4. Correspondingly more of the smaller segments may wait.
    ///
    /// With two more than this, appends wait for any segments that can be sealed. Each segment
    /// keeps its index in memory, at 100 to 190 bytes per event. Lagging replicas catch up from
    /// these segments if they are no further behind, and while a live replica is doing so, four
    /// times as many may wait. Entries that all replicas have are released earlier if the indexes
    /// take more than a quarter of this many segments' size, except those of the newest full one.
    pub unsealed_segments: usize,
    /// Bytes of recent entries to cache across all groups, for replicas that follow closely.
    /// Defaults to 4 MiB. Entries that are not yet durable or applied are always kept.
    pub recent_bytes: usize,
    /// The rate limit, in bytes per second, across all whole-shard copies that this node sends to
    /// new, lagging or damaged replicas. Defaults to 0, which means unlimited.
    ///
    /// A repair of damaged files always gets at least one chunk of about 256 KiB per second, and
    /// other copies are delayed accordingly.
    pub copy_bytes_per_s: u64,
    /// How long the log is idle before it writes a durability mark, in milliseconds. Defaults to
    /// 100. On a slow disk the log waits longer, up to 2 seconds.
    ///
    /// The mark costs one fsync. Once it is written, damage to the last writes is reported as
    /// corruption instead of being discarded as a torn tail. With `None`, marks are written only
    /// when the log is opened or closed.
    pub idle_mark_ms: Option<u64>,
    /// The pause between two passes of the background scrub, which verifies all files, compares
    /// each shard with its other replicas, and repairs what it can. Defaults to one day. 0 disables
    /// the scrub.
    ///
    /// A pass that is due or was interrupted starts a minute after the log is opened, or after this
    /// interval if that is shorter.
    pub scrub_interval_ms: u64,
    /// The rate limit for the scrub's reads, in bytes per second, including those on behalf of
    /// other nodes. Defaults to 8 MiB. 0 means unlimited. While the node writes, the scrub also
    /// shares a quarter of the time with sealing and merging.
    pub scrub_bytes_per_s: u64,
    /// The keys with which the log is encrypted. Defaults to `None`, with which an encrypted log
    /// cannot be opened.
    ///
    /// Files that are unencrypted, or are encrypted under another than the current key, are
    /// rewritten in the background.
    pub keyring: Option<Keyring>,
    /// Whether new sealed files are compressed with lz4.
    /// Defaults to `None`, which compresses them if they are encrypted.
    pub compress: Option<bool>,
    /// Whether accepted writes wait for disk space. Otherwise the log fails when it cannot grow.
    /// Defaults to `true`.
    pub waits_for_space: bool,
    /// The settings of [tiered history](crate::tier), which is off by default.
    pub tier: TierConfig,
}

impl LogConfig {
    /// The default settings, with an empty [`dir`](Self::dir).
    pub const DEFAULT: Self = Self {
        dir: PathBuf::new(),
        shards: DEFAULT_SHARDS,
        log_id: None,
        limits: Limits::DEFAULT,
        segment_bytes: 64 << 20,
        merged_bytes: 512 << 20,
        fan_in: 4,
        compact_at_percent: 30,
        queue_bytes: 64 << 20,
        cached_heads: 262_144,
        unsealed_segments: 4,
        recent_bytes: 4 << 20,
        copy_bytes_per_s: 0,
        idle_mark_ms: Some(100),
        scrub_interval_ms: 24 * 60 * 60 * 1_000,
        scrub_bytes_per_s: 8 << 20,
        keyring: None,
        compress: None,
        waits_for_space: true,
        tier: TierConfig::DEFAULT,
    };

    /// Creates the default settings for a log in `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), ..Self::DEFAULT }
    }

    /// Returns the size of a segment while events are small, and before their size is known.
    pub(crate) fn small_segment_bytes(&self) -> u64 {
        self.segment_bytes.min(16 << 20)
    }

    /// Returns the disk space that segments usually take: those that wait to be sealed, the active
    /// and the preallocated one, and one that is being sealed, which counts twice.
    #[must_use]
    pub fn segment_space(&self) -> u64 {
        (self.unsealed_segments as u64).saturating_add(4).saturating_mul(self.segment_bytes)
    }

    /// Checks that [`keyring`](Self::keyring) has the keys of the log in [`dir`](Self::dir), if
    /// there is one. Changes nothing, and blocks while it reads the start of each file.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Encryption`] if a key is missing. Other problems are ignored.
    pub fn check_keys(&self, disk: &dyn Disk) -> Result<(), JournalError> {
        for name in disk.list(&self.dir).unwrap_or_default() {
            let path = self.dir.join(&name);
            if matches!(parse_name(&name), FileName::Segment(_) | FileName::Sealed { .. })
                && let Ok(file) = disk.open(&path)
                && let Err(error @ JournalError::Encryption { .. }) =
                    read_start(&path, &*file, self.keyring.as_ref())
            {
                return Err(error);
            }
        }
        Ok(())
    }

    pub(crate) fn packing(&self) -> Packing {
        let compress = self.compress.unwrap_or(self.keyring.is_some());
        Packing { keyring: self.keyring.clone(), compress }
    }

    /// Returns the number of shards with which the log in [`dir`](Self::dir) was created, or `None`
    /// if there is no log. Blocks while it reads one small file.
    ///
    /// # Errors
    ///
    /// Returns a [`JournalError`] if that file cannot be read or fails verification.
    pub fn stored_shards(&self, disk: &dyn Disk) -> Result<Option<u16>, JournalError> {
        Ok(Meta::read(disk, &self.dir)?.map(|meta| meta.shards))
    }

    /// Reads the shard map of the log, without opening it. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// Fails if the map's file is unreadable or damaged.
    pub fn shard_map(&self, disk: &dyn Disk) -> Result<ShardMap, JournalError> {
        let names = disk.list(&self.dir).unwrap_or_default();
        let stored = if self.shards == DEFAULT_SHARDS { self.stored_shards(disk)? } else { None };
        splits::load(disk, &self.dir, &names, stored.unwrap_or(self.shards))
    }
}

/// The disk usage of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogUsage {
    /// The number of sealed files.
    pub sealed_files: usize,
    /// The number of unsealed segments, including the one being written.
    pub segments: usize,
    /// The total size of these files in bytes.
    pub bytes: u64,
}
