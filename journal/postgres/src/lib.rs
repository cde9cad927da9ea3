//! A backend that stores a Duractor cluster's events and snapshots in PostgreSQL.
//!
//! Register [`Postgres`] and set `journal.url`. The nodes then need no persistent disks, and find
//! each other through the database. Without that key, the same program uses the embedded journal.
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

mod compact;
mod database;
mod journal;
mod leases;
mod notify;
mod read;
mod row;
mod schema;
mod session;
mod snapshots;
mod write;

use std::sync::Arc;

use duractor::config::backend::{Backend, BackendSettings, SharedStorage};
use duractor_journal::{Env, JournalError};
use futures_util::future::BoxFuture;

use self::{
    database::Database, journal::PostgresJournal, leases::LeaseManager, session::Session,
    snapshots::PostgresSnapshots,
};

/// The backend for `postgres://` and `postgresql://` URLs.
#[derive(Debug, Clone, Copy, Default)]
pub struct Postgres;

impl Backend for Postgres {
    fn open(
        &self,
        mut settings: BackendSettings,
        env: Env,
    ) -> BoxFuture<'static, Result<SharedStorage, JournalError>> {
        Box::pin(async move {
            let invalid =
                |reason| JournalError::Incompatible { path: "journal.url".into(), reason };
            let database = Arc::new(Database::new(&settings).map_err(invalid)?);
            let (cluster_id, shards) =
                schema::prepare(&database, &settings, env.entropy.next_u64()).await?;
            settings.shards = shards;
            let session = Session::new(database.clone(), settings, env);
            session.spawn(compact::run(session.clone()));
            if session.settings.notify {
                session.spawn(notify::run(session.clone()));
            }
            Ok(SharedStorage {
                cluster_id,
                journal: Arc::new(PostgresJournal::new(session.clone())),
                snapshots: Arc::new(PostgresSnapshots::start(database, shards)),
                leases: Arc::new(LeaseManager::new(session)),
            })
        })
    }
}
