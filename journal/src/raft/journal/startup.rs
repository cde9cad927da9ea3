//! Opening a [`LogJournal`] and starting its background tasks.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures_util::{FutureExt, future::BoxFuture};
use ractor::{Actor, ActorRef};
use tokio::{sync::mpsc, time::Instant};

use super::{LogJournal, STARTUP_TIMEOUT};
use crate::{
    env::Env,
    error::JournalError,
    id::ShardId,
    journal::{Journal, Ownership},
    log::{
        LogConfig,
        node_log::{LogRequest, NodeLog},
    },
    raft::{
        liveness,
        log_store::DamageReporter,
        members,
        peers::Peers,
        propose::AllProposals,
        registry::ReplicaRegistry,
        repair_worker::RepairWorker,
        replica::ReplicaParts,
        runtime,
        scrub::Scrub,
        status::Replication,
        supervisor::{Common, Supervisor, SupervisorMessage},
    },
    transport::{Member, NoPeers},
    wait::spawn,
};

type Opened = Result<Arc<LogJournal>, JournalError>;

impl LogJournal {
    /// Opens or creates the log in the configured directory, as a single node that is the only
    /// voter of every group.
    ///
    /// Reads the indexes of sealed files and scans the unsealed segments, of which there is usually
    /// one. Returns once this node leads every group.
    ///
    /// # Errors
    ///
    /// - [`JournalError::Locked`] if another process has the log open.
    /// - [`JournalError::Corrupt`] if durable data fails verification.
    /// - [`JournalError::Incompatible`] if the log was created by another version or with a
    ///   different number of shards, or belongs to a multi-node cluster.
    pub async fn open(config: LogConfig, env: Env) -> Result<Arc<Self>, JournalError> {
        Self::begin_single_node(config, env).await
    }

