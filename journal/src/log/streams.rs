//! Stream steps for replay and tail: which thread reads each chunk, and when a tail waits.

use std::sync::Arc;

use super::{
    read::replay::{Replay, Tail},
    segment::read_mode::ReadMiss,
    state::shared::LogContext,
};
use crate::{
    env::Env,
    error::JournalError,
    follow::{Filter, Page},
    id::{Position, ShardId},
    record::EventRecord,
};

/// A chunk of records, and the state from which to read the next one.
pub(crate) type Piece<S> = Option<(Result<Vec<EventRecord>, JournalError>, Option<S>)>;

/// Reads the next chunk of a replay: inline if it is cached, otherwise on a blocking thread.
pub(crate) async fn next_piece(env: Env, replay: Option<Replay>) -> Piece<Replay> {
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

/// Returns the next records of a shard, waiting for them if necessary.
pub(crate) async fn follow(
    shared: Arc<LogContext>,
    shard: ShardId,
    tail: Option<Tail>,
) -> Piece<Tail> {
    let mut tail = tail?;
    loop {
        let applied = shared.group(shard).applied.notified();
        tokio::pin!(applied);
        applied.as_mut().enable();
        let stopped = shared.is_stopped();
        let (read, back) = shared.env.offload(move || (tail.next(), tail)).await?;
        tail = back;
        match read {
            Ok(records) if !records.is_empty() => return Some((Ok(records), Some(tail))),
            Ok(_) if stopped => return None,
            Ok(_) => applied.await,
            Err(error) => return Some((Err(error), None)),
        }
    }
}

/// Returns the last position of the shard's newest applied entry.
pub(crate) fn end(shared: &LogContext, shard: ShardId) -> Position {
    Position::after_entry(shared.group(shard).replica().applied.map_or(0, |id| id.index))
}

/// Returns the page after `after`, waiting for it if necessary.
pub(crate) async fn next_page(
    shared: Arc<LogContext>,
    shard: ShardId,
    from: Option<(Tail, Filter, Position)>,
) -> Option<(Result<Page, JournalError>, Option<(Tail, Filter, Position)>)> {
    let (mut tail, filter, after) = from?;
    loop {
        let applied = shared.group(shard).applied.notified();
        tokio::pin!(applied);
        applied.as_mut().enable();
        let (stopped, end) = (shared.is_stopped(), end(&shared, shard));
        let (read, back) = shared.env.offload(move || (tail.next(), tail)).await?;
        tail = back;
        let page = match read {
            Ok(records) if !records.is_empty() => Page::of(records, &filter),
            Ok(records) if end > after => Page { records, through: end },
            Ok(_) if stopped => return None,
            Ok(_) => {
                applied.await;
                continue;
            }
            Err(error) => return Some((Err(error), None)),
        };
        let after = page.through;
        return Some((Ok(page), Some((tail, filter, after))));
    }
}

/// Returns the error for a read that panicked or was cancelled by runtime shutdown.
fn read_aborted() -> JournalError {
    JournalError::Failed { cause: "a read panicked or was cancelled by runtime shutdown".into() }
}
