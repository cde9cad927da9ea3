//! The routes under `/cluster`, through which an operator changes a running cluster.
//!
//! [`operator`](crate::operator) contains the commands that call them. Any node accepts them, and
//! `Cluster` forwards them to the node that can execute them.
//!
//! These routes need no credentials: any client that reaches them can take nodes out of service. In
//! production, turn them off with `--no-cluster-routes` and use the admin API, which has the same
//! operations. Changes through either are recorded in the audit log.

use axum::{
    Json, Router,
    extract::{
        FromRequest, FromRequestParts, Path, Query, Request, State, rejection::QueryRejection,
    },
    http::{StatusCode, request::Parts},
    routing::{get, post},
};
use duractor::{
    cluster::{
        Cluster, ClusterError, DrainMode, DrainStatus, NodeId, RebalancePlan, RejectReason, WhatIf,
    },
    storage::ShardId,
};
use duractor_admin::Admin;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{domain::check_text, error::ApiError, http::Body};

/// Warns, in the log and in `duractor doctor`, that these routes are served.
pub(crate) fn warn(admin: &Admin) {
    const WARNING: &str = "the routes under /cluster let anyone who reaches this service drain or \
                           remove a node; turn them off with --no-cluster-routes";
    tracing::warn!("{WARNING}");
    admin.add_warning(WARNING);
}

/// Returns the routes that change a cluster. `GET /cluster`, which shows it, is defined separately.
pub(crate) fn routes() -> Router<Cluster> {
    Router::new()
        .route("/cluster/plan", get(plan))
        .route("/cluster/pause", post(pause))
        .route("/cluster/cancel", post(cancel))
        .route("/cluster/unpause", post(unpause))
        .route("/cluster/shards/{shard}/leader", post(lead))
        .route("/cluster/nodes/{node}/drain", post(drain))
        .route("/cluster/nodes/{node}/decommission", post(decommission))
        .route("/cluster/nodes/{node}/resume", post(resume))
        .route("/cluster/nodes/{node}/remove", post(remove))
}

/// Extractor for the node or shard number in the path.
struct Number<T>(T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Number<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let Path(number) = Path::<T>::from_request_parts(parts, state).await?;
        Ok(Self(number))
    }
}

/// Extractor for the body `{"reason": ".."}`. The cluster stores the reason with the change.
struct Reason(String);

impl<S: Send + Sync> FromRequest<S> for Reason {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct ReasonBody {
            reason: String,
        }
        let Body(ReasonBody { reason }) = Body::<ReasonBody>::from_request(request, state).await?;
        check_text("reason", &reason)?;
        Ok(Self(reason))
    }
}

/// Query parameters of a dry run.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PlanQuery {
    without: Option<u32>,
}

/// `GET /cluster/plan?without=2`: returns the moves that would be made now, or after
/// decommissioning that node. Moves nothing.
async fn plan(
    State(cluster): State<Cluster>,
    query: Result<Query<PlanQuery>, QueryRejection>,
) -> Result<Json<RebalancePlan>, ApiError> {
    let Query(PlanQuery { without }) = query?;
    let what_if = match without {
        None => WhatIf::Nothing,
        Some(node) => WhatIf::Drain { node: NodeId(node), mode: DrainMode::Decommission },
    };
    Ok(Json(cluster.dry_run(what_if).await?))
}

/// `POST /cluster/pause`. This and the following routes respond with the resulting rebalance plan.
async fn pause(
    State(cluster): State<Cluster>,
    Reason(reason): Reason,
) -> Result<Json<RebalancePlan>, ApiError> {
    cluster.rebalance_pause(&reason).await?;
    Ok(Json(cluster.plan().await?))
}

/// `POST /cluster/cancel`
async fn cancel(
    State(cluster): State<Cluster>,
    Reason(reason): Reason,
) -> Result<Json<RebalancePlan>, ApiError> {
    cluster.rebalance_cancel(&reason).await?;
    Ok(Json(cluster.plan().await?))
}

/// `POST /cluster/unpause`
async fn unpause(
    State(cluster): State<Cluster>,
    Reason(reason): Reason,
) -> Result<Json<RebalancePlan>, ApiError> {
    cluster.rebalance_resume(&reason).await?;
    Ok(Json(cluster.plan().await?))
}

/// The preferred leader of a shard. Without a node, the preference is cleared.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Lead {
    node: Option<u32>,
    reason: String,
}

