//! The implementation of [`Journal`].

use std::{sync::Arc, time::Duration};

use duractor_journal::{
    Ack, AppendBatch, AppendDone, Archive, AtomicAppendCallback, Backpressure, Changes, Deletions,
    EntityId, EventRecord, Head, Hold, Indexes, Journal, JournalError, JournalStats, Limits,
    Maintenance, OnDisk, Parts, PastEnd, Pending, Position, Purger, RecordChunks, ReplayRange,
    RequestSearch, ScrubStatus, Seq, ShardId, SingleNode, Term,
    check::{check_batch, check_together_in},
    encryption::KeyUsage,
    follow::{Filter, Pages},
    origin::Directory,
    shard_map::SharedShardMap,
    tier::Tier,
};
use futures_util::{
    FutureExt, StreamExt, TryFutureExt,
    future::{self, BoxFuture},
    stream,
};

use crate::{
    compact::compact,
    database::Failure,
    encryption, history, leases, read, requests,
    row::end_of,
    session::Session,
    write::{Change, Done, Writer},
};

/// The number of entities in a chunk of [`Journal::deletions`].
const CHUNK_ENTITIES: usize = 1024;

pub(crate) struct PostgresJournal {
    session: Arc<Session>,
    writer: Arc<Writer>,
}

/// Runs a read, unless the shard does not exist or the session has stopped.
fn reading<T, F>(
    session: &Arc<Session>,
    shard: ShardId,
    read: impl FnOnce(Arc<Session>) -> F,
) -> Pending<T>
where
    F: Future<Output = Result<T, Failure>> + Send + 'static,
{
    let checked = session.shard(shard);
    let read = read(session.clone());
    Box::pin(async move {
        checked?;
        read.await.map_err(|failure| failure.in_shard(shard))
    })
}

impl PostgresJournal {
    pub(crate) fn new(session: Arc<Session>) -> Self {
        Self { writer: Writer::start(session.clone()), session }
    }

    fn shard_of(&self, entity: &EntityId) -> ShardId {
        self.session.map.of(entity)
    }
}

fn list(
    session: &Arc<Session>,
    shard: ShardId,
    since: Option<Position>,
    page: (Option<EntityId>, usize),
) -> Pending<Vec<(EntityId, Seq)>> {
    let read = |it: Arc<Session>| async move { read::entities(&it, shard, since, page).await };
    reading(session, shard, read)
}

impl Drop for PostgresJournal {
    fn drop(&mut self) {
        self.writer.close();
        self.session.stop(JournalError::Closed);
    }
}

/// This is for tools that have the database to themselves. A node replaces it with its leases.
impl SingleNode for PostgresJournal {}

