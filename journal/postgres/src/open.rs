//! Opening a cluster's storage in a database.

use std::sync::Arc;

use duractor::config::{
    Config,
    backend::{BackendSettings, SharedStorage},
};
use duractor_journal::{Env, Journal, JournalError};

use crate::{
    compact,
    database::{Cluster, Database, FIRST, Failure, RestoreRow},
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
    let new = (!has_default_name(&settings)).then(|| new_cluster(&settings, &env));
    let cluster = identify(&*database, &settings, new).await;
    let cluster = cluster.map_err(|failure| rejected(&settings, failure))?;
    if let Some(RestoreRow { source, .. }) = cluster.restore {
        let reason = format!(
            "it holds an unfinished restore of {source:?}, so its data is incomplete; let that \
             restore finish, repeat it to resume it, or drop the schema"
        );
        return Err(rejected(&settings, Failure::Invalid(reason)));
    }
    if has_default_name(&settings) {
        tracing::warn!(
            schema = settings.schema,
            "cluster.name is the default, so an unrelated deployment with this database and \
             schema would join this cluster and share its data; let no other service use them"
        );
    }
    settings.shards = cluster.shards;
    let session = Session::new(database, settings, env);
    let journal: Arc<dyn Journal> = Arc::new(PostgresJournal::new(session.clone()));
    encryption::load(&session).await.map_err(|it| it.in_shard(FIRST))?;
    history::enter(&session, &*journal).await?;
    start(session, journal, cluster.id).await
}

/// Starts the tasks of a session that has entered the database's timeline.
pub(crate) async fn start(
    session: Arc<Session>,
    journal: Arc<dyn Journal>,
    cluster_id: u64,
) -> Result<SharedStorage, JournalError> {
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
        cluster_id,
        snapshots: Arc::new(PostgresSnapshots::start(session.clone())),
        leases: Arc::new(LeaseManager::new(session, Arc::downgrade(&journal))),
        journal,
    })
}

/// Returns the error for a schema that cannot be opened.
pub(crate) fn rejected(settings: &BackendSettings, failure: Failure) -> JournalError {
    let path = format!("the schema {:?} in journal.url", settings.schema).into();
    match failure {
        Failure::Invalid(reason) => JournalError::Incompatible { path, reason },
        other => JournalError::Io { doing: "opening", path, message: other.to_string() },
    }
}

/// Returns whether unrelated deployments would have this node's cluster name too.
fn has_default_name(settings: &BackendSettings) -> bool {
    settings.cluster == Config::default().cluster.name
}

/// Returns the cluster to create in an empty schema.
pub(crate) fn new_cluster(settings: &BackendSettings, env: &Env) -> Cluster {
    let name = settings.cluster.clone();
    Cluster { id: env.entropy.next_u64(), name, shards: settings.shards, restore: None }
}

/// Returns the cluster that owns the schema, and creates `new` if there is none. Raises the
/// schema to the newest version.
pub(crate) async fn identify(
    database: &dyn Database,
    settings: &BackendSettings,
    new: Option<Cluster>,
) -> Result<Cluster, Failure> {
    let wanted = &settings.cluster;
    let Some(cluster) = database.prepare(new).await? else {
        let reason = if has_default_name(settings) {
            "it has no cluster, and a new one needs its own cluster.name, so that no unrelated \
             deployment can join it; set that name or, if you expected data, correct journal.url \
             and journal.schema"
        } else {
            "its cluster has just been dropped"
        };
        return Err(Failure::Invalid(reason.into()));
    };
    if cluster.name != *wanted {
        return Err(Failure::Invalid(format!(
            "it belongs to cluster {:?}, but cluster.name is {wanted:?}; correct the name, or set \
             another journal.schema",
            cluster.name
        )));
    }
    database.upgrade().await?;
    if cluster.shards != settings.shards {
        tracing::warn!(
            configured = settings.shards,
            shards = cluster.shards,
            "cluster.shards is ignored: the cluster was formed with a different number of shards"
        );
    }
    Ok(cluster)
}
