//! Removing the rows of deleted and erased events.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, Seq, ShardId};
use tokio::time::sleep;

use crate::{
    database::{Failure, Use, column},
    session::Session,
};

const INTERVAL: Duration = Duration::from_secs(10);

/// Compacts periodically while this node owns shard 0.
pub(crate) async fn run(session: Arc<Session>) {
    loop {
        sleep(INTERVAL).await;
        if session.held(ShardId(0)).is_ok()
            && let Err(error) = compact(&session, &[]).await
        {
            tracing::warn!(%error, "cannot remove deleted events from the database; will retry");
        }
    }
}

/// Removes the events whose deletion is due, and all deleted events of the `urgent` entities.
pub(crate) async fn compact(
    session: &Session,
    mut urgent: &[(EntityId, Seq)],
) -> Result<(), Failure> {
    loop {
        let kinds = column(urgent, |it| it.0.kind());
        let keys = column(urgent, |it| it.0.key());
        let row =
            session.database.one(Use::Read, "SELECT $s.compact($1, $2)", &[&kinds, &keys]).await?;
        if !row.try_get::<_, bool>(0)? {
            return Ok(());
        }
        urgent = &[];
    }
}
