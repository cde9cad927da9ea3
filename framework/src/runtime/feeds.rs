//! The feeds of the entities that are being watched on this node.
//!
//! A writer passes each committed batch to its entity's feed, if there is one. That costs one lookup
//! and one message, however many watchers there are. The feed's own task keeps the newest events
//! and wakes the watchers. A feed is independent of the entity's actor, which can be passivated.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use dashmap::DashMap;
use duractor_journal::{
    AppendBatch, Appended, EntityId, EventRecord, Imported, Journal, JournalError, NewEvent,
    Position, Seq, Term,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, timeout},
};

use crate::support::task::{spawn, until};

/// How long a feed keeps events, and outlives its last watcher. This covers the time between a
/// watcher's requests.
const LINGER: Duration = Duration::from_secs(2);
/// How often a feed without events checks whether it still has watchers.
const IDLE_CHECK: Duration = Duration::from_secs(60);
/// The maximum size of the events that a feed keeps.
const MAX_BYTES: usize = 64 << 10;

/// A committed batch, or `None` if only the journal knows what has changed.
type Commit = Option<(Box<AppendBatch>, Appended)>;

/// A node's feeds.
#[derive(Default)]
pub(crate) struct Feeds {
    by_entity: DashMap<EntityId, Arc<Feed>>,
    /// The number of feeds, which spares writers the lookup while there is none.
    count: AtomicUsize,
}

struct Feed {
    commits: mpsc::UnboundedSender<Commit>,
    /// Writers never take this lock.
    inner: Mutex<Inner>,
    changed: Notify,
    watchers: AtomicUsize,
    is_erased: AtomicBool,
}

#[derive(Default)]
struct Inner {
    /// Consecutive committed events.
    recent: VecDeque<EventRecord>,
    bytes: usize,
    /// The number of changes so far.
    version: u64,
    /// When a watcher last left.
    left: Option<Instant>,
}

/// A watcher's access to a feed.
pub(crate) struct Subscription(Arc<Feed>);

impl Feeds {
    pub(crate) fn count(&self) -> usize {
        self.count.load(SeqCst)
    }

    fn get(&self, entity: &EntityId) -> Option<Arc<Feed>> {
        if self.count() == 0 {
            return None;
        }
        self.by_entity.get(entity).map(|feed| feed.clone())
    }

    /// Copies a batch that is about to be submitted, if its entity is being watched.
    pub(crate) fn copy(&self, batch: &AppendBatch) -> Option<Box<AppendBatch>> {
        self.get(&batch.entity).map(|_| Box::new(batch.clone()))
    }

    /// Reports a write to an entity that has committed, or may have. Does not block.
    pub(crate) fn written(&self, entity: &EntityId, commit: Commit) {
        if let Some(feed) = self.get(entity) {
            // This fails only if the feed has just been removed.
            let _ = feed.commits.send(commit);
        }
    }

    /// Appends batches like the journal's `append_all`, and reports the writes.
    pub(crate) async fn append_all(
        &self,
        journal: &dyn Journal,
        batches: Vec<AppendBatch>,
    ) -> Result<Vec<Appended>, JournalError> {
        let copies: Vec<_> = batches.iter().map(|it| (it.entity.clone(), self.copy(it))).collect();
        let appended = journal.append_all(batches).await;
        let mut places = appended.iter().flatten().copied();
        for (entity, copy) in copies {
            self.written(&entity, copy.zip(places.next()));
        }
        appended
    }

    /// Imports records like the journal's `import`, and reports the writes.
    pub(crate) async fn import(
        &self,
        journal: &dyn Journal,
        records: Vec<EventRecord>,
        epoch: Term,
    ) -> Result<Imported, JournalError> {
        let mut entities: Vec<_> = records.iter().map(|record| record.entity.clone()).collect();
        entities.dedup();
        let imported = journal.import(records, epoch).await;
        entities.iter().for_each(|entity| self.written(entity, None));
        imported
    }

    /// Reports an entity's erasure. Its feed serves no events from then on.
    pub(crate) fn erased(&self, entity: &EntityId) {
        if self.get(entity).is_some_and(|feed| !feed.is_erased.swap(true, SeqCst)) {
            self.written(entity, None);
        }
    }

    /// Returns the entities that have a feed, in order.
    pub(crate) fn entities(&self) -> Vec<EntityId> {
        let mut entities: Vec<_> = self.by_entity.iter().map(|it| it.key().clone()).collect();
        entities.sort();
        entities
    }

