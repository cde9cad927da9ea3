//! The route that changes the replication factor.

use duractor::cluster::{ClusterError, RejectReason};

use crate::{api::ReplicationRequest, routes::prelude::*};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Admin, routes!(set_replication));
}

/// Sets the number of nodes that store each event. Rebalancing then adds or removes replicas.
#[utoipa::path(post, path = "/api/v1/cluster/replication", tag = "cluster",
    request_body = ReplicationRequest,
    responses((status = OK, description = "The factor is recorded", body = Done)))]
async fn set_replication(
    State(context): State<Shared>,
    caller: Extension<User>,
    JsonBody(ReplicationRequest { reason, factor }): JsonBody<ReplicationRequest>,
) -> ApiResult<Done> {
    let cluster = context.cluster()?;
    match cluster.set_replication(factor, &signed(&reason, &caller)).await {
        Err(error @ ClusterError::Refused(RejectReason::InvalidReplication { .. })) => {
            return Err(ErrorCode::InvalidRequest.because(error));
        }
        result => result?,
    }
    let state = cluster.state();
    let nodes = state.placed_nodes().len();
    let mut notes = vec![format!("the replication factor is {factor}")];
    if nodes < usize::from(factor) {
        notes.push(format!("the number of replicas is limited to {nodes} until more nodes join"));
    }
    notes.push(match state.held_back() {
        Some(why) => format!("no replica moves while rebalancing is suspended: {why}"),
        None => "rebalancing adds or removes replicas as needed".to_owned(),
    });
    done(notes.join("; "))
}
