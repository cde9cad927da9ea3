//! Exporting events as JSON lines, and importing such lines.
//!
//! Start with [`Node::export`](crate::Node::export) and [`Node::import`](crate::Node::import). The
//! manual's page on export describes the format.

// An export: `exporter` takes a `cut`, asks each shard's owner (`read`) for its entities at that
// cut, and formats each `line`.
// An import: `import` reads the `input`, `sort`s it by entity and cuts it into batches. `batch` has
// each line `prepare`d, and sends it to its shard's owner, which makes a `plan` and then `write`s.

mod batch;
mod cut;
mod exporter;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod import;
mod in_doubt;
mod input;
mod line;
mod metered;
mod owner;
mod plan;
mod prepare;
mod read;
mod report;
mod sort;
mod states;
mod wire;
mod write;

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use duractor_journal::{Hold, shard_map::PerShard};
use tokio::sync::Mutex;

pub(crate) use self::{
    batch::import_batch,
    exporter::{export, export_records},
    metered::{Lines, metered},
    states::unreadable,
    write::{await_import, install},
};
pub use self::{
    exporter::Selection,
    import::{Import, ImportBatch, ImportStep, MAX_BATCH_BYTES},
    input::MAX_LINE_BYTES,
    line::Marker,
    report::{BadLine, ImportError, ImportReport},
};
use crate::{
    runtime::{
        imported_work::{ImportWatch, Imports},
        inbound::RateLimit,
        metrics::names,
        service::{Declarations, Service},
    },
    sharding::router::ClientAccess,
};

/// A node's state of exports and imports.
#[derive(Default)]
struct Transfers {
    /// The number of events and snapshots in the exports that this node served.
    exported: AtomicU64,
    /// The number of events that imports wrote to this node's shards.
    imported: AtomicU64,
    /// Held while an import writes to the shard.
    importing: PerShard<Mutex<()>>,
    /// The holds of the cuts that are being taken, by their numbers.
    holds: parking_lot::Mutex<BTreeMap<u64, Hold>>,
}

pub(super) struct ExportService;

impl Service for ExportService {
    fn declare(&self, node: &mut Declarations) {
        node.command(ClientAccess::Denied, RateLimit::Counted, owner::inbound);
        node.state(Transfers::default());
        node.kind(Imports);
        node.state(ImportWatch::default());
        node.metrics.push(|out, shared| {
            let transfers = shared.state::<Transfers>();
            out.counter(names::EXPORTED, transfers.exported.load(Relaxed));
            out.counter(names::IMPORTED, transfers.imported.load(Relaxed));
        });
    }
}
