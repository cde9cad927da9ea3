//! The service: startup and shutdown of the node and the HTTP listener.

use std::{
    error::Error,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Json, Router,
    extract::{Request, State},
    http::{HeaderValue, StatusCode, Uri, header},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
    routing::get,
};
use clap::Args;
use duractor::{
    Env, Node, NodeBuilder,
    cluster::{Cluster, ClusterComponents, ClusterError},
    config::{Config, Loader},
    coordination::SessionOptions,
    storage::ShardId,
};
use duractor_admin::{Admin, shutdown_signal};
use duractor_backup::witness::Witness;
use duractor_sinks::embedded::ReadModel;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use serde_json::{Value, json};
use tokio::{net::TcpListener, time::sleep};

use crate::{
    account::Accounts,
    checkout::Checkouts,
    connections::{self, Bounds},
    depot::Depots,
    domain::Orders,
    error::ApiError,
    feed, gateway,
    http::{card_routes, router},
    invoices::{Book, LEASE},
    leader::{self, HttpForward, who_leads},
    listing,
    outbox::{Outbox, mail},
    payment, reporting, shop, web,
};

/// Time allowed for in-flight requests after a shutdown signal.
const GRACE: Duration = Duration::from_secs(10);
/// How long a cluster node rejects requests after a shutdown signal, with 503 and a `Retry-After`
/// of [`SHUTDOWN_RETRY_AFTER`].
///
/// This makes clients stop sending before the port closes. A request that arrives as it closes gets
/// no response at all, which is indistinguishable from a crash.
const REJECT_PERIOD: Duration = Duration::from_secs(1);
const SHUTDOWN_RETRY_AFTER: &str = "2";
/// How long a node waits for its cluster to become ready before it listens anyway.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Options for the service's external integrations.
#[derive(Args, Debug, Clone, Default)]
pub struct Outside {
    /// Accept card payments, and charge them at this HTTP payment service. Set this on all nodes,
    /// once they all run a release that has it.
    #[arg(long, value_name = "URL")]
    payments: Option<Uri>,
    /// Send a notice of each successful or failed checkout to this HTTP server. One node of the
    /// cluster sends them, so set this on all nodes. If omitted, notices are only logged.
    #[arg(long, value_name = "URL")]
    notify: Option<Uri>,
    /// Write invoices to this file, which all nodes share.
    #[arg(long, value_name = "FILE")]
    invoices: Option<PathBuf>,
    /// Forward calls to the cluster leader over HTTP, using this address for node N. Repeat it for
    /// every node, including this one, and set it on all nodes.
    #[arg(long = "peer", value_name = "N=ADDR", value_parser = peer)]
    peers: Vec<(u32, SocketAddr)>,
    /// Do not serve GET /cluster, which shows the members and shards without credentials.
    #[arg(long)]
    no_cluster_routes: bool,
    /// After a shutdown signal, keep serving for this long while /readyz fails, so that a load
    /// balancer can stop sending requests first.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = humantime::parse_duration)]
    shutdown_delay: Duration,
    #[command(flatten)]
    reporting: reporting::Options,
    #[cfg(any(feature = "kafka", feature = "nats"))]
    #[command(flatten)]
    brokers: crate::brokers::Options,
}

fn peer(text: &str) -> Result<(u32, SocketAddr), String> {
    let (number, address) =
        text.split_once('=').ok_or("expected N=ADDR, such as 2=127.0.0.1:8082")?;
    let number =
        number.parse().map_err(|error| format!("{number:?} is not a node number: {error}"))?;
    let address = address.parse().map_err(|error| format!("{address:?}: {error}"))?;
    Ok((number, address))
}

impl Outside {
    /// Registers the entities and the integrations on the builder of node `number`.
    pub fn add(&self, builder: NodeBuilder, number: u32) -> NodeBuilder {
        let session = SessionOptions::default().ttl(LEASE).label(format!("node {number}"));
        let receiver = self.notify.clone();
        let pool = web::pool();
        let builder = kinds_paying_at(self.payments.clone(), builder)
            .leader_handler(who_leads(number))
            .session(session)
            .singleton("mailer", move |mailer| mail(mailer, receiver.clone(), pool.clone()));
        let builder = self.reporting.add(builder);
        #[cfg(feature = "otlp")]
        let builder = builder.tracer(crate::otlp::OpenTelemetry);
        if self.peers.is_empty() {
            return builder;
        }
        let nodes = self.peers.iter().copied().collect();
        builder.leader_forward(Arc::new(HttpForward { nodes, pool: web::pool() }))
    }

    /// Returns all routes, including `more`.
    fn routes(&self, node: &Node, more: Router) -> Router {
        let book = self.invoices.clone().map(Book::new);
        let mut more = shop::routes(node.clone(), book).merge(more);
        if self.payments.is_some() {
            more = more.merge(card_routes(node.clone()));
        }
        if !self.peers.is_empty() {
            // Any client that reaches these routes can send commands to the leader, so add them
            // only if needed.
            more = more.merge(leader::routes(node.clone()));
        }
        router(node.clone(), more)
    }
}

