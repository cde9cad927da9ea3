//! An unsealed segment: its file and its in-memory index.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, iter,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;

use super::index::{BatchLocation, EntityIndex, Run, SegmentIndex};
use crate::{
    disk::{Disk, DiskFile},
    encryption::{DataKey, KeyId, Keyring},
    id::{EntityId, Position, Seq, ShardId},
    log::format::{
        framing::{Framing, new_key},
        layout::{Encoding, FileHeader, FileKind, SYNC_BYTES, create_atomically, segment_name},
    },
};

/// Number of bytes zeroed per write.
const ZERO_BYTES: usize = 256 << 10;
/// Number of entities copied per lock acquisition. This takes about 0.1 ms, during which writes
/// wait.
const ENTITIES_PER_LOCK: usize = 1024;
/// Number of entities that [`Live::ordered`] returns at a time.
const ORDERED_ENTITIES: usize = 64;

/// A segment and its index, which covers only applied entries.
pub(crate) struct Live {
    pub id: u64,
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    pub salt: u64,
    /// The key of the frames, if they are encrypted.
    pub key: Option<DataKey>,
    /// The length of the file.
    pub capacity: u64,
    /// End offset of the durable frames.
    pub written: AtomicU64,
    pub index: Mutex<SegmentIndex>,
    /// Each shard's entities by hash, with their numbers in [`SegmentIndex::entities`]. Readers
    /// extend it when they need the order, so writes do not pay for it.
    pub by_hash: Mutex<BTreeMap<ShardId, BTreeSet<(u64, u32)>>>,
}

