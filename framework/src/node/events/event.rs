//! The events that subscribers receive.

use std::{fmt, str::FromStr};

use duractor_journal::{EntityId, NodeId, ShardId, Term, Timestamp};

/// Something that happened in the cluster, as observed by one node. See
/// [`Node::events`](crate::Node::events). It displays as a description for people.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeEvent {
    /// The event's position in the observing node's stream.
    pub id: NodeEventId,
    /// When the event was observed, by the observing node's clock.
    pub at: Timestamp,
    /// The node that the event is about, or the observing node if it is about no particular one. A
    /// standalone node is node 1.
    pub node: NodeId,
    /// What happened.
    pub kind: NodeEventKind,
}

/// What a [`NodeEvent`] reports.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeEventKind {
    /// The node has become the leader of a shard. The leader of shard 0 is the cluster leader.
    LeaderChanged {
        /// The shard.
        shard: ShardId,
        /// The new leader's Raft term.
        term: Term,
        /// The previous leader, if it is known.
        previous: Option<NodeId>,
    },
    /// The observing node can no longer reach the node.
    NodeDown,
    /// The node has joined, or is reachable again.
    NodeUp,
    /// The cluster's health has changed, or is [repeated](crate::Node::events_in_group).
    HealthChanged {
        /// The new health.
        health: ClusterHealth,
        /// The previous health. In a repetition, it equals `health`.
        previous: ClusterHealth,
    },
    /// The node has quarantined an entity. The reason is left out, because it can quote a payload.
    EntityQuarantined {
        /// The entity.
        entity: EntityId,
    },
    /// The node's log is out of disk space.
    DiskFull,
    /// The node's log has disk space again.
    DiskRecovered,
    /// The subscriber has missed events at this point.
    Missed {
        /// The number of events, if it is known.
        count: Option<u64>,
    },
}

/// The overall health of a cluster or a standalone node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterHealth {
    /// Every shard has a leader and a quorum, and no node reports a problem.
    Healthy,
    /// Every shard has a leader and a quorum, but there are problems.
    Degraded,
    /// At least one shard has no leader or no quorum.
    Unavailable,
}

impl fmt::Display for ClusterHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        })
    }
}

impl fmt::Display for NodeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use NodeEventKind as K;
        let node = self.node.0;
        let observer = self.id.observer.0;
        match &self.kind {
            K::LeaderChanged { shard, previous: Some(NodeId(previous)), .. } => {
                write!(f, "node {node} took over shard {} from node {previous}", shard.0)
            }
            K::LeaderChanged { shard, .. } => write!(f, "node {node} leads shard {}", shard.0),
            K::NodeDown => write!(f, "node {node} is down, or unreachable from node {observer}"),
            K::NodeUp => write!(f, "node {node} is up"),
            K::HealthChanged { health, previous } if health == previous => {
                write!(f, "the cluster is {health}")
            }
            K::HealthChanged { health, previous } => {
                write!(f, "the cluster is {health}; it was {previous}")
            }
            K::EntityQuarantined { entity } => {
                write!(f, "node {node} quarantined {:?}", entity.to_string())
            }
            K::DiskFull => write!(f, "the disk of node {node} is full"),
            K::DiskRecovered => write!(f, "the disk of node {node} has space"),
            K::Missed { count: Some(count) } => write!(f, "events were missed: {count}"),
            K::Missed { count: None } => f.write_str("events may have been missed"),
        }
    }
}

/// A position in one node's stream of events. It converts to and from text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct NodeEventId {
    pub(super) observer: NodeId,
    /// When the observing node started, which distinguishes its runs.
    pub(super) run: u64,
    pub(super) number: u64,
}

impl NodeEventId {
    /// Returns the node that observed the event.
    #[must_use]
    pub fn observer(&self) -> NodeId {
        self.observer
    }
}

impl fmt::Display for NodeEventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.observer.0, self.run, self.number)
    }
}

/// The error for text that is not a [`NodeEventId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not an event id: expected three numbers separated by hyphens")]
#[non_exhaustive]
pub struct InvalidNodeEventId;

impl FromStr for NodeEventId {
    type Err = InvalidNodeEventId;

    fn from_str(text: &str) -> Result<Self, InvalidNodeEventId> {
        let parse = || {
            let (observer, rest) = text.split_once('-')?;
            let (run, number) = rest.split_once('-')?;
            let observer = NodeId(observer.parse().ok()?);
            Some(Self { observer, run: run.parse().ok()?, number: number.parse().ok()? })
        };
        parse().ok_or(InvalidNodeEventId)
    }
}
