//! Checking that a partition still is the one that a cursor was read from.

use futures_util::StreamExt;

use super::{
    client::{Bounds, BrokerError, Fetched, Record, in_time},
    progress::Cursor,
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

/// Returns a partition's bounds, and whether the cursor is unusable in it.
pub(super) async fn verify(
    source: &Source,
    partition: u32,
    cursor: Cursor,
) -> Result<(Bounds, Option<Mismatch>), BrokerError> {
    let bounds = in_time(source.broker.bounds(&source.topic, partition)).await?;
    let is_shorter = bounds.end < cursor.last.map_or(0, |it| it.0 + 1).max(cursor.next);
    let has_other_id = cursor.topic_id.zip(bounds.topic_id).is_some_and(|(old, new)| old != new);
    let mut is_replaced = is_shorter || has_other_id && cursor.last.is_some();
    // The record is better evidence than the id, which a migration of the topic changes.
    if !is_shorter && let Some(is_same) = compare(source, partition, cursor, bounds).await? {
        is_replaced = !is_same;
    }
    let removed = (bounds.first > cursor.next).then_some(Mismatch::Removed);
    Ok((bounds, is_replaced.then_some(Mismatch::Replaced).or(removed)))
}

/// Returns whether a partition has the cursor's last record, or `None` if it has none at that offset.
pub(super) async fn compare(
    source: &Source,
    partition: u32,
    cursor: Cursor,
    Bounds { first, end, .. }: Bounds,
) -> Result<Option<bool>, BrokerError> {
    let Some((offset, hash)) = cursor.last.filter(|it| (first..end).contains(&it.0)) else {
        return Ok(None);
    };
    let found = find(&mut source.broker.read(&source.topic, partition, offset), offset).await?;
    Ok(found.filter(|it| it.offset == offset).map(|it| it.hash() == hash))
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
