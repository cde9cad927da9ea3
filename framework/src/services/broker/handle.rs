//! Inspecting and operating the sources.

use std::sync::Arc;

use duractor_journal::Timestamp;

use super::{
    client::{Bounds, BrokerError, in_time},
    metrics::LocalSources,
    position::{Mismatch, place, verify},
    progress::{Attached, Checkpoint, Cursor, List, Order, Partition},
};
use crate::{entity::error::AskError, runtime::node_context::NodeContext};

const WORK_PAUSED: &str = "a restore has paused all work; run `duractor work resume`";

/// A handle to the sources that this node has registered, returned by
/// [`Node::sources`](crate::Node::sources).
///
/// A change is committed when its method returns, and the readers follow within a few seconds. Each
/// method fails with [`SourceError::Unknown`] or [`SourceError::Ask`], unless it says more.
#[derive(Clone)]
pub struct Sources(pub(crate) Arc<NodeContext>);

/// The state of a source, which is about a second old.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceStatus {
    /// The source's name.
    pub name: String,
    /// Its topic or stream.
    pub topic: String,
    /// Whether an operator has paused it.
    pub is_paused: bool,
    /// Why the topic cannot be reached, or the source as a whole does not read.
    pub error: Option<String>,
    /// The partitions that the source has found.
    pub partitions: Vec<PartitionStatus>,
}

/// The state of one partition of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionStatus {
    /// The partition's number.
    pub partition: u32,
    /// Every record before this offset has taken effect, was skipped or is a dead letter.
    pub position: u64,
    /// The number of offsets from there to the partition's end, also behind an open transaction.
    pub lag: u64,
    /// The number of dead letters.
    pub dead_letters: u64,
    /// Why the partition cannot be read.
    pub error: Option<String>,
    /// The offset of the first record that is being retried, and its entity's error.
    pub stuck: Option<(u64, String)>,
    /// Whether the reader waits for an operator to [seek](Sources::seek).
    pub is_stopped: bool,
}

/// A record that has not taken effect: a dead letter. The record itself is only in the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadRecord {
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
    /// Why it was rejected.
    pub reason: String,
    /// When it was first rejected.
    pub since: Timestamp,
    /// Whether a retry is pending.
    pub is_retrying: bool,
}

/// A new position for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seek {
    /// The oldest record that the broker has.
    Earliest,
    /// The end, so that only later records are read.
    Latest,
    /// This offset.
    Offset(u64),
}

/// The reason why an operation on a source failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum SourceError {
    /// This node has no source with that name.
    #[error("there is no source named {0:?}")]
    Unknown(String),
    /// The source has not found that partition, or has found none yet.
    #[error("the source has not found such a partition")]
    NoPartition,
    /// The offset is outside the partition.
    #[error("partition {partition} accepts only offsets {first} to {end}")]
    OutOfBounds {
        /// The partition.
        partition: u32,
        /// Its lowest offset.
        first: u64,
        /// Its end.
        end: u64,
    },
    /// The position would move back, and that was not allowed.
    #[error(
        "partition {partition} would execute the records from offset {from} a second time; if you \
         want that, allow a replay with `--replay`"
    )]
    WouldReplay {
        /// The partition.
        partition: u32,
        /// The requested offset.
        from: u64,
    },
    /// Another operator has moved the source meanwhile.
    #[error("the source was moved at the same time; check its position")]
    Conflict,
    /// The broker has not given the partition's bounds.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The source's stored state cannot be reached.
    #[error(transparent)]
    Ask(#[from] AskError),
}

impl SourceStatus {
    /// Returns the lag of all partitions.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.partitions.iter().map(|it| it.lag).sum()
    }

    /// Returns the number of dead letters in all partitions.
    #[must_use]
    pub fn dead_letters(&self) -> u64 {
        self.partitions.iter().map(|it| it.dead_letters).sum()
    }
}

impl Sources {
    fn find(&self, name: &str) -> Result<Attached, SourceError> {
        let found = self.0.state::<LocalSources>().all.iter().find(|it| it.0.name == name);
        let (source, _) = found.ok_or_else(|| SourceError::Unknown(name.to_owned()))?;
        Ok(Attached { shared: self.0.clone(), source: source.clone() })
    }

    async fn order(&self, name: &str, order: Order) -> Result<u64, SourceError> {
        Ok(self.find(name)?.order(Some(order), None).await?.changed)
    }

