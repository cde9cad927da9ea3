//! Checking that a partition still is the one that a cursor was read from.

use futures_util::StreamExt;

use super::{
    client::{Bounds, BrokerError, Fetched, Record, in_time},
    progress::{Cursor, EXPIRED},
    source::Source,
};

/// The reason why a reader cannot continue from its cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mismatch {
    /// Retention has removed unread records.
    Removed,
    /// The offsets now belong to other records.
    Replaced,
}

/// Returns the cursor for a position that was chosen and not reached by reading. It names the last
/// record before that position, by which [`verify`] recognizes a partition that was restored.
pub(super) async fn place(
    Source { broker, topic, .. }: &Source,
    partition: u32,
    next: u64,
    Bounds { first, topic_id, .. }: Bounds,
) -> Result<Cursor, BrokerError> {
    let mut last = next.checked_sub(1).filter(|_| next == first).map(|it| (it, EXPIRED));
    // Transactions and filters leave gaps, so each round searches a longer, earlier range.
    let (mut end, mut width) = (next, 4);
    while last.is_none() && end > first {
        let start = end.saturating_sub(width).max(first);
        let (mut records, mut from) = (broker.read(topic, partition, start), start);
        while from < end {
            match find(&mut records, from).await {
                Ok(Some(it)) if it.offset < end => {
                    (last, from) = (Some((it.offset, it.hash())), it.offset + 1);
                }
                // A seek is the way past a damaged batch.
                Ok(_) | Err(BrokerError::Damaged { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        (end, width) = (start, width.saturating_mul(4));
    }
    Ok(Cursor { next, last, topic_id })
}

/// Returns a partition's bounds, and the offset to which its lag is measured.
pub(super) async fn measure(source: &Source, partition: u32) -> Result<(Bounds, u64), BrokerError> {
    let Source { broker, topic, .. } = source;
    let both = async {
        let bounds = broker.bounds(topic, partition).await?;
        Ok((bounds, broker.high_watermark(topic, partition).await?.unwrap_or(0).max(bounds.end)))
    };
    in_time(both).await
}

/// Returns why a cursor is unusable in a partition with these bounds, if it is.
pub(super) async fn verify(
    source: &Source,
    partition: u32,
    Cursor { next, last, topic_id }: Cursor,
    bounds: Bounds,
) -> Result<Option<Mismatch>, BrokerError> {
    if bounds.end < last.map_or(0, |it| it.0 + 1).max(next) {
        return Ok(Some(Mismatch::Replaced));
    }
    // The record is better evidence than the id, which a migration changes, and in JetStream even
    // a restart. Another id does not matter if no record precedes the cursor.
    let is_same = match last.filter(|it| it.0 >= bounds.first) {
        Some(last) => compare(source, partition, last).await?,
        None => None,
    };
    let has_other_id = topic_id.zip(bounds.topic_id).is_some_and(|(old, new)| old != new);
    let is_replaced = is_same.map_or(has_other_id && bounds.first < next, |is_same| !is_same);
    let removed = (bounds.first > next).then_some(Mismatch::Removed);
    Ok(is_replaced.then_some(Mismatch::Replaced).or(removed))
}

/// Returns whether a partition has the record with this offset and hash, or `None` if the record may
/// have been removed or damaged since it was read.
async fn compare(
    Source { broker, topic, .. }: &Source,
    partition: u32,
    (offset, hash): (u64, u64),
) -> Result<Option<bool>, BrokerError> {
    match find(&mut broker.read(topic, partition, offset), offset).await {
        Ok(Some(found)) if found.offset == offset => Ok(Some(found.hash() == hash)),
        Ok(_) => Ok(broker.is_append_only(topic).then_some(false)),
        Err(BrokerError::Damaged { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the first record at or after an offset, or `None` if the partition ends before that.
pub(super) async fn find(
    records: &mut (impl StreamExt<Item = Result<Fetched, BrokerError>> + Unpin),
    offset: u64,
) -> Result<Option<Record>, BrokerError> {
    loop {
        match in_time(async { records.next().await.unwrap_or_else(|| Err(closed())) }).await? {
            Fetched::Record(record) if record.offset >= offset => return Ok(Some(record)),
            Fetched::End(end) if end > offset => return Ok(None),
            _ => {}
        }
    }
}

pub(super) fn closed() -> BrokerError {
    BrokerError::Unavailable("the connection was closed".to_owned())
}

impl Mismatch {
    /// Returns the cause, and the command that resolves it.
    pub(super) fn describe(
        self,
        source: &Source,
        partition: u32,
        next: u64,
        bounds: Bounds,
    ) -> String {
        let (Source { name, topic, .. }, Bounds { first, end, .. }) = (source, bounds);
        let seek = format!("duractor sources seek {name} --partition {partition} --to");
        match self {
            Self::Removed => format!(
                "the broker has removed offsets {next} to {} of {topic:?} before they were read; to \
                 continue without them, run `{seek} earliest`",
                first - 1
            ),
            Self::Replaced => format!(
                "{topic:?} was recreated or has lost records: it no longer has those that were read \
                 before offset {next}, and now ends at {end}; if all its records are new, run \
                 `{seek} earliest`, and otherwise give the offset of the first new one"
            ),
        }
    }
}
