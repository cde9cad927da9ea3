//! Errors of locks, semaphores and barriers.

use std::time::Duration;

use duractor_journal::CommitStatus;

use crate::entity::error::AskError;

/// An error from a lock, semaphore or barrier operation.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum CoordinationError {
    /// The timeout expired, because other sessions held the resource throughout or because its
    /// shard was unreachable.
    #[error("{name:?} did not become available within {waited:?}")]
    Timeout {
        /// The name of the lock, semaphore or barrier.
        name: String,
        /// How long the caller waited.
        waited: Duration,
    },
    /// The wait queue is full.
    #[error("the wait queue of {name:?} is full (limit: {limit})")]
    TooManyWait {
        /// The name of the lock or semaphore.
        name: String,
        /// The maximum number of waiters.
        limit: usize,
    },
    /// The session has reached its limit of held and pending acquisitions, for this name or for all
    /// names in its shard.
    #[error("the session has reached its limit of {limit} tickets for {name:?} or its shard")]
    TooManyTickets {
        /// The name of the requested lock, semaphore or barrier.
        name: String,
        /// The maximum number of tickets.
        limit: usize,
    },
    /// The shard has reached its limit of leases for this tenant, and this session has none there.
    #[error("the shard has reached its limit of {limit} sessions with leases")]
    TooManySessions {
        /// The maximum number of sessions.
        limit: usize,
    },
    /// The semaphore or barrier is in use with a different size.
    #[error("{name:?} is in use with size {actual}, not {wanted}")]
    OtherSize {
        /// The name of the semaphore or barrier.
        name: String,
        /// The size in use.
        actual: u32,
        /// The size that the caller gave.
        wanted: u32,
    },
    /// The size or number of permits is invalid.
    #[error("invalid count {wanted} for {name:?}: {reason}")]
    Invalid {
        /// The name of the semaphore or barrier.
        name: String,
        /// The requested value.
        wanted: u32,
        /// Why the value is invalid.
        reason: &'static str,
    },
    /// The session's lease expired because no renewal reached the shard's owner in time. Other
    /// sessions may have held the lock or permits since.
    #[error("{name:?} was lost because the session's lease expired")]
    Lost {
        /// The name of the lock or semaphore.
        name: String,
    },
    /// Sessions wait for each other in a cycle, and this session began waiting last.
    #[error("deadlock detected: {}", .cycle.join(" -> "))]
    Deadlock {
        /// A human-readable description of the cycle, from the lock that this session waits for to
        /// the one that it holds. Each entry holds the lock that the previous one waits for.
        cycle: Vec<String>,
    },
    /// A party stopped waiting or died, so no party passes the barrier.
    #[error("barrier {name:?} is broken: a party stopped waiting or died")]
    Broken {
        /// The name of the barrier.
        name: String,
        /// The generation that broke.
        generation: u64,
    },
    /// The session has ended, or its node has shut down.
    #[error("the session has ended")]
    SessionEnded,
    /// The underlying entity did not reply, or the name is invalid.
    #[error(transparent)]
    Ask(#[from] AskError),
}

impl CoordinationError {
    /// Returns whether the operation may have taken effect. A failed acquisition has no lasting
    /// effect: anything that it acquired is released in the background, within one lease duration.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            Self::Ask(error) => error.commit_status(),
            Self::Lost { .. } | Self::Broken { .. } => CommitStatus::Unknown,
            _ => CommitStatus::None,
        }
    }
}
