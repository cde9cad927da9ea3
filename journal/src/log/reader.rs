//! Reading and verifying the log of a stopped node, without changing any file.

use std::{
    iter,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    format::layout::Meta,
    read::{
        replay::{Replay, Tail},
        verify::verify_source,
    },
    segment::{
        active::Live,
        entry_reader::{Stored, read_entries},
        file_set::Files,
        tier::claims::Claims,
    },
    state::{
        apply::{Machine, Pause, Placed, fetch},
        open::{Opened, open},
        options::LogConfig,
        recover::{Recovered, index_applied},
        shared::SharedLock,
    },
};
use crate::{
    disk::{Disk, ReadOnlyDisk},
    encryption::Keyring,
    env::Env,
    error::JournalError,
    id::{EntityId, Position, ShardId},
    journal::ReplayRange,
    record::EventRecord,
    shard_map::ShardMap,
    tier::TierStore,
};

/// The number of entity heads that are cached while a shard's last entries are applied.
const CACHED_HEADS: usize = 4096;

/// The log of a stopped node, opened for reading. No node can open it until this value is dropped.
///
/// All methods block. Unlike a starting node, the reader repairs nothing, and leaves even a torn
/// tail in place.
pub struct LogReader {
    files: Arc<Files>,
    claims: Arc<Claims>,
    /// The index of the last entry of each shard that the node recorded as applied.
    applied: Vec<Option<u64>>,
    torn_tail: Option<(PathBuf, u64)>,
    _lock: SharedLock,
}

impl LogReader {
    /// Opens the log in `dir`. If `log_id` is given, the log must have that id.
    ///
    /// # Errors
    ///
    /// - [`JournalError::Locked`] if a node has the log open.
    /// - [`JournalError::Corrupt`] if a file is missing, or an unsealed segment or the index of a
    ///   sealed file is damaged.
    /// - [`JournalError::Read`] if `dir` has no log.
    pub fn open(dir: &Path, log_id: Option<u64>) -> Result<Self, JournalError> {
        Self::open_with_keyring(dir, log_id, None)
    }

    /// Like [`open`](Self::open), for a log that may be encrypted.
    ///
    /// # Errors
    ///
    /// Also returns [`JournalError::Encryption`] if a key is missing.
    pub fn open_with_keyring(
        dir: &Path,
        log_id: Option<u64>,
        keyring: Option<Keyring>,
    ) -> Result<Self, JournalError> {
        let disk = ReadOnlyDisk;
        let path = Meta::path(dir);
        disk.open(&path).map_err(|error| JournalError::read(&path, &error))?;
        let meta = Meta::open_or_create(&disk, dir, Meta { log_id: 0, shards: 1 }, log_id)?;
        let config = LogConfig {
            shards: meta.shards,
            log_id: Some(meta.log_id),
            keyring,
            ..LogConfig::new(dir)
        };
        let env = Env { disk: Arc::new(disk), ..Env::production() };
        let Opened { lock, files, claims, groups, torn_tail, .. } = open(&config, &env)?;
        let files = Arc::new(files);
        files.now().live.iter().try_for_each(|live| index_applied(&groups, live))?;
        for (group, shard) in groups.iter().zip(0..) {
            apply_rest(&files, ShardId(shard), group)?;
        }
        let applied = groups.iter().map(|group| group.replica.applied.map(|id| id.index)).collect();
        Ok(Self { files, claims, applied, torn_tail, _lock: lock })
    }

    /// Returns the location of the log's [tiered history](crate::tier), if it has any.
    #[must_use]
    pub fn tier_url(&self) -> Option<&str> {
        Some(&*self.claims.url).filter(|url| !url.is_empty())
    }

