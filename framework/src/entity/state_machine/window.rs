//! The deduplication window: what an entity knows of its requests without asking the journal.
//!
//! The journal stores each request with its events. The window *keeps* the first few until they
//! expire, also in snapshots, so that their events can be deleted and a quiet entity never has to
//! search. The others are *spilled*: they leave memory once they are committed, and only a few
//! [spans](Span) record where they are. Their events are not deleted until they expire.
//!
//! A snapshot stores the window as a list of [`CompletedRequest`]s, in which reserved ids mark the
//! spans. A release that does not know those treats them as requests that are never repeated.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use duractor_journal::{EntityId, RequestId, RequestSearch, Seq, Timestamp};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::entity::request::Lifetime;

/// The average size of a reply beyond which fewer requests are kept.
const REPLY_BYTES: usize = 4096;
/// The number of spans into which the requests of one lifetime are divided.
const SPANS: u32 = 16;
/// The ids of stored spans, by lifetime. Their reply has `last` and `began`, little-endian.
const SPAN_IDS: [(Lifetime, &str); 2] =
    [(Lifetime::Lasting, "duractor.spilled"), (Lifetime::Brief, "duractor.spilled-briefly")];
/// The id of an entry whose reply is a list of hashes of ids. Only releases up to 0.1.1 write these.
const FINGERPRINTS_ID: &str = "duractor.fingerprints";
/// A snapshot has more entries than this many times `dedup_count` only if such a release wrote it.
const STORED_PER_KEPT: usize = 2;

/// A request that has its outcome, and its reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CompletedRequest {
    pub(crate) id: RequestId,
    /// The sequence number of the last event in the request's batch.
    pub(crate) seq: Seq,
    /// When the request took effect.
    pub(crate) at: Timestamp,
    /// Empty if the reply is not known.
    pub(crate) reply: Bytes,
}

/// The limits of an entity's window at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bounds {
    /// The time of the oldest request that has not expired, by lifetime.
    pub(crate) lasting: Timestamp,
    pub(crate) brief: Timestamp,
    /// The number of requests to keep.
    pub(crate) kept: usize,
    /// The number of spilled requests that stay in memory after their commit.
    pub(crate) recent: usize,
    /// Whether snapshots include those, because a member's release cannot search the journal.
    pub(crate) stores_recent: bool,
}

impl Bounds {
    fn oldest(&self, lifetime: Lifetime) -> Timestamp {
        match lifetime {
            Lifetime::Lasting => self.lasting,
            Lifetime::Brief => self.brief,
        }
    }

    fn is_live(&self, entry: &Entry) -> bool {
        entry.request.at >= self.oldest(entry.lifetime)
    }
}

#[derive(Debug)]
struct Entry {
    fingerprint: u64,
    lifetime: Lifetime,
    request: CompletedRequest,
}

impl Entry {
    fn new(entity: &EntityId, request: CompletedRequest) -> Self {
        let (fingerprint, lifetime) = (request.id.fingerprint(entity), Lifetime::of(&request.id));
        Self { fingerprint, lifetime, request }
    }
}

/// A range of events, from one spilled request to another.
#[derive(Debug)]
struct Span {
    lifetime: Lifetime,
    first: Seq,
    last: Seq,
    began: Timestamp,
    newest: Timestamp,
}

/// An entity's requests. Allocates nothing until the first.
#[derive(Debug, Default)]
pub(crate) struct DedupWindow {
    inner: Option<Box<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    kept: Vec<Entry>,
    /// The size of their replies.
    kept_bytes: usize,
    /// The newest spilled requests, in order.
    recent: VecDeque<Entry>,
    /// Ordered by their first events.
    spans: Vec<Span>,
    /// The fingerprints of the last search, each with the request that it found.
    searched: Vec<(u64, Option<Entry>)>,
    /// The entries with [`FINGERPRINTS_ID`].
    hashes: Vec<CompletedRequest>,
    /// Whether a span has expired since the last snapshot.
    has_released: bool,
}

