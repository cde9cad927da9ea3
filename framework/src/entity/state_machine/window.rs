//! The deduplication window: recent request ids and their replies.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{RequestId, Seq, Timestamp};
use serde::{Deserialize, Serialize};

use crate::entity::settings::EntitySettings;

/// A request that took effect, and its reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CompletedRequest {
    pub(crate) id: RequestId,
    /// The sequence number of the last event in the request's batch.
    pub(crate) seq: Seq,
    /// When the request took effect.
    pub(crate) at: Timestamp,
    pub(crate) reply: Bytes,
}

/// An entity's most recent requests, bounded by count and age. Allocates nothing until the first
/// request.
#[derive(Debug, Default)]
pub(crate) struct DedupWindow {
    inner: Option<Box<Inner>>,
}

/// `queue` holds the requests from oldest to newest, and the map holds their positions. Positions
/// count from the first request ever inserted; `dropped` requests have since left the queue.
#[derive(Debug, Default)]
struct Inner {
    queue: VecDeque<CompletedRequest>,
    positions: HashMap<RequestId, u64>,
    dropped: u64,
}

impl DedupWindow {
    /// Returns the record of this request, if it is still in the window at `now`.
    pub(crate) fn find(
        &self,
        id: &RequestId,
        now: Timestamp,
        settings: &EntitySettings,
    ) -> Option<&CompletedRequest> {
        let inner = self.inner.as_ref()?;
        let position = inner.positions.get(id)?.checked_sub(inner.dropped)?;
        let replied = inner.queue.get(usize::try_from(position).ok()?)?;
        (replied.at >= oldest(now, settings.dedup_age)).then_some(replied)
    }

    /// Adds a request, and evicts those that exceed the count limit or are too old as of its time.
    pub(crate) fn insert(&mut self, replied: CompletedRequest, settings: &EntitySettings) {
        if settings.dedup_count == 0 {
            return;
        }
        let inner = self.inner.get_or_insert_default();
        let oldest = oldest(replied.at, settings.dedup_age);
        while let Some(first) = inner.queue.front()
            && (inner.queue.len() >= settings.dedup_count || first.at < oldest)
        {
            inner.drop_first();
        }
        let position = inner.dropped + inner.queue.len() as u64;
        inner.positions.insert(replied.id.clone(), position);
        inner.queue.push_back(replied);
    }

    /// Forgets a request that turned out to have no effect, so that a retry is treated as new. Its
    /// queue entry remains until it is evicted.
    pub(crate) fn forget(&mut self, id: &RequestId) {
        if let Some(inner) = &mut self.inner {
            inner.positions.remove(id);
        }
    }

    /// Iterates from oldest to newest.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &CompletedRequest> {
        self.inner.iter().flat_map(|inner| &inner.queue)
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.iter().count()
    }
}

impl Inner {
    fn drop_first(&mut self) {
        let Some(first) = self.queue.pop_front() else { return };
        // An id that was reused after it expired maps to its newer position.
        if self.positions.get(&first.id) == Some(&self.dropped) {
            self.positions.remove(&first.id);
        }
        self.dropped += 1;
    }
}

fn oldest(now: Timestamp, age: Duration) -> Timestamp {
    Timestamp(now.0.saturating_sub(age.as_millis() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u64) -> RequestId {
        RequestId::new(&format!("r{n}")).unwrap()
    }

    fn replied(n: u64, at: u64) -> CompletedRequest {
        CompletedRequest {
            id: id(n),
            seq: Seq(n),
            at: Timestamp(at),
            reply: Bytes::from(vec![n as u8]),
        }
    }

    #[test]
    fn window_is_bounded_by_count() {
        let settings = EntitySettings::default().dedup_count(3);
        let mut window = DedupWindow::default();
        for n in 1..=5 {
            window.insert(replied(n, 0), &settings);
        }
        let known = |n| window.find(&id(n), Timestamp(0), &settings).map(|a| a.seq.0);
        assert_eq!([known(1), known(2), known(3), known(5)], [None, None, Some(3), Some(5)]);
        assert_eq!(window.inner.as_ref().unwrap().positions.len(), 3);
    }

    #[test]
    fn window_is_bounded_by_age() {
        let settings = EntitySettings::default().dedup_age(Duration::from_millis(10));
        let mut window = DedupWindow::default();
        window.insert(replied(1, 100), &settings);
        window.insert(replied(2, 105), &settings);
        let known = |n, now| window.find(&id(n), Timestamp(now), &settings).is_some();
        assert_eq!([known(1, 110), known(1, 111), known(2, 111)], [true, false, true]);
        window.insert(replied(3, 112), &settings);
        assert_eq!(window.len(), 2);
    }

    #[test]
    fn expired_id_can_be_reused() {
        let settings = EntitySettings::default().dedup_count(2);
        let mut window = DedupWindow::default();
        window.insert(replied(1, 0), &settings);
        window.insert(CompletedRequest { seq: Seq(9), ..replied(1, 5) }, &settings);
        window.insert(replied(2, 6), &settings);
        let found = window.find(&id(1), Timestamp(6), &settings).unwrap();
        assert_eq!(found.seq, Seq(9), "the newer entry survives the eviction of the older one");
    }

    #[test]
    fn forgotten_id_can_be_reused() {
        let settings = EntitySettings::default().dedup_count(2);
        let mut window = DedupWindow::default();
        window.insert(replied(1, 0), &settings);
        window.forget(&id(1));
        assert!(window.find(&id(1), Timestamp(0), &settings).is_none());
        window.insert(CompletedRequest { seq: Seq(9), ..replied(1, 1) }, &settings);
        window.insert(replied(2, 2), &settings);
        let found = window.find(&id(1), Timestamp(2), &settings).unwrap();
        assert_eq!(found.seq, Seq(9));
    }

    #[test]
    fn disabled_window_stores_nothing() {
        let settings = EntitySettings::default().dedup_count(0);
        let mut window = DedupWindow::default();
        window.insert(replied(1, 0), &settings);
        assert!(window.inner.is_none());
    }
}