/// Registers all entity kinds of the service. Every node needs all of them, because any node may
/// run any entity.
pub fn kinds(builder: NodeBuilder) -> NodeBuilder {
    kinds_paying_at(None, builder)
}

fn kinds_paying_at(service: Option<Uri>, builder: NodeBuilder) -> NodeBuilder {
    let builder = payment::register(builder, service);
    let builder = builder.register(Orders).register(Checkouts).register(Accounts);
    builder.register(Depots).register(Outbox)
}

/// How the node starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// As a standalone node.
    Standalone,
    /// As a member of a cluster, which it joins or, with `cluster.bootstrap_expect`, helps to form.
    Member,
    /// As the first member of a new cluster.
    Bootstrap,
}

/// The addresses on which the service listens, with their actual ports.
#[derive(Debug, Clone, Copy)]
pub struct Listening {
    /// The address for orders.
    pub service: SocketAddr,
    /// The address of the admin API, if `admin.listen` is set.
    pub admin: Option<SocketAddr>,
}

/// Serves orders from the directory `data` until SIGTERM or SIGINT. Calls `ready` with the bound
/// address, which has the actual port if `listen` has port 0.
///
/// # Errors
///
/// Returns an error if the directory cannot be opened or the address cannot be bound.
pub async fn serve(
    data: &Path,
    listen: SocketAddr,
    outside: &Outside,
    ready: impl FnOnce(SocketAddr),
) -> Result<(), Box<dyn Error>> {
    let mut config = Config::default();
    config.node.data_dir = data.to_owned();
    serve_configured(config, Mode::Standalone, listen, outside, |at| ready(at.service)).await
}

/// Like [`serve`], but as a cluster node configured by a TOML file (see [`duractor::config`]).
///
/// If `bootstrap` is true, the node creates a new cluster. Every node accepts all requests, and
/// commands are routed to the node that runs the order.
///
/// # Errors
///
/// Returns an error if the configuration is invalid, the cluster rejects this node, or the address
/// cannot be bound.
pub async fn serve_member(
    config: &Path,
    bootstrap: bool,
    listen: SocketAddr,
    outside: &Outside,
    ready: impl FnOnce(SocketAddr),
) -> Result<(), Box<dyn Error>> {
    let config = Loader::new().file(config).environment().load()?;
    let mode = if bootstrap { Mode::Bootstrap } else { Mode::Member };
    serve_configured(config, mode, listen, outside, |at| ready(at.service)).await
}

/// Serves orders and the admin API until SIGTERM or SIGINT.
///
/// # Errors
///
/// Returns an error if the node cannot start or an address cannot be bound.
pub async fn serve_configured(
    mut config: Config,
    mode: Mode,
    listen: SocketAddr,
    outside: &Outside,
    ready: impl FnOnce(Listening),
) -> Result<(), Box<dyn Error>> {
    config.journal.set_backend(duractor_postgres::Postgres);
    if !config.witness.url.is_empty() {
        let witness = Witness::open(&config.witness.url, &Env::production())?;
        config.witness.set_store(witness);
    }
    // The admin server starts first, so that it answers probes while the node waits for others.
    let stop = shutdown_signal()?.boxed().shared();
    let admin = Admin::new(config.clone())?;
    admin.set_ready(false);
    let admin_address = admin.listen().await?;
    let data = &config.node.data_dir;
    if mode == Mode::Standalone && data.is_relative() && !data.exists() {
        let path = std::path::absolute(data)?;
        tracing::warn!(
            ?path,
            "creating an empty data directory; if you expected existing data, \
                               start from another working directory or give an absolute path"
        );
    }
    let model = ReadModel::new();
    let number = config.node.number;
    let builder = match mode {
        Mode::Standalone => admin.prepare(Node::builder(data).storage(&config))?,
        Mode::Member | Mode::Bootstrap => Node::builder(data),
    };
    let builder = listing::register(builder, &model);
    #[cfg(any(feature = "kafka", feature = "nats"))]
    let builder = outside.brokers.add(builder, config.clone())?;
    let restorer = if mode == Mode::Standalone { None } else { admin.restorer()? };
    let start = async {
        if mode == Mode::Standalone {
            return Ok(None);
        }
        let parts = ClusterComponents::configured(config, Env::production())?;
        Cluster::start_or_restore(parts, mode == Mode::Bootstrap, restorer).await.map(Some)
    };
    let Some(cluster) = unless_stopped(&stop, start).await.transpose()? else { return Ok(()) };
    let served = async {
        // Start before the cluster is ready, because other nodes may send commands as soon as this
        // one is linked.
        let start = match &cluster {
            Some(cluster) => outside.add(builder.cluster(cluster), cluster.me().node.0).start(),
            None => outside.add(builder, number).start(),
        };
        let Some(node) = unless_stopped(&stop, start).await.transpose()? else { return Ok(()) };
        admin.attach(&node);
        let ready = |service| ready(Listening { service, admin: admin_address });
        let served = run(&node, model, &admin, listen, outside, stop, ready).await;
        // Finish accepted commands and save due snapshots, even if binding the port failed.
        let stopped = node.try_shutdown().await;
        served.and(stopped.map_err(Into::into))
    };
    let served = served.await;
    if let Some(cluster) = cluster {
        cluster.shutdown().await;
    }
    served
}

