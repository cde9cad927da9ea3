//! The reader of one partition. It fetches records into a window, sends them to their entities, and
//! stores a checkpoint below which every record is complete.
//!
//! Its successor starts at the checkpoint, so a deposed reader can only send duplicates.

use std::{
    collections::BTreeSet, convert::Infallible, sync::atomic::Ordering::Relaxed, time::Duration,
};

use duractor_journal::EntityId;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, mpsc},
    time::{Instant, sleep, timeout},
};

use super::{
    client::{Bounds, BrokerError, Fetched, in_time},
    dead_letters,
    metrics::Counters,
    position::{Mismatch, closed, measure, verify},
    progress::{Attached, Checkpoint, Cursor, EXPIRED, Order, Partition, View},
    receiver::{Numbered, Sender, brief},
    window::{Wait, Window},
};
use crate::{
    entity::system_state::inbox::PartitionId,
    support::task::{Backoff, until},
};

/// The interval of checkpoints, at which a reader also learns of an operator's orders.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// How long a reader that stops waits for the records that it has read.
const DRAIN_TIME: Duration = Duration::from_secs(2);
/// The delays between attempts to reach the broker.
pub(super) const RECONNECT: Backoff = Backoff::from_millis(100, 2_000);
/// How long a mismatch must last, because a broker's new leader can briefly report old bounds.
const MISMATCH_TIME: Duration = Duration::from_secs(3);
/// How long a connection may send none of the records that wait, before it is replaced.
const SILENT_TIME: Duration = Duration::from_secs(30);
/// How long an entity fails before its error is shown.
const STUCK_TIME: Duration = Duration::from_secs(2);
/// The most records that are mapped at a time, and that are sent to one entity together.
const CHUNK: usize = 128;

/// The state of one run of a reader, which ends if an operator pauses or moves the partition.
pub(super) struct Reader<'a> {
    pub(super) node: &'a Attached,
    pub(super) partition: u32,
    pub(super) stored: Partition,
    pub(super) from: PartitionId,
    /// Limits the records in flight. A worker's partitions share it.
    pub(super) permits: &'a Semaphore,
    pub(super) counters: &'a Counters,
    /// The offsets that already have a dead letter.
    pub(super) rejected: BTreeSet<u64>,
    pub(super) window: Mutex<Window>,
    pub(super) completed: Notify,
}

