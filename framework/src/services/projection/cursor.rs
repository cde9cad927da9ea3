//! The names of the [cursors](crate::services::query::progress) that store a projection's positions.

use duractor_journal::NodeId;

use crate::{
    cluster::model::lineage::Lineage,
    runtime::{node_context::NodeContext, readers::Reader},
};

/// The names under which a projection's workers store their cursors and dead-letter queues. Each
/// lineage, version and reset has its own.
pub(super) struct Names {
    /// That of version 1 before any reset.
    pub(super) first: String,
    /// That of this worker.
    pub(super) own: String,
    /// That of the cursor up to which some version has handled the events.
    pub(super) handled: String,
}

impl Names {
    /// `node` is used only for a local sink.
    pub(super) fn new(reader: &Reader, lineage: Lineage, resets: u32, node: NodeId) -> Self {
        let first = match lineage.number() {
            0 => reader.name.to_owned(),
            number => format!("{}#{number}", reader.name),
        };
        let own = match (reader.is_local, reader.version, resets) {
            (false, 1, 0) => first.clone(),
            (false, version, _) => format!("{first}~{version}.{resets}"),
            (true, version, _) => format!("{first}~{version}.{resets}.{}", node.0),
        };
        Self { handled: format!("{first}~handled"), first, own }
    }

    /// Returns the name of a further cursor of this worker.
    pub(super) fn derived(&self, purpose: &str) -> String {
        format!("{:016x}~{purpose}", xxhash_rust::xxh3::xxh3_64(self.own.as_bytes()))
    }
}

/// Returns this node's id. A standalone node becomes node 1 if it grows into a cluster.
pub(super) fn own_node(shared: &NodeContext) -> NodeId {
    shared.router.as_ref().map_or(NodeId(1), |router| router.me().node)
}
