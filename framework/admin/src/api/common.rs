//! Types that several routes share.

use duractor::tenant::Tenant;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of every error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ErrorBody {
    /// The kind of error.
    pub code: ErrorCode,
    /// The cause and, if there is one, the remedy.
    pub message: String,
}

/// The kinds of error, each with its HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ErrorCode {
    /// 400: the request is malformed or exceeds a limit.
    InvalidRequest,
    /// 401: the credentials are missing or unknown.
    Unauthenticated,
    /// 403: the user lacks the role or the permission.
    Forbidden,
    /// 404: the route, node, shard, kind or entity does not exist.
    NotFound,
    /// 405: the route does not support the method.
    MethodNotAllowed,
    /// 409: the request is not possible in the current state. Nothing was changed.
    Rejected,
    /// 413: the body is larger than `admin.max_body_bytes`.
    BodyTooLarge,
    /// 429: the user has exceeded `admin.requests_per_s`.
    RateLimited,
    /// 503: the node or the cluster cannot serve the request now. Nothing was changed.
    Unavailable,
    /// 504: the change may have taken effect, or may still be in progress. It is safe to repeat,
    /// except a split.
    OutcomeUnknown,
}

/// One reply from each node that could be reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct PerNode<T> {
    /// The replies, ordered by node number.
    pub nodes: Vec<T>,
    /// The nodes that did not reply.
    pub unreachable: Vec<Problem>,
}

/// Something that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Problem {
    /// The node that has the problem, or that did not reply.
    pub node: u32,
    /// The description.
    pub message: String,
}

/// What a user may do. Each role includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Reads everything except the payloads of events and states.
    Viewer,
    /// Also makes changes that can be undone, such as draining a node.
    Operator,
    /// Also makes changes that reduce redundancy or can lose data, such as removing a node.
    Admin,
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Role::Viewer => "viewer",
            Role::Operator => "operator",
            Role::Admin => "admin",
        })
    }
}

/// An authenticated user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct User {
    /// The name that the audit log records.
    pub name: String,
    /// The user's role.
    pub role: Role,
    /// Whether the user may read the payloads of events and states. No role includes this.
    pub payloads: bool,
    /// Whether the user may send commands to entities. No role includes this.
    #[serde(default)]
    pub send: bool,
    /// The only tenant that the user may access, if the user is limited to one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
}
