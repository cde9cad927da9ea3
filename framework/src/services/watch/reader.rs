//! A watcher's requests to its entity's owner.
//!
//! A watcher has at most one request open, which the owner holds until something is committed. If
//! that fails, the watcher resumes from its position at whichever node owns the entity then.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use duractor_journal::{EntityId, EventRecord, Seq, ShardId};
use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout_at},
};

use super::wire::{Body, Phase, Read, Reply, Request, Start};
use crate::{
    codec::json::Json,
    entity::error::AskError,
    services::query::{error::QueryError, wire::StateImage},
    support::{
        stream_budget::StreamBudget,
        task::{AbortOnDrop, deadline},
    },
};

/// The maximum number of watches of a node or client. Their requests share the router's limit with
/// commands.
const MAX_WATCHES: usize = 100_000;
/// How many watches of a node or client may look for one shard's owner at a time. Otherwise all of
/// them would keep retrying during an election.
const MAX_CONNECTING: usize = 32;
/// The timeout of a request that waits for a commit. The owner replies sooner.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of an attempt to resume.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The way from a node or a client to one entity.
pub(crate) trait Connection: Send + Sync + 'static {
    fn entity(&self) -> &EntityId;

    fn shard(&self) -> ShardId;

    fn limits(&self) -> &Limits;

    fn budget(&self) -> &Arc<StreamBudget>;

    /// Checks that a watch may start, and returns how long that may take.
    fn admit(&self) -> Result<Duration, AskError>;

    /// Returns why this node or client can no longer read, if that is so.
    fn closed_error(&self) -> Option<AskError>;

    /// Sends a request, given whether it may be repeated and its deadline.
    fn ask(&self, read: Read, tries: (bool, Instant)) -> BoxFuture<'_, Result<Reply, AskError>>;
}

/// The limits that all watches of a node or client share.
pub(crate) struct Limits {
    watches: Arc<Semaphore>,
    connecting: Mutex<BTreeMap<ShardId, Arc<Semaphore>>>,
}

impl Default for Limits {
    fn default() -> Self {
        Self { watches: Arc::new(Semaphore::new(MAX_WATCHES)), connecting: Mutex::default() }
    }
}

impl Limits {
    fn connecting(&self, shard: ShardId) -> Arc<Semaphore> {
        let new = || Arc::new(Semaphore::new(MAX_CONNECTING));
        self.connecting.lock().entry(shard).or_insert_with(new).clone()
    }
}

/// Something that a watch decodes and yields.
pub(super) enum Item {
    Record(EventRecord),
    State(StateImage),
}

/// The items up to a sequence number.
pub(super) struct Page {
    pub(super) lineage: u64,
    pub(super) items: VecDeque<Item>,
    pub(super) through: Seq,
}

/// What a watch yields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// Deletions, and the events with these names or, if there are none, all events.
    Events(&'static [&'static str]),
    States,
}

/// Streams pages until an error occurs. The first does not wait for a commit.
pub(super) fn pages(
    connection: Arc<dyn Connection>,
    (from, lineage): (Start, Option<u64>),
    (wanted, phase): (Wanted, Phase),
) -> BoxStream<'static, Result<Page, QueryError>> {
    let awaited = match wanted {
        Wanted::Events(names) => names.iter().map(ToString::to_string).collect(),
        Wanted::States => Vec::new(),
    };
    let wants_state = wanted == Wanted::States;
    let request = Request { phase, from, wants_state, awaited, live: None };
    let reader = Reader { lineage, ..Reader::new(connection, request) };
    let next = |mut reader: Reader| async move {
        let page = reader.next().await?;
        Ok::<_, QueryError>(Some((page, reader)))
    };
    stream::try_unfold(reader, next).boxed()
}

pub(super) struct Reader {
    connection: Arc<dyn Connection>,
    /// The next request.
    pub(super) request: Request,
    lineage: Option<u64>,
    slot: Option<OwnedSemaphorePermit>,
}

impl Reader {
    pub(super) fn new(connection: Arc<dyn Connection>, request: Request) -> Self {
        Self { connection, request, lineage: None, slot: None }
    }

