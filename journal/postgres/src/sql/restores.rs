//! The statements that begin, advance and finish a restore.

use duractor::config::backend::NewRestore;

use super::pool::{Parameter, Sql, column};
use crate::database::{Caller, Cluster, Reply, Restores, Use};

impl Restores for Sql {
    fn begin_restore(&self, cluster: Cluster, restore: NewRestore) -> Reply<'_, ()> {
        const BEGIN: &str = "SELECT $s.begin_restore($1, $2, $3, $4, $5, $6, $7, $8)";
        Box::pin(async move {
            let splits = restore.map.splits();
            let mut pinned = Vec::new();
            for (n, split) in (0_i32..).zip(splits) {
                pinned.extend(split.pinned.iter().map(|hash| (n, *hash as i64)));
            }
            let values: [&dyn Parameter; 8] = [
                &(cluster.id as i64),
                &cluster.name,
                &i32::from(cluster.shards),
                &restore.source,
                &(restore.lineage as i64),
                &column(splits, |it| i32::from(it.parent.0)),
                &column(&pinned, |(n, _)| *n),
                &column(&pinned, |(_, hash)| *hash),
            ];
            self.query(Use::Read, BEGIN, &values).await.map(drop)
        })
    }

    fn set_progress(&self, caller: Caller, progress: u64) -> Reply<'_, bool> {
        const SET: &str = "UPDATE $s.restore SET progress = $3 FROM $s.write_on($2), $s.nodes
            WHERE session = $1 RETURNING progress";
        Box::pin(async move {
            let values: [&dyn Parameter; 3] =
                [&caller.session, &caller.timeline.0, &(progress as i64)];
            Ok(!self.query(Use::Read, SET, &values).await?.is_empty())
        })
    }

    fn finish_restore(&self, caller: Caller) -> Reply<'_, bool> {
        const FINISH: &str = "SELECT $s.finish_restore($1) FROM $s.write_on($2)";
        Box::pin(async move {
            Ok(self
                .one(Use::Read, FINISH, &[&caller.session, &caller.timeline.0])
                .await?
                .try_get(0)?)
        })
    }
}
