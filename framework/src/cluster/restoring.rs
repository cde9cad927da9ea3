//! Starting from restored data, and restoring at startup.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use duractor_journal::{Env, NodeId};
use futures_util::future::{self, BoxFuture};
use tokio::time::sleep;

use super::{
    data_dir::{
        database,
        identity::{Identity, Stage},
        restored::Contents,
        set_aside,
    },
    model::{error::ClusterError, restore_error::RestoreError},
    protocol::wire::Intent,
    start::ClusterComponents,
};
use crate::{
    config::{
        Config,
        backend::{Backend, StorageContents},
    },
    entity::erased_effect::BoxError,
};

/// The interval at which a node checks whether another one has finished its restore.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A source of data for an empty directory or database. See
/// [`NodeBuilder::restore_if_empty`](crate::NodeBuilder::restore_if_empty).
pub trait Restorer: Send + Sync + 'static {
    /// Restores into `dir` through a [`RestoreTarget`](crate::restore::RestoreTarget), resuming an
    /// unfinished restore if there is one. Returns `false`, without writing anything, if there is
    /// no backup.
    fn restore(&self, dir: PathBuf, env: Env) -> BoxFuture<'static, Result<bool, BoxError>>;

    /// Like [`restore`](Self::restore), into the database of `journal.url`. The default fails.
    fn restore_database(
        &self,
        config: Config,
        env: Env,
    ) -> BoxFuture<'static, Result<bool, BoxError>> {
        drop((config, env));
        Box::pin(future::err("this restorer cannot write to the database of journal.url".into()))
    }

    /// Returns a check that the node runs instead of the other methods. Defaults to `None`.
    fn backup_check(&self) -> Option<Arc<dyn BackupCheck>> {
        None
    }
}

/// Keeps a node from beginning without data while its cluster has a backup.
pub trait BackupCheck: Send + Sync + 'static {
    /// Returns whether a backup exists. The node's start waits for the answer.
    fn finds_backup(&self, env: Env) -> BoxFuture<'static, bool>;
}

/// What a node does before it begins without data: it restores if it can, and otherwise checks.
#[derive(Default)]
pub(crate) struct IfEmpty {
    pub(super) restorer: Option<Arc<dyn Restorer>>,
    check: Option<Arc<dyn BackupCheck>>,
}

impl IfEmpty {
    pub(crate) fn with(self, restorer: Arc<dyn Restorer>) -> Self {
        match restorer.backup_check() {
            None => Self { restorer: Some(restorer), ..self },
            check => Self { check, ..self },
        }
    }

    fn is_set(&self) -> bool {
        self.restorer.is_some() || self.check.is_some()
    }
}

/// Runs the restorer if the directory has no complete data. Returns the number of shards if the
/// directory then holds restored data.
///
/// # Errors
///
/// Fails if the restorer does, if the check finds a backup, or if the directory is left with an
/// unfinished restore.
pub(crate) async fn restore_if_empty(
    dir: &Path,
    env: &Env,
    IfEmpty { restorer, check }: &IfEmpty,
) -> Result<Option<u16>, RestoreError> {
    let mut contents = Contents::of(dir, env).await?;
    if let (Some(restorer), Contents::Nothing | Contents::Unfinished(_)) = (restorer, &contents) {
        let restored = restorer.restore(dir.to_owned(), env.clone()).await;
        let restored = restored.map_err(|it| RestoreError::Failed { reason: it.to_string() })?;
        contents = Contents::of(dir, env).await?;
        if let Contents::Nothing = contents {
            if restored {
                return Err(RestoreError::Failed { reason: "it wrote no data".into() });
            }
            tracing::info!("there is no backup to restore; starting without data");
        }
    }
    if let (Some(check), Contents::Nothing) = (check, &contents)
        && check.finds_backup(env.clone()).await
    {
        let dir = std::path::absolute(dir).unwrap_or(dir.to_owned());
        return Err(RestoreError::DirectoryIsEmpty { dir });
    }
    match contents {
        Contents::Nothing | Contents::Data => Ok(None),
        Contents::Unfinished(from) => Err(RestoreError::Unfinished { dir: dir.to_owned(), from }),
        Contents::Restored(shards) => Ok(Some(shards)),
    }
}

