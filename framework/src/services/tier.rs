//! The node's side of tiered history, which the journal and the `duractor-backup` crate implement.

use crate::{
    cluster::model::readiness::NotReady,
    runtime::{
        metrics::{collect::Collected, names},
        node_context::NodeContext,
        service::{Declarations, Service},
    },
};

pub(super) struct TierService;

impl Service for TierService {
    fn declare(&self, node: &mut Declarations) {
        node.metrics.push(metrics);
    }

    fn check_attached(&self, shared: &NodeContext) -> Result<(), NotReady> {
        if shared.journal.tier().is_some_and(|tier| !tier.status().is_attached) {
            let component = "tiered history";
            return Err(NotReady::MissingComponent { setting: "tier.url", component });
        }
        Ok(())
    }
}

fn metrics(out: &mut Collected, shared: &NodeContext) {
    let Some(status) = shared.journal.tier().map(|tier| tier.status()) else { return };
    out.gauge(names::TIER_BYTES, status.bytes);
    out.gauge(names::TIER_PROBLEMS, status.problems.len() as u64);
    out.counter(names::TIER_UPLOADED, status.uploaded_bytes);
    out.counter(names::TIER_DOWNLOADED, status.downloaded_bytes);
}
