//! A segment that is not sealed yet: its file, and its index in memory.

use std::{
    io, iter,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use super::index::{EntityIndex, Place, Run, SegmentIndex};
use crate::{
    disk::{Disk, DiskFile},
    id::{EntityId, Position, Seq, ShardId},
    log::format::layout::{
        FILE_HEADER_BYTES, FileHeader, FileKind, SYNC_BYTES, create_whole, segment_name,
    },
};

/// How much is zeroed at a time.
const ZERO_BYTES: usize = 256 << 10;
/// So many entities are copied at a time: that takes about 0.1 ms, in which writes wait.
const AT_ONCE: usize = 1024;

/// A segment with its index. The index holds what is applied only.
pub(crate) struct Live {
    pub id: u64,
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    pub salt: u64,
    /// The file's length: where its room ends.
    pub capacity: u64,
    /// Where the frames end that are durable.
    pub written: AtomicU64,
    pub index: Mutex<SegmentIndex>,
}

impl Live {
    /// Makes an empty segment of `capacity` bytes, filled with zeros: overwriting them later syncs
    /// twice as fast as growing a file.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &Path,
        id: u64,
        (salt, log_id): (u64, u64),
        capacity: u64,
    ) -> io::Result<Live> {
        let header = FileHeader {
            kind: FileKind::Segment,
            first: id,
            last: id,
            generation: 0,
            salt,
            log_id,
        };
        // It is tried again and again on a full disk, and would take the last byte from others each time.
        disk.check_room(dir, capacity)?;
        let name = segment_name(id);
        let (file, ()) = create_whole(disk, dir, &name, |file| {
            file.write_at(0, &header.to_bytes())?;
            zero(file, FILE_HEADER_BYTES, capacity)
        })?;
        let written = AtomicU64::new(FILE_HEADER_BYTES);
        let path = dir.join(name);
        Ok(Live { id, path, file, salt, capacity, written, index: Mutex::default() })
    }

    /// Makes room for more than the segment has.
    pub(crate) fn extend(&mut self, capacity: u64) -> io::Result<()> {
        zero(&*self.file, self.capacity, capacity)?;
        self.file.sync_data()?;
        self.capacity = capacity;
        Ok(())
    }

    /// Gives a segment that was never used another number. Not durable before the folder is synced.
    pub(crate) fn renumber(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        id: u64,
        log_id: u64,
    ) -> io::Result<()> {
        let (kind, salt) = (FileKind::Segment, self.salt);
        let header = FileHeader { kind, first: id, last: id, generation: 0, salt, log_id };
        self.file.write_at(0, &header.to_bytes())?;
        self.file.sync_data()?;
        let path = dir.join(segment_name(id));
        disk.rename(&self.path, &path)?;
        (self.id, self.path) = (id, path);
        Ok(())
    }

    /// Runs `look` on the index.
    pub(crate) fn with<T>(&self, look: impl FnOnce(&mut SegmentIndex) -> T) -> T {
        // Nothing panics between two changes of the index that belong together.
        look(&mut self.index.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Where the frames end that are durable.
    pub(crate) fn end(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// What the segment knows of an entity, without its runs.
    pub(crate) fn head(&self, entity: &EntityId) -> Option<(Option<Seq>, EntityIndex)> {
        self.with(|index| {
            let known = index.entities.get(entity)?;
            let head = EntityIndex { runs: Vec::new(), ..*known };
            Some((known.first_seq(), head))
        })
    }

    /// The entities of a shard that the segment knows, in the order in which they came. The index is locked
    /// for some of them at a time.
    pub(crate) fn entities(&self, shard: ShardId) -> impl Iterator<Item = EntityId> {
        let mut from = 0;
        let piece = move || {
            let piece: Vec<_> = self.with(|index| {
                let known = index.shards.get(&shard).map_or(&[][..], |known| &known.entities);
                let ids = index.entities.keys();
                known.iter().skip(from).take(AT_ONCE).map(|at| ids[*at as usize].clone()).collect()
            });
            from += piece.len();
            (!piece.is_empty()).then_some(piece)
        };
        iter::from_fn(piece).flatten()
    }

    /// At most `max` runs of an entity that hold events at or after `from`.
    pub(crate) fn runs(&self, entity: &EntityId, from: Seq, max: usize) -> Vec<Run> {
        self.with(|index| {
            let runs = index.entities.get(entity).map_or(&[][..], |known| &known.runs);
            let start = runs.partition_point(|run| run.last_seq < from.0);
            runs[start..].iter().take(max).copied().collect()
        })
    }

    /// At most `max` batches of a shard that hold records after `after`.
    pub(crate) fn order(&self, shard: ShardId, after: Position, max: usize) -> Vec<Place> {
        self.with(|index| {
            let places = index.shards.get(&shard).map_or(&[][..], |known| &known.places);
            let start = places.partition_point(|place| place.last() <= after);
            places[start..].iter().take(max).copied().collect()
        })
    }
}

fn zero(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; ZERO_BYTES.min(to.saturating_sub(from) as usize)];
    let mut offset = from;
    while offset < to {
        let n = zeros.len().min((to - offset) as usize);
        file.write_at(offset, &zeros[..n])?;
        offset += n as u64;
        if (offset - from).is_multiple_of(SYNC_BYTES) {
            file.sync_data()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::Term, log::tests::disk::CrashDisk};

    /// Cause: who went through the entities of a segment locked its index until all were seen. Consequence:
    /// where there were many, writes waited for tens of milliseconds each time. Fix: it is locked for some of
    /// them at a time. Here another one comes meanwhile.
    #[test]
    fn entities_may_come_while_others_are_gone_through() {
        let (disk, dir) = (CrashDisk::default(), Path::new("/log"));
        let live = Live::create(&disk, dir, 1, (5, 6), 16 << 10).expect("a segment");
        let id = |n: usize| EntityId::new("order", &n.to_string()).expect("valid");
        let note = |n: usize| {
            live.with(|index| index.delete(&id(n), Seq(1), ShardId(0), Term(1), Position::ZERO));
        };
        (0..AT_ONCE).for_each(note);
        let mut entities = live.entities(ShardId(0));
        assert_eq!(entities.next(), Some(id(0)));
        [0, AT_ONCE].into_iter().for_each(note);
        let others: Vec<_> = entities.collect();
        assert_eq!(others, (1..=AT_ONCE).map(id).collect::<Vec<_>>(), "each once");
        assert_eq!(live.entities(ShardId(1)).next(), None);
    }
}
