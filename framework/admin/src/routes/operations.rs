//! Routes that move shards and change the membership.

use std::time::Duration;

use axum::http::StatusCode;
use duractor::{
    cluster::{
        ClusterError, DrainMode, DrainStatus, NodeId, RejectReason, WhatIf, dry_run::Change,
    },
    storage::ShardId,
};
use tokio::time::{sleep, timeout};

use super::{node_of, status::drain_kind};
use crate::{
    api::{
        DrainProgress, DrainRequest, Plan, PlannedMove, RemoveRequest, SkippedVoters,
        TransferRequest,
    },
    routes::prelude::*,
};

const DEFAULT_WAIT_MS: u32 = 30_000;
/// How long a read waits for the cluster leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

type Caller = Extension<User>;

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(drain_progress));
    registry.add(Access::Operator, routes!(drain));
    registry.add(Access::Operator, routes!(resume));
    registry.add(Access::Admin, routes!(decommission));
    registry.add(Access::Admin, routes!(remove));
    registry.add(Access::Admin, routes!(skip_absent_voters));
    registry.add(Access::Operator, routes!(transfer));
    registry.add(Access::Viewer, routes!(plan));
    registry.add(Access::Operator, routes!(pause_rebalance));
    registry.add(Access::Operator, routes!(resume_rebalance));
    registry.add(Access::Operator, routes!(cancel_rebalance));
    registry.query::<SkipVoters>();
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct NodePath {
    /// The node number.
    node: u32,
}

/// Waits briefly for a read from the cluster leader, which would otherwise be retried for a minute.
async fn from_leader<T>(
    read: impl Future<Output = Result<T, ClusterError>>,
) -> Result<T, ApiError> {
    let late = |_| ErrorCode::Unavailable.because("the cluster leader did not respond");
    Ok(timeout(LEADER_TIMEOUT, read).await.map_err(late)??)
}

/// Returns the progress of a node's drain or decommission.
#[utoipa::path(get, path = "/api/v1/cluster/nodes/{node}/drain", tag = "nodes", params(NodePath),
    responses((status = OK, description = "The progress", body = DrainProgress)))]
async fn drain_progress(
    State(context): State<Shared>,
    Path(NodePath { node }): Path<NodePath>,
) -> ApiResult<DrainProgress> {
    let status = from_leader(context.cluster()?.draining(NodeId(node))).await?;
    let not_drained = || ErrorCode::NotFound.because(format!("node {node} is not drained"));
    status.map(progress).map(Json).ok_or_else(not_drained)
}

/// Moves all leaderships off a node until it is resumed.
#[utoipa::path(post, path = "/api/v1/cluster/nodes/{node}/drain", tag = "nodes", params(NodePath),
    request_body = Option<DrainRequest>, responses(
    (status = OK, description = "The node leads no shards", body = DrainProgress),
    (status = ACCEPTED, description = "The drain continues", body = DrainProgress)))]
async fn drain(
    State(context): State<Shared>,
    caller: Caller,
    Path(NodePath { node }): Path<NodePath>,
    JsonBody(request): JsonBody<DrainRequest>,
) -> Result<(StatusCode, Json<DrainProgress>), ApiError> {
    start_drain(&context, &caller, NodeId(node), DrainMode::Leaderships, request).await
}

/// Moves all leaderships and replicas off a node until it is resumed or removed.
#[utoipa::path(post, path = "/api/v1/cluster/nodes/{node}/decommission", tag = "nodes",
    params(NodePath), request_body = Option<DrainRequest>, responses(
    (status = OK, description = "The node has no replicas", body = DrainProgress),
    (status = ACCEPTED, description = "The decommission continues", body = DrainProgress)))]
async fn decommission(
    State(context): State<Shared>,
    caller: Caller,
    Path(NodePath { node }): Path<NodePath>,
    JsonBody(request): JsonBody<DrainRequest>,
) -> Result<(StatusCode, Json<DrainProgress>), ApiError> {
    start_drain(&context, &caller, NodeId(node), DrainMode::Decommission, request).await
}