impl DedupWindow {
    /// Restores the window from an image's requests. All are kept, because their events may be gone.
    pub(crate) fn restore(entity: &EntityId, stored: Vec<CompletedRequest>, count: usize) -> Self {
        if stored.is_empty() || count == 0 {
            return Self::default();
        }
        let mut inner = Inner::default();
        for request in stored {
            match span_of(&request) {
                Some(span) => inner.spans.push(span),
                None if request.id.stored() == FINGERPRINTS_ID => inner.hashes.push(request),
                None => inner.keep(Entry::new(entity, request)),
            }
        }
        // The release that wrote the surplus would have dropped it after `dedup_min_age`.
        let most = count.max(1000).saturating_mul(STORED_PER_KEPT);
        let surplus = inner.kept.len().saturating_sub(most);
        inner.kept[..surplus].iter_mut().for_each(|entry| entry.lifetime = Lifetime::Brief);
        Self { inner: Some(Box::new(inner)) }
    }

    /// Returns the request with this id and fingerprint, unless it is unknown or has expired. The
    /// caller must first make any search that [`search`](Self::search) asks for.
    pub(crate) fn find(
        &self,
        (id, fingerprint): (&RequestId, u64),
        bounds: &Bounds,
    ) -> Option<CompletedRequest> {
        let inner = self.inner.as_ref()?;
        let searched = inner.searched.iter().filter_map(|(_, found)| found.as_ref());
        let mut all = inner.kept.iter().chain(&inner.recent).chain(searched);
        match all.find(|entry| entry.fingerprint == fingerprint && bounds.is_live(entry)) {
            Some(entry) => Some(entry.request.clone()),
            None => inner.find_hash(id, bounds),
        }
    }

    /// Returns the search that the journal must answer before these requests can be
    /// [found](Self::find), or `None` if the first of them needs none. `others` is called only
    /// otherwise.
    pub(crate) fn search(
        &self,
        entity: &EntityId,
        first: u64,
        others: impl FnOnce() -> Vec<u64>,
        bounds: &Bounds,
    ) -> Option<RequestSearch> {
        let inner = self.inner.as_ref()?;
        let live = || inner.spans.iter().filter(|it| it.newest >= bounds.oldest(it.lifetime));
        let from = live().next()?.first;
        let in_memory = inner.recent.front().map_or(Seq::MAX, |entry| entry.request.seq);
        let to = live().map(|span| span.last).max()?.min(Seq(in_memory.0.saturating_sub(1)));
        let is_unknown = |fingerprint: &u64| {
            let mut known = inner.kept.iter().chain(&inner.recent);
            !known.any(|entry| entry.fingerprint == *fingerprint && bounds.is_live(entry))
        };
        if from > to || inner.searched.iter().any(|it| it.0 == first) || !is_unknown(&first) {
            return None;
        }
        let mut fingerprints = others();
        fingerprints.retain(is_unknown);
        fingerprints.push(first);
        fingerprints.sort_unstable();
        fingerprints.dedup();
        let since = live().map(|span| bounds.oldest(span.lifetime)).min()?;
        Some(RequestSearch { entity: entity.clone(), fingerprints, from, to, since })
    }

    /// Records the result of a search for these fingerprints. No request may have been inserted since
    /// the search began.
    pub(crate) fn searched(
        &mut self,
        entity: &EntityId,
        fingerprints: &[u64],
        mut found: Vec<CompletedRequest>,
    ) {
        let Some(inner) = &mut self.inner else { return };
        inner.searched.clear();
        inner.searched.extend(fingerprints.iter().map(|fingerprint| (*fingerprint, None)));
        found.sort_by_key(|request| request.seq);
        for entry in found.into_iter().map(|request| Entry::new(entity, request)) {
            if let Some(slot) = inner.searched.iter_mut().find(|it| it.0 == entry.fingerprint) {
                slot.1 = Some(entry);
            }
        }
    }

