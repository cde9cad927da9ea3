//! The node's side of backups, which the archiver in the `duractor-backup` crate takes.

use std::{
    future::{pending, ready},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use duractor_journal::ShardId;
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{Cluster, ClusterError, NodeQuery, RejectReason, model::readiness::NotReady},
    config::{Config, ignored::backup_settings},
    runtime::{
        backup_hooks::{BackupHooks, sessions_entity},
        error::NodeError,
        metrics::{collect::Collected, names, series::Value},
        node_context::NodeContext,
        service::{Declarations, Service, Services, Starting, Startup},
        supervisor::Root,
    },
    support::task::spawn,
};

/// How long a node with `backup.url` waits for an archiver before it logs an error.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node stops its writes for another that asks it to, and how often that one asks again.
const STOP_WRITES_FOR: Duration = Duration::from_secs(3);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

/// The node's archiver, once it is attached.
pub(crate) type Archiver = OnceLock<Weak<dyn BackupHooks>>;

/// Set if the node has `backup.url`.
#[derive(Default)]
struct Expected(OnceLock<()>);

/// Returns whether the node has an archiver, or ought to have one.
pub(crate) fn has_backups(shared: &NodeContext) -> bool {
    shared.state::<Archiver>().get().is_some() || shared.state::<Expected>().0.get().is_some()
}

#[derive(Default)]
pub(super) struct BackupService {
    needs_archiver: bool,
    cluster: Option<Cluster>,
    is_stopping: Arc<AtomicBool>,
    /// Whether the node is shutting down, and still finishes its commands.
    is_draining: Arc<AtomicBool>,
}

/// Asks whether a node will keep running.
#[derive(Serialize, Deserialize)]
struct Stays {}

impl NodeQuery for Stays {
    const NAME: &'static str = "duractor.backup.stays";
    type Reply = bool;
}

/// Asks a node to stop the writes of its entities. It replies whether they have all ended.
#[derive(Serialize, Deserialize)]
struct StopWrites {}

impl NodeQuery for StopWrites {
    const NAME: &'static str = "duractor.backup.stop-writes";
    type Reply = bool;
}

/// Runs `archive` while the other members write nothing. Once this node has left, they could not
/// archive what they had acknowledged meanwhile.
async fn without_writes<T>(
    cluster: &Cluster,
    limit: Duration,
    archive: impl Future<Output = T>,
) -> T {
    let others = cluster.state().present().into_keys().filter(|it| *it != cluster.me());
    let others = Vec::from_iter(others);
    let stop = |member| cluster.query(member, &StopWrites {}, ASK_TIMEOUT);
    let until_stopped = |member| async move {
        while matches!(stop(member).await, Ok(false)) {
            sleep(RENEWAL_INTERVAL / 10).await;
        }
    };
    let renew = |member| async move {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            let _ = stop(member).await;
        }
    };
    let archive = async {
        // A member that still writes afterwards reports that when it shuts down.
        let _ = timeout(limit, join_all(others.iter().copied().map(until_stopped))).await;
        archive.await
    };
    let renewals = async {
        let _: Vec<()> = join_all(others.iter().copied().map(renew)).await;
        pending().await
    };
    tokio::select! {
        biased;
        archived = archive => archived,
        never = renewals => never,
    }
}

/// Returns whether the other members can go on archiving. They are asked, because a node that has
/// just stopped still counts as reachable.
async fn others_go_on(cluster: &Cluster) -> bool {
    let stays = async |member| {
        let reply = cluster.query(member, &Stays {}, ASK_TIMEOUT).await;
        // A member that is still starting refuses the question.
        let stays =
            matches!(reply, Ok(true) | Err(ClusterError::Refused(RejectReason::NotNow { .. })));
        stays.then_some(member)
    };
    let others = cluster.state().present().into_keys().filter(|it| *it != cluster.me());
    let staying = join_all(Vec::from_iter(others.map(stays))).await;
    cluster.can_go_on(&Vec::from_iter(staying.into_iter().flatten()))
}

impl Service for BackupService {
    fn configure(&mut self, config: &Config) {
        self.needs_archiver = !config.backup.url.is_empty();
    }