/// `POST /cluster/shards/{shard}/leader`. The cluster hands off the shard shortly afterwards.
///
/// `Cluster::hand_over` would do so immediately, but rebalancing would then move the shard back.
async fn lead(
    State(cluster): State<Cluster>,
    Number(shard): Number<u16>,
    Body(Lead { node, reason }): Body<Lead>,
) -> Result<Json<RebalancePlan>, ApiError> {
    check_text("reason", &reason)?;
    let shard = ShardId(shard);
    let node = node.map(NodeId);
    // The cluster would accept a preference for a non-voter and then ignore it. This node knows the
    // voters only if it has a replica of the shard.
    let voters = cluster.groups().group(shard).voters;
    if let Some(node) = node
        && !voters.is_empty()
        && voters.iter().all(|voter| voter.node != node)
    {
        return Err(ClusterError::from(RejectReason::NoVote { node, shard }).into());
    }
    cluster.prefer_leader(shard, node, &reason).await?;
    Ok(Json(cluster.plan().await?))
}

/// `POST /cluster/nodes/{node}/drain`: responds once the node leads no shards. The node keeps its
/// replicas.
///
/// Repeating the request changes nothing, and reports whether the node is safe to stop yet.
async fn drain(
    State(cluster): State<Cluster>,
    Number(node): Number<u32>,
    Reason(reason): Reason,
) -> Result<Json<DrainStatus>, ApiError> {
    Ok(Json(cluster.drain(NodeId(node), DrainMode::Leaderships, &reason).await?))
}

/// `POST /cluster/nodes/{node}/decommission`: responds once the node has no replicas, or after
/// `timing.operation_timeout_ms` with the replicas that remain.
///
/// Decommissioning continues in the background, and repeating the request resumes waiting.
async fn decommission(
    State(cluster): State<Cluster>,
    Number(node): Number<u32>,
    Reason(reason): Reason,
) -> Result<Json<DrainStatus>, ApiError> {
    let node = NodeId(node);
    let mode = DrainMode::Decommission;
    let drained = cluster.drain(node, mode, &reason).await;
    if matches!(drained, Err(ClusterError::TimedOut { .. }))
        && let Some(status) = cluster.draining(node).await?
        && status.mode == mode
    {
        return Ok(Json(status));
    }
    Ok(Json(drained?))
}

/// `POST /cluster/nodes/{node}/resume`
async fn resume(
    State(cluster): State<Cluster>,
    Number(node): Number<u32>,
    Reason(reason): Reason,
) -> Result<Json<Value>, ApiError> {
    cluster.resume(NodeId(node), &reason).await?;
    Ok(Json(json!({ "status": "ok" })))
}

/// `POST /cluster/nodes/{node}/remove`: removes a node that is down.
async fn remove(
    State(cluster): State<Cluster>,
    Number(node): Number<u32>,
    Reason(reason): Reason,
) -> Result<Json<Value>, ApiError> {
    let removed = cluster.remove(NodeId(node), false, &reason).await;
    removed.map_err(|error| match error {
        // The framework's message is worded for a node that is being replaced.
        ClusterError::Refused(RejectReason::StillUp { node }) => {
            let text = format!("node {node} is up: stop it first");
            ApiError::new(StatusCode::CONFLICT, "still-up", text)
        }
        error => error.into(),
    })?;
    Ok(Json(json!({ "status": "ok" })))
}

impl From<ClusterError> for ApiError {
    fn from(error: ClusterError) -> Self {
        if let ClusterError::Refused(rejection) = &error
            && let Some((status, code)) = permanent_rejection(rejection)
        {
            return Self::new(status, code, error.to_string());
        }
        Self::no_reply(error.commit_status(), error.to_string())
    }
}

/// Returns the status and code for a permanent rejection, which has had no effect.
fn permanent_rejection(rejection: &RejectReason) -> Option<(StatusCode, &'static str)> {
    Some(match rejection {
        RejectReason::UnknownNode { .. } => (StatusCode::NOT_FOUND, "no-such-node"),
        RejectReason::UnknownShard { .. } => (StatusCode::NOT_FOUND, "no-such-shard"),
        RejectReason::WouldBreakQuorum { .. } => (StatusCode::CONFLICT, "would-break-quorum"),
        RejectReason::NobodyTakesOver { .. } => (StatusCode::CONFLICT, "nobody-takes-over"),
        RejectReason::NoVote { .. } => (StatusCode::CONFLICT, "no-vote"),
        RejectReason::LastNode { .. } => (StatusCode::CONFLICT, "last-node"),
        _ => return None,
    })
}
