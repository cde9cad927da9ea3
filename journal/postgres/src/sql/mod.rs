//! The implementation of [`Database`] on PostgreSQL.

mod events;
mod keys;
mod leasing;
mod pool;
mod restores;
mod schema;
mod snapshots;
mod splits;

pub(crate) use self::pool::Sql;
use crate::database::Database;

impl Database for Sql {
    fn close_idle(&self) {
        self.close_pools();
    }
}
