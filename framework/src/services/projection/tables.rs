//! The rows of a local sink, as operators query them.

use std::sync::{Arc, OnceLock};

use duractor_journal::{EntityId, Tenant};
use futures_util::future::BoxFuture;

use crate::{codec::Shape, entity::erased_effect::BoxError};

/// A table of a local sink. See [`Sink::tables`](super::Sink::tables).
pub trait SinkTable: Send + Sync {
    /// Returns the name of the rows' type, without its path.
    fn name(&self) -> &str;

    /// Returns the shape of a row.
    fn shape(&self) -> &Shape;

    /// Reads the next rows of a tenant, or of all. `after` is empty at first, and then the position
    /// that the previous page ended with.
    fn rows(
        &self,
        tenant: Option<Tenant>,
        after: Vec<u8>,
    ) -> BoxFuture<'_, Result<SinkRows, BoxError>>;
}

/// One page of a [`SinkTable`].
#[derive(Debug, Default)]
pub struct SinkRows {
    /// The rows in postcard, each with the entity that owns it.
    pub rows: Vec<(EntityId, Vec<u8>)>,
    /// The position of the last row, if there may be more.
    pub next: Option<Vec<u8>>,
}

/// The tables of a node's sinks, each with the name of its projection.
pub(crate) type NamedTables = Vec<(&'static str, Arc<dyn SinkTable>)>;

/// The state through which a node finds its sinks' tables.
#[derive(Default)]
pub(crate) struct SinkTables(pub(super) OnceLock<Box<dyn Fn() -> NamedTables + Send + Sync>>);

impl SinkTables {
    pub(crate) fn list(&self) -> NamedTables {
        self.0.get().map(|list| list()).unwrap_or_default()
    }
}
