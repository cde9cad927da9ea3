//! Settings of tiered history, whose store the `duractor-backup` crate provides.

use duractor_journal::tier::TierConfig;

use super::defaults::section_with_defaults;

section_with_defaults! {
    /// Settings of tiered history. See [`TierConfig`].
    TierSection {
        /// Where old events move, such as `s3://bucket/prefix`. If this is empty, they come back.
        pub url: String,
        /// The disk space for the log.
        pub local_bytes: u64 = TierConfig::default().local_bytes,
        /// The age at which events move regardless of disk space. 0 means never.
        pub after_ms: u64,
        /// The memory for events that were read from the store.
        pub cache_bytes: u64 = TierConfig::default().cache_bytes,
        /// How long replaced objects are kept for an old snapshot of the volume.
        pub keep_ms: u64 = TierConfig::default().keep_ms,
        /// Whether a volume that is, or may be, a clone keeps its original's objects.
        pub detect_clones: bool = TierConfig::default().detect_clones,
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
