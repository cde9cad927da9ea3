//! Writing records with their original sequence numbers, timestamps and requests.

use std::collections::{BTreeMap, btree_map::Entry};

use futures_util::future::join_all;
use tokio::sync::mpsc;

use crate::{
    check::bytes_of,
    error::JournalError,
    id::{EntityId, Seq, Term, is_framework_kind},
    journal::Journal,
    record::{AppendBatch, EventRecord, Limits},
};

/// The maximum size of the batches that are submitted at a time, unless one is larger.
const WINDOW_BYTES: usize = 4 << 20;

/// The result of importing records into a [`Journal`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Imported {
    /// The number of events that were written.
    pub written: u64,
    /// The number of events whose sequence numbers were already taken.
    pub skipped: u64,
}

pub(crate) async fn import(
    journal: &dyn Journal,
    records: Vec<EventRecord>,
    epoch: Term,
) -> Result<Imported, JournalError> {
    let total = records.len() as u64;
    let mut batches = into_batches(records, epoch, journal.limits()).into_iter().peekable();
    let mut written = 0;
    while batches.peek().is_some() {
        let mut window = Vec::new();
        let mut bytes = 0;
        while let Some((batch, size)) = batches.next_if(|_| bytes < WINDOW_BYTES) {
            window.push(batch);
            bytes += size;
        }
        // Most batches follow their entity's last event, so heads are learned only from rejections.
        while !window.is_empty() {
            let rejected = submit(journal, window, &mut written).await?;
            window = align(journal, rejected, epoch).await?;
        }
    }
    Ok(Imported { written, skipped: total - written })
}

/// Combines adjacent records that can have been one batch. Returns the batches with their sizes.
///
/// The framework's own entities are left alone. Their deleted events are purged, and a purge
/// removes only whole batches.
fn into_batches(
    records: Vec<EventRecord>,
    epoch: Term,
    limits: Limits,
) -> Vec<(AppendBatch, usize)> {
    let mut batches: Vec<(AppendBatch, usize)> = Vec::with_capacity(records.len());
    for EventRecord { entity, seq, timestamp, request, event, .. } in records {
        let size = bytes_of(&entity, request.as_ref(), [&event]);
        match batches.last_mut() {
            Some((batch, bytes))
                if batch.entity == entity
                    && !is_framework_kind(entity.kind().as_bytes())
                    && last_seq(batch).next() == seq
                    && (batch.timestamp, &batch.request) == (timestamp, &None)
                    && batch.events.len() < limits.max_batch_events
                    && *bytes + size <= limits.max_batch_bytes =>
            {
                batch.events.push(event);
                batch.request = request;
                *bytes += size;
            }
            _ => {
                let expected_seq = Seq(seq.0.saturating_sub(1));
                let events = vec![event];
                let batch = AppendBatch { entity, epoch, expected_seq, timestamp, request, events };
                batches.push((batch, size));
            }
        }
    }
    batches
}

fn last_seq(batch: &AppendBatch) -> Seq {
    batch.expected_seq.plus(batch.events.len() as u64)
}

/// Appends the batches, and returns those that did not fit, in order, with their entity's head.
async fn submit(
    journal: &dyn Journal,
    batches: Vec<AppendBatch>,
    written: &mut u64,
) -> Result<Vec<(AppendBatch, Seq)>, JournalError> {
    let Some(first) = batches.first() else { return Ok(Vec::new()) };
    // A duplicate request is acknowledged with the position of the original.
    let before = journal.barrier(journal.shard_map().of(&first.entity)).await?;
    let (sender, mut results) = mpsc::unbounded_channel();
    for (n, batch) in batches.iter().enumerate() {
        let sender = sender.clone();
        journal.submit(batch.clone(), Box::new(move |result| drop(sender.send((n, result)))));
    }
    drop(sender);
    let mut actual = vec![None; batches.len()];
    let mut failed = None;
    for _ in 0..batches.len() {
        match results.recv().await.ok_or(JournalError::Closed)? {
            (_, Ok(appended)) if appended.position <= before => {}
            (n, Ok(_)) => *written += batches[n].events.len() as u64,
            (n, Err(JournalError::WrongExpectedSeq { actual: head, .. })) => actual[n] = Some(head),
            (_, Err(error)) => failed = failed.or(Some(error)),
        }
    }
    let rejected = batches.into_iter().zip(actual).filter_map(|(batch, head)| Some((batch, head?)));
    failed.map_or(Ok(rejected.collect()), Err)
}

/// Removes the events that exist from rejected batches, and skips the gap before each entity's
/// first remaining event. Returns the batches to submit again.
async fn align(
    journal: &dyn Journal,
    rejected: Vec<(AppendBatch, Seq)>,
    epoch: Term,
) -> Result<Vec<AppendBatch>, JournalError> {
    let mut heads: BTreeMap<EntityId, Seq> = BTreeMap::new();
    for (batch, head) in &rejected {
        let known = heads.entry(batch.entity.clone()).or_default();
        *known = (*known).max(*head);
    }
    let mut remaining = Vec::new();
    let mut skips = BTreeMap::new();
    for (mut batch, _) in rejected {
        let head = heads[&batch.entity];
        if last_seq(&batch) <= head {
            continue;
        }
        batch.events.drain(..head.0.saturating_sub(batch.expected_seq.0) as usize);
        batch.expected_seq = batch.expected_seq.max(head);
        if let Entry::Vacant(first) = skips.entry(batch.entity.clone()) {
            let has_gap = batch.expected_seq > head;
            first
                .insert(has_gap.then(|| journal.skip_to(&batch.entity, batch.expected_seq, epoch)));
        }
        remaining.push(batch);
    }
    join_all(skips.into_values().flatten()).await.into_iter().collect::<Result<(), _>>()?;
    Ok(remaining)
}
