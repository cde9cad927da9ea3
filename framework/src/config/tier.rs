//! Settings of tiered history, whose store the `duractor-backup` crate provides.

use duractor_journal::tier::TierConfig;

use super::{declare::section, log::LOG};

section! {
    /// Settings of tiered history. See [`TierConfig`].
    #[non_exhaustive]
    #[serde(default)]
    TierSection = "tier" {
        /// Where old events move; if it is unset again, they come back. An example is
        /// `s3://bucket/prefix`.
        url: String => Location,
        /// Disk space for the log, beyond which the oldest events move.
        local_bytes: u64 = LOG.tier.local_bytes => Number(64 << 10, 1 << 50),
        /// Age at which events move regardless of space; 0 for never.
        after_ms: u64 = LOG.tier.after_ms => Number(0, 3_153_600_000_000),
        /// Memory for tiered events.
        cache_bytes: u64 = LOG.tier.cache_bytes => Number(64 << 10, 1 << 40),
        /// How long replaced objects are kept for old snapshots of the volume.
        keep_ms: u64 = LOG.tier.keep_ms => Number(0, 3_153_600_000_000),
        /// Whether a cloned volume counts as a copy. A volume that is, or may be, a clone then
        /// keeps its original's objects.
        detect_clones: bool = LOG.tier.detect_clones => Switch,
    }
}

impl TierSection {
    pub(super) fn apply(&self, tier: &mut TierConfig) {
        tier.url.clone_from(&self.url);
        tier.local_bytes = self.local_bytes;
        tier.after_ms = self.after_ms;
        tier.cache_bytes = self.cache_bytes;
        tier.keep_ms = self.keep_ms;
        tier.detect_clones = self.detect_clones;
    }
}
