//! The files of shards whose data this node has dropped.
//!
//! A file whose row [drops](super::footer::ShardRow::drops) a shard hides the shard in all older
//! files. Those are rewritten without any trace of it, and finally the row itself is removed. The
//! log then looks as if it had never stored the shard, apart from the vote. A shard that was split
//! off another keeps its row, because its entities would otherwise count as its parent's again.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    build::ShardMark,
    file_set::{FileSet, Source},
    footer::Base,
    sealed::Sealed,
};
use crate::id::{Position, ShardId};

/// Returns the dropped shards, each with the file that drops it, oldest first.
pub(crate) fn drops(set: &FileSet) -> impl Iterator<Item = (ShardId, &Arc<Sealed>)> {
    set.sealed.iter().flat_map(|sealed| {
        sealed.shards.iter().filter(|row| row.drops()).map(move |row| (row.shard, sealed))
    })
}

/// Returns the files that must be rewritten now to complete the drops.
pub(crate) fn due(set: &FileSet) -> impl Iterator<Item = &Arc<Sealed>> {
    drops(set).flat_map(|(shard, dropping)| {
        let first = dropping.header.first;
        let is_initial = set.map().origin(shard).is_none();
        let last = (is_initial && is_absent_before(set, shard, first)).then_some(dropping);
        holders_before(set, shard, first).chain(last)
    })
}

fn holders_before(
    set: &FileSet,
    shard: ShardId,
    segment: u64,
) -> impl Iterator<Item = &Arc<Sealed>> {
    // A shard that was split off keeps an empty row, which says that it inherits nothing there.
    let is_initial = set.map().origin(shard).is_none();
    set.sealed.iter().filter(move |it| {
        let label = || set.label(shard, &Source::Sealed(Arc::clone(it)));
        it.header.first < segment
            && label().is_some_and(|it| is_initial || it.last > Position::ZERO)
    })
}

/// Returns whether no file before a segment can have anything of a shard.
fn is_absent_before(set: &FileSet, shard: ShardId, segment: u64) -> bool {
    set.live.iter().all(|live| live.id >= segment)
        && holders_before(set, shard, segment).next().is_none()
}

/// Removes what the drops have made unnecessary from the marks of a new file, which holds the
/// segments from `first` to `last`.
pub(super) fn prune(
    set: &FileSet,
    (first, last): (u64, u64),
    marks: &mut BTreeMap<ShardId, ShardMark>,
) {
    for (shard, _) in drops(set).filter(|(_, dropping)| dropping.header.first > last) {
        marks.remove(&shard);
    }
    marks.retain(|shard, mark| {
        let is_complete =
            || set.map().origin(*shard).is_none() && is_absent_before(set, *shard, first);
        let removed = mark.checkpoint.take_if(|it| it.base.drops() && is_complete());
        removed.is_none_or(|checkpoint| checkpoint.base == Base::Refilled)
    });
}

#[cfg(test)]
mod tests {
    use super::{
        super::footer::{Checkpoint, ShardRow, decode_shards, encode_shards},
        *,
    };
    use crate::log::format::frame::HEADER_BYTES;

    /// These bytes are on users' disks. Never change the expected values.
    #[test]
    fn rows_match_golden_bytes() {
        for (base, tag) in [(Base::Dropped, 3), (Base::Refilled, 4)] {
            let checkpoint = Some(Checkpoint { membership: None, base });
            let rows = vec![ShardRow { shard: ShardId(7), checkpoint, ..ShardRow::default() }];
            let golden = [1, 7, 0, 0, 0, 0, 0, 0, 0, tag, 0];
            assert_eq!(encode_shards(&rows)[HEADER_BYTES..], golden);
            assert_eq!(decode_shards(&golden), Some(rows));
        }
    }
}
