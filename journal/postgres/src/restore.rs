//! Opening a schema for the restore of a backup.
//!
//! The restore registers like a node and takes all leases, so the database fences a second one.

use std::sync::Arc;

use duractor::config::backend::{
    BackendSettings, NewRestore, Restoring, SharedStorage, StorageContents,
};
use duractor_journal::{Env, JournalError, Member};
use futures_util::{FutureExt, future::BoxFuture};

use crate::{
    database::{Cluster, Database, FIRST, Failure, Reply, RestoreRow, Use},
    journal::PostgresJournal,
    open::{identify, new_cluster, rejected, start},
    replicated,
    session::Session,
};

struct Restore {
    session: Arc<Session>,
    storage: SharedStorage,
    progress: u64,
}

pub(crate) async fn contents(
    database: Arc<dyn Database>,
    settings: BackendSettings,
) -> Result<StorageContents, JournalError> {
    let cluster = database.prepare(None).await.map_err(|failure| rejected(&settings, failure))?;
    Ok(match cluster.map(|cluster| cluster.restore) {
        None => StorageContents::Nothing,
        Some(None) => StorageContents::Data,
        Some(Some(RestoreRow { is_running: true, .. })) => StorageContents::RunningRestore,
        Some(Some(RestoreRow { source, .. })) => StorageContents::UnfinishedRestore(source),
    })
}

pub(crate) async fn begin(
    database: Arc<dyn Database>,
    mut settings: BackendSettings,
    env: Env,
    restore: NewRestore,
) -> Result<Box<dyn Restoring>, JournalError> {
    settings.shards = restore.map.initial();
    let session = Session::new(database, settings, env);
    let failed = |failure| rejected(&session.settings, failure);
    let cluster_id = enter(&session, &restore).await.map_err(failed)?;
    let journal = Arc::new(PostgresJournal::new(session.clone()));
    let storage = start(session.clone(), journal, cluster_id).await?;
    let joined = async {
        storage.leases.join(Member::new(0, 1), String::new()).await?;
        // Another restore may have advanced or finished while this one waited to register.
        unfinished(&session, &restore).await.map_err(failed)
    };
    match joined.await {
        Ok((_, progress)) => Ok(Box::new(Restore { session, storage, progress })),
        Err(error) => {
            storage.journal.shutdown().await;
            Err(error)
        }
    }
}

/// Creates the cluster if there is none, and enters its timeline. Returns its id.
async fn enter(session: &Session, restore: &NewRestore) -> Result<u64, Failure> {
    let database = &session.database;
    database.prepare(None).await?;
    database.begin_restore(new_cluster(&session.settings, &session.env), restore.clone()).await?;
    let (id, _) = unfinished(session, restore).await?;
    let polled = database.poll(Use::Lease, session.id, false).await?;
    session.enter(polled.timeline, polled.history.lineage);
    replicated::catch_up(session).await.map(|()| id)
}

/// Returns the cluster's id and the progress, if the schema holds this unfinished restore.
async fn unfinished(session: &Session, restore: &NewRestore) -> Result<(u64, u64), Failure> {
    match identify(&*session.database, &session.settings, None).await? {
        Cluster { id, restore: Some(found), .. } if found.source == restore.source => {
            Ok((id, found.progress))
        }
        _ => Err(Failure::Invalid("another process has just begun to use it".into())),
    }
}

fn registered(reply: Reply<'_, bool>) -> BoxFuture<'_, Result<(), JournalError>> {
    let checked = |reply| match reply {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure::Replaced.in_shard(FIRST)),
        Err(failure) => Err(Failure::in_shard(failure, FIRST)),
    };
    reply.map(checked).boxed()
}

impl Restoring for Restore {
    fn storage(&self) -> &SharedStorage {
        &self.storage
    }

    fn lineage(&self) -> u64 {
        self.session.view().lineage
    }

    fn progress(&self) -> u64 {
        self.progress
    }

    fn set_progress(&self, progress: u64) -> BoxFuture<'_, Result<(), JournalError>> {
        registered(self.session.database.set_progress(self.session.caller(), progress))
    }

    fn finish(&self) -> BoxFuture<'_, Result<(), JournalError>> {
        registered(self.session.database.finish_restore(self.session.caller()))
    }
}
