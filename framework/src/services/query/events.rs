//! The typed stream of an event query.

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    mem,
    pin::Pin,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::Stream;

use super::{
    QueryCounters,
    change::Change,
    cursor::{EventCursor, Place},
    error::QueryError,
    merge::Merge,
    selection::EventQuery,
    source::Source,
};

/// A stream of the committed events that an [`EventQuery`] selects. Get it from
/// [`Node::events_of`](crate::Node::events_of) or [`Client::events_of`](crate::Client::events_of).
///
/// It starts when it is first polled. By default, it yields everything that was acknowledged before
/// then, and ends. Each shard's events, and so each entity's, come in commit order. Shards are
/// interleaved by timestamp.
///
/// The stream continues through shard moves and node failures. It reads up to two pages per shard
/// ahead, and reads them again if its consumer stalls or other streams need the memory. Dropping
/// the future of `next` loses nothing.
///
/// # Errors
///
/// After [`QueryError::Undecodable`], the [cursor](Self::cursor) is still before the event, and
/// polling again skips it. Any other error ends the stream, which can be resumed from its cursor.
#[must_use = "streams do nothing unless polled"]
pub struct Events<V> {
    query: EventQuery<V>,
    merge: Merge,
    /// The changes of the last record that are not yet yielded.
    rest: VecDeque<Change<V>>,
    has_warned: bool,
}

/// What [`Events::next_update`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "most updates are changes")]
pub enum Update<V> {
    /// The stream's next item.
    Change(Change<V>),
    /// The [cursor](Events::cursor) may have advanced, or the stream may have
    /// [caught up](Events::is_caught_up), without a change.
    Progress,
}

impl<V> Events<V> {
    pub(crate) fn new(source: Source, query: EventQuery<V>) -> Self {
        let merge = Merge::new(source, query.filter());
        Self { merge, query, rest: VecDeque::new(), has_warned: false }
    }

    /// Makes the stream wait for new events instead of ending. A shard that is slow or unavailable
    /// then does not delay the others.
    pub fn live(mut self) -> Self {
        self.merge.is_live = true;
        self.restart()
    }

    /// Resumes after a cursor. With the same query, no event is repeated, and none is skipped
    /// unless it was [deleted](Self::has_gap).
    ///
    /// The stream fails with [`QueryError::OtherLineage`], [`QueryError::OtherShardCount`] or
    /// [`QueryError::CursorAhead`] if the cursor is not from this data.
    pub fn after(mut self, cursor: EventCursor) -> Self {
        self.merge.seek(cursor);
        self.restart()
    }

    /// Skips the events that are already committed. Use it with [`live`](Self::live).
    ///
    /// This call starts to look up the end of each shard, which takes a round trip in a cluster.
    /// Await [`started`](Self::started) to be sure of every event that is committed afterwards.
    pub fn starting_now(self) -> Self {
        self.after(EventCursor(Place::Now))
    }

    /// Sets how long a shard may be unavailable before the stream fails with
    /// [`QueryError::Unavailable`]. Defaults to 30 seconds, and to no limit for a live stream.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.merge.timeout = Some(timeout);
        self.restart()
    }

    fn restart(mut self) -> Self {
        self.merge.restart();
        self.rest.clear();
        self
    }

    /// Starts the stream, and waits until it knows where it begins and ends in every shard.
    ///
    /// # Errors
    ///
    /// Fails if the cursor is not from this data, or a shard is unavailable.
    pub async fn started(mut self) -> Result<Self, QueryError> {
        poll_fn(|cx| self.merge.poll_started(cx)).await?;
        Ok(self)
    }

    /// Returns the cursor after the last yielded change. It also covers the events that the stream
    /// has passed because they did not match. A live stream can take a few seconds to pass them.
    #[must_use]
    pub fn cursor(&self) -> EventCursor {
        self.merge.cursor()
    }

    /// Returns whether the stream has yielded everything that was acknowledged before it started.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.merge.is_caught_up()
    }

    /// Returns whether selected events after the [cursor](Self::after) may have been deleted before
    /// the stream started. This is known once it has [started](Self::started) or ended. The stream
    /// yields the remaining events, and logs a warning.
    ///
    /// It can be `true` although the deleted events do not meet a condition on the key, tag or time.
    #[must_use]
    pub fn has_gap(&self) -> bool {
        self.merge.has_gap
    }

    /// Waits for the next item like `StreamExt::next`, but also returns when the stream advances
    /// without one. Use it to save the cursor of a live query that rarely matches.
    pub async fn next_update(&mut self) -> Option<Result<Update<V>, QueryError>> {
        poll_fn(|cx| {
            let next = Pin::new(&mut *self).poll_next(cx);
            match (next, mem::take(&mut self.merge.has_advanced)) {
                (Poll::Pending, true) => Poll::Ready(Some(Ok(Update::Progress))),
                (next, _) => next.map_ok(Update::Change),
            }
        })
        .await
    }
}

impl<V> Stream for Events<V> {
    type Item = Result<Change<V>, QueryError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { query, merge, rest, has_warned } = self.get_mut();
        loop {
            if let Some(change) = rest.pop_front() {
                if rest.is_empty() {
                    merge.finish()
                } else {
                    merge.step(change.position)
                }
                if let Some(shared) = merge.source().node() {
                    shared.state::<QueryCounters>().yielded.fetch_add(1, Relaxed);
                }
                return Poll::Ready(Some(Ok(change)));
            }
            let polled = merge.poll_record(cx);
            if merge.has_gap && !mem::replace(has_warned, true) {
                tracing::warn!(
                    kinds = ?query.conditions.kinds,
                    "a query's results may be incomplete: events after its cursor were deleted"
                );
            }
            let Some(record) = ready!(polled?) else { return Poll::Ready(None) };
            if query.selects(&record) {
                let mut changes = Vec::from(mem::take(rest));
                if let Err(error) = query.decode(&record, &mut changes) {
                    let (entity, seq) = (record.entity, record.seq);
                    return Poll::Ready(Some(Err(QueryError::Undecodable { entity, seq, error })));
                }
                changes.drain(..merge.yielded(record.position).min(changes.len() as u64) as usize);
                *rest = changes.into();
            }
        }
    }
}

impl<V> Unpin for Events<V> {}

impl<V> fmt::Debug for Events<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut events = f.debug_struct("Events");
        events.field("query", &self.query).field("cursor", &self.cursor()).finish_non_exhaustive()
    }
}
