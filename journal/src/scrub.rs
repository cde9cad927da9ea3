//! The status of a journal's background scrub.

use crate::id::Timestamp;

/// What a node's background scrub has done since the journal was opened. See
/// [`Maintenance::scrub_status`](crate::Maintenance::scrub_status).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubStatus {
    /// The number of completed passes.
    pub passes: u64,
    /// When the last pass was completed, even if that was before the journal was opened.
    pub last_pass: Option<Timestamp>,
    /// The number of bytes whose checksums were verified.
    pub verified_bytes: u64,
    /// The number of times that a shard was completely compared with its other replicas.
    pub compared: u64,
    /// The number of comparisons that were left incomplete, for example because a replica was down.
    pub skipped: u64,
    /// The number of damaged files and differing shards that were found on this node.
    pub found: u64,
    /// A description of each of those that has not been repaired.
    pub unrepaired: Vec<String>,
}
