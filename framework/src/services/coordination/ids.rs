//! Identifiers of sessions and their tickets.

use std::{fmt, ops::RangeInclusive};

use duractor_journal::{Tenant, env::Entropy};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The id of a session. A session lives on one node, acquires locks, and loses all of them when it
/// dies. Ids are random and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub(crate) u128);

impl SessionId {
    /// Generates a random id that includes a hash of the session's tenant.
    pub(crate) fn draw(entropy: &dyn Entropy, tenant: &Tenant) -> Self {
        let hash = if tenant.is_default() { 0 } else { xxh3_64(tenant.as_str().as_bytes()) | 1 };
        let high = (entropy.next_u64() << 32) | u64::from(hash as u32);
        Self((u128::from(high) << 64) | u128::from(entropy.next_u64()))
    }

    /// Returns the hash of the session's tenant. It is random if an older release drew the id.
    pub(crate) fn tenant_hash(self) -> u32 {
        (self.0 >> 64) as u32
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

impl Ticket {
    /// Returns the range that contains all tickets of a session.
    pub(crate) fn all_of(session: SessionId) -> RangeInclusive<Self> {
        Self { session, era: 0, number: 0 }..=Self { session, era: u32::MAX, number: u64::MAX }
    }
}