    /// Sends the request until it has a reply.
    pub(super) async fn reply(&mut self) -> Result<Reply, QueryError> {
        match self.slot {
            None => self.open().await,
            Some(_) => self.wait().await,
        }
    }

    async fn next(&mut self) -> Result<Page, QueryError> {
        let Reply { lineage, body } = self.reply().await?;
        if let Some(cursor) = self.lineage.replace(lineage).filter(|known| *known != lineage) {
            return Err(QueryError::OtherLineage { cursor, current: lineage });
        }
        let entity = || self.connection.entity().clone();
        let (through, items) = match body {
            Body::Records(records, through) => {
                (through, records.into_iter().map(|it| Item::Record(it.into())).collect())
            }
            Body::State(state) => (state.revision, VecDeque::from([Item::State(state)])),
            Body::Missed(deleted_to) => {
                return Err(QueryError::MissedEvents { entity: entity(), deleted_to });
            }
            Body::Ahead(newest) => return Err(QueryError::SeqAhead { entity: entity(), newest }),
            Body::Live(_) => {
                return Err(AskError::malformed::<Read>("unexpected live output").into());
            }
        };
        (self.request.phase, self.request.from) = (Phase::Wait, Start::After(through));
        Ok(Page { lineage, items, through })
    }

    async fn open(&mut self) -> Result<Reply, QueryError> {
        // A watch that has started waits as long as its entity is unavailable.
        let is_new = self.request.phase == Phase::Open;
        let until = is_new.then(|| self.connection.admit().map(deadline)).transpose()?;
        let slot = self.connection.limits().watches.clone().try_acquire_owned();
        self.slot = Some(slot.map_err(|_| AskError::NodeBusy { open: MAX_WATCHES as u64 })?);
        self.connect(self.request.clone(), until).await
    }

    async fn wait(&self) -> Result<Reply, QueryError> {
        let read = Read { request: Json(self.request.clone()) };
        match self.connection.ask(read, (false, deadline(WAIT_TIMEOUT))).await {
            Ok(reply) => Ok(reply),
            // An error that lasts occurs again.
            Err(_) => {
                self.connect(Request { phase: Phase::Resume, ..self.request.clone() }, None).await
            }
        }
    }

    /// Runs [`connect`] in a task, so that a watch that is not polled does not hold up the others.
    async fn connect(&self, request: Request, until: Option<Instant>) -> Result<Reply, QueryError> {
        let task = tokio::spawn(connect(self.connection.clone(), request, until));
        let _aborts = AbortOnDrop::new(&task);
        task.await.map_err(|_| AskError::ShuttingDown)?
    }
}

/// Sends a request, and repeats it after transient failures until the deadline, if there is one.
async fn connect(
    connection: Arc<dyn Connection>,
    request: Request,
    until: Option<Instant>,
) -> Result<Reply, QueryError> {
    loop {
        let shard = connection.shard();
        let turns = connection.limits().connecting(shard);
        let turn = timeout_at(until.unwrap_or_else(|| deadline(Duration::MAX)), turns.acquire());
        let Ok(turn) = turn.await else {
            return Err(QueryError::of_read(shard, AskError::NotOwner { shard, leader: None }));
        };
        let tries = (true, until.unwrap_or_else(|| deadline(RESUME_TIMEOUT)));
        let error = match connection.ask(Read { request: Json(request.clone()) }, tries).await {
            Ok(reply) => return Ok(reply),
            Err(error @ AskError::RateLimited { .. }) => return Err(error.into()),
            Err(error) => error,
        };
        if let Some(closed) = connection.closed_error() {
            return Err(closed.into());
        }
        if !error.is_transient() || until.is_some_and(|until| deadline(2 * RETRY_DELAY) >= until) {
            return Err(QueryError::of_read(shard, error));
        }
        tracing::debug!(entity = %connection.entity(), %error, "cannot watch an entity; will retry");
        sleep(RETRY_DELAY).await;
        drop(turn);
    }
}
