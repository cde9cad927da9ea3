//! `orders serve`: startup and shutdown of the node and the HTTP listener.

use std::{io::Write, net::SocketAddr, path::PathBuf, time::Duration};

use axum::{
    extract::{Request, State},
    http::{HeaderValue, header},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
};
use clap::Args;
use duractor::{
    BoxError, Env, Node,
    cluster::{Cluster, ClusterComponents},
    config::{Config, Loader},
};
use duractor_admin::{Admin, http::Bounds, shutdown_signal};
use duractor_backup::witness::Witness;
use futures_util::FutureExt;
use tokio::{net::TcpListener, time::sleep};

use crate::{app::App, error::ApiError, http::Stop};

/// Time allowed for in-flight requests after a shutdown signal.
const GRACE: Duration = Duration::from_secs(10);
/// How long a cluster node rejects requests after a shutdown signal, with 503 and `Retry-After`.
///
/// This makes clients stop sending before the port closes. A request that arrives as it closes gets
/// no response at all, which is indistinguishable from a crash.
const REJECT_PERIOD: Duration = Duration::from_secs(1);
/// How long a node waits for its cluster to become ready before it listens anyway.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of the node and its listeners.
#[derive(Args)]
pub struct Serve {
    /// Directory for all data. Created if necessary. Defaults to node.data_dir if that is set,
    /// and otherwise to orders-data.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Address to listen on. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080")]
    listen: SocketAddr,
    /// Run as a cluster node with this TOML configuration file, which also sets the data
    /// directory. DURACTOR_CONFIG, or DURACTOR_* variables alone, can configure the node too.
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    config: Option<PathBuf>,
    /// Create a new cluster with this node as its first member. Use this once, on one node.
    #[arg(long)]
    bootstrap: bool,
    /// Serve the admin API, the dashboard and the metrics on this address. Set
    /// DURACTOR_ADMIN_TOKEN to a token with all rights.
    #[arg(long, value_name = "ADDR")]
    admin: Option<String>,
    /// After a shutdown signal, keep serving for this long while /readyz fails, so that a load
    /// balancer can stop sending requests first.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = humantime::parse_duration)]
    shutdown_delay: Duration,
    #[command(flatten)]
    app: App,
}

impl Serve {
    fn config(&self) -> Result<Config, BoxError> {
        let loader = self.config.iter().fold(Loader::new(), Loader::file).environment();
        let mut config =
            self.admin.iter().fold(loader, |it, at| it.set("admin.listen", at)).load()?;
        if self.bootstrap && !config.is_clustered() {
            return Err("--bootstrap needs a cluster's configuration: pass --config, or set \
                        DURACTOR_CONFIG or the DURACTOR_* variables"
                .into());
        }
        let is_unset = !config.is_clustered() && config.origin("node.data_dir") == Some("default");
        if let Some(data) = self.data.clone().or(is_unset.then(|| "orders-data".into())) {
            config.node.data_dir = data;
        }
        let data = &config.node.data_dir;
        if !config.is_clustered() && data.is_relative() && !data.exists() {
            let path = std::path::absolute(data)?;
            tracing::warn!(
                ?path,
                "creating an empty data directory; if you expected existing data, start from \
                 another working directory or give an absolute path"
            );
        }
        config.journal.set_backend(duractor_postgres::Postgres);
        if !config.witness.url.is_empty() {
            config.witness.set_store(Witness::open(&config.witness.url, &Env::production())?);
        }
        Ok(config)
    }

