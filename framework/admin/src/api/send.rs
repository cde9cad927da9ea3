//! Commands that operators send as JSON.
//!
//! | Route under `/api/v1` | Body | Response |
//! |---|---|---|
//! | `GET /commands/{kind}` | | [`Commands`] |
//! | `POST /commands/{kind}/{command}` | [`SendCommand`] | [`SendResults`]; needs the `send` permission |

use std::collections::BTreeMap;

use duractor::{inspect::SendOutcome, tenant::Tenant};
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};
use utoipa::ToSchema;

use super::ErrorBody;

/// The commands that can be sent to a kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Commands {
    /// The JSON Schema of each command's fields, by the command's name.
    pub commands: BTreeMap<String, Value>,
    /// The named types, to which the schemas refer as `#/components/schemas/NAME`.
    pub definitions: BTreeMap<String, Value>,
}

/// A request to send a command to some entities of a kind.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SendCommand {
    /// Why the command is sent, for the audit log. It must not be empty.
    pub reason: String,
    /// The name of the send, of up to 100 bytes. An entity executes only the first command that it
    /// gets under a name, so a request can be repeated at any time.
    pub name: String,
    /// The entities.
    pub targets: Vec<SendTarget>,
    /// Whether the command also goes to entities that do not exist.
    #[serde(default)]
    pub create: bool,
    /// Whether to find out only what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

/// An entity, and the command that it gets.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SendTarget {
    /// The tenant. Defaults to that of the request.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
    /// The key.
    pub key: String,
    /// The command's fields.
    #[schema(value_type = Value)]
    pub fields: Box<RawValue>,
}

/// The results of a send.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SendResults {
    /// One result for each target, in order.
    pub results: Vec<SendResult>,
}

/// What became of the command to one entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SendResult {
    /// `handled`, `repeated` if the entity had got this name before, `missing` if it does not exist,
    /// or `ready` in a dry run. It is null after an error.
    #[schema(value_type = Option<String>)]
    pub outcome: Option<SendOutcome>,
    /// Whether the entity's reply is an `Err`.
    pub rejected: bool,
    /// The reply, if it is known and the user has the `payloads` permission.
    pub reply: Option<Value>,
    /// Why there is no outcome.
    pub error: Option<ErrorBody>,
}
