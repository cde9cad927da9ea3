//! Identifiers of sessions and their tickets.

use std::fmt;

use duractor_journal::env::Entropy;
use serde::{Deserialize, Serialize};

/// The id of a session. A session lives on one node, acquires locks, and loses all of them when it
/// dies. Ids are random and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub(crate) u128);

impl SessionId {
    /// Generates a random id.
    pub(crate) fn draw(entropy: &dyn Entropy) -> Self {
        Self((u128::from(entropy.next_u64()) << 64) | u128::from(entropy.next_u64()))
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SessionId({self})")
    }
}

/// The id of one acquisition by a session, from waiting through holding to release. A session
/// numbers its tickets from 1. `era` counts the session's leases in the shard; anything held under
/// an earlier lease is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(crate) session: SessionId,
    pub(crate) era: u32,
    pub(crate) number: u64,
}