    /// Serves orders and the admin API until SIGTERM or SIGINT.
    pub(crate) async fn run(&self) -> Result<(), BoxError> {
        let (config, stop) = (self.config()?, shutdown_signal()?.boxed().shared());
        // The admin server starts first, so that it answers probes while the node waits for others.
        let admin = Admin::new(config.clone())?;
        admin.set_ready(false);
        let scheme = if config.admin.tls_cert.as_os_str().is_empty() { "http" } else { "https" };
        let admin_line = admin.listen().await?.map(|at| format!("admin on {scheme}://{at}\n"));
        let builder = self.app.register(Node::builder(&config.node.data_dir), &config)?;
        let (builder, cluster) = if config.is_clustered() {
            let parts = ClusterComponents::configured(config, Env::production())?;
            let start = Cluster::start_or_restore(parts, self.bootstrap, admin.restorer()?);
            let Some(cluster) = unless(&stop, start).await.transpose()? else { return Ok(()) };
            (builder.cluster(&cluster), Some(cluster))
        } else {
            (admin.prepare(builder.storage(&config))?, None)
        };
        let serve = async {
            // Start before the cluster is ready, because other nodes may send commands as soon as
            // this one is linked.
            let Some(node) = unless(&stop, builder.start()).await.transpose()? else {
                return Ok(());
            };
            admin.attach(&node);
            let served = match unless(&stop, wait_ready(&node)).await {
                Some(()) => self.listen(&node, &admin, admin_line.unwrap_or_default(), stop).await,
                None => Ok(()),
            };
            // Finish accepted commands and save due snapshots, even if binding the port failed.
            served.and(node.try_shutdown().await.map_err(Into::into))
        };
        let served = serve.await;
        if let Some(cluster) = cluster {
            cluster.shutdown().await;
        }
        served
    }

    /// Prints the address and `more`, and serves a running node's routes until `stop`.
    async fn listen(
        &self,
        node: &Node,
        admin: &Admin,
        more: String,
        stop: Stop,
    ) -> Result<(), BoxError> {
        let listener = TcpListener::bind(self.listen).await;
        let listener = listener.map_err(|it| format!("cannot listen on {}: {it}", self.listen))?;
        admin.set_ready(true);
        // One write, because a reader may close the pipe after the first line.
        let lines = format!("listening on http://{}\n{more}", listener.local_addr()?);
        let _ = std::io::stdout().write_all(lines.as_bytes());

        let (admin, delay) = (admin.clone(), self.shutdown_delay);
        let stop = stop.inspect(move |()| admin.announce_stop());
        let stop = stop.then(move |()| sleep(delay)).boxed().shared();
        let mut routes = self.app.routes(node, stop.clone())?;
        let mut reject_period = Duration::ZERO;
        if node.cluster().is_some() {
            routes = routes.layer(from_fn_with_state(stop.clone(), reject_when_stopping));
            reject_period = REJECT_PERIOD;
        }
        let after = |time| stop.clone().then(move |()| sleep(time));
        let serve =
            duractor_admin::http::serve(listener, routes, Bounds::default(), after(reject_period));
        if unless(&after(reject_period + GRACE).boxed().shared(), serve).await.is_none() {
            tracing::warn!("shutdown grace period expired; stopping with requests still in flight");
        }
        Ok(())
    }
}

/// Waits until all of the node's shards have a leader, or until the node is ready without them.
async fn wait_ready(node: &Node) {
    let Some(cluster) = node.cluster() else { return };
    let without_some_shards = async {
        while node.readiness().is_err() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        biased;
        // It may become ready later. Until then, requests get errors that give the reason.
        ready = cluster.wait_ready(READY_TIMEOUT) => if let Err(error) = ready {
            tracing::warn!(%error, "the cluster is not ready; listening anyway");
        },
        () = without_some_shards => {}
    }
}

/// During shutdown, rejects new requests without effect so that clients use other nodes. Requests
/// in flight are finished, and their connections are then closed.
async fn reject_when_stopping(State(stop): State<Stop>, request: Request, next: Next) -> Response {
    let text = "this node is shutting down; use another node";
    let mut response = match stop.peek() {
        None => next.run(request).await,
        Some(()) => ApiError::unavailable("stopping", text).into_response(),
    };
    if stop.peek().is_some() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        response.headers_mut().insert(header::RETRY_AFTER, 2.into());
    }
    response
}

/// Runs a step, or returns `None` if `stop` completes first. The rest of the step is dropped, which
/// is as safe as a crash.
async fn unless<T>(stop: &Stop, step: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = stop.clone() => None,
        output = step => Some(output),
    }
}