    /// Adds a request that is being written, or was.
    pub(crate) fn insert(&mut self, entity: &EntityId, request: CompletedRequest, bounds: &Bounds) {
        let entry = Entry::new(entity, request);
        if bounds.kept == 0 || !bounds.is_live(&entry) {
            return;
        }
        let inner = self.inner.get_or_insert_default();
        inner.searched.retain(|(fingerprint, _)| *fingerprint != entry.fingerprint);
        // Later entries that have expired wait for the next span or snapshot, which saves a scan.
        if inner.kept.first().is_some_and(|first| !bounds.is_live(first)) {
            inner.expire_kept(bounds);
        }
        let bytes = inner.kept_bytes + entry.request.reply.len();
        if inner.kept.len() < bounds.kept && bytes <= bounds.kept.saturating_mul(REPLY_BYTES) {
            return inner.keep(entry);
        }
        let (lifetime, CompletedRequest { seq, at, .. }) = (entry.lifetime, &entry.request);
        let oldest = bounds.oldest(lifetime);
        // A span ends once it has a share of the lifetime, so that deletions can follow closely.
        let is_open = |span: &&mut Span| at.since(span.began) * SPANS <= at.since(oldest);
        match inner.spans.iter_mut().rfind(|span| span.lifetime == lifetime).filter(is_open) {
            Some(span) => (span.last, span.newest) = (*seq, span.newest.max(*at)),
            None => {
                inner.spans.push(Span {
                    lifetime,
                    first: *seq,
                    last: *seq,
                    began: *at,
                    newest: *at,
                });
                inner.expire(bounds);
            }
        }
        inner.recent.push_back(entry);
    }

    /// Returns an estimate of the window's memory.
    pub(crate) fn bytes(&self) -> usize {
        /// The headers and the rounding of an id's and a reply's allocations.
        const OVERHEAD: usize = 72;
        let Some(inner) = &self.inner else { return 0 };
        let slots = inner.kept.capacity() + inner.recent.capacity() + inner.searched.capacity();
        let requests = inner.kept.iter().chain(&inner.recent).map(|entry| &entry.request);
        let texts = requests.map(|it| it.id.stored().len() + it.reply.len() + OVERHEAD);
        size_of::<Inner>() + slots * size_of::<Entry>() + texts.sum::<usize>()
    }

    /// Returns whether any request has been spilled, even if it has expired since.
    pub(crate) fn has_spilled(&self) -> bool {
        self.inner.as_ref().is_some_and(|inner| !inner.spans.is_empty())
    }

    /// Returns whether any spilled request is in memory.
    pub(crate) fn has_recent(&self) -> bool {
        self.inner.as_ref().is_some_and(|inner| !inner.recent.is_empty())
    }

    /// Drops spilled requests from memory, now that the events up to `seq` are committed.
    pub(crate) fn committed(&mut self, seq: Seq, stay: usize) {
        let Some(Inner { recent, .. }) = self.inner.as_deref_mut() else { return };
        // Large replies must not pile up, so one of them ends the stay of all.
        let newest = recent.partition_point(|it| it.request.seq <= seq).checked_sub(1);
        let is_large = newest.is_some_and(|at| recent[at].request.reply.len() > REPLY_BYTES);
        let stay = if is_large { 0 } else { stay };
        while recent.len() > stay && recent.pop_front_if(|it| it.request.seq <= seq).is_some() {}
        if recent.is_empty() {
            recent.shrink_to(1);
        }
    }

    /// Forgets what has expired.
    pub(crate) fn expire(&mut self, bounds: &Bounds) {
        if let Some(inner) = &mut self.inner {
            inner.expire(bounds);
        }
    }

    /// Returns whether a span has expired since the last snapshot, so that a new one would let more
    /// events be deleted.
    pub(crate) fn has_released(&self) -> bool {
        self.inner.as_ref().is_some_and(|inner| inner.has_released)
    }

