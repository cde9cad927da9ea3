//! Checking a node's projections, and starting their workers.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Weak},
};

use duractor_journal::{ShardId, shard_map::PerShard};
use futures_util::FutureExt;
use tokio::time::{Instant, sleep};

use super::{
    monitor,
    plan::Plan,
    sink::Site,
    spec::FailurePolicy,
    tables::SinkTables,
    worker::{self, Team},
};
use crate::{
    cluster::Cluster,
    runtime::{error::NodeError, kind::Retention, node_context::NodeContext},
    services::{
        query::progress::cursor_of,
        singleton::{BusyGuard, RESTART, Singleton, SingletonSpec, erased, supervise_all},
    },
    support::task::{AbortOnDrop, spawn},
};

/// The longest name of a [`ProjectionSpec`](super::ProjectionSpec), in bytes.
const MAX_NAME_BYTES: usize = 128;

impl Plan {
    /// Returns the name of the workers, which must be unique among singletons.
    pub(crate) fn worker_name(&self) -> String {
        match self.reader.version {
            1 => self.reader.name.to_owned(),
            version => format!("{}.v{version}", self.reader.name),
        }
    }

    /// Checks a projection against the others and the registered kinds.
    pub(crate) fn check(
        &self,
        all: &[Plan],
        kinds: &BTreeMap<&str, Retention>,
    ) -> Result<(), NodeError> {
        let reader = &self.reader;
        let name = self.reader.name;
        // Reject a name that is too long for a cursor key here, instead of in every worker.
        cursor_of(name, ShardId(255), &256.into())?;
        if let Some(kind) = reader.kinds.iter().find(|kind| !kinds.contains_key(**kind)) {
            return Err(NodeError::ProjectionWithoutKind { name, kind });
        }
        let differs = |it: &Plan| it.reader.name == name && it.reader.is_local != reader.is_local;
        let reason = if reader.kinds.is_empty() {
            "its query has no kind"
        } else if name.is_empty() || (!self.is_chunked && name.len() > MAX_NAME_BYTES) {
            "its name must have 1 to 128 bytes"
        } else if reader.version == 0 {
            "its version must be at least 1"
        } else if self.on_failure == (FailurePolicy::Park { attempts: 0 }) {
            "its failure policy needs at least 1 attempt"
        } else if all.iter().any(differs) {
            "some of its versions have a local sink, and others do not"
        } else {
            return Ok(());
        };
        Err(NodeError::InvalidProjection { name, reason })
    }
}

/// Starts the workers of a node's projections. Dropping the returned handles aborts them.
pub(crate) fn start(
    shared: &Arc<NodeContext>,
    cluster: Option<&Cluster>,
    (plans, kinds): (Vec<Plan>, &BTreeMap<&str, Retention>),
    data_dir: &Path,
) -> Result<Vec<AbortOnDrop>, NodeError> {
    if let Some(cluster) = cluster {
        monitor::listen(shared, cluster);
    }
    if plans.is_empty() {
        return Ok(Vec::new());
    }
    let map = shared.map.clone();
    let keyring = shared.keyring.clone();
    let env = shared.env.clone();
    let storage_id = shared.journal.storage_id();
    let site = Arc::new(Site { env, map, data_dir: data_dir.into(), keyring, storage_id });
    let mut tasks = Vec::new();
    let mut teams = Vec::new();
    let mut handled = BTreeMap::new();
    let mut holds_deletions = false;
    for plan in plans {
        let having = |wanted: &[Retention]| -> Vec<_> {
            let is_wanted = |kind: &&str| kinds.get(kind).is_some_and(|it| wanted.contains(it));
            plan.reader.kinds.iter().copied().filter(is_wanted).collect()
        };
        let event_kinds = having(&[Retention::KeepsEvents, Retention::DeletesEvents]);
        let deleting_kinds = having(&[Retention::DeletesEvents]);
        holds_deletions |= plan.reader.is_local
            && having(&[Retention::KeepsEvents]).len() < plan.reader.kinds.len();
        let handled =
            handled.entry(plan.reader.name).or_insert_with(Arc::<PerShard<_>>::default).clone();
        let site = site.clone();
        let cluster = cluster.cloned();
        let team = Arc::new(Team {
            plan,
            site,
            cluster,
            handled,
            event_kinds,
            deleting_kinds,
            rewrites: Default::default(),
            running: Default::default(),
        });
        teams.push(team.clone());
        if team.plan.reader.is_local {
            let node = shared.clone();
            tasks.extend(shared.for_each_shard(move |shard| {
                AbortOnDrop::new(&spawn(supervise_local(node.clone(), team.clone(), shard).boxed()))
            }));
        } else {
            let name = team.plan.worker_name();
            let spec =
                SingletonSpec::each(&name, erased(move |run| worker::run(team.clone(), run)))?;
            tasks.extend(supervise_all(shared, &spec)?);
        }
    }
    let owners: Vec<_> = teams.iter().map(Arc::downgrade).collect();
    let sinks = owners.clone();
    let tables = move || {
        let of = |team: Arc<Team>| {
            team.plan.sink.tables().into_iter().map(move |table| (team.plan.reader.name, table))
        };
        sinks.iter().filter_map(Weak::upgrade).flat_map(of).collect()
    };
    shared.state::<SinkTables>().0.get_or_init(|| Box::new(tables));
    let key_usage = move || {
        owners.iter().filter_map(Weak::upgrade).flat_map(|it| it.plan.sink.key_usage()).collect()
    };
    shared.observed.readers.key_usage.get_or_init(|| Box::new(key_usage));
    let (shared, cluster, busy) = (shared.clone(), cluster.cloned(), BusyGuard::begin(shared));
    let monitor = async move {
        monitor::run(&shared, cluster.as_ref(), holds_deletions).await;
        for team in &teams {
            drop(team.running.write().await);
        }
        for team in &teams {
            team.plan.sink.close().await;
        }
        drop(busy);
    };
    tasks.push(AbortOnDrop::new(&spawn(monitor.boxed())));
    Ok(tasks)
}

/// Runs the worker of a local sink until the node stops, and restarts it like a singleton.
async fn supervise_local(shared: Arc<NodeContext>, team: Arc<Team>, shard: ShardId) {
    let name: Arc<str> = format!("{}@{}", team.plan.worker_name(), shard.0).into();
    let template = Singleton::local(&shared, name.clone(), shard.0.into(), shard);
    let mut backoff = RESTART;
    loop {
        let began = Instant::now();
        let ran = worker::run(team.clone(), template.next_run()).await;
        let (Err(error), None) = (ran, shared.status.closed_error()) else { return };
        tracing::warn!(name = &*name, %error, "projection worker failed; restarting it");
        if began.elapsed() >= backoff.max {
            backoff = RESTART;
        }
        tokio::select! {
            biased;
            () = shared.status.closing() => return,
            () = sleep(backoff.advance()) => {}
        }
    }
}