impl Journal for PostgresJournal {
    fn parts(&self) -> Parts<'_> {
        Parts {
            consensus: self,
            archive: Some(self),
            indexes: Some(self),
            purger: Some(self),
            maintenance: Some(self),
            storage_id: None,
        }
    }

    fn limits(&self) -> Limits {
        self.session.settings.limits
    }

    fn shard_map(&self) -> SharedShardMap {
        self.session.map.clone()
    }

    fn claim(&self, shard: ShardId) -> Pending<Term> {
        self.writer.write(shard, Change::Claim, None).map_ok(|outcome| outcome.epoch).boxed()
    }

    fn shortage(&self, _: ShardId) -> Option<Backpressure> {
        self.writer.check_capacity().err().map(|error| Backpressure { bytes: 0, error })
    }

    fn submit_batch(&self, batch: AppendBatch, _: Ack, _: Option<OnDisk>, done: AppendDone) {
        if let Err(error) = check_batch(&batch, &self.limits()).and(self.writer.check_capacity()) {
            return done(Err(error));
        }
        let shard = self.shard_of(&batch.entity);
        let done: Done = Box::new(|result| done(result.map(|it| it.appended[0])));
        self.writer.submit(shard, Change::Append(vec![batch]), None, done);
    }

    fn submit_all(&self, batches: Vec<AppendBatch>, done: AtomicAppendCallback) {
        let Some(first) = batches.first() else { return done(Ok(Vec::new())) };
        let checked = check_together_in(&batches, &self.limits(), &self.session.map.get());
        if let Err(error) = checked.and(self.writer.check_capacity()) {
            return done(Err(error));
        }
        let shard = self.shard_of(&first.entity);
        let done: Done = Box::new(|result| done(result.map(|it| it.appended)));
        self.writer.submit(shard, Change::Append(batches), None, done);
    }

    fn delete(&self, entity: &EntityId, to: Seq, epoch: Term, past_end: PastEnd) -> Pending<()> {
        let skips = past_end == PastEnd::Skip;
        let change = Change::Delete { entity: entity.clone(), to, epoch, skips };
        self.writer.write(self.shard_of(entity), change, None).map_ok(drop).boxed()
    }

    fn head_from(&self, entity: &EntityId, _: Seq) -> Pending<Head> {
        let id = entity.clone();
        reading(
            &self.session,
            self.shard_of(entity),
            |it| async move { read::head(&it, &id).await },
        )
    }

    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks {
        let session = self.session.clone();
        let shard = self.shard_of(entity);
        let id = entity.clone();
        let chunks = move |head: Head| {
            let first = head.deleted_to.max(Seq(range.from.0.saturating_sub(1)));
            let to = head.last_seq.min(range.to).min(first.plus(range.max));
            stream::try_unfold(first, move |after| {
                let id = id.clone();
                reading(&session, shard, |it| async move {
                    if after >= to {
                        return Ok(None);
                    }
                    let records = read::events(&it, &id, after, to).await?;
                    let after = after.plus(records.len() as u64);
                    Ok(Some((records, after)))
                })
            })
        };
        self.head_from(entity, Seq::ZERO).map_ok(chunks).try_flatten_stream().boxed()
    }

    fn entities(
        &self,
        shard: ShardId,
        after: Option<&EntityId>,
        max: usize,
    ) -> Pending<Vec<EntityId>> {
        let listed = list(&self.session, shard, None, (after.cloned(), max));
        listed.map_ok(|listed| listed.into_iter().map(|(entity, _)| entity).collect()).boxed()
    }

    fn deletions(&self, shard: ShardId) -> Deletions {
        let session = self.session.clone();
        let next = move |after| {
            list(&session, shard, Some(Position::ZERO), (after, CHUNK_ENTITIES))
                .map_ok(|listed| listed.last().cloned().map(|(last, _)| (listed, Some(last))))
        };
        stream::try_unfold(None, next).boxed()
    }

    fn follow(&self, shard: ShardId, filter: Filter, after: Position) -> Pages {
        if let Err(error) = self.session.shard(shard) {
            return stream::iter([Err(error)]).boxed();
        }
        let next = move |(session, filter, after): (Arc<Session>, Filter, Position)| async move {
            let end = match session.end_after(shard, after).await {
                Err(JournalError::Closed) => return Ok(None),
                end => end?,
            };
            let page = read::page(&session, shard, &filter, (after, end)).await;
            let page = page.map_err(|failure| failure.in_shard(shard))?;
            let after = page.through;
            Ok(Some((page, (session, filter, after))))
        };
        stream::try_unfold((self.session.clone(), filter, after), next).boxed()
    }

    fn end(&self, shard: ShardId) -> Pending<Position> {
        let session = self.session.clone();
        Box::pin(async move {
            let before = session.shard(shard)?.index;
            let index =
                read::end(&session, shard).await.map_err(|failure| failure.in_shard(shard))?;
            session.check_index(shard, before, index).map(|()| end_of(index))
        })
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.writer.close();
        let (session, writer) = (self.session.clone(), self.writer.clone());
        Box::pin(async move {
            writer.done().await;
            let is_registered = session.view().valid.is_some();
            session.stop(JournalError::Closed);
            history::report_loss(&session).await;
            if is_registered {
                leases::release(&session).await;
            }
            session.database.close_idle();
        })
    }
}

impl Archive for PostgresJournal {
    fn hold(&self, shard: ShardId) -> Result<Hold, JournalError> {
        self.writer.hold(shard)
    }

    fn changes(
        &self,
        shard: ShardId,
        after: Position,
        through: Position,
        max_bytes: usize,
    ) -> Pending<Changes> {
        reading(&self.session, shard, |it| async move {
            read::changes(&it, shard, (after, through), max_bytes).await
        })
    }

    fn deleted_since(
        &self,
        shard: ShardId,
        since: Position,
        after: Option<&EntityId>,
        max: usize,
    ) -> Pending<Vec<(EntityId, Seq)>> {
        list(&self.session, shard, Some(since), (after.cloned(), max))
    }
}

impl Indexes for PostgresJournal {
    fn find_requests(&self, search: RequestSearch) -> Pending<Vec<EventRecord>> {
        let shard = self.shard_of(&search.entity);
        reading(&self.session, shard, |it| async move { requests::find(&it, &search).await })
    }
}

impl Maintenance for PostgresJournal {
    fn stopped(&self) -> BoxFuture<'static, JournalError> {
        let session = self.session.clone();
        Box::pin(async move { session.stopped().await })
    }

    fn stats(&self) -> Option<JournalStats> {
        let mut stats = JournalStats::default();
        stats.commits = self.writer.commits.read();
        Some(stats)
    }

    fn key_usage(&self) -> Vec<KeyUsage> {
        encryption::usage(&self.session)
    }

    fn rest_after(&self, _: Duration) -> Duration {
        Duration::ZERO
    }

    fn scrub_status(&self) -> Option<ScrubStatus> {
        None
    }

    fn start_scrub(&self) -> bool {
        false
    }

    fn tier(&self) -> Option<&dyn Tier> {
        None
    }

    fn directory(&self) -> Option<Arc<dyn Directory>> {
        None
    }
}

impl Purger for PostgresJournal {
    fn registered(&self, shard: ShardId) -> Pending<Seq> {
        future::ready(self.session.shard(shard).map(|known| known.registered)).boxed()
    }

    fn purge(&self, deleted: Vec<(EntityId, Seq)>) -> Pending<u64> {
        // The result counts rewritten files, and this journal has none.
        let purge = |it: Arc<Session>| async move { compact(&it, &deleted).await.map(|()| 0) };
        reading(&self.session, ShardId(0), purge)
    }
}