    /// Returns the names of the sources.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.0.state::<LocalSources>().all.iter().map(|it| it.0.name.clone()).collect()
    }

    /// Describes the failures and dead letters of the partitions that this node reads.
    #[must_use]
    pub fn local_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for name in self.names() {
            let sum = self.0.state::<LocalSources>().sum(&name);
            problems.extend(sum.is_failing.then(|| format!("the source {name:?} is failing")));
            if sum.letters > 0 {
                problems.push(format!("the source {name:?} has dead letters: {}", sum.letters));
            }
        }
        problems
    }

    /// Returns the state of a source.
    pub async fn status(&self, name: &str) -> Result<SourceStatus, SourceError> {
        let node = self.find(name)?;
        let view = node.order(None, None).await?;
        let status = |(partition, (it, dead_letters)): (u32, (Partition, u64))| {
            let Checkpoint { cursor: Cursor { next, .. }, end, error, is_stopped, stuck } =
                it.checkpoint;
            let lag = end.saturating_sub(next);
            PartitionStatus {
                partition,
                position: next,
                lag,
                dead_letters,
                error,
                stuck,
                is_stopped,
            }
        };
        Ok(SourceStatus {
            name: name.to_owned(),
            topic: node.source.topic.clone(),
            is_paused: view.is_paused,
            error: view.error.or(self.0.lineage.state().paused.then(|| WORK_PAUSED.to_owned())),
            partitions: view.partitions.into_iter().map(status).collect(),
        })
    }

    /// Pauses a source until it is resumed, also across restarts. Its readers first complete the
    /// records that they have read.
    pub async fn pause(&self, name: &str) -> Result<(), SourceError> {
        self.order(name, Order::Pause(true)).await.map(drop)
    }

    /// Resumes a source. A partition that has stopped checks its position again.
    pub async fn resume(&self, name: &str) -> Result<(), SourceError> {
        self.order(name, Order::Pause(false)).await.map(drop)
    }

    /// Moves one partition, or all of them.
    ///
    /// Moving forward skips records. Moving back executes records again, so it needs `replay`
    /// unless the topic was recreated. It also removes the dead letters from the new position on.
    ///
    /// # Errors
    ///
    /// Also fails if the broker is unreachable, or if any partition cannot move there. None has
    /// moved then.
    pub async fn seek(
        &self,
        name: &str,
        partition: Option<u32>,
        to: Seek,
        replay: bool,
    ) -> Result<(), SourceError> {
        let node = self.find(name)?;
        let count = in_time(node.source.broker.partitions(&node.source.topic)).await?;
        let mut moved = Vec::new();
        for (partition, (old, _)) in node.order(None, partition).await?.partitions {
            let (source, cursor) = (&node.source, old.checkpoint.cursor);
            let (bounds @ Bounds { first, end, .. }, mismatch) = if partition < count {
                let bounds = in_time(source.broker.bounds(&source.topic, partition)).await?;
                (bounds, verify(source, partition, cursor, bounds).await?)
            } else {
                (Bounds { first: 0, end: 0, topic_id: None }, Some(Mismatch::Replaced))
            };
            let next = match to {
                Seek::Earliest => first,
                Seek::Latest => end,
                Seek::Offset(offset) if (first..=end).contains(&offset) => offset,
                Seek::Offset(_) => return Err(SourceError::OutOfBounds { partition, first, end }),
            };
            let is_replaced = mismatch == Some(Mismatch::Replaced);
            if next < cursor.next && !is_replaced && !replay {
                return Err(SourceError::WouldReplay { partition, from: next });
            }
            let (sender, last) = match is_replaced || next < cursor.next {
                true => (self.0.env.entropy.next_u64(), None),
                false => (old.sender, cursor.last),
            };
            let placed = place(source, partition, next, bounds).await?;
            let cursor = Cursor { last: placed.last.max(last), ..placed };
            let checkpoint = Checkpoint { cursor, end, ..Checkpoint::default() };
            moved.push((
                partition,
                Partition { sender, revision: old.revision + 1, checkpoint, ..old },
            ));
        }
        let (at, new) = moved.first().cloned().ok_or(SourceError::NoPartition)?;
        let view = node.order(Some(Order::Seek(moved)), Some(at)).await?;
        // The order may have been sent twice.
        let is_moved =
            |(it, _): &(Partition, u64)| (it.sender, it.revision) == (new.sender, new.revision);
        view.partitions.get(&at).filter(|it| is_moved(it)).map(drop).ok_or(SourceError::Conflict)
    }

    /// Returns a source's first dead letters, by partition and offset.
    pub async fn dead_letters(
        &self,
        name: &str,
        limit: usize,
    ) -> Result<Vec<DeadRecord>, SourceError> {
        let letters = self.find(name)?.ask(&List(limit as u64)).await?;
        let dead = letters.into_iter().map(|((partition, offset), it)| {
            let (since, is_retrying) = (it.since, it.retry.is_some());
            DeadRecord { partition, offset, reason: it.reason, since, is_retrying }
        });
        Ok(dead.collect())
    }

    /// Retries the dead letter with this partition and offset, or all, and returns their number.
    ///
    /// Each record is read from the broker and mapped again. It takes effect at most once, after
    /// the later records of its entity. If it fails, it stays a dead letter.
    pub async fn retry(&self, name: &str, only: Option<(u32, u64)>) -> Result<u64, SourceError> {
        self.order(name, Order::Retry(only)).await
    }

    /// Discards the dead letter with this partition and offset, or all, and returns their number.
    /// A letter with a pending retry is kept.
    pub async fn discard(&self, name: &str, only: Option<(u32, u64)>) -> Result<u64, SourceError> {
        self.order(name, Order::Discard(only)).await
    }
}
