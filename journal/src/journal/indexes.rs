//! Searches that a journal may answer from an index.

use futures_util::future::{self, BoxFuture};

use super::{ListedEntity, Pending};
use crate::{
    error::JournalError,
    follow::{Backlog, Filter},
    id::{EntityId, Position, ShardId},
    record::{EventRecord, RequestSearch},
};

/// The part of a journal that finds records without reading all of them.
///
/// A method returns `None` if it has no index for the search. The method of the same name on `dyn
/// Journal` then gets the same answer by reading events.
pub trait Indexes: Send + Sync {
    /// Returns the records that [match](RequestSearch::matches) a search, in any order. Deleted
    /// events are left out. If an id was used more than once, its earlier uses may be left out too.
    ///
    /// An entity calls this for most commands with a request id, once it has more such requests
    /// than it keeps in memory, so a journal with busy entities needs this index.
    fn find_requests(&self, search: RequestSearch) -> Pending<Vec<EventRecord>>;

    /// Returns whether [`find_requests`](Self::find_requests) usually takes only microseconds.
    /// Entities then keep fewer requests in memory.
    fn finds_requests_quickly(&self) -> bool {
        false
    }

    /// Lists entities like [`entities`](super::Journal::entities). Those of `kind` come with the
    /// name of their newest event, which may be missing if that event is deleted or damaged.
    fn entities_with_last_event<'a>(
        &'a self,
        shard: ShardId,
        kind: &'a str,
        after: Option<&'a EntityId>,
        max: usize,
    ) -> Option<BoxFuture<'a, Result<Vec<ListedEntity>, JournalError>>> {
        let _ = (shard, kind, after, max);
        None
    }

    /// Returns all of a shard's [`entities`](super::Journal::entities) that match a filter without
    /// tags and times, in the same order, if they are few. The names in [`Filter::always`] add the
    /// entities that have such an event, and all that have deleted any event.
    fn few_entities(&self, shard: ShardId, filter: Filter) -> BoxFuture<'_, Option<Vec<EntityId>>> {
        let _ = (shard, filter);
        Box::pin(future::ready(None))
    }

    /// Counts the records that [`follow`](super::Journal::follow) would return without waiting.
    fn backlog(
        &self,
        shard: ShardId,
        filter: &Filter,
        after: Position,
    ) -> Option<Pending<Backlog>> {
        let _ = (shard, filter, after);
        None
    }
}
