//! The values of a node's metrics, independent of any recorder or format.

use duractor_journal::{Histogram, ShardId};

use crate::runtime::command_counters::CommandStats;

/// The current value of one metric with one set of labels.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Series {
    /// The metric's name, such as `duractor_raft_term`.
    pub name: &'static str,
    /// A description of the metric.
    pub help: &'static str,
    /// The names and values of the labels.
    pub labels: Vec<(&'static str, String)>,
    /// The value.
    pub value: Value,
}

impl Series {
    /// Creates a series without labels.
    #[must_use]
    pub fn new(name: &'static str, help: &'static str, value: Value) -> Self {
        Self { name, help, labels: Vec::new(), value }
    }
}

/// The type and value of a [`Series`].
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// A total since the node started.
    Counter(u64),
    /// A value that can rise and fall.
    Gauge(f64),
    /// The durations since the node started.
    Histogram(Box<Histogram>),
}

/// A summary of the commands that a node has handled since it started.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// The accepted commands by outcome.
    pub commands: CommandStats,
    /// The number of failed commands for each reason, including those that were never accepted.
    pub rejections: Vec<(&'static str, u64)>,
    /// The time from a command's arrival on this node to its reply.
    pub latency: Histogram,
    /// The number of entities in memory.
    pub entities_active: u64,
    /// The recent commands per second of each shard that has a replica on this node.
    pub shards: Vec<(ShardId, u64)>,
}
