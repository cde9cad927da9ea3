//! Stream steps for replay and follow: which thread reads each chunk, and when a reader waits.

use std::sync::Arc;

use super::{
    read::{follow::Follow, replay::Replay},
    segment::read_mode::{ReadMiss, ReadMode},
    state::shared::LogContext,
};
use crate::{
    env::Env,
    error::JournalError,
    follow::{Backlog, Filter, Page},
    id::{Position, ShardId},
    record::EventRecord,
};

/// A chunk of records, and the state from which to read the next one.
pub(crate) type Piece = Option<(Result<Vec<EventRecord>, JournalError>, Option<Replay>)>;

/// Reads the next chunk of a replay: inline if it is cached, otherwise on a blocking thread.
pub(crate) async fn next_piece(env: Env, replay: Option<Replay>) -> Piece {
    let mut replay = replay?;
    let read = match replay.next_cached() {
        Ok(records) => Ok(records),
        Err(ReadMiss::Failed(error)) => Err(error),
        Err(ReadMiss::WouldBlock) => match env.offload(move || (replay.next(), replay)).await {
            Some((read, back)) => {
                replay = back;
                read
            }
            None => return Some((Err(read_aborted()), None)),
        },
    };
    match read {
        Ok(records) if records.is_empty() => None,
        Ok(records) if replay.is_done() => Some((Ok(records), None)),
        Ok(records) => {
            // Yield so that a long cached replay does not monopolize the thread.
            tokio::task::yield_now().await;
            Some((Ok(records), Some(replay)))
        }
        Err(error) => Some((Err(error), None)),
    }
}

/// Returns the last position of the shard's newest applied entry.
pub(crate) fn end(shared: &LogContext, shard: ShardId) -> Position {
    Position::after_entry(shared.group(shard).replica().applied.map_or(0, |id| id.index))
}

/// Returns the next page, waiting for it if necessary. A reader that has caught up reads inline,
/// which saves two thread switches per commit.
pub(crate) async fn next_page(
    shared: Arc<LogContext>,
    shard: ShardId,
    follow: Option<Box<Follow>>,
) -> Option<(Result<Page, JournalError>, Option<Box<Follow>>)> {
    let mut follow = follow?;
    // Inline reads must not monopolize the thread.
    tokio::task::coop::consume_budget().await;
    loop {
        let applied = shared.group(shard).applied.notified();
        tokio::pin!(applied);
        applied.as_mut().enable();
        let stopped = shared.is_stopped();
        let end = end(&shared, shard);
        let mut read = follow.next(end, ReadMode::Cached);
        if matches!(read, Err(ReadMiss::WouldBlock)) {
            let _turn = shared.page_reads.acquire().await;
            let job = move || (follow.next(end, ReadMode::Blocking), follow);
            let Some(done) = shared.env.offload(job).await else {
                return Some((Err(read_aborted()), None));
            };
            (read, follow) = done;
            request_rewrites(&shared, &mut follow);
        }
        match read {
            Ok(Some(page)) => return Some((Ok(page), Some(follow))),
            Ok(None) if stopped => return None,
            Ok(None) => applied.await,
            Err(miss) => return Some((Err(miss.into_error()), None)),
        }
    }
}

/// Implements [`Indexes::backlog`](crate::Indexes::backlog).
pub(crate) async fn backlog(
    shared: Arc<LogContext>,
    shard: ShardId,
    filter: Filter,
    after: Position,
) -> Result<Backlog, JournalError> {
    let end = end(&shared, shard);
    let env = shared.env.clone();
    if after >= end {
        return Ok(Backlog::default());
    }
    let job = move || {
        let mut follow = Follow::new(shared.files.clone(), shard, filter, after);
        let backlog = follow.backlog(end);
        request_rewrites(&shared, &mut follow);
        backlog
    };
    env.offload(job).await.unwrap_or_else(|| Err(read_aborted()))
}

/// Wakes maintenance if the reader met a file that needs an index.
fn request_rewrites(shared: &LogContext, follow: &mut Follow) {
    if follow.take_rewrite_request() {
        shared.work.notify_one();
    }
}

/// Returns the error for a read that panicked or was cancelled by runtime shutdown.
fn read_aborted() -> JournalError {
    JournalError::Failed { cause: "a read panicked or was cancelled by runtime shutdown".into() }
}