async fn start_drain(
    context: &Shared,
    user: &User,
    node: NodeId,
    mode: DrainMode,
    DrainRequest { reason, wait_ms }: DrainRequest,
) -> Result<(StatusCode, Json<DrainProgress>), ApiError> {
    let cluster = context.cluster()?;
    let reason = signed(&reason, user);
    let recorded = async || cluster.draining(node).await.ok()?.filter(|it| it.mode == mode);
    // Once the cluster has recorded the drain, it continues without this request.
    let in_progress = async {
        sleep(Duration::from_millis(wait_ms.unwrap_or(DEFAULT_WAIT_MS).into())).await;
        loop {
            match recorded().await {
                Some(status) => break status,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    };
    let status = tokio::select! {
        biased;
        drained = cluster.drain(node, mode, &reason) => match drained {
            Err(error @ ClusterError::TimedOut { .. }) => {
                timeout(LEADER_TIMEOUT, recorded()).await.ok().flatten().ok_or(error)?
            }
            drained => drained?,
        },
        status = in_progress => status,
    };
    Ok((if status.done { StatusCode::OK } else { StatusCode::ACCEPTED }, Json(progress(status))))
}

fn progress(status: DrainStatus) -> DrainProgress {
    let numbers = |shards: Vec<ShardId>| shards.iter().map(|shard| shard.0).collect();
    let DrainStatus { node, mode, reason, leads, keeps, done, safe_to_stop, why, .. } = status;
    let mode = drain_kind(mode);
    let leads = numbers(leads);
    let keeps = numbers(keeps);
    DrainProgress { node, mode, reason, leads, keeps, done, safe_to_stop, why }
}

/// Returns a drained or decommissioned node to service.
#[utoipa::path(post, path = "/api/v1/cluster/nodes/{node}/resume", tag = "nodes", params(NodePath),
    request_body = Option<Reason>, responses((status = OK, description = "Resumed", body = Done)))]
async fn resume(
    State(context): State<Shared>,
    caller: Caller,
    Path(NodePath { node }): Path<NodePath>,
    JsonBody(Reason { reason }): JsonBody<Reason>,
) -> ApiResult<Done> {
    context.cluster()?.resume(NodeId(node), &signed(&reason, &caller)).await?;
    done(format!("node {node} is back in service"))
}

/// Permanently removes a node that is down. Its disk must never be used again.
#[utoipa::path(post, path = "/api/v1/cluster/nodes/{node}/remove", tag = "nodes", params(NodePath),
    request_body = Option<RemoveRequest>,
    responses((status = OK, description = "Removed", body = Done)))]
async fn remove(
    State(context): State<Shared>,
    caller: Caller,
    Path(NodePath { node }): Path<NodePath>,
    JsonBody(RemoveRequest { reason, force }): JsonBody<RemoveRequest>,
) -> ApiResult<Done> {
    match context.cluster()?.remove(NodeId(node), force, &signed(&reason, &caller)).await {
        // The framework's message is worded for a node that is being replaced.
        Err(ClusterError::Refused(RejectReason::StillUp { .. })) => {
            Err(ErrorCode::Rejected.because(format!("node {node} is up: stop it first")))
        }
        Err(error) => Err(error.into()),
        Ok(()) => done(format!("node {node} was removed from the cluster")),
    }
}

/// Lets a node's replicas recover without the absent voters that they wait for.
///
/// An acknowledged write that only those voters have is lost.
#[utoipa::path(post, path = "/api/v1/cluster/nodes/{node}/skip-absent-voters", tag = "nodes",
    params(NodePath), request_body = Option<Reason>,
    responses((status = OK, description = "The affected shards", body = PerNode<SkippedVoters>)))]
async fn skip_absent_voters(
    State(context): State<Shared>,
    Path(NodePath { node }): Path<NodePath>,
    _: JsonBody<Reason>,
) -> ApiResult<PerNode<SkippedVoters>> {
    context.cluster()?;
    context.ask(Some(node), SkipVoters {}).await?.any_changed().map(Json)
}

#[derive(Clone, Serialize, Deserialize)]
struct SkipVoters {}

impl Answer for SkipVoters {
    const NAME: &'static str = "duractor.admin.skip-voters";
    type Reply = SkippedVoters;

    async fn answer(self, context: Shared, node: Node) -> SkippedVoters {
        let shards = node.cluster().into_iter().flat_map(|cluster| cluster.skip_absent_voters());
        SkippedVoters { node: context.me().node.0, shards: shards.map(|shard| shard.0).collect() }
    }
}