    /// Provides the store at [`tier_url`](Self::tier_url), which is only read. Without it, reading
    /// tiered events fails with [`JournalError::Tier`].
    pub fn attach_tier(&self, store: Arc<dyn TierStore>) {
        self.claims.link.store.get_or_init(|| store);
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn shards(&self) -> u16 {
        self.files.now().map().count()
    }

    /// Returns the mapping from entities to shards.
    #[must_use]
    pub fn shard_map(&self) -> ShardMap {
        self.files.now().map().clone()
    }

    /// Returns the file and offset of an incomplete last write, which the node discards when it
    /// starts.
    #[must_use]
    pub fn torn_tail(&self) -> Option<(&Path, u64)> {
        self.torn_tail.as_ref().map(|(path, offset)| (path.as_path(), *offset))
    }

    /// Verifies every checksum that the log relies on. Returns each file with its number of frames,
    /// or with its first damage.
    pub fn verify(&self) -> impl ExactSizeIterator<Item = (PathBuf, Result<u64, JournalError>)> {
        let set = self.files.now();
        (0..set.sources().len()).map(move |at| {
            let source = &set.sources()[at];
            (source.path().clone(), verify_source(&set, source))
        })
    }

    /// Returns whether the node had recorded that this event is committed.
    ///
    /// The last events before a crash lack that record. Those of a standalone node are committed
    /// anyway. In a cluster, only the other replicas can tell.
    #[must_use]
    pub fn is_known_committed(&self, record: &EventRecord) -> bool {
        let shard = self.shard_map().of(&record.entity);
        Some(record.position.index()) <= self.applied[usize::from(shard.0)]
    }

    /// Returns a shard's events in log order, excluding deleted ones. Ends after an error.
    pub fn shard(&self, shard: ShardId) -> impl Iterator<Item = Chunk> {
        let mut tail = Tail::new(self.files.clone(), shard, Position::ZERO);
        let exists = shard.0 < self.shards();
        chunks(move || if exists { tail.next() } else { Ok(Vec::new()) })
    }

    /// Returns an entity's events in order, excluding deleted ones. Ends after an error.
    pub fn entity(&self, entity: &EntityId) -> impl Iterator<Item = Chunk> + use<> {
        let mut replay = Replay::new(self.files.clone(), entity.clone(), ReplayRange::ALL);
        chunks(move || if replay.is_done() { Ok(Vec::new()) } else { replay.next() })
    }
}

type Chunk = Result<Vec<EventRecord>, JournalError>;

fn chunks(mut next: impl FnMut() -> Chunk) -> impl Iterator<Item = Chunk> {
    let mut failed = false;
    iter::from_fn(move || {
        let chunk = (!failed).then(&mut next)?;
        failed = chunk.is_err();
        Some(chunk).filter(|chunk| !chunk.as_ref().is_ok_and(Vec::is_empty))
    })
}

/// Applies the entries after the last applied marker, in memory, as if they were committed.
fn apply_rest(files: &Arc<Files>, shard: ShardId, group: &Recovered) -> Result<(), JournalError> {
    let set = files.now();
    let replica = &group.replica;
    let mut rest: Vec<(&Arc<Live>, Stored)> = Vec::new();
    for live in &set.live {
        let entries = replica.entries.of_segment(live.id, u64::MAX).into_iter();
        let entries = entries.filter(|(id, _)| Some(id.index) > replica.applied.map(|it| it.index));
        rest.extend(entries.map(|(id, spot)| (live, Stored { shard, id, spot })));
    }
    rest.sort_by_key(|(_, stored)| stored.id.index);
    let mut machine = Machine::new(shard, replica.epoch, CACHED_HEADS);
    // After a crash during a checkpoint's installation, entries can be in a replaced segment.
    for (live, stored) in rest.into_iter().take_while(|it| !set.replaced_after(shard, it.0.id)) {
        read_entries(live, &[stored], |entry, stored| {
            loop {
                match machine.apply(&Placed { entry: &entry, spot: stored.spot, live }, files) {
                    Ok(_) => return Ok(()),
                    Err(Pause::Failed(error)) => return Err(error),
                    Err(Pause::Needs(need)) => machine.fetched(fetch(files, need)?),
                }
            }
        })?;
    }
    Ok(())
}
