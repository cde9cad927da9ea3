//! Adding dead letters, and retrying those that an operator has marked.
//!
//! A letter has no copy of its record, so a retry reads that from the broker again. The entity has
//! executed later offsets by then, so retries have a sender and numbers of their own.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use tokio::{sync::mpsc, time::sleep};

use super::{
    client::{BrokerError, Fetched, Record, in_time},
    position::find,
    progress::{Attached, Letter, MAX_LETTERS, Order, Partition},
    receiver::{Numbered, Sender, brief},
};
use crate::{
    entity::{erased_effect::BoxError, system_state::inbox::PartitionId},
    support::task::Backoff,
};

/// The most records that a retry reads past, rather than opening the partition again.
const MAX_DISTANCE: u64 = 10_000;
const GONE: &str = "the broker no longer has this record";

/// Commits letters, each given by its offset, hash and reason. Calls `show` while the queue is full,
/// and with `None` afterwards. Never returns if the partition has been moved.
pub(super) async fn add(
    node: &Attached,
    (partition, revision): (u32, u64),
    rejected: Vec<(u64, u64, String)>,
    show: impl Fn(Option<String>),
) {
    let Some((offset, _, reason)) = rejected.first() else { return };
    let (source, count, since) = (&node.source.name, rejected.len(), node.shared.env.clock.now());
    let reason = brief(reason.clone());
    tracing::warn!(source, partition, offset, count, ?reason, "records have become dead letters");
    let letter =
        |(offset, hash, it)| (offset, Letter { hash, reason: brief(it), since, retry: None });
    let order =
        Order::Reject { partition, revision, letters: rejected.into_iter().map(letter).collect() };
    let (mut backoff, mut was_full) = (Backoff::from_millis(100, 1_000), false);
    loop {
        match node.order(Some(order.clone()), Some(partition)).await {
            Ok(view) if view.changed > 0 => break,
            Ok(_) => {
                was_full = true;
                show(Some(format!(
                    "the source has reached its limit of {MAX_LETTERS} dead letters; run `duractor \
                 sources retry {source}` or `duractor sources discard {source}`"
                )));
            }
            Err(_) => {}
        }
        sleep(backoff.advance()).await;
    }
    if was_full {
        show(None);
    }
}

/// Carries out each list of retries, which are given by number, offset and hash.
pub(super) async fn retry(
    node: &Attached,
    partition: u32,
    stored: &Partition,
    mut due: mpsc::Receiver<Vec<(u64, u64, u64)>>,
) {
    let mut last = 0;
    while let Some(mut retries) = due.recv().await {
        // The list may be older than the previous outcomes.
        retries.retain(|it| it.0 > last);
        let Some(&(number, ..)) = retries.last() else { continue };
        match retry_all(node, partition, stored.retry_sender, retries).await {
            Ok(()) => last = number,
            Err(error) => {
                let source = &node.source.name;
                tracing::warn!(source, partition, %error, "retrying dead letters failed; retrying");
            }
        }
    }
}

async fn retry_all(
    node: &Attached,
    partition: u32,
    sender: u64,
    retries: Vec<(u64, u64, u64)>,
) -> Result<(), BoxError> {
    let (source, from) = (&node.source, PartitionId::new(sender));
    let bounds = in_time(source.broker.bounds(&source.topic, partition)).await?;
    let (mut open, mut outcomes) = (None, Vec::new());
    for (number, offset, hash) in retries {
        let record = match (bounds.first..bounds.end).contains(&offset) {
            true => reread(node, (partition, offset), &mut open).await?,
            false => None,
        };
        let record = record.filter(|it| it.offset == offset && it.hash() == hash);
        let reason = match record.map_or(Err(GONE.to_owned()), |it| source.route(&it)) {
            Ok(None) => None,
            Err(reason) => Some(brief(reason)),
            Ok(Some(route)) => {
                let record = [Arc::new(Numbered { number, hash, route })];
                let mut sender = Sender::new(&node.shared, &from);
                loop {
                    match sender.send(&record).await {
                        Ok(round) => break round.rejected,
                        Err((_, delay)) => sleep(delay).await,
                    }
                }
            }
        };
        // The entity forgets an abandonment at its next retry, so that must be committed first.
        let has_failed = reason.is_some();
        outcomes.push((offset, number, reason));
        if has_failed {
            let outcomes = std::mem::take(&mut outcomes);
            node.order(Some(Order::Retried { partition, outcomes }), Some(partition)).await?;
        }
    }
    node.order(Some(Order::Retried { partition, outcomes }), Some(partition)).await?;
    Ok(())
}

type Open = (BoxStream<'static, Result<Fetched, BrokerError>>, u64);

/// Reads the first record from an offset. `open` is a stream with the lowest offset that it has left.
async fn reread(
    node: &Attached,
    (partition, offset): (u32, u64),
    open: &mut Option<Open>,
) -> Result<Option<Record>, BrokerError> {
    let near = open.take().filter(|it| (it.1..it.1 + MAX_DISTANCE).contains(&offset));
    let read = || node.source.broker.read(&node.source.topic, partition, offset);
    let mut records = near.map_or_else(read, |it| it.0);
    let record = find(&mut records, offset).await?;
    *open = record.as_ref().map(|it| (records, it.offset + 1));
    Ok(record)
}
