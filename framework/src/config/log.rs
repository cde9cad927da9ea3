//! Settings of the log and of its background scrub.

use duractor_journal::LogConfig;

use super::declare::section;

/// The log's own defaults.
pub(super) const LOG: &LogConfig = &LogConfig::DEFAULT;

section! {
    /// Log settings. See [`LogConfig`].
    LogSection = "log" {
        /// Size of a log segment; at most 16 MiB while events are small.
        segment_bytes: u64 = LOG.segment_bytes => Number(16 << 10, 1 << 30),
        /// Maximum bytes queued for writing. Beyond this, appends are rejected as busy.
        queue_bytes: usize = LOG.queue_bytes => Number(64 << 10, 16 << 30),
        /// Number of entities whose latest sequence number is cached in memory.
        cached_heads: usize = LOG.cached_heads => Number(1, 1 << 32),
        /// Maximum number of full segments waiting to be sealed.
        unsealed_segments: usize = LOG.unsealed_segments => Number(1, 256),
        /// Rate limit for sending copies of whole shards, in bytes per second; 0 for no limit. It
        /// applies to the node's total.
        copy_bytes_per_s: u64 = LOG.copy_bytes_per_s => Number(0, 16 << 30),
        /// Maximum size of one event in bytes.
        max_payload_bytes: usize = LOG.limits.max_payload_bytes => Number(1, 32 << 20),
        /// Maximum number of events in one batch.
        max_batch_events: usize = LOG.limits.max_batch_events => Number(1, 65_536),
        /// Maximum size of one batch in bytes.
        max_batch_bytes: usize = LOG.limits.max_batch_bytes => Number(1 << 10, 48 << 20),
    }
}

section! {
    /// Settings of the background scrub. See [`LogConfig::scrub_interval_ms`].
    #[non_exhaustive]
    ScrubSection = "scrub" {
        /// Pause between two passes of the background scrub; 0 disables it.
        interval_ms: u64 = LOG.scrub_interval_ms => Number(0, 31_536_000_000),
        /// Rate limit for the scrub's reads, in bytes per second; 0 for no limit.
        bytes_per_s: u64 = LOG.scrub_bytes_per_s => Number(0, 16 << 30),
    }
}
