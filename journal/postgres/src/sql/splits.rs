//! The statements on the table of splits.

use duractor_journal::{ShardId, Term};
use tokio_postgres::Row;

use super::pool::{Parameter, Sql, column, number};
use crate::database::{Caller, Failure, NewShard, Reply, SplitRow, Splits, Use};

fn split(row: &Row) -> Result<SplitRow, Failure> {
    Ok(SplitRow {
        parent: ShardId(row.try_get::<_, i32>(0)? as u16),
        term: Term(number(row, 1)?),
        index: number(row, 2)?,
        pinned: column(&row.try_get::<_, Vec<i64>>(3)?, |hash| *hash as u64),
    })
}

impl Splits for Sql {
    fn splits(&self) -> Reply<'_, Vec<SplitRow>> {
        const SPLITS: &str = "SELECT parent, term, index, pinned FROM $s.splits ORDER BY shard";
        Box::pin(
            async move { self.query(Use::Lease, SPLITS, &[]).await?.iter().map(split).collect() },
        )
    }

    fn upgrade(&self) -> Reply<'_, ()> {
        Box::pin(async move { self.query(Use::Read, "SELECT $s.upgrade()", &[]).await.map(drop) })
    }

    fn split(&self, caller: Caller, new: NewShard) -> Reply<'_, bool> {
        const SPLIT: &str = "WITH parent AS (
                UPDATE $s.shards SET last_index = last_index + 1, term = epoch + 1, epoch = epoch + 1
                FROM $s.write_on($2)
                WHERE shard = $3 AND session = $1 AND lease_until > clock_timestamp() AND epoch = $4
                RETURNING owner, session, lease_until, term, last_index
            ), child AS (
                INSERT INTO $s.shards
                SELECT $5, owner, session, lease_until, term, term, last_index, $6 FROM parent
            )
            INSERT INTO $s.splits SELECT $5, $3, term, last_index, $7 FROM parent RETURNING shard";
        Box::pin(async move {
            let values: [&dyn Parameter; 7] = [
                &caller.session,
                &caller.timeline.0,
                &i32::from(new.parent.0),
                &(new.epoch.0 as i64),
                &i32::from(new.shard.0),
                &(new.registered.0 as i64),
                &column(&new.pinned, |hash| *hash as i64),
            ];
            Ok(!self.query(Use::Lease, SPLIT, &values).await?.is_empty())
        })
    }
}
