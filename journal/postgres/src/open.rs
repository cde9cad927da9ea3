//! Opening a cluster's storage in a database.

use std::sync::Arc;

use duractor::config::{
    Config,
    backend::{BackendSettings, SharedStorage},
};
use duractor_journal::{Env, Journal, JournalError};

use crate::{
    compact,
    database::{Cluster, Database, FIRST, Failure},
    encryption, history,
    journal::PostgresJournal,
    leases::LeaseManager,
    notify,
    session::Session,
    snapshots::PostgresSnapshots,
};

pub(crate) async fn open(
    database: Arc<dyn Database>,
    mut settings: BackendSettings,
    env: Env,
) -> Result<SharedStorage, JournalError> {
    let path = format!("the schema {:?} in journal.url", settings.schema).into();
    let cluster = identify(&*database, &settings, env.entropy.next_u64()).await;
    let cluster = cluster.map_err(|failure| match failure {
        Failure::Invalid(reason) => JournalError::Incompatible { path, reason },
        other => JournalError::Io { doing: "opening", path, message: other.to_string() },
    })?;
    settings.shards = cluster.shards;
    let session = Session::new(database, settings, env);
    let journal: Arc<dyn Journal> = Arc::new(PostgresJournal::new(session.clone()));
    encryption::load(&session).await.map_err(|it| it.in_shard(FIRST))?;
    history::enter(&session, &*journal).await?;
    encryption::adopt_master_key(&session).await.map_err(|it| it.in_shard(FIRST))?;
    encryption::start(&session);
    let watched = session.clone();
    tokio::spawn(async move {
        watched.stopped().await;
        history::report_loss(&watched).await;
    });
    session.spawn(compact::run(session.clone()));
    if session.settings.notify {
        session.spawn(notify::run(session.clone()));
    }
    Ok(SharedStorage {
        cluster_id: cluster.id,
        snapshots: Arc::new(PostgresSnapshots::start(session.clone())),
        leases: Arc::new(LeaseManager::new(session, Arc::downgrade(&journal))),
        journal,
    })
}

/// Returns the cluster that owns the schema, and creates it if there is none.
async fn identify(
    database: &dyn Database,
    settings: &BackendSettings,
    id: u64,
) -> Result<Cluster, Failure> {
    let wanted = &settings.cluster;
    let new = Cluster { id, name: wanted.clone(), shards: settings.shards };
    // Only the name keeps another deployment out of the schema.
    let has_own_name = *wanted != Config::default().cluster.name;
    let Some(cluster) = database.prepare(has_own_name.then_some(new)).await? else {
        return Err(Failure::Invalid(format!(
            "it has no cluster yet, and a new one cannot have the default name {wanted:?}, with \
             which unrelated deployments would share their data; set cluster.name"
        )));
    };
    if cluster.name != *wanted {
        return Err(Failure::Invalid(format!(
            "it belongs to cluster {:?}, but cluster.name is {wanted:?}; correct the name, or set \
             another journal.schema",
            cluster.name
        )));
    }
    if cluster.shards != settings.shards {
        tracing::warn!(
            configured = settings.shards,
            shards = cluster.shards,
            "cluster.shards is ignored: the cluster was formed with a different number of shards"
        );
    }
    Ok(cluster)
}