    /// Subscribes to an entity. Every write that a later read of the journal does not see changes
    /// the subscription's [version](Subscription::version).
    pub(crate) fn subscribe(self: &Arc<Self>, entity: &EntityId) -> Subscription {
        let feed = self.by_entity.entry(entity.clone()).or_insert_with(|| {
            let (commits, receiver) = mpsc::unbounded_channel();
            let (inner, changed, watchers, is_erased) = Default::default();
            let feed = Arc::new(Feed { commits, inner, changed, watchers, is_erased });
            self.count.fetch_add(1, SeqCst);
            spawn(Box::pin(self.clone().run(entity.clone(), feed.clone(), receiver)));
            feed
        });
        feed.watchers.fetch_add(1, SeqCst);
        Subscription(feed.clone())
    }

    async fn run(
        self: Arc<Self>,
        entity: EntityId,
        feed: Arc<Feed>,
        mut commits: mpsc::UnboundedReceiver<Commit>,
    ) {
        let mut limit = LINGER;
        while !self.remove_if_unused(&entity, &feed) {
            let received = timeout(limit, commits.recv()).await;
            let mut inner = feed.inner.lock();
            if let Ok(Some(commit)) = received {
                inner.add(commit);
                drop(inner);
                feed.changed.notify_waiters();
                limit = LINGER;
            } else {
                inner.clear();
                limit = if feed.has_watchers() { IDLE_CHECK } else { LINGER };
            }
        }
        self.count.fetch_sub(1, SeqCst);
    }

    fn remove_if_unused(&self, entity: &EntityId, feed: &Feed) -> bool {
        let is_unused = !feed.has_watchers()
            && feed.inner.lock().left.is_some_and(|left| left.elapsed() >= LINGER);
        // A watcher subscribes under the map's lock.
        is_unused && self.by_entity.remove_if(entity, |_, feed| !feed.has_watchers()).is_some()
    }
}

impl Feed {
    fn has_watchers(&self) -> bool {
        self.watchers.load(SeqCst) > 0
    }
}

impl Inner {
    fn clear(&mut self) {
        self.recent = VecDeque::new();
        self.bytes = 0;
    }

    fn add(&mut self, commit: Commit) {
        self.version += 1;
        let Some((batch, appended)) = commit else { return };
        let AppendBatch { entity, epoch, expected_seq, timestamp, events, .. } = *batch;
        if self.recent.back().is_some_and(|last| last.seq != expected_seq) {
            self.clear();
        }
        let first = appended.last_seq.0 + 1 - events.len() as u64;
        for (seq, event) in (first..).map(Seq).zip(events) {
            let later = appended.last_seq.0 - seq.0;
            let position = Position::from_u64(appended.position.to_u64().saturating_sub(later));
            let entity = entity.clone();
            self.bytes += size(&event);
            let record =
                EventRecord { entity, seq, position, epoch, timestamp, request: None, event };
            self.recent.push_back(record);
        }
        while let Some(oldest) = self.recent.front()
            && (self.bytes > MAX_BYTES || timestamp.since(oldest.timestamp) > LINGER)
        {
            self.bytes -= size(&oldest.event);
            self.recent.pop_front();
        }
    }
}

/// Returns the approximate size of a record in memory.
fn size(NewEvent { tags, metadata, payload, .. }: &NewEvent) -> usize {
    let texts = tags.iter().chain(metadata.keys()).chain(metadata.values());
    size_of::<EventRecord>() + payload.len() + texts.map(String::len).sum::<usize>()
}

impl Subscription {
    /// Returns a number that increases with every write.
    pub(crate) fn version(&self) -> u64 {
        self.0.inner.lock().version
    }

    /// Waits for a write after a version.
    pub(crate) async fn changed(&self, version: u64) {
        until(&self.0.changed, || (self.version() != version).then_some(())).await;
    }

    /// Returns whether the entity has been erased while its feed existed.
    pub(crate) fn is_erased(&self) -> bool {
        self.0.is_erased.load(SeqCst)
    }

    /// Waits until the entity [is erased](Self::is_erased).
    pub(crate) async fn erased(&self) {
        until(&self.0.changed, || self.is_erased().then_some(())).await;
    }

    /// Returns the events that directly follow `after`, if the feed has them from this epoch.
    pub(crate) fn after(&self, after: Seq, epoch: Term) -> Option<Vec<EventRecord>> {
        let inner = self.0.inner.lock();
        let next = inner.recent.binary_search_by_key(&after.next(), |record| record.seq).ok()?;
        let is_valid = inner.recent[next].epoch == epoch && !self.is_erased();
        is_valid.then(|| inner.recent.range(next..).cloned().collect())
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.0.inner.lock().left = Some(Instant::now());
        self.0.watchers.fetch_sub(1, SeqCst);
    }
}
