//! A read model that every node keeps in a local redb file, with secondary indexes, totals and
//! range queries. `docs/guides/read-models.md` in the repository is its guide.
//!
//! 1. Define a [`Row`] type, and its [`Index`]es and [`Total`]s.
//! 2. Create a [`ReadModel`], and register its [sink](ReadModel::sink) with a projection. The
//!    handler changes the [`Rows`] of each event's entity.
//! 3. Pass a [`Query`] to [`Reader::find`].
//!
//! Every row belongs to the entity whose events wrote it, and is removed when that entity is
//! deleted or erased. The file is derived data: if it is damaged, or does not match the node or the
//! declarations, it is rebuilt from the events.

// Each module uses only those in the groups above it.
mod error;

mod directory;
mod key;
mod layer;

mod layout;

mod query;
mod snapshot;

mod schema;
mod state;

mod rows;
mod view;
mod writer;

mod store;

mod reader;
mod table;

mod sink;

mod model;

#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;

pub use self::{
    error::ReadError,
    model::ReadModel,
    query::{Components, Found, Key, Page, PageCursor, Query, Row, Sum, all_rows},
    reader::Reader,
    rows::Rows,
    schema::{Index, Total},
    sink::EmbeddedSink,
    view::View,
};
