//! The state that all routes share, and asking other nodes.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use duractor::{
    Env, Node, Timestamp,
    cluster::{Cluster, Member, NodeId, NodeQuery, RejectReason},
    config::Config,
};
use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::sync::Semaphore;

use crate::{
    access::{RateLimiter, Users},
    api::{ErrorCode, PerNode, Problem},
    audit::{AuditLog, Rejections},
    disk::{self, DiskMeter},
    error::ApiError,
    fsync_probe::FsyncProbe,
    machine::History,
};

/// How long another node has to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_PAGE: usize = 100;
/// The most event streams that a node serves. Each holds one of the server's connections.
pub(crate) const MAX_EVENT_STREAMS: usize = 64;

/// The state of the routes.
pub(crate) type Shared = Arc<Context>;

/// A query that each node answers for itself. Register it with
/// [`Registry::query`](crate::registry::Registry::query).
pub(crate) trait Answer:
    Serialize + DeserializeOwned + Clone + Send + Sync + 'static
{
    /// The name under which nodes exchange the query.
    const NAME: &'static str;
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    fn answer(self, context: Shared, node: Node) -> impl Future<Output = Self::Reply> + Send;
}

/// An [`Answer`] as the cluster sends it.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Sent<Q>(pub(crate) Q);

impl<Q: Answer> NodeQuery for Sent<Q> {
    const NAME: &'static str = Q::NAME;
    type Reply = Q::Reply;
}

/// The settings and users that are in effect. A reload replaces them together.
pub(crate) struct Policy {
    pub(crate) config: Config,
    pub(crate) users: Users,
    /// Why the latest reload was incomplete.
    pub(crate) problems: Vec<String>,
}

/// A node's admin state.
pub(crate) struct Context {
    pub(crate) env: Env,
    pub(crate) fsync: FsyncProbe,
    pub(crate) started_ms: u64,
    pub(crate) audit: Arc<AuditLog>,
    pub(crate) rejections: Rejections,
    pub(crate) disk: DiskMeter,
    /// Measures only the file system, which is quick however many files there are.
    pub(crate) free_space: DiskMeter,
    pub(crate) machine: History,
    pub(crate) limiter: RateLimiter,
    pub(crate) event_streams: Arc<Semaphore>,
    /// Set when the application announces that it is about to stop.
    pub(crate) stopping: OnceLock<()>,
    /// When a readiness check first succeeded.
    pub(crate) first_ready: OnceLock<tokio::time::Instant>,
    /// Whether the application itself is ready.
    pub(crate) application_ready: AtomicBool,
    /// The application's warnings about its own setup.
    pub(crate) warnings: Mutex<BTreeSet<String>>,
    /// Set once the node has started.
    pub(crate) node: OnceLock<Node>,
    /// The settings of the backups, which know whether the node's start waits for their store.
    pub(crate) backup_setup: OnceLock<duractor_backup::BackupSetup>,
    /// Set before `node`, if backups are configured.
    pub(crate) backup: OnceLock<duractor_backup::Backup>,
    /// Set before `node`, if `site.name` is configured.
    pub(crate) site: OnceLock<duractor_backup::site::Site>,
    policy: RwLock<Arc<Policy>>,
}

impl Context {
    pub(crate) fn new(env: Env, data_dir: &Path, policy: Policy) -> Shared {
        Arc::new(Self {
            started_ms: env.clock.now().0,
            audit: AuditLog::new(env.clone(), data_dir, &policy.config),
            rejections: Rejections::default(),
            disk: DiskMeter::new(env.clone(), data_dir, disk::measure),
            free_space: DiskMeter::new(env.clone(), data_dir, disk::measure_file_system),
            env,
            fsync: FsyncProbe::default(),
            machine: History::default(),
            limiter: RateLimiter::default(),
            event_streams: Arc::new(Semaphore::new(MAX_EVENT_STREAMS)),
            stopping: OnceLock::new(),
            first_ready: OnceLock::new(),
            application_ready: AtomicBool::new(true),
            warnings: Mutex::default(),
            node: OnceLock::new(),
            backup_setup: OnceLock::new(),
            backup: OnceLock::new(),
            site: OnceLock::new(),
            policy: RwLock::new(Arc::new(policy)),
        })
    }

    pub(crate) fn policy(&self) -> Arc<Policy> {
        self.policy.read().clone()
    }

    pub(crate) fn set_policy(&self, policy: Policy) {
        *self.policy.write() = Arc::new(policy);
    }

    pub(crate) fn node(&self) -> Result<&Node, ApiError> {
        self.node.get().ok_or_else(|| {
            ErrorCode::Unavailable.because(match self.backup_setup.get() {
                Some(setup) if setup.is_checking() => {
                    "this node has no data, and waits until backup.url confirms that it has no \
                     backup; its log has the cause"
                }
                _ => "this node is starting, or is waiting for the other nodes of its cluster",
            })
        })
    }

    pub(crate) fn cluster(&self) -> Result<&Cluster, ApiError> {
        let standalone = "this needs a cluster, and the node is standalone";
        self.node()?.cluster().ok_or_else(|| ErrorCode::Rejected.because(standalone))
    }

