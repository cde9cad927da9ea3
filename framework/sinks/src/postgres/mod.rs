//! Read models in PostgreSQL.
//!
//! Implement [`Handler`] with your tables and SQL, and pass it to [`Postgres::sink`]. The handler
//! gets a transaction, in which the sink also stores the projection's position.
//!
//! Version 1 of the projection `sales` keeps its tables in the schema `sales_v1`. Readers use the
//! views of the same names in the schema `sales`, which always show the active version.
//!
//! The page `docs/guides/sinks.md` has an example.

mod database;
mod error;
mod handler;
mod schema;
mod session;
mod sink;
mod views;

pub use database::Postgres;
#[doc(hidden)]
pub use error::describe;
pub use handler::{Handler, Transaction};
pub use sink::PostgresSink;
pub use tokio_postgres;
