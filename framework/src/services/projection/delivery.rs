//! Delivering records to a sink: finding the one that fails, parking it, and redelivering it.

use std::sync::Arc;

use duractor_journal::{
    EntityId, EventRecord, Position, ShardId,
    follow::{Filter, Page},
};
use futures_util::TryStreamExt;
use tokio::time::sleep;

use super::{
    parked::{Attempt, Digest, Entry, List, MAX_PARKED, Step, digest},
    plan::Item,
    session::{Session, ask_queue},
    sink::SinkError,
    spec::FailurePolicy,
};
use crate::{
    entity::{erased_effect::BoxError, error::AskError, system_state::deletion::is_deletion},
    runtime::node_context::NodeContext,
    services::query::{progress::write_after, reader::pages},
    support::task::Backoff,
};

/// The number of log entries without a selected record after which the position advances anyway. It
/// cannot advance immediately, because saving it adds such an entry.
const MAX_SKIPPED_ENTRIES: u64 = 1000;
/// The initial and the longest delay between two attempts of an event that may be parked. The
/// shard's other entities wait meanwhile.
const BACKOFF: Backoff = Backoff::from_millis(20, 1_000);
/// The longest error text that a dead-letter queue stores, in bytes.
const MAX_ERROR_BYTES: usize = 400;
/// Replaces the key in a stored error text, because an erasure could not remove it.
pub(super) const KEY_PLACEHOLDER: &str = "\u{fffc}";