    /// Boxed for the same reason as [`begin`](Self::begin).
    #[inline(never)]
    fn begin_single_node(config: LogConfig, env: Env) -> BoxFuture<'static, Opened> {
        let single_node = Replication::new(Arc::new(NoPeers(Member::new(1, 1))));
        let open = async move {
            let journal = Self::begin(config, env, single_node).await?;
            let Err(error) = journal.lead_single_node().await else { return Ok(journal) };
            // A replica that needs damaged data fails. Report the damage as the root cause.
            let damage = match error {
                JournalError::Unavailable { .. } => journal.verify().await.err(),
                _ => None,
            };
            journal.shutdown().await;
            Err(damage.unwrap_or(error))
        };
        open.boxed()
    }

    /// Opens the log as one of several replicas, using the transport's identity for this node.
    ///
    /// A group stays inactive until it is [initialized](Self::initialize) here or a remote leader
    /// adds this node as a member.
    ///
    /// # Errors
    ///
    /// The same as [`open`](Self::open).
    pub async fn open_replicated(
        config: LogConfig,
        env: Env,
        replication: Replication,
    ) -> Result<Arc<Self>, JournalError> {
        Self::begin(config, env, replication).await
    }

    /// Returns a boxed future so that the log and its groups are compiled once, in this crate. The
    /// body of an `async fn` is compiled again by every crate that awaits it.
    #[inline(never)]
    fn begin(config: LogConfig, env: Env, replication: Replication) -> BoxFuture<'static, Opened> {
        Self::assemble(config, env, replication).boxed()
    }

    async fn assemble(config: LogConfig, env: Env, replication: Replication) -> Opened {
        let random = env.entropy.next_u64();
        runtime::seed(random);
        let me = replication.transport.me();
        let (log, requests) = NodeLog::open(config, env).await?;
        let shards = log.shards();
        let (peers, wanted) = Peers::new(replication.transport.clone(), random);
        let registry = ReplicaRegistry::new(log.map().clone());
        let proposals = AllProposals::new(log.map().clone());
        let (damaged, reports) = mpsc::unbounded_channel();
        let damage_reporter = DamageReporter(damaged);
        let parts = ReplicaParts {
            peers: peers.clone(),
            lease_limit: registry.lease_limit.clone(),
            timing: replication.timing,
            recovery_wait: replication.recovery_wait,
            damage_reporter: damage_reporter.clone(),
        };
        let common = Common {
            log: log.clone(),
            proposals: proposals.clone(),
            registry: registry.clone(),
            parts,
        };
        let (supervisor, _) = match Actor::spawn(None, Supervisor, common).await {
            Ok(started) => started,
            Err(error) => {
                log.shutdown().await;
                return Err(JournalError::Failed { cause: crate::spawn::spawn_failure(&error) });
            }
        };
        let liveness =
            liveness::run(peers.clone(), peers.events(), registry.clone(), replication.timing);
        let repair_worker = RepairWorker {
            log: log.clone(),
            peers,
            registry: registry.clone(),
            supervisor: supervisor.clone(),
        };
        let scrub =
            Scrub::new(repair_worker.clone(), replication.transport, damage_reporter.clone());
        let requests = serve_log_requests(
            requests,
            registry.clone(),
            damage_reporter.clone(),
            supervisor.clone(),
        );
        let tasks = vec![
            spawn(Box::pin(liveness)).abort_handle(),
            spawn(Box::pin(scrub.clone().run())).abort_handle(),
            spawn(Box::pin(start_requested_replicas(wanted, supervisor.clone()))).abort_handle(),
            spawn(Box::pin(requests)).abort_handle(),
            spawn(Box::pin(repair_worker.clone().run(reports))).abort_handle(),
            spawn(Box::pin(end_with_log(log.clone(), proposals.clone()))).abort_handle(),
        ];
        let journal = Arc::new(Self {
            purger: log.purger(),
            log,
            registry,
            proposals,
            supervisor,
            tasks,
            me,
            single_node: AtomicBool::new(false),
            repair_worker,
            damage_reporter,
            scrub,
        });
        for n in 0..shards {
            let log = journal.log.group(ShardId(n));
            let state = log.state();
            let was_dropped = log.vote_floor().is_some();
            let has_entries = state.last.is_some() || state.purged.is_some();
            if has_entries || (state.vote.is_some() && !was_dropped) {
                journal.start(ShardId(n));
            }
        }
        Ok(journal)
    }

    /// Makes this node the leader and only voter of every group.
    async fn lead_single_node(&self) -> Result<(), JournalError> {
        let until = Instant::now() + STARTUP_TIMEOUT;
        for n in 0..self.shards() {
            self.start(ShardId(n));
        }
        for n in 0..self.shards() {
            let shard = ShardId(n);
            let replica = self.running(shard, until).await?;
            let voters = members::voters(&replica).await?;
            if voters.is_empty() {
                members::initialize(&replica, BTreeSet::from([self.me])).await?;
            } else if voters != BTreeSet::from([self.me]) {
                let voters: Vec<_> = voters.iter().map(ToString::to_string).collect();
                return Err(JournalError::Incompatible {
                    path: self.log.config().dir.clone(),
                    reason: format!(
                        "it belongs to a cluster ({shard} is replicated on {}); open it as part \
                         of that cluster",
                        voters.join(", ")
                    ),
                });
            } else {
                // An error means that the engine has stopped, which the wait below reports.
                let _ = replica.raft.trigger().elect(false).await;
            }
        }
        for n in 0..self.shards() {
            let shard = ShardId(n);
            let leads = || matches!(self.registry.ownership(shard), Ownership::Mine { .. });
            self.wait(shard, until, || leads().then_some(())).await?;
        }
        self.single_node.store(true, Ordering::Release);
        Ok(())
    }
}

/// Starts the replicas that other nodes send requests to.
async fn start_requested_replicas(
    mut wanted: mpsc::UnboundedReceiver<ShardId>,
    supervisor: ActorRef<SupervisorMessage>,
) {
    while let Some(shard) = wanted.recv().await {
        if supervisor.cast(SupervisorMessage::Start(shard)).is_err() {
            return;
        }
    }
}

/// Serves the log's requests: has Raft release entries that block sealing, and reports damage found
/// by background work.
async fn serve_log_requests(
    mut requests: mpsc::UnboundedReceiver<LogRequest>,
    registry: Arc<ReplicaRegistry>,
    damage_reporter: DamageReporter,
    supervisor: ActorRef<SupervisorMessage>,
) {
    while let Some(request) = requests.recv().await {
        match request {
            LogRequest::Release { shard, upto, must } => match registry.replica(shard) {
                Some(replica) => {
                    spawn(Box::pin(async move { replica.purge(upto, must).await }));
                }
                // An error means that the journal is shutting down.
                None => drop(supervisor.cast(SupervisorMessage::Release(shard))),
            },
            LogRequest::Trim { shard, upto } => {
                if let Some(replica) = registry.replica(shard).filter(|it| it.is_on_all(upto)) {
                    spawn(Box::pin(async move { replica.purge(upto, 0).await }));
                }
            }
            LogRequest::Repair(shard, error) => damage_reporter.report(shard, &error),
        }
    }
}

/// Fails all pending writes once the log has stopped.
async fn end_with_log(log: Arc<NodeLog>, proposals: Arc<AllProposals>) {
    let reason = log.stopped().await;
    proposals.iter().for_each(|proposals| proposals.end(reason.clone()));
}
