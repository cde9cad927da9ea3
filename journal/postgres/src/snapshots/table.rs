//! Checksums and encryption of snapshots, and the operations that take several statements.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use duractor_journal::{EntityId, Seq};
use duractor_snapshot::{Criteria, Keep, Retention, Saved, Snapshot};

use crate::{
    database::{Failure, SnapshotRow, Use},
    encryption,
    row::checksum_of_snapshot,
    session::Session,
};

pub(super) struct Table {
    pub(super) session: Arc<Session>,
    pub(super) damaged: AtomicU64,
}

impl Table {
    pub(super) async fn save(
        &self,
        all: Vec<(Snapshot, Retention)>,
    ) -> Result<Vec<Saved>, Failure> {
        let session = &*self.session;
        let oldest = encryption::write(session, |cipher| {
            let row = |(snapshot, retention): (Snapshot, Retention)| {
                let shard = snapshot.entity.shard(session.settings.shards);
                let mut row = SnapshotRow { snapshot, is_encrypted: false, checksum: 0 };
                row.checksum = checksum_of_snapshot(&row);
                (shard, cipher.encrypt_snapshot(row), retention)
            };
            session.database.save(cipher.newest(), all.iter().cloned().map(row).collect())
        });
        Ok(oldest.await?.into_iter().map(|oldest| Saved { oldest }).collect())
    }

    /// An unreplicated snapshot may be returned, because it covers only acknowledged events.
    pub(super) async fn load(
        &self,
        entity: &EntityId,
        mut criteria: Criteria,
    ) -> Result<Option<Snapshot>, Failure> {
        while let Some(row) = self.session.database.load(entity.clone(), criteria).await? {
            let seq = row.snapshot.seq;
            let sealed = Vec::from_iter(row.is_encrypted.then_some(&row.snapshot.state[..]));
            let cipher = encryption::cipher_for(&self.session, sealed).await?;
            let row = cipher.decrypt_snapshot(row);
            if let Some(row) = row.filter(|row| checksum_of_snapshot(row) == row.checksum) {
                return Ok(Some(row.snapshot));
            }
            tracing::error!(%entity, seq = seq.0, "ignoring a snapshot that does not match its checksum");
            self.damaged.fetch_add(1, Relaxed);
            let Some(earlier) = seq.0.checked_sub(1) else { break };
            criteria.max_seq = Seq(earlier);
        }
        Ok(None)
    }

    pub(super) async fn purge(&self, keep: Keep) -> Result<(), Failure> {
        let database = &self.session.database;
        let mut listed = database.list(None).await?;
        while let Some(last) = listed.last().cloned() {
            for (entity, seq) in listed {
                if !keep(&entity, seq) {
                    database.delete(entity, Criteria::at(seq)).await?;
                }
            }
            listed = database.list(Some(last)).await?;
        }
        // An unreplicated attempt may have deleted snapshots, which were then not listed.
        database.poll(Use::Read, 0, true).await.map(drop)
    }
}
