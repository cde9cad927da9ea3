//! The simulated operations that begin, advance and finish a restore.

use duractor::config::backend::NewRestore;
use duractor_journal::{Term, shard_map::Split};

use super::{
    server::Connection,
    tables::{Shard, Tables},
};
use crate::database::{Caller, Cluster, Progress, Reply, RestoreRow, Restores, SplitRow, Use};

/// Returns the unfinished restore, if the caller is registered.
fn restore_of(tables: &mut Tables, caller: Caller) -> Option<&mut Option<RestoreRow>> {
    tables.nodes.values().find(|it| it.session == caller.session)?;
    tables.cluster.as_mut().map(|cluster| &mut cluster.restore)
}

impl Restores for Connection {
    fn begin_restore(&self, cluster: Cluster, restore: NewRestore) -> Reply<'_, ()> {
        let NewRestore { source, map, lineage, .. } = restore;
        self.write(Use::Read, move |tables, timeline| {
            if tables.cluster.is_none() {
                let restore = Some(RestoreRow { source, progress: 0, is_running: false });
                tables.cluster = Some(Cluster { restore, ..cluster });
                let term = Term(lineage);
                let progress = Progress { index: lineage << 16, ..Progress::default() };
                let shard = Shard { term, epoch: term, progress, ..Shard::default() };
                tables.shards = vec![shard; map.count().into()];
                let row = |Split { parent, pinned, .. }| SplitRow {
                    parent,
                    term: Term(0),
                    index: 0,
                    pinned,
                };
                tables.splits = map.splits().iter().cloned().map(row).collect();
                tables.history.lineage = lineage;
            }
            let is_unfinished = tables.cluster.as_ref().is_some_and(|it| it.restore.is_some());
            if is_unfinished && tables.live().next().is_none() {
                tables.history.timeline = timeline;
                tables.history.has_loss = false;
            }
        })
    }

    fn set_progress(&self, caller: Caller, progress: u64) -> Reply<'_, bool> {
        self.write_as(Use::Read, caller, move |tables| {
            let restore = restore_of(tables, caller).and_then(Option::as_mut);
            Ok(restore.map(|it| it.progress = progress).is_some())
        })
    }

    fn finish_restore(&self, caller: Caller) -> Reply<'_, bool> {
        self.write_as(Use::Read, caller, move |tables| {
            let is_registered = restore_of(tables, caller).map(Option::take).is_some();
            if is_registered {
                tables.nodes.clear();
                tables.shards.iter_mut().for_each(Shard::free);
            }
            Ok(is_registered)
        })
    }
}
