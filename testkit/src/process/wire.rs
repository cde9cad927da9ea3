//! The control protocol between parent and node: one JSON value per line, over a loopback
//! connection that the node opens. The node first sends [`Hello`], then responds to requests in any
//! order.

use std::{collections::BTreeSet, path::PathBuf};

use duractor_journal::{GroupStatus, Member, Role, Timing};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Startup configuration of a node process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeConfig {
    /// The node's identity.
    pub me: Member,
    /// The name of the cluster.
    pub cluster: String,
    /// Its data directory.
    pub dir: PathBuf,
    /// Listen address of its links, as `127.0.0.1:PORT`. Port 0 picks a free port.
    pub listen: String,
    /// Addresses of the other nodes.
    pub reach: Vec<String>,
    /// The parent's control listener.
    pub control: String,
    /// TLS certificates, or `None` for plain TCP.
    pub tls: Option<Tls>,
    /// Number of shards.
    pub shards: u16,
    /// See [`LogConfig`](duractor_journal::LogConfig). `None` selects the default.
    pub segment_bytes: Option<u64>,
    /// See [`LogConfig`](duractor_journal::LogConfig). `None` selects the default.
    pub fan_in: Option<usize>,
    /// Heartbeat interval and election timeouts in milliseconds. `None` selects the default.
    pub timing: Option<[u64; 3]>,
    /// The bug to plant in the node's request handler, if any.
    pub plant: Option<String>,
    /// Settings of a complete node. If `None`, the node has only links and a journal.
    pub whole: Option<Whole>,
}

/// Additional startup configuration of a complete node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Whole {
    /// Whether the node bootstraps a new cluster.
    pub bootstrap: bool,
    /// Keys and values of its [configuration](duractor::config).
    pub settings: Vec<(String, String)>,
}

impl NodeConfig {
    /// Returns the heartbeat and election timing.
    #[must_use]
    pub fn timing(&self) -> Timing {
        let Some([heartbeat_ms, election_min_ms, election_max_ms]) = self.timing else {
            return Timing::default();
        };
        Timing { heartbeat_ms, election_min_ms, election_max_ms }
    }
}

/// A node's certificates, as PEM files.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Tls {
    /// The cluster's CA.
    pub ca: PathBuf,
    /// The node's certificate.
    pub certificate: PathBuf,
    /// The node's private key.
    pub key: PathBuf,
}

/// A node's first message, sent once it is open and listening.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The node's identity.
    pub me: Member,
    /// Listen address of its links.
    pub address: String,
}

/// A request or response with its correlation id.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Numbered<T> {
    /// The id, which a response copies from its request.
    pub id: u64,
    /// The request or response.
    pub body: T,
}

/// A request from the parent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// Returns one [`Group`] per shard, as this node sees it.
    Status,
    /// Creates the groups of all shards.
    Initialize {
        /// The initial voters.
        voters: BTreeSet<Member>,
    },
    /// Changes a group's membership. Must be sent to its leader.
    ChangeMembers {
        /// The group's shard.
        shard: u16,
        /// The new voters.
        voters: BTreeSet<Member>,
    },
    /// Transfers a group's leadership to another voter. Must be sent to its leader.
    Transfer {
        /// The group's shard.
        shard: u16,
        /// The new leader.
        to: Member,
    },
    /// Closes the journal and links, responds, and exits.
    Stop,
    /// A program-specific request.
    Own(Value),
}

/// A node's response. An `Err` does not indicate whether the request took effect.
pub type Answer = Result<Value, String>;

/// A node's view of a group: the wire form of [`GroupStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Whether this node leads it.
    pub leads: bool,
    /// The node's role in the group.
    pub role: String,
    /// The leader, if known.
    pub leader: Option<Member>,
    /// The Raft term.
    pub term: u64,
    /// The voters.
    pub voters: BTreeSet<Member>,
    /// The index of the last entry in the log.
    pub last_index: u64,
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// Why the group is not working, if it is not.
    pub problem: Option<String>,
}

impl From<GroupStatus> for Group {
    fn from(status: GroupStatus) -> Self {
        Self {
            leads: status.role == Role::Leader,
            role: format!("{:?}", status.role).to_lowercase(),
            leader: status.leader,
            term: status.term.0,
            voters: status.voters,
            last_index: status.last_index.unwrap_or(0),
            applied_index: status.applied_index.unwrap_or(0),
            problem: status.problem,
        }
    }
}

/// The outcome of one write's batches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// For each batch, the sequence number of its first event if it was acknowledged.
    pub first_seqs: Vec<Option<u64>>,
    /// Why some batches were not acknowledged. They may or may not have been written, and the same
    /// requests can be resent.
    pub trouble: Option<String>,
    /// The current leader, if the write failed because this node is not the leader.
    pub leader: Option<Member>,
}

/// Encodes a value as one line of JSON.
///
/// # Errors
///
/// Fails if JSON cannot represent the value, such as a map with non-string keys.
pub fn line<T: Serialize>(value: &T) -> serde_json::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}
