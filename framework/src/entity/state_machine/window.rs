//! The deduplication window: recent request ids and their replies.
//!
//! The newest `dedup_count` requests are kept for `dedup_age`. Older ones are *surplus*, and are
//! kept until they reach `dedup_min_age`: with their replies while the window is small, and as
//! [`fingerprints`] beyond that. No request is evicted early. A window that has reached
//! `dedup_max_ids` reports that it is full, and the entity accepts no new request id.
//!
//! If the large replies of the newest requests alone take too much memory, the oldest of them are
//! replaced with empty ones, also in snapshots. A release that does not know this cannot decode
//! such a reply, so it too reports that the request was executed.

pub(crate) mod binding;
mod fingerprints;
mod queue;

use std::time::Duration;

use bytes::Bytes;
use duractor_journal::{RequestId, Seq, Timestamp};
use serde::{Deserialize, Serialize};

pub(crate) use self::queue::memory;
use self::{
    fingerprints::{Fingerprints, fingerprint, is_chunk},
    queue::{Entry, Queue},
};
use crate::entity::settings::EntitySettings;

/// The memory above which surplus requests are reduced to fingerprints, and the limit for all large
/// replies.
const REPLY_BYTES: usize = 4 << 20;
/// The memory that is freed at a time, so that fingerprints are added in groups.
const REDUCE_BYTES: usize = 64 << 10;
/// A window of up to this many requests never delays a snapshot.
const SMALL: usize = 1000;

/// A request that took effect, and its reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CompletedRequest {
    pub(crate) id: RequestId,
    /// The sequence number of the last event in the request's batch.
    pub(crate) seq: Seq,
    /// When the request took effect.
    pub(crate) at: Timestamp,
    /// Empty if the reply is no longer kept.
    pub(crate) reply: Bytes,
}

/// What the window knows of a request that took effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Remembered {
    Reply(Bytes),
    /// The reply is no longer kept.
    Executed,
}

/// An entity's most recent requests. Allocates nothing until the first request.
#[derive(Debug, Default)]
pub(crate) struct DedupWindow {
    inner: Option<Box<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    queue: Queue,
    /// Requests that are older than those in the queue.
    fingerprints: Fingerprints,
    /// False if no id is bound, which saves a lookup.
    may_have_bound_ids: bool,
}

impl DedupWindow {
    /// Returns the record of this request, if it is still in the window at `now`.
    pub(crate) fn find(
        &self,
        id: &RequestId,
        now: Timestamp,
        settings: &EntitySettings,
    ) -> Option<Remembered> {
        let inner = self.inner.as_ref()?;
        let find = |id: &RequestId| inner.find(id, oldest(now, settings.dedup_age));
        find(id).or_else(|| find(&inner.may_have_bound_ids.then(|| binding::prefix(id))?))
    }

    /// Returns whether a request that [`find`](Self::find) has found is bound to another digest.
    pub(crate) fn has_other_digest(&self, id: &RequestId, digest: &str) -> bool {
        let Some(inner) = &self.inner else { return false };
        let (prefix, bound) = (binding::prefix(id), binding::bind(id, digest));
        match inner.queue.get(&prefix) {
            // A newer request without a digest has replaced an expired one.
            Some(it) if inner.queue.get(id).is_some_and(|new| new.position > it.position) => false,
            Some(found) => found.id != bound.as_str().as_bytes(),
            None => inner.fingerprints.contains(&prefix) && !inner.fingerprints.contains(&bound),
        }
    }

    /// Adds a request, and evicts those that have expired as of its time.
    pub(crate) fn insert(&mut self, replied: CompletedRequest, settings: &EntitySettings) {
        if settings.dedup_count == 0 {
            return;
        }
        let inner = self.inner.get_or_insert_default();
        let now = replied.at;
        let oldest = oldest(replied.at, settings.dedup_age);
        while inner.queue.first().is_some_and(|first| first.at < oldest) {
            inner.queue.pop();
        }
        inner.push(&replied);
        inner.expire(now, settings);
        inner.reduce(settings);
        inner.queue.drop_replies(REPLY_BYTES);
    }

