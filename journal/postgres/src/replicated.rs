//! Keeping commits that the synchronous standby lacks from readers.
//!
//! The index that a session knows of a shard is always replicated: it comes from an acknowledged
//! write, or from a poll that waited like one. A read that has seen a later commit is held back
//! until the known index has caught up.

use std::time::Duration;

use duractor_journal::ShardId;
use tokio::time::timeout;

use crate::{
    database::{Failure, Seen, Use},
    row::end_of,
    session::Session,
    split,
};

/// How long a shard's owner waits for the response to its own commit, which saves a write.
const OWN_COMMIT_TIMEOUT: Duration = Duration::from_millis(50);

/// Runs a read of a shard, and returns its result once a failover cannot undo it.
pub(crate) async fn read<T>(
    session: &Session,
    shard: ShardId,
    read: impl Future<Output = Result<Seen<T>, Failure>>,
) -> Result<T, Failure> {
    let timeline = session.view().timeline;
    let (result, seen) = read.await?;
    if planted!(UnreplicatedRead) {
        return Ok(result);
    }
    let is_ahead = || session.index(shard) < seen;
    if is_ahead() && session.held(shard).is_ok() {
        let _ = timeout(OWN_COMMIT_TIMEOUT, session.end_after(shard, end_of(seen - 1))).await;
    }
    if is_ahead() {
        // One poll serves all the readers that are waiting.
        let waited = timeout(session.settings.timeout, session.catching_up.lock()).await;
        let _turn = waited.map_err(|_| Failure::Unavailable("PostgreSQL: no response".into()))?;
        if is_ahead() {
            catch_up(session).await?;
        }
    }
    // On another timeline, the same index can belong to another commit.
    if is_ahead() || session.view().timeline != timeline {
        return Err(Failure::other_timeline());
    }
    Ok(result)
}

/// Learns the splits and the ends of all shards.
pub(crate) async fn catch_up(session: &Session) -> Result<(), Failure> {
    let polled = session.database.poll(Use::Read, session.id, true).await?;
    let lineage = session.view().lineage;
    if (polled.timeline, polled.history.lineage) != (session.caller().timeline, lineage) {
        session.poll.notify_one();
        return Err(Failure::other_timeline());
    }
    split::learn(session, polled.shards.len()).await?;
    for (n, shard) in (0..).zip(polled.shards) {
        session.advance(ShardId(n), shard.progress);
    }
    Ok(())
}