impl Live {
    /// Creates an empty, zero-filled segment of `capacity` bytes. Syncing an overwrite is twice as
    /// fast as syncing a growing file.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &Path,
        id: u64,
        (salt, log_id): (u64, u64),
        capacity: u64,
        keyring: Option<&Keyring>,
    ) -> io::Result<Live> {
        Self::create_paced((disk, dir), id, (salt, log_id), (capacity, &mut |_| true), keyring)
    }

    /// Like [`create`](Self::create), but calls `go_on` with the length after each fsync. If that
    /// returns `false`, the segment ends there.
    pub(crate) fn create_paced(
        (disk, dir): (&dyn Disk, &Path),
        id: u64,
        (salt, log_id): (u64, u64),
        (capacity, go_on): (u64, &mut dyn FnMut(u64) -> bool),
        keyring: Option<&Keyring>,
    ) -> io::Result<Live> {
        let header = segment_header(id, salt, log_id);
        // Check first, because on a full disk this is retried repeatedly and would take the last
        // free space from other writers each time.
        disk.check_space(dir, capacity)?;
        let name = segment_name(id);
        let (key, start) = match keyring {
            Some(keyring) => new_key(keyring, header).map(|(key, start)| (Some(key), start))?,
            None => (None, header.to_bytes().to_vec()),
        };
        let (file, capacity) = create_atomically(disk, dir, &name, |file| {
            file.write_at(0, &start)?;
            zero(file, start.len() as u64, capacity, go_on)
        })?;
        let written = AtomicU64::new(start.len() as u64);
        let path = dir.join(name);
        let (index, by_hash) = Default::default();
        Ok(Live { id, path, file, salt, key, capacity, written, index, by_hash })
    }

    pub(crate) fn framing(&self) -> Framing<'_> {
        Framing { salt: self.salt, key: self.key.as_ref() }
    }

    /// Returns the master key under which the segment is encrypted, if any.
    pub(crate) fn master(&self) -> Option<KeyId> {
        self.key.as_ref().map(DataKey::master)
    }

    /// Extends the segment to `capacity` bytes.
    pub(crate) fn extend(&mut self, capacity: u64) -> io::Result<()> {
        zero(&*self.file, self.capacity, capacity, &mut |_| true)?;
        self.file.sync_data()?;
        self.capacity = capacity;
        Ok(())
    }

    /// Renumbers an unused segment. The change is durable only after the directory is synced.
    pub(crate) fn renumber(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        id: u64,
        log_id: u64,
    ) -> io::Result<()> {
        let header = segment_header(id, self.salt, log_id);
        let encoding = self.key.as_ref().map_or(Encoding::Plain, |_| Encoding::Encrypted);
        self.file.write_at(0, &header.to_bytes_as(encoding))?;
        self.file.sync_data()?;
        let path = dir.join(segment_name(id));
        disk.rename(&self.path, &path)?;
        (self.id, self.path) = (id, path);
        Ok(())
    }

    /// Runs `f` with the index locked.
    pub(crate) fn with<T>(&self, f: impl FnOnce(&mut SegmentIndex) -> T) -> T {
        // Nothing panics between two related changes to the index.
        f(&mut self.index.lock())
    }

    /// Returns the end offset of the durable frames.
    pub(crate) fn end(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Returns the entity's first sequence number in this segment and its index entry, without the
    /// runs.
    pub(crate) fn head(&self, entity: &EntityId) -> Option<(Option<Seq>, EntityIndex)> {
        self.with(|index| {
            let known = index.entities.get(entity)?;
            let head = EntityIndex { runs: Vec::new(), ..*known };
            Some((known.first_seq(), head))
        })
    }

    /// Iterates over a shard's entities in this segment, except the first `from`, in insertion order
    /// and with their numbers. The index is locked for one chunk of them at a time.
    pub(crate) fn entities_from(
        &self,
        shard: ShardId,
        mut from: usize,
    ) -> impl Iterator<Item = (u32, EntityId)> {
        let chunk = move || {
            let chunk: Vec<_> = self.with(|index| {
                let known = index.shards.get(&shard).map_or(&[][..], |known| &known.entities);
                let ids = index.entities.keys();
                let next = known.iter().skip(from).take(ENTITIES_PER_LOCK);
                next.map(|at| (*at, ids[*at as usize].clone())).collect()
            });
            from += chunk.len();
            (!chunk.is_empty()).then_some(chunk)
        };
        iter::from_fn(chunk).flatten()
    }

    /// Returns a shard's next entities whose hash is at least `least`, ordered by hash and id. They
    /// are those among the segment's first `count` entities that `is_wanted` accepts. The result is
    /// empty only at the end, and has all entities with its last hash.
    pub(crate) fn ordered(
        &self,
        (shard, count): (ShardId, usize),
        least: u64,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Vec<(u64, EntityId)> {
        let mut all = self.by_hash.lock();
        let order = all.entry(shard).or_default();
        order.extend(self.entities_from(shard, order.len()).map(|(at, id)| (id.hash64(), at)));
        let mut rows: Vec<(u64, u32)> = Vec::new();
        for (hash, at) in order.range((least, 0)..).copied() {
            if rows.len() >= ORDERED_ENTITIES && rows.last().is_some_and(|last| last.0 != hash) {
                break;
            }
            if (at as usize) < count && is_wanted(hash) {
                rows.push((hash, at));
            }
        }
        let mut found: Vec<_> = self.with(|index| {
            let ids = index.entities.keys();
            rows.iter().map(|(hash, at)| (*hash, ids[*at as usize].clone())).collect()
        });
        found.sort_unstable();
        found
    }

    /// Returns up to `max` runs of an entity that contain events at or after `from`.
    pub(crate) fn runs(&self, entity: &EntityId, from: Seq, max: usize) -> Vec<Run> {
        self.with(|index| {
            let runs = index.entities.get(entity).map_or(&[][..], |known| &known.runs);
            let start = runs.partition_point(|run| run.last_seq < from.0);
            runs[start..].iter().take(max).copied().collect()
        })
    }

    /// Returns up to `max` batches of a shard that contain records after `after`.
    pub(crate) fn order(&self, shard: ShardId, after: Position, max: usize) -> Vec<BatchLocation> {
        self.with(|index| {
            let places = index.shards.get(&shard).map_or(&[][..], |known| &known.places);
            let start = places.partition_point(|place| place.last() <= after);
            places[start..].iter().take(max).copied().collect()
        })
    }
}

fn segment_header(id: u64, salt: u64, log_id: u64) -> FileHeader {
    FileHeader { kind: FileKind::Segment, first: id, last: id, generation: 0, salt, log_id }
}

/// Writes zeros, and returns the offset at which they end.
fn zero(
    file: &dyn DiskFile,
    from: u64,
    to: u64,
    go_on: &mut dyn FnMut(u64) -> bool,
) -> io::Result<u64> {
    let zeros = vec![0; ZERO_BYTES.min(to.saturating_sub(from) as usize)];
    let mut offset = from;
    while offset < to {
        let n = zeros.len().min((to - offset) as usize);
        file.write_at(offset, &zeros[..n])?;
        offset += n as u64;
        if (offset - from).is_multiple_of(SYNC_BYTES) {
            file.sync_data()?;
            if !go_on(offset) {
                return Ok(offset);
            }
        }
    }
    Ok(to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{disk::crash::CrashDisk, id::Term};

    /// Iteration holds the index lock for only one chunk at a time, so it does not stall writes.
    #[test]
    fn entities_can_be_added_during_iteration() {
        let (disk, dir) = (CrashDisk::default(), Path::new("/log"));
        let live = Live::create(&disk, dir, 1, (5, 6), 16 << 10, None).expect("a segment");
        let id = |n: usize| EntityId::new("order", &n.to_string()).expect("valid");
        let note = |n: usize| {
            live.with(|index| index.delete(&id(n), Seq(1), ShardId(0), Term(1), Position::ZERO));
        };
        (0..ENTITIES_PER_LOCK).for_each(note);
        let mut entities = live.entities_from(ShardId(0), 0).map(|(_, entity)| entity);
        assert_eq!(entities.next(), Some(id(0)));
        [0, ENTITIES_PER_LOCK].into_iter().for_each(note);
        let others: Vec<_> = entities.collect();
        assert_eq!(others, (1..=ENTITIES_PER_LOCK).map(id).collect::<Vec<_>>(), "each once");
        assert_eq!(live.entities_from(ShardId(1), 0).next(), None);
    }

    #[test]
    fn paging_visits_each_entity_once() {
        let (disk, dir) = (CrashDisk::default(), Path::new("/log"));
        let live = Live::create(&disk, dir, 1, (5, 6), 16 << 10, None).expect("a segment");
        let id = |n: usize| EntityId::new("order", &n.to_string()).expect("valid");
        let note = |n: usize| {
            live.with(|index| index.delete(&id(n), Seq(1), ShardId(0), Term(1), Position::ZERO));
        };
        (0..5_000).for_each(note);
        let (visits, mut found) = (std::cell::Cell::new(0), Vec::<(u64, EntityId)>::new());
        let visit = |_| {
            visits.set(visits.get() + 1);
            true
        };
        for later in 5_000.. {
            let least = found.last().map_or(0, |(hash, _)| hash + 1);
            let page = live.ordered((ShardId(0), 5_000), least, visit);
            if page.is_empty() {
                break;
            }
            assert!(page.len() <= ORDERED_ENTITIES);
            found.extend(page);
            note(later);
        }
        let mut expected: Vec<_> = (0..5_000).map(|n| (id(n).hash64(), id(n))).collect();
        expected.sort();
        assert_eq!((found, visits.get()), (expected, 5_000));
    }
}