    /// Adds an entry of a snapshot, as [`encode`](Self::encode) wrote it.
    pub(crate) fn restore(&mut self, stored: CompletedRequest, settings: &EntitySettings) {
        if settings.dedup_count == 0 {
            return;
        }
        let inner = self.inner.get_or_insert_default();
        if is_chunk(&stored) {
            inner.may_have_bound_ids = true;
            inner.fingerprints.restore(stored)
        } else {
            inner.push(&stored)
        }
        inner.queue.drop_replies(REPLY_BYTES);
    }

    /// Evicts the surplus requests that have reached the minimum age.
    pub(crate) fn expire(&mut self, now: Timestamp, settings: &EntitySettings) {
        if let Some(inner) = &mut self.inner {
            inner.expire(now, settings);
        }
    }

    /// Returns whether no request may be added until some [expire](Self::expire).
    pub(crate) fn is_full(&self, settings: &EntitySettings) -> bool {
        // Only surplus requests expire soon, so there must be at least one.
        self.len() >= settings.dedup_max_ids && self.len() > settings.dedup_count
    }

    /// Returns the least number of events between periodic snapshots. Every snapshot contains the
    /// window, so the interval grows with the surplus, which keeps the cost per event constant.
    pub(crate) fn snapshot_interval(&self, settings: &EntitySettings) -> u64 {
        let Some(inner) = &self.inner else { return 0 };
        let surplus = inner.queue.len().saturating_sub(settings.dedup_count.max(SMALL));
        (surplus / 4 + inner.fingerprints.len() / 16) as u64
    }

    /// Forgets a request that turned out to have no effect, so that a retry is treated as new. Its
    /// queue entry remains until it is evicted.
    pub(crate) fn forget(&mut self, id: &RequestId) {
        if let Some(inner) = &mut self.inner {
            for id in [id, &binding::prefix(id)] {
                inner.queue.forget(id);
                inner.fingerprints.forget(id);
            }
        }
    }

    /// Appends the entries of a snapshot from oldest to newest, as a sequence of
    /// [`CompletedRequest`]s in postcard.
    pub(crate) fn encode(&self, out: Vec<u8>) -> postcard::Result<Vec<u8>> {
        let Some(inner) = &self.inner else { return postcard::to_extend(&0_usize, out) };
        let count = inner.fingerprints.chunks().count() + inner.queue.len();
        let out = postcard::to_extend(&count, out)?;
        let out = inner.fingerprints.chunks().try_fold(out, |out, it| postcard::to_extend(it, out));
        inner.queue.encode(out?)
    }

    /// Returns the number of requests.
    pub(crate) fn len(&self) -> usize {
        self.inner.as_ref().map_or(0, |inner| inner.queue.len() + inner.fingerprints.len())
    }
}

impl Inner {
    fn find(&self, id: &RequestId, oldest: Timestamp) -> Option<Remembered> {
        let Some(found) = self.queue.get(id) else {
            return self.fingerprints.contains(id).then_some(Remembered::Executed);
        };
        (found.at >= oldest).then(|| match self.queue.reply(&found) {
            reply if reply.is_empty() => Remembered::Executed,
            reply => Remembered::Reply(reply),
        })
    }

    fn push(&mut self, replied: &CompletedRequest) {
        self.may_have_bound_ids |= binding::is_bound(replied.id.as_str().as_bytes());
        self.queue.push(replied);
    }

    fn expire(&mut self, now: Timestamp, settings: &EntitySettings) {
        let age = millis(settings.dedup_min_age.min(settings.dedup_age));
        let is_expired = |at: Timestamp| at.0.saturating_add(age) <= now.0;
        self.fingerprints.expire(now, is_expired);
        let surplus = self.queue.len().saturating_sub(settings.dedup_count);
        if surplus == 0 {
            return;
        }
        if self.queue.first().is_some_and(|first| first.at > now) {
            // A clock was set back. The requests would otherwise stay until it has caught up.
            self.queue.set_back(surplus, now);
        }
        while self.queue.len() > settings.dedup_count
            && self.queue.first().is_some_and(|first| is_expired(first.at))
        {
            self.queue.pop();
        }
        self.queue.shrink();
    }

