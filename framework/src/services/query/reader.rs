//! Reading a shard's records for queries and projections.
//!
//! A node reads its own replica while that keeps up. Otherwise, and on a client, pages come from
//! the shard's owner through long polls. Every replica has the same positions, so a reader can
//! switch at any time.

use std::{sync::Arc, time::Duration};

use duractor_journal::{
    Position, ShardId, ShardMap,
    follow::{Filter, Page, Pages},
};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    live,
    owner::{LONG_POLL, PAGE_BYTES},
    source::{Source, unexpected},
    states,
    wire::{Body, End, Request},
};
use crate::{entity::error::AskError, runtime::node_context::NodeContext, support::task::deadline};

/// How long a replica may be silent before it is compared with the leader, and how long it then
/// has to catch up.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a reader stays with the owner before it tries its own replica again.
const REMOTE_PERIOD: Duration = Duration::from_secs(5);
/// How long an owner has to reply, in addition to a long poll.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The size of the first page from an owner. It doubles with each page that has records, so that a
/// consumer that stalls early has caused little work.
const FIRST_PAGE_BYTES: usize = 4 << 10;
/// How long requests fail before that is logged.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Streams a shard's matching records after a position, like
/// [`Journal::follow`](duractor_journal::Journal::follow), whether or not this node has a replica.
///
/// The [stored states](states) of the filter's kinds come first. Transient failures are retried
/// without limit. Any other ends the stream, as does a shutdown.
pub(crate) fn pages(
    shared: &Arc<NodeContext>,
    (shard, map): (ShardId, &ShardMap),
    filter: Filter,
    after: Position,
) -> BoxStream<'static, Result<Page, AskError>> {
    let reader = Reader::new(Source::Node(shared.clone()), (shard, map), (filter, after), None);
    let next = |mut reader: Reader| async move {
        match reader.next().await {
            Err(AskError::ShuttingDown) => Ok(None),
            page => page.map(|page| Some((page, reader))),
        }
    };
    stream::try_unfold(reader, next).boxed()
}

/// A reader of one shard.
pub(super) struct Reader {
    source: Source,
    shard: ShardId,
    /// The reader fails if the shard is split after this map, because it would miss the moved entities.
    map: ShardMap,
    filter: Filter,
    after: Position,
    /// How long a request is retried, or `None` for no limit.
    timeout: Option<Duration>,
    /// Whether the filter may select a durable-state kind.
    has_states: bool,
    /// How long commits that do not match may go unreported.
    patience: Duration,
    page_bytes: usize,
    local: Option<Pages>,
    /// The local replica is not used before this time.
    remote_until: Instant,
    /// Whether the local replica must first catch up. A reader that starts at the beginning must not
    /// receive an entity that is already erased.
    awaits_replica: bool,
    /// The lineage of the last reply.
    pub(super) lineage: u64,
}

impl Reader {
    pub(super) fn new(
        source: Source,
        (shard, map): (ShardId, &ShardMap),
        (filter, after): (Filter, Position),
        timeout: Option<Duration>,
    ) -> Self {
        let has_states = source.node().is_none_or(|shared| states::may_select(shared, &filter));
        let local = None;
        let remote_until = Instant::now();
        Self {
            source,
            shard,
            map: map.clone(),
            filter,
            after,
            timeout,
            has_states,
            patience: Duration::ZERO,
            page_bytes: FIRST_PAGE_BYTES,
            local,
            remote_until,
            awaits_replica: after == Position::ZERO,
            lineage: 0,
        }
    }

    /// Lets commits that do not match go unreported for a while, so that they cost nothing.
    pub(super) fn set_patience(&mut self, patience: Duration) {
        if std::mem::replace(&mut self.patience, patience) != patience {
            self.local = None;
        }
    }

    /// Looks up the end of the shard.
    pub(super) async fn end(&mut self) -> Result<End, AskError> {
        match self.ask(Request::End, REQUEST_TIMEOUT).await? {
            Body::End(end) => Ok(end),
            _ => Err(unexpected(self.shard)),
        }
    }

    /// Returns a later end if stopping at `end` could [omit an entity](states::superseded).
    pub(super) async fn extended(&mut self, end: Position) -> Result<Option<Position>, AskError> {
        if !self.has_states {
            return Ok(None);
        }
        let request = Request::Superseded { filter: self.filter.clone(), end };
        match self.ask(request, REQUEST_TIMEOUT).await? {
            Body::Extended(end) => Ok(end),
            _ => Err(unexpected(self.shard)),
        }
    }

    /// Returns whether selected events that are still to be read may have been deleted.
    pub(super) async fn has_gap(&mut self) -> Result<bool, AskError> {
        let request = Request::Gap { filter: self.filter.clone(), after: self.after };
        match self.ask(request, REQUEST_TIMEOUT).await {
            Ok(Body::Gap(has_gap)) => Ok(has_gap),
            Ok(_) => Err(unexpected(self.shard)),
            Err(error) if error.is_transient() => Err(error),
            // The owner runs a release that does not record deletions.
            Err(_) => Ok(false),
        }
    }