    /// Returns this node's member id. A standalone node is node 1.
    pub(crate) fn me(&self) -> Member {
        self.node.get().and_then(Node::cluster).map_or(Member::new(1, 1), Cluster::me)
    }

    /// Checks a requested page size against `admin.max_page`, or returns the default.
    pub(crate) fn page_size(&self, limit: Option<usize>) -> Result<usize, ApiError> {
        let max = self.policy().config.admin.max_page;
        match limit {
            None => Ok(DEFAULT_PAGE.min(max)),
            Some(limit) if (1..=max).contains(&limit) => Ok(limit),
            Some(limit) => Err(ErrorCode::InvalidRequest
                .because(format!("limit={limit}: expected 1 to {max} (admin.max_page)"))),
        }
    }

    /// Parses a parameter's time: milliseconds since the Unix epoch, or an age such as `24h`.
    pub(crate) fn time(&self, name: &str, text: &str) -> Result<Timestamp, ApiError> {
        let age = || u64::try_from(duractor::config::parse_duration(text).ok()?.as_millis()).ok();
        let time =
            text.parse().ok().or_else(|| Some(self.env.clock.now().0.saturating_sub(age()?)));
        let why = || format!("{name:?} must be a number, or an age such as 24h");
        time.map(Timestamp).ok_or_else(|| ErrorCode::InvalidRequest.because(why()))
    }

    /// Answers a query on this node.
    pub(crate) fn answer<Q: Answer>(
        self: &Shared,
        node: &Node,
        query: Q,
    ) -> BoxFuture<'static, Q::Reply> {
        let (context, node) = (self.clone(), node.clone());
        async move { query.answer(context, node).await }.boxed()
    }

    /// Sends a query to every member, or to `only` one, and collects the replies.
    pub(crate) async fn ask<Q: Answer>(
        self: &Shared,
        only: Option<u32>,
        query: Q,
    ) -> Result<PerNode<Q::Reply>, ApiError> {
        let node = self.node()?;
        let members = self.members(only)?;
        let mut replies: Vec<_> = members.iter().map(|_| None).collect();
        // The futures are boxed and return nothing, so one `join_all` serves every type of query.
        let mut asking: Vec<BoxFuture<'_, ()>> = Vec::new();
        for (member, reply) in members.iter().zip(&mut replies) {
            asking.push(Box::pin(async {
                *reply = Some(match node.cluster() {
                    Some(cluster) if *member != cluster.me() => {
                        cluster.query(*member, &Sent(query.clone()), QUERY_TIMEOUT).await
                    }
                    _ => Ok(self.answer(node, query.clone()).await),
                });
            }));
        }
        join_all(asking).await;
        let mut all = PerNode { nodes: Vec::new(), unreachable: Vec::new() };
        for (member, reply) in members.iter().zip(replies.into_iter().flatten()) {
            match reply {
                Ok(reply) => all.nodes.push(reply),
                Err(error) => all.fail(member.node.0, error),
            }
        }
        Ok(all)
    }

    fn members(&self, only: Option<u32>) -> Result<Vec<Member>, ApiError> {
        let state = self.node()?.cluster().map(Cluster::state);
        let mut members: Vec<_> = state.iter().flat_map(|it| it.present().into_keys()).collect();
        members.push(self.me());
        // While a node's disk is being replaced, only its newest incarnation can answer.
        members.sort_by_key(|member| (member.node, std::cmp::Reverse(member.incarnation)));
        members.dedup_by_key(|member| member.node);
        members.retain(|member| only.is_none_or(|only| member.node.0 == only));
        match only {
            Some(node) if members.is_empty() => {
                Err(ErrorCode::NotFound.because(RejectReason::UnknownNode { node: NodeId(node) }))
            }
            _ => Ok(members),
        }
    }

    pub(crate) fn site(&self) -> Result<&duractor_backup::site::Site, ApiError> {
        self.node()?;
        let off = "replication between sites is off; set site.name on every node";
        self.site.get().ok_or_else(|| ErrorCode::Rejected.because(off))
    }
}

impl<T> PerNode<T> {
    /// Turns the replies to a change into an error if no node has confirmed it.
    pub(crate) fn any_changed(self) -> Result<Self, ApiError> {
        match (self.nodes.is_empty(), self.unreachable.first()) {
            (true, Some(Problem { node, message })) => {
                Err(ErrorCode::Rejected.because(format!("node {node}: {message}")))
            }
            _ => Ok(self),
        }
    }

    fn fail(&mut self, node: u32, error: impl ToString) {
        self.unreachable.push(Problem { node, message: error.to_string() });
    }
}

impl<T> PerNode<Result<T, Problem>> {
    /// Lists the nodes that replied with an error among those that did not reply.
    pub(crate) fn flatten(self) -> PerNode<T> {
        let mut all = PerNode { nodes: Vec::new(), unreachable: self.unreachable };
        for reply in self.nodes {
            match reply {
                Ok(reply) => all.nodes.push(reply),
                Err(problem) => all.unreachable.push(problem),
            }
        }
        all
    }
}
