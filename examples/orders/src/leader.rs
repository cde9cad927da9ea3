//! Work that only the cluster leader does, and forwarding of calls to the leader over HTTP.
//!
//! By default, Duractor forwards these calls over the links between nodes. [`HttpForward`] sends
//! them to the client port instead, for example for a deployment in which only that port is open
//! between nodes.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use axum::{
    Router,
    body::Bytes,
    extract::{Path, State},
    http::{Request, StatusCode},
    response::{IntoResponse, Response},
    routing::post,
};
use duractor::{
    Command, CommitStatus, Node,
    coordination::{Forward, LeaderCall, LeaderError, LeaderInfo},
};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use crate::{error::ApiError, web};

/// Asks the leader to identify itself.
#[derive(Debug, Clone, Command)]
#[command(reply = Leads, name = "who-leads")]
pub(crate) struct WhoLeads;

/// The leader's reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leads {
    pub(crate) node: u32,
    /// The fencing token of its leadership. Every later leader has a higher one.
    pub(crate) token: u64,
}

/// Forwards calls to the leader over HTTP, as `POST /leader/{command}/{version}` with the encoded
/// command as the body.
///
/// This route is for nodes only: any client that reaches it can send commands to the leader.
/// Restrict access to it with a separate port or a proxy.
pub(crate) struct HttpForward {
    /// HTTP addresses by node number.
    pub(crate) nodes: BTreeMap<u32, SocketAddr>,
    pub(crate) pool: web::Pool,
}

impl Forward for HttpForward {
    fn forward(
        &self,
        to: LeaderInfo,
        call: LeaderCall,
        time_limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LeaderError>> {
        let (pool, leader) = (self.pool.clone(), to.member);
        let address = self.nodes.get(&leader.node.0).copied();
        let failed = move |reason, effect| LeaderError::Unreachable { leader, reason, effect };
        let send = async move {
            let unsent = |reason| failed(reason, CommitStatus::None);
            let address = address.ok_or_else(|| unsent("its address is not known".into()))?;
            let uri = format!("http://{address}/leader/{}/{}", call.name, call.version);
            let request = Request::post(uri).body(call.payload.into());
            let request = request.map_err(|error| unsent(error.to_string()))?;
            let response = web::exchange(&pool, request).await;
            let response = response.map_err(|error| failed(error.to_string(), error.0))?;
            match response.status() {
                StatusCode::OK => Ok(response.into_body()),
                // Another node leads. The framework finds it and retries.
                StatusCode::MISDIRECTED_REQUEST => Err(LeaderError::NotLeader { leader: None }),
                // A proxy returns 503 even if the leader died during the call, so only this
                // service's own error codes show that it had no effect.
                status => {
                    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
                    match body["error"]["code"].as_str() {
                        Some("unavailable" | "stopping") => Err(unsent(body.to_string())),
                        _ => Err(failed(status.to_string(), CommitStatus::Unknown)),
                    }
                }
            }
        };
        Box::pin(async move { timeout(time_limit, send).await.or(Err(LeaderError::Timeout))? })
    }
}

/// Returns the receiving route, `POST /leader/{command}/{version}`.
pub(crate) fn routes(node: Node) -> Router {
    Router::new().route("/leader/{command}/{version}", post(handle_call)).with_state(node)
}

async fn handle_call(
    State(node): State<Node>,
    Path((name, version)): Path<(String, u16)>,
    payload: Bytes,
) -> Response {
    match node.leader().handle(LeaderCall { name, version, payload }).await {
        Ok(reply) => reply.into_response(),
        Err(LeaderError::NotLeader { .. }) => StatusCode::MISDIRECTED_REQUEST.into_response(),
        Err(error) => ApiError::from(error).into_response(),
    }
}
