//! The simulated operations on splits.

use super::{server::Connection, tables::Shard};
use crate::{
    database::{Caller, Failure, NewShard, Progress, Reply, SplitRow, Splits, Use},
    row::end_of,
};

impl Splits for Connection {
    fn splits(&self) -> Reply<'_, Vec<SplitRow>> {
        self.read(Use::Lease, |tables, _| tables.splits.clone())
    }

    fn upgrade(&self) -> Reply<'_, ()> {
        self.write(Use::Read, |_, _| ())
    }

    fn split(&self, caller: Caller, new: NewShard) -> Reply<'_, bool> {
        let NewShard { shard, registered, parent, epoch, pinned } = new;
        self.write_as(Use::Lease, caller, move |tables| {
            if usize::from(shard.0) != tables.shards.len() {
                return Err(Failure::Unavailable("a unique index is violated".into()));
            }
            let row = tables.shard_mut(parent);
            if !row.is_leased() || (row.session, row.epoch) != (Some(caller.session), epoch) {
                return Ok(false);
            }
            row.progress.index += 1;
            row.epoch.0 += 1;
            row.term = row.epoch;
            let index = row.progress.index;
            row.last_deletion = end_of(index);
            let Shard { owner, session, lease_until, term, epoch, .. } = *row;
            let progress = Progress { index, registered };
            let child =
                Shard { owner, session, lease_until, term, epoch, progress, ..Shard::default() };
            tables.shards.push(child);
            tables.splits.push(SplitRow { parent, term, index, pinned });
            Ok(true)
        })
    }
}
