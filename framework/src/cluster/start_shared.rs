//! Node startup on shared storage, which needs no persistent data directory.

use std::sync::Arc;

use duractor_journal::{JournalError, Member};

use super::{
    controller::{lineage_store, mirror::SystemStreams, state_store::StateStore},
    data_dir::{
        database::UsedDatabase,
        identity::{Identity, Stage, first_file},
    },
    model::{error::ClusterError, state::Phase},
    protocol::{leased_groups::LeasedGroups, peer_filter::PeerFilter},
    restoring::IfEmpty,
    start::{ClusterComponents, Opened},
};
use crate::{
    config::backend::{SharedStorage, StorageContents},
    support::task::or_clean_up,
};

impl ClusterComponents {
    /// Opens the database of `journal.url`, and registers this node in it.
    pub(super) async fn open_shared(&self, if_empty: &IfEmpty) -> Result<Opened, ClusterError> {
        let backend = self.config.journal.backend().ok_or(ClusterError::NoBackend)?;
        // The node would appear to have lost that data.
        if self.blocking(|disk, dir| first_file(disk, &dir.join("log"))).await?.is_some() {
            let reason = "it has an embedded journal, but journal.url is set; unset journal.url to \
                          use that data, or choose an empty directory";
            let dir = self.config.node.data_dir.clone();
            return Err(ClusterError::WrongIdentity { dir, reason: reason.into() });
        }
        let settings = self.config.backend_settings();
        if settings.keyring.is_some() && !settings.allow_plaintext && !backend.can_encrypt() {
            let reason = "its backend cannot encrypt; encrypt the database's storage, and set \
                          journal.allow_plaintext to use the keys for backups and local files";
            let path = "journal.url".into();
            return Err(JournalError::Incompatible { path, reason: reason.into() }.into());
        }
        if let Some(restorer) = &if_empty.restorer {
            self.restore_database_if_empty(backend, &**restorer).await?;
        }
        let used = self.blocking(|disk, dir| Ok(UsedDatabase::read(disk, dir))).await?;
        // A standby is rebuilt in an empty database, and accepts no writes there.
        let expected = used.filter(|_| self.config.site.follow.is_empty());
        // Opening would create a cluster. If the backend cannot tell, the next check is enough.
        if let Some(expected) = expected
            && let Ok(StorageContents::Nothing) =
                backend.contents(settings.clone(), self.env.clone()).await
        {
            expected.check(None, &self.config.node.data_dir)?;
        }
        self.expect_no_backup(backend, if_empty).await?;
        let storage = backend.open(settings, self.env.clone()).await?;
        let close = || {
            let (storage, connect) = (storage.clone(), self.connect.clone());
            async move {
                storage.snapshots.shutdown().await;
                storage.journal.shutdown().await;
                connect.disconnect().await;
            }
        };
        let enter = async {
            self.record_database(&storage, expected).await?;
            self.register(storage.clone()).await
        };
        let opened = or_clean_up(enter, close()).await;
        if opened.is_err() {
            close().await;
        }
        opened
    }

    /// Checks that the database is the expected one, and ties the data directory to it.
    async fn record_database(
        &self,
        storage: &SharedStorage,
        expected: Option<UsedDatabase>,
    ) -> Result<(), ClusterError> {
        let state = lineage_store::read(SystemStreams::of_replica(&*storage.journal)).await?;
        let found = UsedDatabase::new(storage.cluster_id, state.lineage.number());
        if let Some(expected) = expected {
            expected.check(Some(found), &self.config.node.data_dir)?;
        }
        // Not fatal, because such a node needs no writable disk.
        if expected != Some(found)
            && let Err(error) = self.blocking(move |disk, dir| found.write(disk, dir)).await
        {
            tracing::warn!(%error, "cannot record that the data directory is used with a \
                                    database; a start without journal.url will not be refused");
        }
        Ok(())
    }

    async fn register(&self, storage: SharedStorage) -> Result<Opened, ClusterError> {
        let mut records =
            StateStore::new(storage.journal.clone(), Arc::default(), self.env.clone())?;
        records.refresh().await?;
        let state = records.state;
        let node = self.config.node_id();
        // A node has no disk to lose, so it stays the same member until it is removed.
        let incarnation = state.newest(node).map_or(1, |last| match state.phase_of(last) {
            Some(Phase::Joining | Phase::Joined) => last.incarnation,
            _ => last.incarnation + 1,
        });
        let me = Member { node, incarnation };
        let gate = PeerFilter::new(self.connect.connect(me).await?);
        let address = self.address();
        storage.leases.join(me, address.clone()).await?;
        let mut identity =
            Identity::new(&self.config, storage.cluster_id, incarnation, Stage::Member);
        identity.shards = storage.journal.shard_map().initial();
        let groups = Arc::new(LeasedGroups { storage: storage.clone(), me });
        Ok(Opened { identity, address, gate, groups, storage: Some(storage), claim: None })
    }
}
