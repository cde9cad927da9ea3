//! Helpers for tests that build a sealed file directly.

use super::*;

/// Builds the sealed file of one segment on a disk of its own. `fill` writes its contents.
pub(crate) fn build(segment: u64, fill: impl FnOnce(&mut Builder<Arc<dyn DiskFile>>)) -> Sealed {
    let path = Path::new("/log/file");
    let file = CrashDisk::default().create(path).unwrap();
    let kind = FileKind::Sealed;
    let header =
        FileHeader { kind, first: segment, last: segment, generation: 1, salt: 5, log_id: 6 };
    let mut builder = Builder::new(file.clone(), header);
    fill(&mut builder);
    builder.finish(&BTreeMap::new()).unwrap();
    Sealed::open(path.to_owned(), file).unwrap()
}

/// Returns the header of a batch without a payload, which is the entry at `index`.
pub(crate) fn empty_batch(shard: ShardId, index: u64) -> Header {
    let position = Position::new(index, 0);
    Header { len: 0, flush: 0, kind: Kind::Batch, shard, position, term: Term(1) }
}

/// Returns entities in file order.
pub(crate) fn entities(numbers: Range<u64>) -> Vec<EntityId> {
    let entity = |n: u64| EntityId::new("order", &n.to_string()).unwrap();
    let mut entities: Vec<_> = numbers.map(entity).collect();
    entities.sort_unstable_by_key(|entity| (entity.hash64(), entity.clone()));
    entities
}