/// Transfers a shard's leadership to another voter, and keeps it there.
#[utoipa::path(post, path = "/api/v1/cluster/shards/{shard}/transfer", tag = "shards",
    params(("shard" = u16, Path, description = "The shard's number")),
    request_body = TransferRequest,
    responses((status = OK, description = "The node leads the shard", body = Done)))]
async fn transfer(
    State(context): State<Shared>,
    caller: Caller,
    Path(shard): Path<u16>,
    JsonBody(TransferRequest { reason, node }): JsonBody<TransferRequest>,
) -> ApiResult<Done> {
    let cluster = context.cluster()?;
    let shard = ShardId(shard);
    let reason = signed(&reason, &caller);
    let Some(node) = node.map(NodeId) else {
        cluster.prefer_leader(shard, None, &reason).await?;
        return done(format!("{shard} no longer has a preferred leader"));
    };
    // Transfer first: unlike a preference, a transfer checks that the node can lead.
    cluster.hand_over(shard, node).await?;
    // Without the preference, rebalancing would move the leadership back.
    cluster.prefer_leader(shard, Some(node), &reason).await?;
    done(format!("node {node} leads {shard}"))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct PlanParams {
    /// Plan as if this node were decommissioned.
    without: Option<u32>,
}

/// Returns the moves that rebalancing would make. Moves nothing.
#[utoipa::path(get, path = "/api/v1/cluster/rebalance/plan", tag = "rebalance", params(PlanParams),
    responses((status = OK, description = "The plan", body = Plan)))]
async fn plan(
    State(context): State<Shared>,
    Query(PlanParams { without }): Query<PlanParams>,
) -> ApiResult<Plan> {
    let decommission = |node| WhatIf::Drain { node: NodeId(node), mode: DrainMode::Decommission };
    let what_if = without.map_or(WhatIf::Nothing, decommission);
    let plan = from_leader(context.cluster()?.dry_run(what_if)).await?;
    let nodes = |members: &[String]| members.iter().filter_map(|it| node_of(it)).collect();
    let moves = plan.moves.into_iter().map(|planned| {
        let (leadership, from, to) = match planned.change {
            Change::Leader { from, to } => (true, nodes(&[from]), nodes(&[to])),
            Change::Replicas { add, remove } => (false, nodes(&remove), nodes(&add)),
            _ => Default::default(),
        };
        PlannedMove { shard: planned.shard, leadership, from, to, reason: planned.reason }
    });
    Ok(Json(Plan { suspended: plan.held_back, moves: moves.collect(), unknown: plan.unknown }))
}

/// Pauses rebalancing. Moves in progress are finished.
#[utoipa::path(post, path = "/api/v1/cluster/rebalance/pause", tag = "rebalance",
    request_body = Option<Reason>, responses((status = OK, description = "Paused", body = Done)))]
async fn pause_rebalance(
    State(context): State<Shared>,
    caller: Caller,
    JsonBody(Reason { reason }): JsonBody<Reason>,
) -> ApiResult<Done> {
    context.cluster()?.rebalance_pause(&signed(&reason, &caller)).await?;
    done("rebalancing is paused")
}

/// Resumes rebalancing.
#[utoipa::path(post, path = "/api/v1/cluster/rebalance/resume", tag = "rebalance",
    request_body = Option<Reason>, responses((status = OK, description = "Resumed", body = Done)))]
async fn resume_rebalance(
    State(context): State<Shared>,
    caller: Caller,
    JsonBody(Reason { reason }): JsonBody<Reason>,
) -> ApiResult<Done> {
    context.cluster()?.rebalance_resume(&signed(&reason, &caller)).await?;
    done("rebalancing is resumed")
}

/// Pauses rebalancing, and cancels the moves in progress.
#[utoipa::path(post, path = "/api/v1/cluster/rebalance/cancel", tag = "rebalance",
    request_body = Option<Reason>, responses((status = OK, description = "Cancelled", body = Done)))]
async fn cancel_rebalance(
    State(context): State<Shared>,
    caller: Caller,
    JsonBody(Reason { reason }): JsonBody<Reason>,
) -> ApiResult<Done> {
    context.cluster()?.rebalance_cancel(&signed(&reason, &caller)).await?;
    done("rebalancing is paused, and the moves in progress are cancelled")
}