    /// Waits for the next page.
    pub(super) async fn next(&mut self) -> Result<Page, AskError> {
        loop {
            // Only the owner is sure to know all deletions.
            let wants_states = self.has_states && self.after < states::end();
            let current = self.source.map().clone();
            let known = self.map.clone();
            let shard = self.shard;
            let local = match wants_states {
                true => None,
                false => current
                    .unless_split(shard, &known, self.next_local())
                    .await
                    .ok_or_else(|| was_split(shard))??,
            };
            let page = match local {
                Some(page) => page,
                None => {
                    let (filter, after) = (self.filter.clone(), self.after);
                    let patience_ms = self.patience.as_millis() as u64;
                    let bytes = Some(self.page_bytes).filter(|it| *it < PAGE_BYTES);
                    let (request, limit) = match wants_states {
                        true => (Request::States { filter, after }, 10 * REQUEST_TIMEOUT),
                        false => (
                            Request::Page { filter, after, patience_ms, bytes },
                            LONG_POLL + REQUEST_TIMEOUT,
                        ),
                    };
                    let page = self.ask(request, limit).await?.into_page();
                    page.ok_or_else(|| unexpected(self.shard))?
                }
            };
            if page.through > self.after {
                self.after = page.through;
                self.page_bytes =
                    PAGE_BYTES.min(self.page_bytes << u8::from(!page.records.is_empty()));
                return Ok(page);
            }
        }
    }

    /// Waits for the next page of this node's replica. Returns `None` if the owner must be asked.
    async fn next_local(&mut self) -> Result<Option<Page>, AskError> {
        let Source::Node(shared) = &self.source else { return Ok(None) };
        let journal = &shared.journal;
        let shard = self.shard;
        let is_alone = shared.router.is_none();
        if !is_alone && (Instant::now() < self.remote_until || !journal.has_replica(shard)) {
            self.local = None;
            return Ok(None);
        }
        if !is_alone && self.awaits_replica && !keeps_up(shared, shard).await {
            self.remote_until = deadline(REMOTE_PERIOD);
            return Ok(None);
        }
        self.awaits_replica = false;
        // A replica that advances must not look stalled.
        let patience =
            if is_alone { self.patience } else { self.patience.min(STALL_TIMEOUT * 9 / 10) };
        let follow = || live::follow(shared, shard, (self.filter.clone(), self.after), patience);
        let pages = self.local.get_or_insert_with(follow);
        if is_alone {
            let page = pages.next().await.ok_or(AskError::ShuttingDown)?;
            return page.map(Some).map_err(AskError::journal);
        }
        loop {
            match timeout(STALL_TIMEOUT, pages.next()).await {
                Ok(None) => return Err(AskError::ShuttingDown),
                // The replica may have been dropped during the read.
                Ok(Some(Ok(page))) if journal.has_replica(shard) => return Ok(Some(page)),
                Err(_) if keeps_up(shared, shard).await => {}
                Ok(Some(_)) | Err(_) => break,
            }
        }
        (self.local, self.remote_until) = (None, deadline(REMOTE_PERIOD));
        Ok(None)
    }

    /// Sends a request to the owner, and repeats it after transient failures.
    async fn ask(&mut self, request: Request, limit: Duration) -> Result<Body, AskError> {
        let began = Instant::now();
        let mut has_warned = false;
        let left = |timeout: Option<Duration>| timeout.map(|it| it.saturating_sub(began.elapsed()));
        loop {
            // A long poll that ends without a commit has not failed.
            let poll =
                if matches!(request, Request::Page { .. }) { 2 * LONG_POLL } else { RETRY_DELAY };
            let limit = left(self.timeout).map_or(limit, |left| limit.min(left.max(poll)));
            let asked = self.source.ask((self.shard, &self.map), request.clone(), limit);
            let asked = self.source.map().unless_split(self.shard, &self.map, asked).await;
            let error = match asked.ok_or_else(|| was_split(self.shard))? {
                Ok(reply) => {
                    self.lineage = reply.lineage;
                    return Ok(reply.body);
                }
                Err(error) => error,
            };
            if let Some(closed) = self.source.closed_error() {
                return Err(closed);
            }
            if !error.is_transient() || left(self.timeout).is_some_and(|it| it <= RETRY_DELAY) {
                return Err(error);
            }
            if began.elapsed() >= WARN_AFTER && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(shard = self.shard.0, %error, "cannot read a shard's events; will retry");
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns whether this node's replica has everything that was committed a moment ago.
async fn keeps_up(shared: &NodeContext, shard: ShardId) -> bool {
    if shared.shard(shard).is_some_and(|it| it.hold.epoch().is_some()) {
        return true;
    }
    shared.journal.has_replica(shard)
        && matches!(timeout(STALL_TIMEOUT, shared.journal.barrier(shard)).await, Ok(Ok(_)))
}

fn was_split(shard: ShardId) -> AskError {
    AskError::unavailable(shard, "it was split while it was read")
}
