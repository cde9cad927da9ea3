//! Node metrics, published to the application's `metrics` recorder.
//!
//! Metrics are published periodically and at shutdown, so they add no cost to individual commands.

use std::panic::{AssertUnwindSafe, catch_unwind};

use duractor_journal::{ScrubStatus, ShardId};
use metrics::{Label, counter, gauge};

use crate::{
    entity::erased_effect::panic_text,
    runtime::node_context::{DynRegistry, NodeContext},
};

/// Publishes the current values to the recorder.
pub(crate) fn publish<'a>(shared: &NodeContext, kinds: impl Iterator<Item = &'a dyn DynRegistry>) {
    // The recorder is application code. A panic on the node's actor would silently stop every
    // entity.
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| record(shared, kinds))) {
        tracing::error!(reason = panic_text(panic.as_ref()), "the metrics recorder panicked");
    }
}

fn record<'a>(shared: &NodeContext, kinds: impl Iterator<Item = &'a dyn DynRegistry>) {
    let node = shared.router.as_ref().map(|router| Label::new("node", router.me().to_string()));
    let labels: Vec<Label> = node.into_iter().collect();
    let counts = shared.counters.counts();
    counter!("duractor_commands_accepted_total", labels.clone()).absolute(counts.accepted);
    counter!("duractor_commands_replied_total", labels.clone()).absolute(counts.replied);
    counter!("duractor_commands_rejected_total", labels.clone()).absolute(counts.rejected);
    counter!("duractor_commands_dead_lettered_total", labels.clone())
        .absolute(counts.dead_lettered);
    gauge!("duractor_commands_open", labels.clone()).set(counts.open() as f64);
    // A disk shortage affects all shards equally, so checking one is enough.
    let shortage = shared.journal.shortage(ShardId(0));
    let full = shortage.is_some_and(|shortage| shortage.is_disk_full());
    gauge!("duractor_disk_full", labels.clone()).set(f64::from(full));
    if let Some(scrub) = shared.journal.scrub_status() {
        record_scrub(&scrub, &labels);
    }
    // Entities are not used as labels, because their cardinality is unbounded.
    let mut hottest = 0;
    for load in shared.load.shards() {
        let mut labels = labels.clone();
        labels.push(Label::new("shard", load.shard.0.to_string()));
        gauge!("duractor_shard_commands_per_second", labels).set(load.commands_per_s as f64);
        hottest = load.entities.iter().map(|(_, per_s)| *per_s).fold(hottest, u64::max);
    }
    gauge!("duractor_hottest_entity_commands_per_second", labels.clone()).set(hottest as f64);
    for kind in kinds {
        let mut labels = labels.clone();
        labels.push(Label::new("kind", kind.name()));
        gauge!("duractor_entities_active", labels).set(kind.active() as f64);
    }
}

fn record_scrub(scrub: &ScrubStatus, labels: &[Label]) {
    counter!("duractor_scrub_verified_bytes_total", labels.to_vec()).absolute(scrub.verified_bytes);
    counter!("duractor_scrub_shards_compared_total", labels.to_vec()).absolute(scrub.compared);
    counter!("duractor_scrub_shards_skipped_total", labels.to_vec()).absolute(scrub.skipped);
    counter!("duractor_scrub_damage_found_total", labels.to_vec()).absolute(scrub.found);
    gauge!("duractor_scrub_damage_unrepaired", labels.to_vec()).set(scrub.unrepaired.len() as f64);
    if let Some(at) = scrub.last_pass {
        let seconds = (at.0 / 1_000) as f64;
        gauge!("duractor_scrub_last_pass_timestamp_seconds", labels.to_vec()).set(seconds);
    }
}
