//! Work that only the cluster leader does, and forwarding of calls to the leader over HTTP.
//!
//! By default, Duractor forwards these calls over the links between nodes. [`HttpForward`] sends
//! them to the client port instead, for example for a deployment in which only that port is open
//! between nodes.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::{Path, State},
    http::{Request, StatusCode},
    response::{IntoResponse, Response},
    routing::post,
};
use duractor::{
    Command, CommitStatus, Node,
    cluster::Member,
    coordination::{Forward, LeaderCall, LeaderError, LeaderInfo, Leadership},
};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use crate::{
    error::ApiError,
    web::{self, NoAnswer, Pool},
};

/// Asks the leader to identify itself.
#[derive(Debug, Clone, Command)]
#[command(reply = Leads, name = "who-leads")]
pub struct WhoLeads;

/// The leader's reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leads {
    /// The node's number.
    pub node: u32,
    /// The fencing token of its leadership. Every later leader has a higher one.
    pub token: u64,
}

/// Returns the handler to register on node number `node`. It runs only while that node is the
/// leader.
pub fn who_leads(
    node: u32,
) -> impl Fn(Leadership, WhoLeads) -> std::future::Ready<Leads> + Send + Sync + 'static {
    move |leadership, _| std::future::ready(Leads { node, token: leadership.token() })
}

/// Forwards calls to the leader over HTTP, as `POST /leader/{command}/{version}` with the encoded
/// command as the body.
///
/// This route is for nodes only: any client that reaches it can send commands to the leader.
/// Restrict access to it with a separate port or a proxy.
pub struct HttpForward {
    /// HTTP addresses by node number.
    pub nodes: BTreeMap<u32, SocketAddr>,
    /// The connection pool.
    pub pool: Pool,
}

impl Forward for HttpForward {
    fn forward(
        &self,
        to: LeaderInfo,
        call: LeaderCall,
        time_limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LeaderError>> {
        let pool = self.pool.clone();
        let address = self.nodes.get(&to.member.node.0).copied();
        Box::pin(async move {
            let no_address =
                || unreachable(to.member, "its address is not known", CommitStatus::None);
            let uri = format!("http://{}/leader", address.ok_or_else(no_address)?);
            let bring = send_call(&pool, uri, to.member, call);
            timeout(time_limit, bring).await.unwrap_or(Err(LeaderError::Timeout))
        })
    }
}

async fn send_call(
    pool: &Pool,
    uri: String,
    leader: Member,
    call: LeaderCall,
) -> Result<Bytes, LeaderError> {
    let LeaderCall { name, version, payload } = call;
    let request = Request::post(format!("{uri}/{name}/{version}")).body(Body::from(payload));
    let request = request.map_err(|error| unreachable(leader, error, CommitStatus::None))?;
    match web::exchange(pool, request).await {
        Ok((StatusCode::OK, reply)) => Ok(reply),
        // Another node leads. The framework finds it and retries.
        Ok((StatusCode::MISDIRECTED_REQUEST, _)) => Err(LeaderError::NotLeader { leader: None }),
        // A proxy also returns 503, even if the leader died during the call. Only this service's
        // own 503 has an error code.
        Ok((StatusCode::SERVICE_UNAVAILABLE, text)) => {
            let body: Value = serde_json::from_slice(&text).unwrap_or_default();
            let effect = match body["error"]["code"].as_str() {
                Some("unavailable" | "stopping") => CommitStatus::None,
                _ => CommitStatus::Unknown,
            };
            Err(unreachable(leader, String::from_utf8_lossy(&text), effect))
        }
        Ok((status, _)) => Err(unreachable(leader, status, CommitStatus::Unknown)),
        Err(error @ NoAnswer::NotSent(_)) => Err(unreachable(leader, error, CommitStatus::None)),
        Err(error @ NoAnswer::Cut(_)) => Err(unreachable(leader, error, CommitStatus::Unknown)),
    }
}

fn unreachable(leader: Member, reason: impl ToString, effect: CommitStatus) -> LeaderError {
    LeaderError::Unreachable { leader, reason: reason.to_string(), effect }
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
        Err(error) if error.commit_status() == CommitStatus::None => {
            ApiError::no_reply(CommitStatus::None, error.to_string()).into_response()
        }
        Err(error) => (StatusCode::BAD_GATEWAY, error.to_string()).into_response(),
    }
}
