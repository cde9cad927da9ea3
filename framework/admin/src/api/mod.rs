//! The request and response bodies of the admin API.
//!
//! Later releases may add fields, so do not construct or destructure responses exhaustively. Times
//! are in milliseconds since the Unix epoch. Keys, reasons, names and payloads are untrusted text.

mod activities;
mod audit;
mod backup;
mod common;
mod coordination;
mod diagnostics;
mod encryption;
mod entities;
mod erasure;
mod events;
mod export;
mod lineage;
mod machines;
mod nodes;
mod operations;
mod projections;
mod query;
mod replication;
mod rollback;
mod send;
mod site;
mod sources;
mod stats;
mod status;
mod tables;
mod tenants;
mod tier;
mod top;
mod workflows;

pub use activities::*;
pub use audit::*;
pub use backup::*;
pub use common::*;
pub use coordination::*;
pub use diagnostics::*;
pub use encryption::*;
pub use entities::*;
pub use erasure::*;
pub use events::*;
pub use export::*;
pub use lineage::*;
pub use machines::*;
pub use nodes::*;
pub use operations::*;
pub use projections::*;
pub use query::*;
pub use replication::*;
pub use rollback::*;
pub use send::*;
pub use site::*;
pub use sources::*;
pub use stats::*;
pub use status::*;
pub use tables::*;
pub use tenants::*;
pub use tier::*;
pub use top::*;
pub use workflows::*;