impl Session<'_> {
    /// Delivers the selected records of a page.
    pub(super) async fn deliver(&mut self, page: Page) -> Result<(), BoxError> {
        let sink = &self.plan.sink;
        let items: Vec<_> = page.records.into_iter().filter_map(|it| sink.select(it)).collect();
        if let Some(first) = items.first() {
            // Under steady load, this gap is the only chance to redeliver.
            self.scanned = self.scanned.max(before(first.record.position));
            self.redeliver().await?;
        }
        let mut rest = &items[..];
        let mut size = items.len();
        let mut attempts = 0;
        while !rest.is_empty() {
            let (part, later) = rest.split_at(self.batch_len(rest, size));
            let through = part.last().map_or(self.at, |last| last.record.position);
            let wanted: Vec<_> = part.iter().filter(|item| !self.is_parked(item)).collect();
            let Some(&first) = wanted.first() else {
                (self.scanned, rest) = (through, later);
                continue;
            };
            let is_alone = wanted.iter().all(|it| it.record.position == first.record.position);
            self.release_erased(&wanted).await?;
            let error = match self.apply(wanted.clone(), through).await {
                Ok(()) => {
                    (rest, size, attempts) = (later, size.saturating_mul(2), 0);
                    continue;
                }
                Err(SinkError::Rejected(error)) if self.may_park() => error,
                Err(error) => return Err(error.into()),
            };
            self.check_in_step().await?;
            attempts = if is_alone { attempts + 1 } else { 0 };
            size = part.len().div_ceil(2);
            if !is_alone || self.should_retry(attempts).await {
                continue;
            }
            if first.erased.is_some() || self.queue.entries.len() >= MAX_PARKED {
                return Err(format!("cannot park a change, because it is an erasure or the dead-letter queue is full: {error}").into());
            }
            for item in wanted {
                self.park(&item.record, &error).await?;
            }
            attempts = 0;
        }
        self.scanned = self.scanned.max(page.through);
        if self.scanned.index() - self.at.index() >= MAX_SKIPPED_ENTRIES {
            self.apply(Vec::new(), self.scanned).await?;
        }
        self.report(|_| {});
        Ok(())
    }

    /// Returns how many of the items form the next batch: about `size`, without separating those
    /// that share a position.
    fn batch_len(&self, items: &[Item], size: usize) -> usize {
        let mut len = size.clamp(1, items.len());
        if self.plan.is_chunked {
            let is_removal = |item: &Item| item.erased.is_some() || is_deletion(&item.record);
            len = items[..len].iter().position(is_removal).map_or(len, |at| at.max(1));
        }
        let last = items[len - 1].record.position;
        match items.partition_point(|item| item.record.position < last) {
            start if start > 0 && items.get(len).is_some_and(|it| it.record.position == last) => {
                start
            }
            _ => items.partition_point(|item| item.record.position <= last),
        }
    }

    fn is_parked(&self, Item { record, erased }: &Item) -> bool {
        let entries = &self.queue.entries;
        let withholds = |entry: &Entry| match planted!(LaterEventsNotParked) {
            true => before(record.position) == entry.after,
            false => record.position > entry.after,
        };
        !entries.is_empty()
            && erased.is_none()
            && entries.get(&digest(&record.entity)).is_some_and(withholds)
    }

    /// Removes erased entities from the queue. Their events no longer exist.
    async fn release_erased(&mut self, items: &[&Item]) -> Result<(), BoxError> {
        for entity in items.iter().filter_map(|item| item.erased.as_ref()).map(digest) {
            if self.queue.entries.contains_key(&entity) {
                self.record(Step::Advance { entity, rest: None }).await?;
            }
        }
        Ok(())
    }

    async fn check_in_step(&self) -> Result<(), BoxError> {
        if self.is_in_step().await? {
            Ok(())
        } else {
            Err("the read model's position has changed".into())
        }
    }

    /// Returns whether an event that has failed this often gets another attempt, after waiting for
    /// it.
    async fn should_retry(&self, attempts: u32) -> bool {
        let FailurePolicy::Park { attempts: max } = self.plan.on_failure else { return false };
        if attempts < max {
            sleep(BACKOFF.after(attempts - 1)).await;
        }
        attempts < max
    }

    /// Withholds a record and the later ones of its entity.
    async fn park(&mut self, record: &EventRecord, error: &BoxError) -> Result<(), BoxError> {
        let EventRecord { entity, seq, position, .. } = record;
        let mut text = mask_key(&error.to_string(), entity.local_key(), KEY_PLACEHOLDER);
        text.truncate(text.floor_char_boundary(MAX_ERROR_BYTES));
        let after = before(*position);
        let replay_through = self.handled.lock().await.of(entity);
        let since = self.shared.env.clock.now();
        let entry = Entry { after, replay_through, error: text, since, is_due: false };
        self.record(Step::Park { entity: digest(entity), entry }).await?;
        let (projection, version) = (self.worker.name(), self.worker.version());
        tracing::error!(
            projection,
            version,
            %entity,
            %seq,
            %error,
            "a projection parked an event; the entity's later events wait until it is retried or \
             discarded"
        );
        Ok(())
    }

    /// Reads which entities an operator wants delivered again.
    pub(super) async fn read_due(&mut self) -> Result<(), BoxError> {
        if !self.queue.entries.is_empty() {
            let list = List { entity: None, only_due: true, max: MAX_PARKED as u64 };
            self.queue.entries.extend(ask_queue(self.shared, &self.queue_id()?, &list).await?);
        }
        Ok(())
    }

    /// Delivers some parked events of an entity that is due. This must advance the position, so it
    /// has to wait until the worker has read past it.
    pub(super) async fn redeliver(&mut self) -> Result<(), BoxError> {
        self.redeliver_batch().await?;
        // Changing the queue adds a log entry to read past, but after a split perhaps to another shard.
        let shard = self.worker.shard();
        if self.map.depth(shard) > 0 && self.queue.entries.values().any(|entry| entry.is_due) {
            write_after(self.shared, (shard, &self.map), self.at).await?;
        }
        Ok(())
    }

    async fn redeliver_batch(&mut self) -> Result<(), BoxError> {
        let due = self.queue.entries.iter().find(|(_, entry)| entry.is_due);
        let Some((&entity, entry)) = due.filter(|_| self.scanned > self.at) else { return Ok(()) };
        let shard = self.worker.shard();
        let filter = &self.plan.reader.filter;
        let range = (entry.after, self.scanned);
        let (records, read) =
            read_parked(self.shared, ((shard, &self.map), filter), entity, range).await?;
        let items: Vec<_> =
            records.into_iter().filter_map(|it| self.plan.sink.select(it)).collect();
        let mut len = items.len();
        loop {
            let rest = match items.get(len) {
                Some(next) => Some(before(next.record.position)),
                // A discarded event may be ahead of a worker that has restarted.
                None => Some(read).filter(|read| *read != self.scanned),
            };
            let Some(first) = items.first() else {
                // Without the entry, the discarded event would be delivered after a crash.
                self.apply(Vec::new(), self.scanned).await?;
                return self.record(Step::Advance { entity, rest }).await;
            };
            self.record(Step::Attempt(Attempt { entity, from: self.at, rest })).await?;
            let batch = items[..len].iter().collect();
            match self.apply(batch, self.scanned).await {
                Ok(()) => return self.record(Step::Advance { entity, rest }).await,
                Err(SinkError::Rejected(error)) => {
                    self.check_in_step().await?;
                    if len == 1 {
                        return self.park(&first.record, &error).await;
                    }
                    len /= 2;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn before(position: Position) -> Position {
    Position::from_u64(position.to_u64().saturating_sub(1))
}

/// Replaces the occurrences of a key that are not part of a longer word.
pub(crate) fn mask_key(text: &str, key: &str, placeholder: &str) -> String {
    let mut masked = String::new();
    let mut copied = 0;
    for (at, _) in text.match_indices(key) {
        let around = [text[..at].chars().next_back(), text[at + key.len()..].chars().next()];
        if !around.into_iter().flatten().any(char::is_alphanumeric) {
            masked.extend([&text[copied..at], placeholder]);
            copied = at + key.len();
        }
    }
    masked + &text[copied..]
}

/// Reads the first of a parked entity's records in a range. Returns them with the position up to
/// which they are complete.
pub(super) async fn read_parked(
    shared: &Arc<NodeContext>,
    (shard, filter): ((ShardId, &duractor_journal::ShardMap), &Filter),
    entity: Digest,
    (after, through): (Position, Position),
) -> Result<(Vec<EventRecord>, Position), AskError> {
    let mut filter = filter.clone();
    let mut known: Option<EntityId> = None;
    let mut stream = pages(shared, shard, filter.clone(), after);
    let mut read = after;
    let mut found = Vec::new();
    while read < through && found.len() < MAX_REDELIVERED && bytes(&found) < MAX_REDELIVERED_BYTES {
        let page = stream.try_next().await?.ok_or(AskError::ShuttingDown)?;
        read = page.through.min(through);
        let is_its =
            |of: &EntityId| known.as_ref().map_or_else(|| digest(of) == entity, |it| it == of);
        found.extend(
            page.records.into_iter().filter(|it| it.position <= read && is_its(&it.entity)),
        );
        if let (None, Some(first)) = (&known, found.first()) {
            // The index finds the rest without reading the other entities.
            known = Some(first.entity.clone());
            filter.entity.clone_from(&known);
            stream = pages(shared, shard, filter.clone(), read);
        }
    }
    Ok((found, read))
}

/// The number and the size of parked records after which a batch ends.
const MAX_REDELIVERED: usize = 1000;
const MAX_REDELIVERED_BYTES: usize = 1 << 20;

fn bytes(records: &[EventRecord]) -> usize {
    records.iter().map(|record| record.event.payload.len()).sum()
}