impl ClusterComponents {
    /// Returns this node's identity, after restoring, forming or joining as its directory requires.
    pub(super) async fn establish(
        &self,
        bootstrap: bool,
        if_empty: &IfEmpty,
    ) -> Result<Identity, ClusterError> {
        self.config.check()?;
        let dir = &self.config.node.data_dir;
        database::expect_unused(dir, &self.env).await?;
        self.blocking(set_aside::finish).await?;
        let expect = self.config.bootstrap_expect;
        let stored = self.read_identity().await?;
        if stored.is_none() {
            let may_restore = match Contents::of(dir, &self.env).await? {
                Contents::Nothing => bootstrap && expect == 0,
                Contents::Unfinished(_) => bootstrap || expect > 0,
                Contents::Data | Contents::Restored(_) => false,
            };
            let if_empty = if may_restore { if_empty } else { &IfEmpty::default() };
            if if_empty.restorer.is_some() {
                self.expect_first_node()?;
                self.expect_no_cluster(Intent::Bootstrap).await?;
            }
            if restore_if_empty(dir, &self.env, if_empty).await?.is_some() {
                return self.form_restored().await;
            }
        }
        if bootstrap && (expect == 0 || self.is_standalone().await?) {
            return self.form().await;
        }
        if let Some(identity) = stored {
            identity.check(&self.config)?;
            return Ok(identity);
        }
        let identity = self.join_or_found().await?;
        // The census has shown that all founders are empty, and they wait for this node.
        if identity.stage == Stage::Founding
            && if_empty.is_set()
            && restore_if_empty(dir, &self.env, if_empty).await?.is_some()
        {
            return self.form_restored().await;
        }
        self.write_identity(&identity).await?;
        Ok(identity)
    }

    /// Fails if the database has no cluster although there is a backup.
    pub(super) async fn expect_no_backup(
        &self,
        backend: &dyn Backend,
        if_empty: &IfEmpty,
    ) -> Result<(), RestoreError> {
        let Some(check) = &if_empty.check else { return Ok(()) };
        let is_empty = async || {
            let contents = backend.contents(self.config.backend_settings(), self.env.clone());
            matches!(contents.await, Ok(StorageContents::Nothing))
        };
        // Another node may have formed the cluster and taken its first backup in the meantime.
        if is_empty().await && check.finds_backup(self.env.clone()).await && is_empty().await {
            return Err(RestoreError::SchemaIsEmpty { schema: self.config.journal.schema.clone() });
        }
        Ok(())
    }

    /// Runs the restorer if the database has no cluster. All nodes may try this at once; one of
    /// them restores, and the others wait for it.
    pub(super) async fn restore_database_if_empty(
        &self,
        backend: &dyn Backend,
        restorer: &dyn Restorer,
    ) -> Result<(), ClusterError> {
        let mut failure = None;
        let mut refusal = None;
        let mut is_waiting = false;
        loop {
            match backend.contents(self.config.backend_settings(), self.env.clone()).await? {
                StorageContents::Data => return Ok(()),
                StorageContents::RunningRestore => {
                    let own_attempt: Option<String> = failure.take();
                    if !std::mem::replace(&mut is_waiting, true) || own_attempt.is_some() {
                        tracing::info!(
                            own_attempt,
                            "waiting for another process to restore the database"
                        );
                    }
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                StorageContents::Nothing | StorageContents::UnfinishedRestore(_) => {}
            }
            if let Some(reason) = failure {
                return Err(RestoreError::Failed { reason }.into());
            }
            if let Some(refusal) = refusal {
                return Err(refusal);
            }
            // A node with a wrong schema must not start a second copy of a running cluster. A
            // cluster that has just begun in this schema is found too, so the schema is read again.
            refusal = match self.expect_no_cluster(Intent::Join).await {
                Err(ClusterError::ClusterExists { cluster, address: peer }) => {
                    let schema = self.config.journal.schema.clone();
                    Some(RestoreError::ClusterIsElsewhere { schema, cluster, peer }.into())
                }
                other => other.err(),
            };
            if refusal.is_some() {
                continue;
            }
            failure = match restorer.restore_database(self.config.clone(), self.env.clone()).await {
                Ok(true) => Some("it left the database without complete data".to_owned()),
                Ok(false) => {
                    tracing::info!("there is no backup to restore; starting without data");
                    return Ok(());
                }
                // The cause may be that another node was faster.
                Err(error) => Some(error.to_string()),
            };
        }
    }

    /// Starts forming a cluster with the restored data. The other nodes join it like any new node,
    /// because founders would not receive the snapshots.
    async fn form_restored(&self) -> Result<Identity, ClusterError> {
        self.expect_first_node()?;
        match self.form().await {
            Err(ClusterError::ClusterExists { cluster, address: peer }) => {
                let dir = self.config.node.data_dir.clone();
                Err(RestoreError::ClusterIsRunning { dir, cluster, peer }.into())
            }
            formed => formed,
        }
    }

    fn expect_first_node(&self) -> Result<(), RestoreError> {
        match self.config.node_id() {
            NodeId(1) => Ok(()),
            node => {
                Err(RestoreError::NotFirstNode { dir: self.config.node.data_dir.clone(), node })
            }
        }
    }
}
