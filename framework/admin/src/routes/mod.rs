//! The routes. Each module registers its own.

mod audit;
mod backup;
mod change;
mod diagnostics;
mod directory;
mod download;
mod encryption;
mod entities;
mod events;
mod export;
mod lineage;
mod machines;
mod meta;
mod metrics;
mod nodes;
mod operations;
mod prelude;
mod probes;
mod replication;
mod scrub;
mod site;
mod split;
mod status;
mod tier;

pub(crate) use meta::Document;
pub(crate) use probes::readiness;
pub(crate) use status::share_problems;

use crate::registry::Registry;

pub(crate) fn register(registry: &mut Registry) {
    audit::register(registry);
    backup::register(registry);
    encryption::register(registry);
    entities::register(registry);
    events::register(registry);
    diagnostics::register(registry);
    lineage::register(registry);
    export::register(registry);
    machines::register(registry);
    meta::register(registry);
    metrics::register(registry);
    nodes::register(registry);
    operations::register(registry);
    probes::register(registry);
    replication::register(registry);
    scrub::register(registry);
    site::register(registry);
    split::register(registry);
    status::register(registry);
    tier::register(registry);
    directory::register(registry);
}

/// Returns the node number of a member that is written like `2.1`.
fn node_of(member: &str) -> Option<u32> {
    member.split('.').next()?.parse().ok()
}