    fn declare(&self, node: &mut Declarations) {
        node.state(Archiver::new());
        node.state(Expected::default());
        node.metrics.push(metrics);
        node.split.pinned.push(|shard, map| {
            Ok(Vec::from_iter(sessions_entity(map.initial()).filter(|_| shard == ShardId(0))))
        });
    }

    fn start<'a>(&'a mut self, node: &'a Startup, _: &'a Root) -> Starting<'a> {
        if let Some(config) = node.config() {
            self.configure(config);
        }
        self.cluster.clone_from(&node.cluster);
        if let Some(cluster) = &self.cluster {
            let is_stopping = self.is_stopping.clone();
            cluster.answer(move |Stays {}| Box::pin(ready(!is_stopping.load(SeqCst))));
            let (is_draining, shared) = (self.is_draining.clone(), Arc::downgrade(&node.shared));
            cluster.answer(move |StopWrites {}| {
                let have_ended = shared.upgrade().is_none_or(|shared| {
                    let gate = &shared.write_gate;
                    (gate.is_closed() || !is_draining.load(SeqCst))
                        && gate.close_for(STOP_WRITES_FOR)
                });
                Box::pin(ready(have_ended))
            });
        }
        if self.needs_archiver {
            node.shared.state::<Expected>().0.get_or_init(|| ());
            spawn(Box::pin(expect_archiver(Arc::downgrade(&node.shared))));
        }
        Box::pin(async { Ok(()) })
    }

    fn check_attached(&self, shared: &NodeContext) -> Result<(), NotReady> {
        if self.needs_archiver && archiver(shared).is_none() {
            return Err(NotReady::MissingComponent { setting: "backup.url", component: "backups" });
        }
        Ok(())
    }

    fn drain(&self, _: Duration) -> BoxFuture<'_, ()> {
        self.is_draining.store(true, SeqCst);
        Box::pin(async {})
    }

    fn begin_shutdown<'a>(&'a self, shared: &'a NodeContext) -> BoxFuture<'a, ()> {
        self.is_stopping.store(true, SeqCst);
        match archiver(shared) {
            Some(archiver) => archiver.before_shutdown(),
            None => Box::pin(async {}),
        }
    }

    fn finish<'a>(&'a self, shared: &'a NodeContext, limit: Duration) -> Starting<'a> {
        Box::pin(async move {
            self.is_draining.store(false, SeqCst);
            let Some(archiver) = archiver(shared) else { return Ok(()) };
            let began = Instant::now();
            let archive = async { archiver.finish(limit.saturating_sub(began.elapsed())).await };
            let archived = match &self.cluster {
                Some(cluster) if others_go_on(cluster).await => Ok(()),
                Some(cluster) => without_writes(cluster, limit / 2, archive).await,
                None => archive.await,
            };
            archived.map_err(|reason| NodeError::NotArchived { reason })
        })
    }
}

/// Makes a node without a configuration expect an archiver if the environment asks for backups.
pub(crate) fn configure_from_environment(services: &mut Services) {
    if let Some(config) = backup_settings() {
        services.get_mut::<BackupService>().configure(&config);
    }
}

pub(crate) fn archiver(shared: &NodeContext) -> Option<Arc<dyn BackupHooks>> {
    shared.state::<Archiver>().get()?.upgrade()
}

/// Logs an error unless an archiver is attached soon.
async fn expect_archiver(shared: Weak<NodeContext>) {
    sleep(ATTACH_TIMEOUT).await;
    if shared.upgrade().is_some_and(|shared| shared.state::<Archiver>().get().is_none()) {
        tracing::error!(
            "backup.url is set, but this program takes no backups; start the node with \
             `start_with_admin`, or use the duractor-backup crate"
        );
    }
}

fn metrics(out: &mut Collected, shared: &NodeContext) {
    let Some(archiver) = archiver(shared).filter(|_| shared.admission.is_active()) else { return };
    let readings = archiver.readings();
    out.add(names::BACKUP_AGE, Value::Gauge(readings.age.as_secs_f64()));
    out.gauge(names::BACKUP_FULL_AGE, readings.full_age.as_secs());
    out.gauge(names::BACKUP_PROBLEMS, readings.problems);
    out.counter(names::BACKUP_UPLOADED, readings.uploaded_bytes);
}
