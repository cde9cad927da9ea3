//! A backend that stores a Duractor cluster's events and snapshots in PostgreSQL.
//!
//! Register [`Postgres`] and set `journal.url` and `cluster.name`. The nodes then need no
//! persistent disks, and find each other through the database. Without `journal.url`, the same
//! program uses the embedded journal.
//!
//! ```no_run
//! use duractor::{Node, config::Loader};
//! use duractor_postgres::Postgres;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let config = Loader::new().environment().load()?;
//! let node = Node::clustered(config).backend(Postgres).start().await?;
//! # Ok(()) }
//! ```

#[macro_use(planted)]
extern crate duractor_journal;

mod cipher;
mod compact;
mod database;
mod encryption;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod history;
mod journal;
mod leases;
mod notify;
mod open;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod planted;
mod read;
mod replicated;
mod requests;
mod restore;
mod row;
mod session;
#[cfg(feature = "simulated")]
#[doc(hidden)]
pub mod simulated;
mod snapshots;
mod split;
mod sql;
mod write;

use std::sync::Arc;

use duractor::config::backend::{
    Backend, BackendSettings, NewRestore, Restoring, SharedStorage, StorageContents,
};
use duractor_journal::{Env, JournalError};
use futures_util::future::BoxFuture;

/// The backend for `postgres://` and `postgresql://` URLs.
#[derive(Debug, Clone, Copy, Default)]
pub struct Postgres;

fn connect(settings: &BackendSettings) -> Result<Arc<sql::Sql>, JournalError> {
    let invalid = |reason| JournalError::Incompatible { path: "journal.url".into(), reason };
    sql::Sql::new(settings).map(Arc::new).map_err(invalid)
}

impl Backend for Postgres {
    fn open(
        &self,
        settings: BackendSettings,
        env: Env,
    ) -> BoxFuture<'static, Result<SharedStorage, JournalError>> {
        Box::pin(async move { open::open(connect(&settings)?, settings, env).await })
    }

    fn can_encrypt(&self) -> bool {
        true
    }

    fn contents(
        &self,
        settings: BackendSettings,
        _: Env,
    ) -> BoxFuture<'static, Result<StorageContents, JournalError>> {
        Box::pin(async move { restore::contents(connect(&settings)?, settings).await })
    }

    fn restore(
        &self,
        settings: BackendSettings,
        env: Env,
        new: NewRestore,
    ) -> BoxFuture<'static, Result<Box<dyn Restoring>, JournalError>> {
        Box::pin(async move { restore::begin(connect(&settings)?, settings, env, new).await })
    }
}