impl Reader<'_> {
    /// Reads until `ending` or an operator's order, and shows each checkpoint to `observe`.
    pub(super) async fn run(
        &self,
        ending: impl Future<Output = ()>,
        observe: &(dyn Fn(&View) + Sync),
    ) {
        self.window.lock().read = Checkpoint { error: None, ..self.stored.checkpoint.clone() };
        let (added, mut entities) = mpsc::unbounded_channel();
        let entities = stream::poll_fn(|context| entities.poll_recv(context));
        let sending = entities.for_each_concurrent(None, |to| self.send(to));
        let (retries, due) = mpsc::channel(1);
        let reading = async {
            tokio::select! {
                biased;
                () = ending => {}
                () = self.store_checkpoints(retries, observe) => {}
                () = self.fetch(&added) => {}
                () = dead_letters::retry(self.node, self.partition, &self.stored, due) => {}
            }
            let drained = until(&self.completed, || self.window.lock().is_empty().then_some(()));
            let _ = timeout(DRAIN_TIME, drained).await;
        };
        tokio::select! {
            biased;
            () = sending => {}
            () = reading => {}
        }
        self.store_checkpoint().await.inspect(observe);
    }

    async fn store_checkpoint(&self) -> Option<View> {
        let (partition, revision) = (self.partition, self.stored.revision);
        let reach =
            Order::Reach { partition, revision, checkpoint: self.window.lock().checkpoint() };
        self.node.order(Some(reach), Some(partition)).await.ok()
    }

    /// Returns once the partition is paused, stopped or moved.
    async fn store_checkpoints(
        &self,
        retries: mpsc::Sender<Vec<(u64, u64, u64)>>,
        observe: &(dyn Fn(&View) + Sync),
    ) {
        loop {
            if let Some(view) = self.store_checkpoint().await.inspect(observe) {
                let is_current = |(it, _): &(Partition, u64)| {
                    (it.sender, it.revision) == (self.stored.sender, self.stored.revision)
                        && !it.checkpoint.is_stopped
                };
                if view.is_paused || !view.partitions.get(&self.partition).is_some_and(is_current) {
                    return;
                }
                let _ = retries.try_send(view.retries);
            }
            sleep(INTERVAL).await;
        }
    }

    /// Reads the partition through all outages. Returns if it no longer fits the cursor.
    async fn fetch(&self, added: &mpsc::UnboundedSender<EntityId>) {
        let (source, mut backoff, mut mismatched) = (&self.node.source, RECONNECT, None);
        loop {
            let (cursor, began) = (self.window.lock().read.cursor, Instant::now());
            let error = match self.verify(cursor).await {
                Ok((bounds, None)) => {
                    mismatched = None;
                    self.update(|read| read.cursor.topic_id = bounds.topic_id);
                    let Err(error) = tokio::select! {
                        biased;
                        changed = self.watch_bounds() => changed,
                        failed = self.pump(added) => failed,
                    };
                    error
                }
                Ok((bounds, Some(mismatch))) => {
                    if mismatched.get_or_insert(began).elapsed() >= MISMATCH_TIME {
                        let error = mismatch.describe(source, self.partition, cursor.next, bounds);
                        tracing::error!(
                            source = source.name,
                            self.partition,
                            error,
                            "a source has stopped"
                        );
                        return self
                            .update(|read| (read.error, read.is_stopped) = (Some(error), true));
                    }
                    None
                }
                Err(error) => Some(error),
            };
            if let Some(error) = error.map(|it| brief(it.to_string())) {
                if self.window.lock().read.error.as_ref() != Some(&error) {
                    tracing::warn!(
                        source = source.name,
                        self.partition,
                        error,
                        "reading from a broker failed; retrying"
                    );
                }
                self.update(|read| read.error = Some(error));
            }
            if self.window.lock().read.cursor.next > cursor.next {
                backoff = RECONNECT;
            }
            sleep(backoff.advance()).await;
        }
    }

    fn update(&self, change: impl FnOnce(&mut Checkpoint)) {
        change(&mut self.window.lock().read);
    }

    /// Returns the partition's bounds, and updates the lag.
    async fn measure(&self) -> Result<Bounds, BrokerError> {
        let (bounds, end) = measure(&self.node.source, self.partition).await?;
        let mut window = self.window.lock();
        (window.read.end, window.readable_end) = (end, bounds.end);
        Ok(bounds)
    }

    async fn verify(&self, cursor: Cursor) -> Result<(Bounds, Option<Mismatch>), BrokerError> {
        let bounds = self.measure().await?;
        Ok((bounds, verify(&self.node.source, self.partition, cursor, bounds).await?))
    }

    /// Keeps the lag up to date. Fails with `None` if the cursor must be verified again.
    async fn watch_bounds(&self) -> Result<Infallible, Option<BrokerError>> {
        let mut heard = Instant::now();
        loop {
            let next = self.window.lock().read.cursor.next;
            sleep(INTERVAL).await;
            self.check(self.measure().await?, next)?;
            let window = self.window.lock();
            if window.read.cursor.next > next || window.wait() != Some(Wait::Broker) {
                heard = Instant::now();
            } else if heard.elapsed() >= SILENT_TIME {
                return Err(None);
            }
        }
    }

    /// Returns the first offset, if the bounds fit a position that precedes their request.
    fn check(&self, bounds: Bounds, next: u64) -> Result<u64, Option<BrokerError>> {
        let topic_id = self.window.lock().read.cursor.topic_id;
        (bounds.end >= next && bounds.topic_id == topic_id).then_some(bounds.first).ok_or(None)
    }

    /// Moves records into the window, and fails like [`watch_bounds`](Self::watch_bounds).
    async fn pump(
        &self,
        added: &mpsc::UnboundedSender<EntityId>,
    ) -> Result<Infallible, Option<BrokerError>> {
        let (source, mut cursor) = (&self.node.source, self.window.lock().read.cursor);
        cursor.next += u64::from(planted!(ReconnectSkipsRecord) && cursor.last.is_some());
        let mut chunks =
            source.broker.read(&source.topic, self.partition, cursor.next).ready_chunks(CHUNK);
        loop {
            // The broker's last error is not why the reader waits here.
            if !self.window.lock().has_room() || self.node.shared.capacity.memory.is_full() {
                self.update(|read| read.error = None);
            }
            until(&self.completed, || self.window.lock().has_room().then_some(())).await;
            // No limit applies to a record once it is sent.
            while self.node.shared.capacity.memory.is_full() {
                self.window.lock().lacks_memory = true;
                sleep(INTERVAL).await;
            }
            self.window.lock().lacks_memory = false;
            let (mut records, mut letters, mut gap, mut failure) =
                (Vec::new(), Vec::new(), None, None);
            for fetched in chunks.next().await.ok_or_else(closed)? {
                let (offset, record) = match fetched {
                    Ok(Fetched::Record(record)) => (record.offset, Some(record)),
                    Ok(Fetched::End(end)) => (end, None),
                    Err(error) => {
                        failure = Some(error);
                        break;
                    }
                };
                let hash = record.as_ref().map(|it| it.hash());
                if cursor.last.zip(hash).is_some_and(|(last, it)| last.0 == offset && last.1 != it)
                {
                    return Err(None);
                }
                if offset < cursor.next {
                    continue;
                }
                gap = gap.or((offset > cursor.next).then_some(cursor.next));
                cursor.next = offset + u64::from(record.is_some());
                let Some((record, hash)) = record.zip(hash) else { continue };
                cursor.last = cursor.last.max(Some((offset, hash)));
                match source.route(&record) {
                    _ if self.rejected.contains(&offset) => {}
                    Ok(Some(route)) => records.push(Numbered { number: offset + 1, hash, route }),
                    Ok(None) => drop(self.counters.skipped.fetch_add(1, Relaxed)),
                    Err(reason) => letters.push((offset, hash, reason)),
                }
            }
            // Transactions and compaction leave gaps too, but retention also moves the first offset.
            if let Some(missing) = gap {
                let bounds = in_time(source.broker.bounds(&source.topic, self.partition)).await?;
                if self.check(bounds, missing)? > missing {
                    return Err(None);
                }
            }
            // Without a stored hash, a successor could not tell that the topic was replaced.
            let known = self.window.lock().read.cursor.last;
            if cursor.last != known && known.is_none_or(|(_, hash)| hash == EXPIRED) {
                self.update(|read| read.cursor.last = cursor.last);
                while self.store_checkpoint().await.is_none() {
                    sleep(INTERVAL).await;
                }
            }
            self.reject(letters).await;
            let mut window = self.window.lock();
            // An error lasts until reading works, although the bounds may be available.
            window.read.error.take_if(|_| failure.is_none());
            window.read.cursor = cursor;
            records
                .into_iter()
                .filter_map(|it| window.push(it))
                .for_each(|to| drop(added.send(to)));
            failure.map_or(Ok(()), Err)?;
        }
    }

    async fn reject(&self, letters: Vec<(u64, u64, String)>) {
        let (count, show) = (letters.len() as u64, |error| self.update(|read| read.error = error));
        dead_letters::add(self.node, (self.partition, self.stored.revision), letters, show).await;
        self.counters.rejected.fetch_add(count, Relaxed);
    }

    /// Sends an entity's records until its queue is empty.
    async fn send(&self, to: EntityId) {
        let mut sender = Sender::new(&self.node.shared, &self.from);
        let (mut at_once, mut progressed) = (CHUNK / 4, Instant::now());
        loop {
            let records = self.window.lock().front(&to, at_once);
            let Some(first) = records.first() else { return };
            let permits = self.permits.acquire_many(records.len() as u32).await;
            let sent = sender.send(&records).await;
            drop(permits);
            let round = match sent {
                Ok(round) => round,
                Err((reason, delay)) => {
                    if progressed.elapsed() >= STUCK_TIME {
                        self.window.lock().set_stuck(first.number - 1, reason);
                    }
                    at_once = 1;
                    sleep(delay).await;
                    continue;
                }
            };
            self.counters.executed.fetch_add(round.executed as u64, Relaxed);
            let done = round.executed + usize::from(round.rejected.is_some());
            if let Some(reason) = round.rejected {
                let Numbered { number, hash, .. } = *records[round.executed];
                self.reject(vec![(number - 1, hash, reason)]).await;
            }
            // An entity that stashes or defers a record refuses those that were sent behind it.
            (at_once, progressed) = ((2 * done).min(CHUNK), Instant::now());
            let has_more = self.window.lock().complete(&to, done);
            self.completed.notify_waiters();
            if !has_more {
                return;
            }
        }
    }
}
