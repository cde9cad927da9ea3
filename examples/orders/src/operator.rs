//! Operator commands for a running cluster: inspecting leadership, taking a node out of service
//! temporarily or permanently, pausing rebalancing, and choosing a shard's leader.
//!
//! [`control`](crate::control) contains the routes that they call. If there is no working cluster
//! left, [`force`] creates a new one from a stopped node.

use std::{fmt, path::Path, process::ExitCode, time::Duration};

use axum::{
    body::Body,
    http::{Request, Uri, header::CONTENT_TYPE},
};
use clap::Args;
use duractor::{
    Env,
    cluster::{BalanceStatus, Cluster, ClusterError, DrainMode, DrainStatus, RebalancePlan},
    config::Loader,
    storage::ShardId,
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::web::{self, NoAnswer};

/// How long a command waits for a response, and then for a drained node to become safe to stop.
///
/// This is longer than the cluster's own timeout (`timing.operation_timeout_ms`, one minute), after
/// which the cluster reports its progress.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(90);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The reason for a change, and the node to send it to.
#[derive(Args, Debug, Clone)]
pub struct Asked {
    /// Reason for the change. The cluster stores it with the change.
    #[arg(long, value_name = "TEXT")]
    pub reason: String,
    /// HTTP URL of any node of the cluster.
    #[arg(long, value_name = "URL", value_parser = url)]
    pub at: String,
}

/// Arguments of a change to one node.
#[derive(Args, Debug, Clone)]
pub struct Change {
    /// The node's number.
    #[arg(long, value_name = "N")]
    pub node: u32,
    /// The reason, and the node to send the request to.
    #[command(flatten)]
    pub asked: Asked,
}

/// Arguments for choosing a shard's leader.
#[derive(Args, Debug, Clone)]
pub struct Lead {
    /// The shard's number, as shown by `orders nodes`.
    #[arg(long, value_name = "SHARD")]
    pub shard: u16,
    /// Number of the node that should lead the shard. If omitted, the cluster chooses the leader
    /// again.
    #[arg(long, value_name = "N")]
    pub node: Option<u32>,
    /// The reason, and the node to send the request to.
    #[command(flatten)]
    pub asked: Asked,
}

/// Validates a node's URL and strips any trailing slash.
///
/// # Errors
///
/// Returns a message if `text` is not an HTTP URL.
pub fn url(text: &str) -> Result<String, String> {
    let url = text.parse::<Uri>().map_err(|error| error.to_string())?;
    match url.scheme_str() {
        Some("http") => Ok(text.trim_end_matches('/').to_owned()),
        _ => Err("expected a URL such as http://127.0.0.1:8081".to_owned()),
    }
}

/// Error returned by an operator command.
#[derive(Debug, thiserror::Error)]
pub enum OperatorError {
    /// The command had no effect: it was rejected, or the node was unreachable.
    #[error("{0}")]
    Refused(String),
    /// The command may have taken effect or may still be in progress. Repeating it is safe.
    #[error("{0}; the command may still have taken effect, so repeat it")]
    Unfinished(String),
}

impl OperatorError {
    /// Returns the process exit code: 1 if the command had no effect, and 3 if it may have had one.
    /// Code 2 is used for invalid arguments.
    #[must_use]
    pub fn exit_code(&self) -> ExitCode {
        match self {
            Self::Refused(_) => ExitCode::FAILURE,
            Self::Unfinished(_) => ExitCode::from(3),
        }
    }
}

/// Moves all leaderships off a node until it is [resumed](resume), and returns when it is safe to
/// stop.
///
/// # Errors
///
/// The [`OperatorError`] says whether the node may have been drained anyway.
pub async fn drain(change: &Change) -> Result<(), OperatorError> {
    let deadline = Instant::now() + OPERATION_TIMEOUT;
    let mut begun = false;
    loop {
        // The node now leads no shards, but the others may not yet be able to continue without it.
        let DrainStatus { node, safe_to_stop, why: reason, .. } =
            change.begin("drain", begun).await?;
        begun = true;
        if safe_to_stop {
            return Ok(());
        }
        if Instant::now() > deadline {
            let text =
                format!("node {node} leads no shards, but is not safe to stop yet: {reason}");
            return Err(OperatorError::Unfinished(text));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Moves all replicas off a node until it is [resumed](resume), and returns when other nodes have
/// all its data.
///
/// # Errors
///
/// The [`OperatorError`] says whether the node may have been decommissioned anyway.
pub async fn decommission(change: &Change) -> Result<(), OperatorError> {
    let mut begun = false;
    loop {
        // If this takes longer than about a minute, the response reports the progress.
        let DrainStatus { node, done, keeps, why: reason, .. } =
            change.begin("decommission", begun).await?;
        begun = true;
        if done {
            return Ok(());
        }
        tracing::info!(
            node,
            shards = list(&numbers(&keeps)),
            reason,
            "decommissioning in progress; the node still has replicas"
        );
        sleep(POLL_INTERVAL).await;
    }
}

/// Permanently removes a node that is down from the cluster.
///
/// # Errors
///
/// The [`OperatorError`] says whether the command may have taken effect.
pub async fn remove(change: &Change) -> Result<(), OperatorError> {
    change.send::<Value>("remove").await.map(drop)
}

/// Returns a drained or decommissioned node to service. Its shards move back automatically a few
/// seconds later.
///
/// # Errors
///
/// The [`OperatorError`] says whether the command may have taken effect.
pub async fn resume(change: &Change) -> Result<(), OperatorError> {
    change.send::<Value>("resume").await.map(drop)
}

/// Returns the cluster's nodes, as seen by the node at URL `at`.
///
/// # Errors
///
/// Returns an error if there is no response, or it is not that of a cluster node.
pub async fn nodes(at: &str) -> Result<Nodes, OperatorError> {
    fetch(format!("{at}/cluster")).await
}

/// Returns the moves that would be made now, or after decommissioning node `without`. Moves
/// nothing.
///
/// # Errors
///
/// Fails like [`nodes`], or if there is no such node.
pub async fn plan(at: &str, without: Option<u32>) -> Result<RebalancePlan, OperatorError> {
    let without = without.map(|node| format!("?without={node}")).unwrap_or_default();
    fetch(format!("{at}/cluster/plan{without}")).await
}

/// Pauses rebalancing until [`unpause`]. Returns the moves that are held back.
///
/// # Errors
///
/// The [`OperatorError`] says whether the command may have taken effect.
pub async fn pause(Asked { reason, at }: &Asked) -> Result<RebalancePlan, OperatorError> {
    send(format!("{at}/cluster/pause"), json!({ "reason": reason })).await
}

/// Like [`pause`], but also cancels the moves in progress.
///
/// # Errors
///
/// Same as [`pause`].
pub async fn cancel(Asked { reason, at }: &Asked) -> Result<RebalancePlan, OperatorError> {
    send(format!("{at}/cluster/cancel"), json!({ "reason": reason })).await
}

/// Resumes rebalancing and returns the planned moves.
///
/// # Errors
///
/// Same as [`pause`].
pub async fn unpause(Asked { reason, at }: &Asked) -> Result<RebalancePlan, OperatorError> {
    send(format!("{at}/cluster/unpause"), json!({ "reason": reason })).await
}

/// Sets the preferred leader of a shard and returns the resulting moves.
///
/// # Errors
///
/// Same as [`pause`].
pub async fn lead(lead: &Lead) -> Result<RebalancePlan, OperatorError> {
    let Lead { shard, node, asked: Asked { reason, at } } = lead;
    let body = json!({ "node": node, "reason": reason });
    send(format!("{at}/cluster/shards/{shard}/leader"), body).await
}

/// Makes the stopped node configured in `config` the only member of a new cluster, and returns
/// instructions for the next steps. `confirm` must be `CLUSTER/NODE`.
///
/// # Errors
///
/// Returns a [`ClusterError`] whose message describes the remedy.
pub async fn force(config: &Path, confirm: &str) -> Result<String, ClusterError> {
    let config = Loader::new().file(config).environment().load()?;
    let node = config.node.number;
    let lost = Cluster::force_new_cluster(config, Env::production(), confirm).await?;
    let lost = list(&numbers(&lost));
    Ok(format!(
        "node {node} is the only member of a new cluster: start it, then start the other nodes \
         with empty data directories\nshards that start empty or from this node's outdated copy: \
         {lost}\n"
    ))
}

impl Change {
    async fn send<T: DeserializeOwned>(&self, what: &str) -> Result<T, OperatorError> {
        let Change { node, asked: Asked { reason, at } } = self;
        send(format!("{at}/cluster/nodes/{node}/{what}"), json!({ "reason": reason })).await
    }

    /// Sends a request for an operation that continues in the background. Once it has `begun`, no
    /// error may claim that nothing was done.
    async fn begin(&self, what: &str, begun: bool) -> Result<DrainStatus, OperatorError> {
        self.send(what).await.map_err(|error| match error {
            OperatorError::Refused(reason) if begun => OperatorError::Unfinished(reason),
            error => error,
        })
    }
}

async fn send<T: DeserializeOwned>(url: String, body: Value) -> Result<T, OperatorError> {
    let request = Request::post(url).header(CONTENT_TYPE, "application/json");
    ask(request.body(Body::from(body.to_string()))).await
}

async fn fetch<T: DeserializeOwned>(url: String) -> Result<T, OperatorError> {
    let response = ask(Request::get(url).body(Body::empty())).await;
    // A read has no effect, so it is never unfinished.
    response.map_err(|error| match error {
        OperatorError::Unfinished(reason) => OperatorError::Refused(reason),
        error => error,
    })
}

async fn ask<T: DeserializeOwned>(
    request: Result<Request<Body>, axum::http::Error>,
) -> Result<T, OperatorError> {
    let request = request.map_err(|error| OperatorError::Refused(error.to_string()))?;
    let to = request.uri().to_string();
    let response = web::exchange_within(OPERATION_TIMEOUT, &web::pool(), request).await;
    let (status, response) = response.map_err(|error| match error {
        NoAnswer::NotSent(_) => OperatorError::Refused(format!("{to}: {error}")),
        NoAnswer::Cut(_) => OperatorError::Unfinished(format!("{to}: {error}")),
    })?;
    if status.is_success() {
        let unexpected =
            |error| OperatorError::Unfinished(format!("{to}: unexpected response: {error}"));
        return serde_json::from_slice(&response).map_err(unexpected);
    }
    let response: Value = serde_json::from_slice(&response).unwrap_or_default();
    let error = &response["error"];
    let text = error["message"].as_str().map_or_else(|| format!("{to}: {status}"), str::to_owned);
    let unknown = match error["code"].as_str() {
        Some(code) => code == "outcome-unknown",
        // The response is not from the service itself. For example, a proxy may have timed out.
        None => status.is_server_error(),
    };
    Err(if unknown { OperatorError::Unfinished(text) } else { OperatorError::Refused(text) })
}

/// The most important parts of the `GET /cluster` response. Displays as one line per node.
#[derive(Debug, Deserialize)]
pub struct Nodes {
    members: Vec<Row>,
    groups: Vec<Group>,
    balance: Option<BalanceStatus>,
}

#[derive(Debug, Deserialize)]
struct Row {
    member: String,
    node: u32,
    up: bool,
}

#[derive(Debug, Deserialize)]
struct Group {
    shard: u16,
    leader: Option<u32>,
}

impl fmt::Display for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let led_by = |leader: Option<u32>| -> Vec<u16> {
            let led = self.groups.iter().filter(|group| group.leader == leader);
            led.map(|group| group.shard).collect()
        };
        for Row { member, node, up } in &self.members {
            let up = if *up { "up" } else { "unreachable" };
            write!(f, "node {node}: {up}, leads {}", list(&led_by(Some(*node))))?;
            let drains = self.balance.iter().flat_map(|balance| &balance.drains);
            for drain in drains.filter(|drain| drain.node == *node) {
                match drain.mode {
                    DrainMode::Leaderships => write!(f, "; drained ({}), ", drain.reason)?,
                    DrainMode::Decommission => {
                        let keeps = list(&numbers(&drain.keeps));
                        write!(f, "; decommissioned ({}), replicates {keeps}, ", drain.reason)?;
                    }
                }
                match drain.safe_to_stop {
                    true => write!(f, "safe to stop")?,
                    false => write!(f, "not safe to stop yet: {}", drain.why)?,
                }
            }
            let sights = self.balance.iter().flat_map(|balance| &balance.sights);
            for sight in sights.filter(|sight| sight.member == *member) {
                if let Some(reason) = &sight.sick {
                    write!(f, "; unhealthy: {reason}")?;
                }
            }
            writeln!(f)?;
        }
        // A node does not learn the leaders of shards of which it has no replica.
        let unknown = led_by(None);
        if !unknown.is_empty() {
            writeln!(f, "leader unknown to this node for shards {}", list(&unknown))?;
        }
        let Some(balance) = &self.balance else {
            return writeln!(f, "drain and move status is currently unavailable");
        };
        writeln!(f, "moving: {}; waiting: {}", list(&balance.moving), list(&balance.waiting))?;
        match &balance.held_back {
            Some(reason) => writeln!(f, "rebalancing is held back: {reason}"),
            None => Ok(()),
        }
    }
}

fn numbers(shards: &[ShardId]) -> Vec<u16> {
    shards.iter().map(|shard| shard.0).collect()
}

fn list(shards: &[u16]) -> String {
    match shards {
        [] => "nothing".to_owned(),
        _ => shards.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
    }
}
