//! Exporting events as JSON lines, and importing such lines.
//!
//! Start with [`Node::export`](crate::Node::export) and [`Node::import`](crate::Node::import). The
//! manual's page on export describes the format.

// An export: `exporter` asks each shard's owner (`read`) for its entities, and formats each `line`.
// An import: `import` reads the `input`, `sort`s it by entity and cuts it into batches. `batch` has
// each line `prepare`d, and sends it to its shard's owner, which makes a `plan` and then `write`s.

mod batch;
mod exporter;
mod import;
mod input;
mod line;
mod owner;
mod plan;
mod prepare;
mod read;
mod report;
mod sort;
mod wire;
mod write;

pub(crate) use self::{
    batch::import_batch,
    exporter::{export, export_records},
    owner::inbound,
    wire::Transfer,
    write::install,
};
pub use self::{
    exporter::Selection,
    import::{Import, ImportBatch, ImportStep, MAX_BATCH_BYTES},
    input::MAX_LINE_BYTES,
    line::Marker,
    report::{BadLine, ImportError, ImportReport},
};
