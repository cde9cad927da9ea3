//! What each node reports about itself.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A node's effective configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The node number.
    pub node: u32,
    /// All settings. Secrets are replaced with a placeholder.
    pub settings: Vec<Setting>,
}

/// One effective setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Setting {
    /// The key, such as `node.number`.
    pub key: String,
    /// The value, as JSON text.
    pub value: String,
    /// Where the value came from.
    pub origin: String,
}

/// The versions that a node runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeVersions {
    /// The node number.
    pub node: u32,
    /// Duractor's version.
    pub duractor: String,
    /// The application's version, from `node.version`.
    pub application: String,
    /// The highest cluster level that the node understands, or null for a standalone node.
    pub level: Option<u16>,
    /// When the node's process started its admin API.
    pub started_ms: u64,
    /// The commit of Duractor, or null if the node's build does not know it.
    #[serde(default)]
    pub commit: Option<String>,
}

/// A node's log filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeLogLevel {
    /// The node number.
    pub node: u32,
    /// The filter in `RUST_LOG` syntax, or null if the application does not let it be changed.
    pub filter: Option<String>,
}

/// The progress of a node's scrub.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeScrub {
    /// The node number.
    pub node: u32,
    /// Whether the scrub is enabled.
    pub enabled: bool,
    /// The number of passes completed since the node started.
    pub passes: u64,
    /// When the last pass was completed.
    pub last_pass_ms: Option<u64>,
    /// The number of bytes verified since the node started.
    pub verified_bytes: u64,
    /// The number of damaged files and differing shards found since the node started.
    pub found: u64,
    /// A description of each of those that has not been repaired.
    pub unrepaired: Vec<String>,
}

/// The shards of a node that no longer wait for absent voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SkippedVoters {
    /// The node number.
    pub node: u32,
    /// The shards.
    pub shards: Vec<u16>,
}