    /// Returns how long the spilled requests among the events up to `to` are still needed.
    pub(crate) fn holds_for(&self, to: Seq, bounds: &Bounds) -> Option<Duration> {
        let spans = self.inner.as_ref()?.spans.iter().filter(|span| span.first <= to);
        spans.map(|span| Timestamp(span.newest.0 + 1).since(bounds.oldest(span.lifetime))).max()
    }

    /// Returns the entries for a snapshot.
    pub(crate) fn store(&mut self, bounds: &Bounds) -> Vec<CompletedRequest> {
        let Some(inner) = &mut self.inner else { return Vec::new() };
        inner.expire(bounds);
        inner.has_released = false;
        let spans = inner.spans.iter().filter_map(|span| {
            let (_, id) = SPAN_IDS.iter().find(|(lifetime, _)| *lifetime == span.lifetime)?;
            let reply = [span.last.0, span.began.0].map(u64::to_le_bytes).concat().into();
            Some(CompletedRequest {
                id: RequestId::new(id).ok()?,
                seq: span.first,
                at: span.newest,
                reply,
            })
        });
        let recent = inner.recent.iter().filter(|_| bounds.stores_recent);
        let requests = inner.kept.iter().chain(recent).map(|entry| entry.request.clone());
        inner.hashes.iter().cloned().chain(requests).chain(spans).collect()
    }
}

impl Inner {
    fn keep(&mut self, entry: Entry) {
        self.kept_bytes += entry.request.reply.len();
        if self.kept.is_empty() {
            self.kept.reserve_exact(1);
        }
        self.kept.push(entry);
    }

    fn expire_kept(&mut self, bounds: &Bounds) {
        self.kept.retain(|entry| bounds.is_live(entry));
        self.kept_bytes = self.kept.iter().map(|entry| entry.request.reply.len()).sum();
    }

    fn expire(&mut self, bounds: &Bounds) {
        self.expire_kept(bounds);
        self.hashes.retain(|hashes| hashes.at >= bounds.brief);
        let spans = self.spans.len();
        self.spans.retain(|span| span.newest >= bounds.oldest(span.lifetime));
        self.has_released |= self.spans.len() < spans;
    }

    /// Finds an id among the stored hashes, which have neither its digest nor its reply.
    fn find_hash(&self, id: &RequestId, bounds: &Bounds) -> Option<CompletedRequest> {
        let mut live = self.hashes.iter().filter(|hashes| hashes.at >= bounds.brief).peekable();
        live.peek()?;
        let wanted = [id, &id.bind("")].map(|id| xxh3_64(id.stored().as_bytes()).to_le_bytes());
        let has =
            |it: &&CompletedRequest| it.reply.as_chunks().0.iter().any(|it| wanted.contains(it));
        live.find(has).map(|hashes| CompletedRequest { reply: Bytes::new(), ..hashes.clone() })
    }
}

fn span_of(stored: &CompletedRequest) -> Option<Span> {
    let (lifetime, _) = *SPAN_IDS.iter().find(|(_, id)| *id == stored.id.stored())?;
    let ([last, began], []) = stored.reply.as_chunks() else { return None };
    let (last, began) = (Seq(u64::from_le_bytes(*last)), Timestamp(u64::from_le_bytes(*began)));
    Some(Span { lifetime, first: stored.seq, last, began, newest: stored.at })
}

