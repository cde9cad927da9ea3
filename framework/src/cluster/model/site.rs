//! The record of a cluster's role among its sites. It is stored and exchanged as JSON, so the
//! names of its fields must not change.

use duractor_journal::{Position, Timestamp};
use serde::{Deserialize, Serialize};

use super::lineage::{Lineage, MARGIN, next_number};

/// The kind of the streams in which a site stores its role and its progress.
pub(crate) const SITE_KIND: &str = "duractor.site";
/// Begins the key of the stream that records the site's role.
pub(crate) const ROLE_PREFIX: &str = "role@";
/// Begins the key of the stream in which a standby keeps the frames that it has received.
pub(crate) const INBOX_PREFIX: &str = "inbox@";

/// What a cluster does among its sites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum SiteRole {
    /// It runs the application. A cluster without other sites has this role.
    Primary,
    /// It is the primary, and has stopped its entities for a switchover.
    Paused,
    /// It follows the primary, and serves only stale reads, queries and multi-site entities.
    Standby,
    /// It may have writes that the current primary lacks, so it cannot follow that primary.
    Fenced,
}

/// A cluster's role, and what it knows about the other sites.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRecord {
    /// The value of `site.name`.
    pub name: String,
    /// A random number that distinguishes this cluster from others with that name.
    pub id: u64,
    /// The role.
    pub role: SiteRole,
    /// The site that a standby reads from.
    pub source: String,
    /// The primaries that the data has had, oldest first.
    pub history: Vec<PrimaryTerm>,
    /// The lineage that began when this cluster first became a standby, or was last promoted.
    pub lineage: Option<SiteLineage>,
    /// On a fenced primary, the positions after which the current primary lacks its writes.
    pub diverged_after: Option<Vec<Position>>,
}

/// A period in which one site is the primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryTerm {
    /// The site's name.
    pub site: String,
    /// The [id](SiteRecord::id) of its cluster.
    pub id: u64,
    /// Its value of `site.address`.
    pub address: String,
    /// Its lineage. A later term has a higher number.
    pub lineage: SiteLineage,
    /// Its own positions at the beginning.
    pub start: Vec<Position>,
    /// After a forced promotion, the previous primary's positions up to which it has the writes.
    pub forced_at: Option<Vec<Position>>,
}

/// A lineage that begins in a running cluster. The writer epochs stay as they are, and an offset
/// raises the fencing tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteLineage {
    /// The number.
    pub number: u64,
    /// When it began.
    pub at: Timestamp,
    /// The number of the lineage to which the writer epochs belong.
    pub base: u64,
    /// The amount that is added to a writer epoch in a fencing token.
    pub offset: u64,
}

impl SiteLineage {
    /// Returns a lineage whose tokens exceed those of `previous`, and of up to `unknown` lineages
    /// that followed it. `epoch` is the cluster's highest writer epoch. Returns `None` if a clock
    /// is decades ahead.
    #[must_use]
    pub fn after(
        (previous, unknown): (Self, u64),
        (base, epoch): (u64, u64),
        now: Timestamp,
    ) -> Option<Self> {
        // A lineage that is ahead of the clock stays ahead by the same amount.
        let reached = previous.number + now.since(previous.at).as_secs();
        let first = next_number(now, reached.max(base), now)? + unknown * 2 * MARGIN;
        let offset = first - base;
        Some(Self { number: offset + epoch.max(base), at: now, base, offset })
    }

    /// Returns the lineage and the offset, given the lineage of the writer epochs. That one changes
    /// if the cluster is later forced.
    pub(crate) fn over(&self, base: Lineage) -> (Lineage, u64) {
        if base.number() == self.base {
            return (Lineage::new(self.number, self.at), self.offset);
        }
        let offset = (self.number + MARGIN).saturating_sub(base.number());
        (Lineage::new(base.number() + offset, base.began().unwrap_or(self.at)), offset)
    }
}
