//! The properties that a member reports about itself when it starts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::config::{Config, Version};

/// The default weight of a node.
pub const WEIGHT: u32 = 100;

/// A node's self-reported properties.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Properties {
    /// The node's roles.
    pub roles: BTreeSet<String>,
    /// The node's failure domain. All nodes without a zone share one.
    pub zone: String,
    /// The node's failure domain within its zone.
    pub rack: String,
    /// The version of the node's application, or empty.
    pub version: String,
    /// The node's capacity relative to other nodes.
    pub weight: u32,
}

impl Default for Properties {
    fn default() -> Self {
        let (roles, zone, rack, version) = Default::default();
        Self { roles, zone, rack, version, weight: WEIGHT }
    }
}

impl Properties {
    /// Returns the properties set in a configuration.
    #[must_use]
    pub fn of(config: &Config) -> Self {
        let node = &config.node;
        Self {
            roles: node.roles.iter().map(|role| role.trim().to_owned()).collect(),
            zone: node.zone.clone(),
            rack: node.rack.clone(),
            version: node.version.clone(),
            weight: node.weight,
        }
    }

    /// Returns the parsed version, if there is one. A node without a version counts as the oldest.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        self.version.parse().ok()
    }

    /// Returns the rank of the application's types, which the version's build metadata has. A node
    /// without one counts as the oldest.
    pub(crate) fn rank(&self) -> Option<[u32; 2]> {
        let (events, commands) = self.version.rsplit_once(RANK)?.1.split_once('.')?;
        Some([events.parse().ok()?, commands.parse().ok()?])
    }
}

/// What precedes the rank in a version.
const RANK: &str = "types.";

/// Adds the rank of an application's types to its version, which may be empty.
pub(crate) fn ranked(version: &str, [events, commands]: [u32; 2]) -> String {
    let version = if version.is_empty() { "0.0.0" } else { version };
    let separator = if version.contains('+') { '.' } else { '+' };
    format!("{version}{separator}{RANK}{events}.{commands}")
}

/// The timing settings that must be the same on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Times {
    pub(crate) heartbeat_ms: u64,
    pub(crate) election_min_ms: u64,
    pub(crate) election_max_ms: u64,
    pub(crate) peer_timeout_ms: u64,
}

impl Times {
    pub(crate) fn of(config: &Config) -> Self {
        let timing = &config.timing;
        Self {
            heartbeat_ms: timing.heartbeat_ms,
            election_min_ms: timing.election_min_ms,
            election_max_ms: timing.election_max_ms,
            peer_timeout_ms: timing.peer_timeout_ms,
        }
    }

    /// Describes each setting that differs on another node.
    pub(crate) fn differences(&self, other: &Self) -> Vec<String> {
        let all = [
            ("heartbeat_ms", self.heartbeat_ms, other.heartbeat_ms),
            ("election_min_ms", self.election_min_ms, other.election_min_ms),
            ("election_max_ms", self.election_max_ms, other.election_max_ms),
            ("peer_timeout_ms", self.peer_timeout_ms, other.peer_timeout_ms),
        ];
        let differ = all.into_iter().filter(|(_, here, there)| here != there);
        differ.map(|(key, here, there)| format!("timing.{key} is {there}, not {here}")).collect()
    }
}

/// The status that a member periodically reports to the cluster leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The member's properties.
    #[serde(default)]
    pub properties: Properties,
    /// The highest cluster event level that the member's release understands.
    pub level: u16,
    /// Whether the member should not lead, because it is transferring its leaderships before it
    /// stops or its entities are not running yet.
    #[serde(default)]
    pub stopping: bool,
    /// The members that this member can reach.
    #[serde(default)]
    pub reaches: Vec<duractor_journal::Member>,
    /// The revision of the member's copy of the cluster state.
    #[serde(default)]
    pub revision: u64,
    /// The time that the member's log takes to make a write durable, in milliseconds.
    #[serde(default)]
    pub log_delay_ms: u64,
    /// Always true. Release 0.1.1 asks only such members to probe others.
    #[serde(default)]
    pub probes: bool,
    /// Whether the member's log is out of disk space.
    #[serde(default)]
    pub disk_full: bool,
}

impl MemberReport {
    /// Returns the report of a healthy node that reaches no peers.
    #[cfg(test)]
    pub(crate) fn for_tests() -> Self {
        Self::initial(Properties::default(), super::event::LEVEL)
    }

    /// Returns the report of a node that has only its properties to report so far.
    pub(crate) fn initial(properties: Properties, level: u16) -> Self {
        Self {
            properties,
            level,
            stopping: false,
            reaches: Vec::new(),
            revision: 0,
            log_delay_ms: 0,
            probes: true,
            disk_full: false,
        }
    }
}

/// A shard's preference for certain nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Affinity {
    /// Prefer these nodes. The first eligible one leads.
    Nodes(Vec<duractor_journal::NodeId>),
    /// Prefer nodes with this role.
    Role(String),
    /// Prefer nodes in this zone, instead of spreading over zones.
    Zone(String),
}

/// What a drain moves off a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrainMode {
    /// Only leaderships move and the node keeps its replicas, so that it can be stopped
    /// temporarily.
    Leaderships,
    /// All replicas move, so that the node can be removed.
    Decommission,
}