/// Returns the first event that a snapshot with these requests needs for its spilled ones.
pub(crate) fn first_needed_event(stored: &[CompletedRequest]) -> Option<Seq> {
    stored.iter().filter_map(span_of).map(|span| span.first).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    fn entity() -> EntityId {
        EntityId::new("sum", "one").unwrap()
    }

    fn completed(n: u64, at: u64) -> CompletedRequest {
        let id = RequestId::new(&format!("r{n}")).unwrap();
        CompletedRequest { id, seq: Seq(n), at: Timestamp(at), reply: vec![n as u8].into() }
    }

    fn bounds(now: u64) -> Bounds {
        let [lasting, brief] = [DAY, 60_000].map(|age| Timestamp(now.saturating_sub(age)));
        Bounds { lasting, brief, kept: 2, ..Bounds::default() }
    }

    fn find(window: &DedupWindow, n: u64, now: u64) -> Option<CompletedRequest> {
        let id = completed(n, 0).id;
        window.find((&id, id.fingerprint(&entity())), &bounds(now))
    }

    fn search(window: &DedupWindow, n: u64, now: u64) -> Option<RequestSearch> {
        window.search(&entity(), completed(n, 0).id.fingerprint(&entity()), Vec::new, &bounds(now))
    }

    #[test]
    fn spilled_request_is_in_memory_until_its_commit_and_searched_for_afterwards() {
        let mut window = DedupWindow::default();
        (1..=4).for_each(|n| window.insert(&entity(), completed(n, DAY), &bounds(DAY)));
        assert_eq!(
            (search(&window, 3, DAY), find(&window, 3, DAY)),
            (None, Some(completed(3, DAY)))
        );
        window.committed(Seq(3), 0);
        let wanted = search(&window, 3, DAY).unwrap();
        assert_eq!((wanted.from, wanted.to, find(&window, 3, DAY)), (Seq(3), Seq(3), None));
        window.searched(&entity(), &wanted.fingerprints, vec![completed(3, DAY)]);
        assert_eq!(
            (search(&window, 3, DAY), find(&window, 3, DAY)),
            (None, Some(completed(3, DAY)))
        );
        assert_eq!((search(&window, 9, 2 * DAY + 1), find(&window, 3, 2 * DAY + 1)), (None, None));
    }

    #[test]
    fn search_that_found_nothing_does_not_outlive_the_request() {
        let mut window = DedupWindow::default();
        for n in 1..=4 {
            if let Some(wanted) = search(&window, n, DAY) {
                window.searched(&entity(), &wanted.fingerprints, Vec::new());
            }
            window.insert(&entity(), completed(n, DAY), &bounds(DAY));
            window.committed(Seq(n), 0);
        }
        assert!(search(&window, 4, DAY).is_some());
    }

    #[test]
    fn snapshot_does_not_grow_with_the_requests_and_releases_old_events() {
        let mut window = DedupWindow::default();
        for n in 1..=3000 {
            let now = DAY + n * DAY / 1000;
            window.insert(&entity(), completed(n, now), &bounds(now));
            window.committed(Seq(n), 0);
            let stored = window.store(&bounds(now));
            assert!(stored.len() <= 2 + SPANS as usize + 2, "{} entries", stored.len());
            let held = first_needed_event(&stored).map_or(0, |first| n - first.0);
            assert!(held <= 1100 && (n < 1010 || held >= 997), "{held} events at {n}");
            window = DedupWindow::restore(&entity(), stored, 2);
        }
    }

    /// Snapshots contain these bytes, so they must never change.
    #[test]
    fn stored_span_is_stable() {
        let mut window = DedupWindow::default();
        (1..=4).for_each(|n| window.insert(&entity(), completed(n, 100), &bounds(100)));
        let span = postcard::to_allocvec(&window.store(&bounds(100))[2]).unwrap();
        assert_eq!(span, b"\x10duractor.spilled\x03\x64\x10\x04\0\0\0\0\0\0\0\x64\0\0\0\0\0\0\0");
    }

    #[test]
    fn hashes_of_an_earlier_release_are_found_until_they_expire() {
        let id = RequestId::new(FINGERPRINTS_ID).unwrap();
        let reply = Bytes::copy_from_slice(&0xc082_ff22_3c11_6753_u64.to_le_bytes());
        let stored = CompletedRequest { id, seq: Seq::ZERO, at: Timestamp(200), reply };
        let window = DedupWindow::restore(&entity(), vec![stored], 1);
        let known = |n, now| find(&window, n, now).is_some();
        assert_eq!([known(1, 60_200), known(2, 60_200), known(1, 60_201)], [true, false, false]);
    }
}
