//! Invalidating a cache from the change stream, and confirming that the stream keeps up.
//!
//! A stream that is stalled looks like one without changes. The task therefore asks the owners for
//! the end of every shard, and confirms the cache as of that moment once the stream has got there.

use std::{
    convert::Infallible,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use duractor_journal::{
    erasure::{ERASED, Erasure},
    follow::Filter,
};
use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::{sleep, sleep_until};

use super::table::Table;
use crate::{
    services::query::{cursor::EventCursor, error::QueryError, merge::Merge, source::Source},
    support::task::deadline,
};

/// The shortest and the longest interval between confirmations.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// The delay before a failed stream is started again.
const RESTART_DELAY: Duration = Duration::from_secs(1);

struct Follower {
    stream: Merge,
    shards: u16,
    table: Arc<Table>,
}

/// Starts the stream at the present, and returns the task that follows it.
pub(super) async fn start(
    source: Source,
    mut changes: Filter,
    table: Arc<Table>,
) -> Result<BoxFuture<'static, ()>, QueryError> {
    changes.always.push(ERASED.to_owned());
    let mut stream = Merge::new(source.clone(), changes);
    stream.is_live = true;
    // A confirmation waits for up to twice this.
    stream.patience = stream.patience.min(interval(&table) / 3);
    let mut follower = Follower { stream, shards: source.map().initial(), table };
    follower.restart().await?;
    Ok(Box::pin(async move {
        loop {
            let Err(mut error) = follower.run().await;
            follower.table.clear();
            loop {
                if source.closed_error().is_some() {
                    return;
                }
                tracing::warn!(%error, "a store's cache has lost its change stream; will retry");
                sleep(RESTART_DELAY).await;
                match follower.restart().await {
                    Ok(()) => break,
                    Err(again) => error = again,
                }
            }
        }
    }))
}

/// Returns the interval between confirmations.
fn interval(table: &Table) -> Duration {
    (table.options.max_staleness / 3).clamp(MIN_INTERVAL, MAX_INTERVAL)
}

impl Follower {
    async fn restart(&mut self) -> Result<(), QueryError> {
        let now = self.stream.end().await?;
        self.stream.seek(now);
        // The stream does not have the changes before this point.
        self.table.clear();
        Ok(())
    }

    async fn run(&mut self) -> Result<Infallible, QueryError> {
        loop {
            let asked = self.table.now();
            let next = deadline(interval(&self.table));
            if let Ok(end) = self.while_following(self.stream.end()).await? {
                self.follow_to(&end).await?;
                self.table.confirm(asked);
            }
            self.table.remove_expired();
            self.while_following(sleep_until(next).boxed()).await?;
        }
    }

    async fn while_following<T>(
        &mut self,
        mut work: BoxFuture<'static, T>,
    ) -> Result<T, QueryError> {
        poll_fn(|cx| {
            self.apply(cx)?;
            work.poll_unpin(cx).map(Ok)
        })
        .await
    }

    async fn follow_to(&mut self, end: &EventCursor) -> Result<(), QueryError> {
        poll_fn(|cx| {
            self.apply(cx)?;
            if self.stream.cursor().covers(end) { Poll::Ready(Ok(())) } else { Poll::Pending }
        })
        .await
    }

    /// Applies the changes that have arrived.
    fn apply(&mut self, cx: &mut Context<'_>) -> Result<(), QueryError> {
        while let Poll::Ready(Some(record)) = self.stream.poll_record(cx) {
            let record = record?;
            match Erasure::recorded_by(&record, self.shards) {
                Some(erasure) => self.table.invalidate(erasure.hash64(), u64::MAX),
                None => self.table.invalidate(record.entity.hash64(), record.seq.0),
            }
        }
        Ok(())
    }
}
