//! Removing the rows of deleted and erased events.

use std::{mem::take, sync::Arc, time::Duration};

use duractor_journal::{EntityId, Seq, ShardId};
use tokio::time::sleep;

use crate::{database::Failure, session::Session};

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
pub(crate) async fn compact(session: &Session, urgent: &[(EntityId, Seq)]) -> Result<(), Failure> {
    let mut urgent: Vec<_> = urgent.iter().map(|(entity, _)| entity.clone()).collect();
    while session.database.compact(take(&mut urgent)).await? {}
    Ok(())
}
