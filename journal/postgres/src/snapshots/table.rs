//! Checksums of snapshots, and the operations that take several statements.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use duractor_journal::{EntityId, Seq};
use duractor_snapshot::{Criteria, Keep, Retention, Saved, Snapshot};

use crate::{
    database::{Database, Failure, SnapshotRow, Use},
    row::checksum,
};

pub(super) struct Table {
    pub(super) database: Arc<dyn Database>,
    pub(super) shards: u16,
    pub(super) damaged: AtomicU64,
}

fn checksum_of(Snapshot { entity, seq, timestamp, schema_version, state }: &Snapshot) -> i64 {
    checksum(entity, [seq.0, timestamp.0, (*schema_version).into()], &[state])
}

impl Table {
    pub(super) async fn save(
        &self,
        all: Vec<(Snapshot, Retention)>,
    ) -> Result<Vec<Saved>, Failure> {
        let row = |(snapshot, retention): (Snapshot, Retention)| {
            let shard = snapshot.entity.shard(self.shards);
            (shard, SnapshotRow { checksum: checksum_of(&snapshot), snapshot }, retention)
        };
        let oldest = self.database.save(all.into_iter().map(row).collect()).await?;
        Ok(oldest.into_iter().map(|oldest| Saved { oldest }).collect())
    }

    /// An unreplicated snapshot may be returned, because it covers only acknowledged events.
    pub(super) async fn load(
        &self,
        entity: &EntityId,
        mut criteria: Criteria,
    ) -> Result<Option<Snapshot>, Failure> {
        while let Some(row) = self.database.load(entity.clone(), criteria).await? {
            let snapshot = row.snapshot;
            if checksum_of(&snapshot) == row.checksum {
                return Ok(Some(snapshot));
            }
            tracing::error!(%entity, seq = snapshot.seq.0, "ignoring a snapshot that does not match its checksum");
            self.damaged.fetch_add(1, Relaxed);
            let Some(earlier) = snapshot.seq.0.checked_sub(1) else { break };
            criteria.max_seq = Seq(earlier);
        }
        Ok(None)
    }

    pub(super) async fn purge(&self, keep: Keep) -> Result<(), Failure> {
        let mut listed = self.database.list(None).await?;
        while let Some(last) = listed.last().cloned() {
            for (entity, seq) in listed {
                if !keep(&entity, seq) {
                    self.database.delete(entity, Criteria::at(seq)).await?;
                }
            }
            listed = self.database.list(Some(last)).await?;
        }
        // An unreplicated attempt may have deleted snapshots, which were then not listed.
        self.database.poll(Use::Read, 0, true).await.map(drop)
    }
}
