//! The typed stream of a watch.

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures_util::Stream;
use serde::de::DeserializeOwned;

use super::{
    cursor::WatchCursor,
    items::Items,
    reader::{Connection, Item, Wanted},
    wire::Start,
};
use crate::{
    entity::event_sourced::EventSourced,
    services::query::{
        change::Change,
        entity::{self, PastState},
        error::QueryError,
        selection::EventQuery,
    },
};

type Decode<T> = dyn Fn(&Item) -> Result<Vec<T>, QueryError> + Send + Sync;

/// A live stream of one entity's committed events or states. Get it from
/// [`EntityRef::watch`](crate::EntityRef::watch) or
/// [`EntityRef::watch_state`](crate::EntityRef::watch_state).
///
/// It starts when it is first polled, and then follows the entity through failovers, handoffs and
/// splits, waiting as long as the entity is unavailable. It reads only when it is polled, so a slow
/// consumer never delays the entity. Dropping the future of `next` loses nothing.
///
/// # Errors
///
/// After [`QueryError::Undecodable`], the stream continues with the next event. Any other error
/// ends it, and nothing else does.
///
/// - [`QueryError::MissedEvents`] if the next event has been deleted. A watch of states yields the
///   newest state instead.
/// - [`QueryError::OtherLineage`] or [`QueryError::SeqAhead`] if the cursor is not from this data,
///   as after a restore.
/// - [`QueryError::Unavailable`] if the watch cannot start within the ask timeout.
/// - [`QueryError::UnreadableState`] if the owner has another version of the state.
/// - [`QueryError::Failed`] if the entity is [erased](crate::AskError::Erased), the watcher's own
///   node or client [shuts down](crate::AskError::ShuttingDown) or
///   [already has](crate::AskError::NodeBusy) 100,000 watches, or the tenant's
///   [rate limit](crate::AskError::RateLimited) rejects the start.
#[must_use = "streams do nothing unless polled"]
pub struct Watch<T> {
    items: Items,
    decode: Box<Decode<T>>,
    /// The values of the next item that are not yet yielded.
    rest: VecDeque<T>,
}

impl<V: 'static> Watch<Change<V>> {
    pub(crate) fn events<E: EventSourced<Event = V>>(connection: Arc<dyn Connection>) -> Self {
        Self::named::<E>(connection, &[])
    }

    /// Watches deletions and the events with these names, and fails if the entity is quarantined. No
    /// names mean a plain watch.
    pub(crate) fn named<E: EventSourced<Event = V>>(
        connection: Arc<dyn Connection>,
        names: &'static [&'static str],
    ) -> Self {
        let query = EventQuery::of::<E>();
        let decode = move |item: &Item| -> Result<_, QueryError> {
            let mut changes = Vec::new();
            if let Item::Record(record) = item {
                query.decode(record, &mut changes).map_err(|error| {
                    let entity = record.entity.clone();
                    QueryError::Undecodable { entity, seq: record.seq, error }
                })?;
            }
            Ok(changes)
        };
        Self::new(
            Items::new(connection, Wanted::Events(names), (Start::Oldest, None)),
            Box::new(decode),
        )
    }
}

impl<S: DeserializeOwned + 'static> Watch<PastState<S>> {
    /// Watches states, which must have this version if it is given.
    pub(crate) fn states(connection: Arc<dyn Connection>, version: Option<u16>) -> Self {
        let id = connection.entity().clone();
        let decode = move |item: &Item| -> Result<_, QueryError> {
            let Item::State(found) = item else { return Ok(Vec::new()) };
            version.map_or(Ok(()), |version| entity::check_version(&id, found, version))?;
            entity::decode(&id, found).map(|state| vec![state])
        };
        Self::new(Items::new(connection, Wanted::States, (Start::Oldest, None)), Box::new(decode))
    }
}

impl<T> Watch<T> {
    fn new(items: Items, decode: Box<Decode<T>>) -> Self {
        Self { items, decode, rest: VecDeque::new() }
    }

    /// Resumes after a sequence number or a [cursor](Self::cursor). No event is repeated or
    /// skipped. A watch of states waits until the entity has changed since then.
    pub fn after(self, cursor: impl Into<WatchCursor>) -> Self {
        let cursor = cursor.into();
        Self::new(self.items.restart(Start::After(cursor.seq), Some(cursor)), self.decode)
    }

    /// Skips what is committed when the watch starts. Await [`started`](Self::started) to be sure
    /// of everything that is committed afterwards.
    pub fn starting_now(self) -> Self {
        Self::new(self.items.restart(Start::Now, None), self.decode)
    }

    /// Starts the watch, and waits until the entity's owner has accepted it.
    ///
    /// # Errors
    ///
    /// Returns the error that would otherwise be the stream's first item.
    pub async fn started(mut self) -> Result<Self, QueryError> {
        if !self.items.has_started() {
            poll_fn(|cx| self.items.poll_page(cx)).await.transpose()?;
        }
        Ok(self)
    }

    /// Returns the cursor after the last item. Before the first item, there may be none.
    #[must_use]
    pub fn cursor(&self) -> Option<WatchCursor> {
        self.items.cursor
    }
}

impl<T> Stream for Watch<T> {
    type Item = Result<T, QueryError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { items, decode, rest } = self.get_mut();
        while rest.is_empty() {
            let Some((item, yielded)) = items.front() else {
                let Some(()) = ready!(items.poll_page(cx)?) else { return Poll::Ready(None) };
                continue;
            };
            match decode(item) {
                Ok(values) if values.len() > yielded => {
                    rest.extend(values.into_iter().skip(yielded));
                }
                Ok(_) => items.pop(),
                Err(error) => {
                    match error {
                        QueryError::Undecodable { .. } => items.pop(),
                        _ => items.close(),
                    }
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
        match rest.len() {
            1 => items.pop(),
            _ => items.step(),
        }
        Poll::Ready(rest.pop_front().map(Ok))
    }
}

impl<T> Unpin for Watch<T> {}

impl<T> fmt::Debug for Watch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut watch = f.debug_struct("Watch");
        watch.field("entity", self.items.connection.entity());
        watch.field("cursor", &self.cursor()).finish_non_exhaustive()
    }
}