/// `GET /cluster`: returns the problems, members, journal groups and balance status, as this node
/// sees them.
async fn status(State(cluster): State<Cluster>) -> Json<Value> {
    let groups = cluster.groups();
    let rows = (0..groups.shards()).map(|shard| {
        let group = groups.group(ShardId(shard));
        json!({
            "shard": shard,
            "leader": group.leader.map(|leader| leader.node),
            "voters": group.voters.iter().map(|voter| voter.node).collect::<Vec<_>>(),
            "term": group.term.0,
            "applied": group.applied_index,
        })
    });
    let status = cluster.status();
    Json(json!({
        "node": cluster.me().node,
        "ready": status.ready,
        "problems": status.problems,
        "members": status.members,
        "groups": rows.collect::<Vec<_>>(),
        "balance": status.balance,
    }))
}

/// Serves a running node's routes until `stop`.
async fn run(
    node: &Node,
    model: ReadModel,
    admin: &Admin,
    listen: SocketAddr,
    outside: &Outside,
    stop: Stop,
    ready: impl FnOnce(SocketAddr),
) -> Result<(), Box<dyn Error>> {
    let mut more = Router::new();
    let mut reject_period = Duration::ZERO;
    if let Some(cluster) = node.cluster() {
        match unless_stopped(&stop, wait_ready(node, cluster)).await {
            None => return Ok(()),
            Some(Ok(())) => {}
            // It may become ready later. Until then, requests get errors that give the reason.
            Some(Err(error)) => {
                tracing::warn!(%error, "the cluster is not ready; listening anyway")
            }
        }
        if !outside.no_cluster_routes {
            more = more.route("/cluster", get(status).with_state(cluster.clone()));
        }
        reject_period = REJECT_PERIOD;
    }
    let listener = TcpListener::bind(listen).await;
    let listener = listener.map_err(|error| format!("cannot listen on {listen}: {error}"))?;
    admin.set_ready(true);
    ready(listener.local_addr()?);
    let stopping = Arc::new(AtomicBool::new(false));
    let delay = outside.shutdown_delay;
    let feeds = feed::routes(node.clone(), stop.clone().then(move |()| sleep(delay)));
    more = more.merge(gateway::routes(node.clone(), stop.clone().then(move |()| sleep(delay)))?);
    let routes =
        outside.routes(node, more.merge(feeds).merge(listing::routes(node.clone(), model)));
    let routes = routes.layer(from_fn_with_state(stopping.clone(), reject_when_stopping));
    let (stop_signal, admin) = (stop.clone(), admin.clone());
    let stop_requested = async move {
        stop_signal.await;
        admin.announce_stop();
        sleep(delay).await;
        if !reject_period.is_zero() {
            stopping.store(true, Relaxed);
            sleep(reject_period).await;
        }
    };
    let served = connections::serve(listener, routes, Bounds::default(), stop_requested);
    let overdue = async {
        stop.await;
        sleep(delay + reject_period + GRACE).await;
    };
    tokio::select! {
        biased;
        () = served => {}
        () = overdue => tracing::warn!("shutdown grace period expired; stopping with requests \
                                        still in flight"),
    }
    Ok(())
}

/// Waits until all of the node's shards have a leader, or until the node is ready without them.
async fn wait_ready(node: &Node, cluster: &Cluster) -> Result<(), ClusterError> {
    let without_some_shards = async {
        while node.readiness().is_err() {
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        ready = cluster.wait_ready(READY_TIMEOUT) => ready,
        ready = without_some_shards => ready,
    }
}

/// During shutdown, rejects new requests without effect so that clients use other nodes. Requests
/// in flight are finished, and their connections are then closed.
async fn reject_when_stopping(
    State(stopping): State<Arc<AtomicBool>>,
    request: Request,
    next: Next,
) -> Response {
    let stops = || stopping.load(Relaxed);
    let mut response = match stops() {
        false => next.run(request).await,
        true => {
            let text = "this node is shutting down; use another node";
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "stopping", text).into_response()
        }
    };
    if stops() {
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static(SHUTDOWN_RETRY_AFTER));
    }
    response
}

/// A future that completes on SIGTERM or SIGINT.
pub(crate) type Stop = Shared<BoxFuture<'static, ()>>;

/// Runs a startup step, or returns `None` if a shutdown signal arrives first. The rest of the step
/// is dropped, as in a crash, which is safe because nothing has been acknowledged yet.
async fn unless_stopped<T>(stop: &Stop, start: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = stop.clone() => None,
        started = start => Some(started),
    }
}