    /// Reduces the oldest surplus requests to fingerprints if the queue uses too much memory.
    fn reduce(&mut self, settings: &EntitySettings) {
        if self.queue.weight() <= REPLY_BYTES {
            return;
        }
        let mut hashes = Vec::new();
        let mut newest = Timestamp(0);
        while self.queue.len() > settings.dedup_count
            && self.queue.weight() > REPLY_BYTES - REDUCE_BYTES
        {
            if let Some(Entry { id, at, .. }) = self.queue.pop() {
                hashes.push(fingerprint(id));
                hashes.extend(binding::is_bound(id).then(|| fingerprint(binding::key(id))));
                newest = newest.max(at);
            }
        }
        if !hashes.is_empty() {
            self.fingerprints.add(&hashes, newest);
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn oldest(now: Timestamp, age: Duration) -> Timestamp {
    Timestamp(now.0.saturating_sub(millis(age)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u64) -> RequestId {
        RequestId::new(&format!("r{n}")).unwrap()
    }

    fn replied(n: u64, at: u64) -> CompletedRequest {
        CompletedRequest { id: id(n), seq: Seq(n), at: Timestamp(at), reply: vec![n as u8].into() }
    }

    fn stored(window: &DedupWindow) -> Vec<CompletedRequest> {
        postcard::from_bytes(&window.encode(Vec::new()).unwrap()).unwrap()
    }

    fn reply(n: u8) -> Option<Remembered> {
        Some(Remembered::Reply(Bytes::from(vec![n])))
    }

    /// Returns a request whose reply alone exceeds the memory for replies.
    fn large(n: u64, at: u64) -> CompletedRequest {
        CompletedRequest { reply: vec![0; REPLY_BYTES].into(), ..replied(n, at) }
    }

    #[test]
    fn request_is_evicted_only_if_both_surplus_and_old() {
        let settings = EntitySettings::default().dedup_count(3);
        let mut window = DedupWindow::default();
        (1..=5).for_each(|n| window.insert(replied(n, n), &settings));
        let mut known_at = |now| {
            window.expire(Timestamp(now), &settings);
            (1..=5).filter(|n| window.find(&id(*n), Timestamp(now), &settings).is_some()).count()
        };
        assert_eq!([60_000, 60_001, 60_002, 3_600_000].map(&mut known_at), [5, 4, 3, 3]);
        assert_eq!(window.find(&id(3), Timestamp(3_600_000), &settings), reply(3));
        assert_eq!(stored(&window), [3, 4, 5].map(|n| replied(n, n)));
    }

    #[test]
    fn without_minimum_age_only_the_count_applies() {
        let settings = EntitySettings::default().dedup_count(3).dedup_min_age(Duration::ZERO);
        let mut window = DedupWindow::default();
        (1..=5).for_each(|n| window.insert(replied(n, 0), &settings));
        assert_eq!(window.len(), 3);
    }

    #[test]
    fn many_requests_are_remembered_in_little_memory() {
        let (settings, total) = (EntitySettings::default(), 50_000);
        let mut window = DedupWindow::default();
        (1..=total).for_each(|n| window.insert(replied(n, n), &settings));
        let mut restored = DedupWindow::default();
        stored(&window).into_iter().for_each(|it| restored.restore(it, &settings));
        for window in [&mut window, &mut restored] {
            let find = |window: &DedupWindow, n| window.find(&id(n), Timestamp(total), &settings);
            assert!((1..=total).all(|n| find(window, n).is_some()));
            assert_eq!(find(window, 1), Some(Remembered::Executed));
            assert_eq!(find(window, 30_000), reply(30_000_u64 as u8));
            assert_eq!(find(window, total + 1), None);
            assert!(window.inner.as_ref().unwrap().queue.weight() <= REPLY_BYTES);
            assert!(window.snapshot_interval(&settings) > total / 16);

            window.expire(Timestamp(70_000), &settings);
            assert!(find(window, 1).is_none() && find(window, 10_001).is_some());
            window.expire(Timestamp(120_000), &settings);
            assert_eq!((window.len(), window.snapshot_interval(&settings)), (1000, 0));
            assert!(window.inner.as_ref().unwrap().queue.held < 40_000);
        }
    }

    #[test]
    fn full_window_recovers_after_the_clock_is_set_back() {
        let settings = EntitySettings::default().dedup_count(1).dedup_max_ids(3);
        for request in [replied, large] {
            let mut window = DedupWindow::default();
            (1..=3).for_each(|n| window.insert(request(n, 9_000_000), &settings));
            let mut is_full_at = |now| {
                window.expire(Timestamp(now), &settings);
                window.is_full(&settings)
            };
            assert_eq!([1_000, 60_999, 61_000].map(&mut is_full_at), [true, true, false]);
        }
    }

    #[test]
    fn window_without_surplus_is_never_full() {
        let settings = EntitySettings::default().dedup_count(2).dedup_max_ids(0);
        let mut window = DedupWindow::default();
        (1..=2).for_each(|n| window.insert(replied(n, 0), &settings));
        assert!(!window.is_full(&settings));
    }

    /// Snapshots contain these bytes, so they must never change.
    #[test]
    fn stored_fingerprints_are_stable() {
        let settings = EntitySettings::default().dedup_count(1);
        let mut window = DedupWindow::default();
        (1..=3).for_each(|n| window.insert(large(n, 100 * n), &settings));
        let chunk = postcard::to_allocvec(&stored(&window)[0]).unwrap();
        let (header, hashes) = chunk.split_at(chunk.len() - 16);
        assert_eq!(header, b"\x15duractor.fingerprints\x00\xc8\x01\x10");
        assert_eq!(
            hashes,
            [0xc082_ff22_3c11_6753_u64.to_le_bytes(), 0x1912_1663_e28b_12af_u64.to_le_bytes()]
                .concat()
        );
    }

    #[test]
    fn snapshot_has_the_large_replies_that_are_kept() {
        let sized = |n, bytes| CompletedRequest { reply: vec![7; bytes].into(), ..replied(n, n) };
        let (mut window, half) = (DedupWindow::default(), REPLY_BYTES / 2);
        for (n, bytes) in [(1, half), (2, 128), (3, 129), (4, 1), (5, half), (6, 1)] {
            window.insert(sized(n, bytes), &EntitySettings::default());
        }
        let kept = [(1, 0), (2, 128), (3, 129), (4, 1), (5, half), (6, 1)];
        assert!(stored(&window) == kept.map(|(n, bytes)| sized(n, bytes)));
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
        window.insert(CompletedRequest { id: id(1), ..replied(9, 5) }, &settings);
        window.insert(replied(2, 60_000), &settings);
        let found = window.find(&id(1), Timestamp(60_000), &settings);
        assert_eq!(found, reply(9), "the newer entry survives the eviction of the older one");
    }

    #[test]
    fn forgotten_id_can_be_reused() {
        let settings = EntitySettings::default().dedup_count(2);
        let mut window = DedupWindow::default();
        window.insert(replied(1, 0), &settings);
        window.forget(&id(1));
        assert!(window.find(&id(1), Timestamp(0), &settings).is_none());
        window.insert(CompletedRequest { id: id(1), ..replied(9, 1) }, &settings);
        window.insert(replied(2, 60_000), &settings);
        assert_eq!(window.find(&id(1), Timestamp(60_000), &settings), reply(9));
    }

    #[test]
    fn disabled_window_stores_nothing() {
        let settings = EntitySettings::default().dedup_count(0);
        let mut window = DedupWindow::default();
        window.insert(replied(1, 0), &settings);
        assert!(window.inner.is_none());
    }
}
