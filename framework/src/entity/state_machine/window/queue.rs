//! The requests of a window, from oldest to newest.
//!
//! They are packed in one buffer, in the form that snapshots store, so a request needs no allocation
//! of its own. Large replies are kept beside it, because they are dropped earlier.

use std::{
    collections::VecDeque,
    hash::BuildHasher,
    mem,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use duractor_journal::{RequestId, Seq, Timestamp};
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use serde::{Deserialize, Serialize};

use super::{CompletedRequest, binding::key};

/// What a request counts toward the window's limit, in addition to its id and reply.
const OVERHEAD_BYTES: usize = 128;
/// The size up to which a reply is kept as long as its request. Dropping it would save little.
const SMALL_REPLY_BYTES: usize = 128;
/// The most bytes that the two numbers and the two lengths of an entry take.
const MAX_HEAD_BYTES: usize = 24;

static MEMORY: AtomicU64 = AtomicU64::new(0);

/// Returns the memory of all queues in this process.
pub(crate) fn memory() -> u64 {
    MEMORY.load(Relaxed)
}

/// A packed request. It has the encoding of a [`CompletedRequest`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Entry<'a> {
    #[serde(serialize_with = "as_bytes")]
    pub(super) id: &'a [u8],
    seq: Seq,
    pub(super) at: Timestamp,
    /// Empty if the reply is large.
    #[serde(serialize_with = "as_bytes")]
    reply: &'a [u8],
    /// The number of bytes that were ever packed before this entry, and with it.
    #[serde(skip)]
    pub(super) position: usize,
    #[serde(skip)]
    end: usize,
}

fn as_bytes<S: serde::Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

/// The entries from position `base` on.
#[derive(Debug, Default)]
struct Packed {
    bytes: Vec<u8>,
    base: usize,
}

impl Packed {
    fn get(&self, position: usize) -> Option<Entry<'_>> {
        let (entry, rest) =
            postcard::take_from_bytes(self.bytes.get(position - self.base..)?).ok()?;
        Some(Entry { position, end: self.end() - rest.len(), ..entry })
    }

    fn key(&self, position: usize) -> &[u8] {
        let id = postcard::take_from_bytes(&self.bytes[position - self.base..]);
        id.map_or(&[], |(id, _)| key(id))
    }

    fn end(&self) -> usize {
        self.base + self.bytes.len()
    }

    /// Drops the entries before a position, and leaves room for more.
    fn repack(&mut self, first: usize, room: usize) {
        let kept = &self.bytes[first - self.base..];
        let mut bytes = Vec::with_capacity(kept.len() + kept.len() / 4 + room);
        bytes.extend_from_slice(kept);
        *self = Self { bytes, base: first };
    }
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    packed: Packed,
    /// The position of the oldest request.
    first: usize,
    len: usize,
    /// The position of each id's newest request, by its [`key`]. It is never iterated.
    positions: HashTable<usize>,
    hasher: RandomState,
    /// The large replies that are kept, by position.
    large: VecDeque<(usize, Bytes)>,
    large_bytes: usize,
    /// The weight of the requests without their large replies.
    weight: usize,
    /// The memory that is counted in [`memory`].
    pub(super) held: usize,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns what the requests count toward the window's limit.
    pub(super) fn weight(&self) -> usize {
        self.weight + self.large_bytes
    }

    pub(super) fn first(&self) -> Option<Entry<'_>> {
        self.packed.get(self.first)
    }

    /// Returns the request with this id, or with this prefix of a bound id.
    pub(super) fn get(&self, id: &RequestId) -> Option<Entry<'_>> {
        let id = id.as_str().as_bytes();
        let position =
            self.positions.find(self.hasher.hash_one(id), |at| self.packed.key(*at) == id);
        self.packed.get(*position?)
    }

    /// Returns a request's reply, which is empty if it is no longer kept.
    pub(super) fn reply(&self, entry: &Entry<'_>) -> Bytes {
        match self.large.binary_search_by_key(&entry.position, |it| it.0) {
            Ok(at) => self.large[at].1.clone(),
            Err(_) => Bytes::copy_from_slice(entry.reply),
        }
    }

    pub(super) fn push(&mut self, CompletedRequest { id, seq, at, reply }: &CompletedRequest) {
        let (id, position, mut small) = (id.as_str().as_bytes(), self.packed.end(), &reply[..]);
        if reply.len() > SMALL_REPLY_BYTES {
            self.large.push_back((position, reply.clone()));
            (self.large_bytes, small) = (self.large_bytes + reply.len(), &[]);
        }
        self.append(Entry { id, seq: *seq, at: *at, reply: small, position, end: 0 }, true);
        self.count_memory();
    }

    fn append(&mut self, entry: Entry<'_>, is_current: bool) {
        let Self { packed, positions, hasher, .. } = self;
        let (position, bytes) = (packed.end(), entry.id.len() + entry.reply.len());
        if packed.bytes.capacity() - packed.bytes.len() < bytes + MAX_HEAD_BYTES {
            packed.repack(self.first, 2 * (bytes + MAX_HEAD_BYTES));
        }
        // Writing to a vector cannot fail.
        packed.bytes =
            postcard::to_extend(&entry, mem::take(&mut packed.bytes)).unwrap_or_default();
        (self.len, self.weight) = (self.len + 1, self.weight + bytes + OVERHEAD_BYTES);
        if is_current {
            let (id, hash) = (key(entry.id), |at: &usize| hasher.hash_one(packed.key(*at)));
            positions.entry(hasher.hash_one(id), |at| packed.key(*at) == id, hash).insert(position);
        }
    }

    /// Removes the oldest request. Returns it unless it was forgotten or superseded.
    pub(super) fn pop(&mut self) -> Option<Entry<'_>> {
        let first = self.packed.get(self.first)?;
        (self.first, self.len) = (first.end, self.len - 1);
        self.weight -= first.id.len() + first.reply.len() + OVERHEAD_BYTES;
        let large = self.large.pop_front_if(|it| it.0 == first.position);
        self.large_bytes -= large.map_or(0, |it| it.1.len());
        // An id that was reused after it expired has a newer position.
        let hash = self.hasher.hash_one(key(first.id));
        self.positions.find_entry(hash, |at| *at == first.position).ok()?.remove();
        Some(first)
    }

    /// Makes [`get`](Self::get) miss an id. Its request stays until it is evicted.
    pub(super) fn forget(&mut self, id: &RequestId) {
        let id = id.as_str().as_bytes();
        let found =
            self.positions.find_entry(self.hasher.hash_one(id), |at| self.packed.key(*at) == id);
        found.map(|it| it.remove()).ok();
    }

    /// Drops the oldest large replies until the rest are within a limit. The newest request keeps
    /// its reply, whatever the size.
    pub(super) fn drop_replies(&mut self, limit: usize) {
        let packed = &self.packed;
        let is_older =
            |it: &mut (usize, _)| packed.get(it.0).is_some_and(|it| it.end < packed.end());
        while self.large_bytes > limit
            && let Some((_, reply)) = self.large.pop_front_if(is_older)
        {
            self.large_bytes -= reply.len();
        }
        self.count_memory();
    }

    /// Limits the times of the oldest requests.
    pub(super) fn set_back(&mut self, count: usize, now: Timestamp) {
        let mut old = mem::take(self);
        self.large_bytes = old.large_bytes;
        while let Some(entry) = old.first() {
            let at = if self.len < count { entry.at.min(now) } else { entry.at };
            let hash = old.hasher.hash_one(key(entry.id));
            let is_current = old.positions.find(hash, |at| *at == entry.position).is_some();
            let large = old.large.front().filter(|it| it.0 == entry.position);
            self.large.extend(large.map(|it| (self.packed.end(), it.1.clone())));
            self.append(Entry { at, ..entry }, is_current);
            old.pop();
        }
    }

    /// Frees memory after a burst of requests.
    pub(super) fn shrink(&mut self) {
        let Self { packed, positions, hasher, .. } = self;
        if packed.bytes.capacity() > 3 * (packed.end() - self.first).max(1024) {
            packed.repack(self.first, 0);
            positions.shrink_to_fit(|at| hasher.hash_one(packed.key(*at)));
            self.large.shrink_to_fit();
        }
        self.count_memory();
    }

    /// Appends the requests with their replies.
    pub(super) fn encode(&self, mut out: Vec<u8>) -> postcard::Result<Vec<u8>> {
        let (Packed { bytes, base }, mut next) = (&self.packed, self.first);
        for (position, reply) in &self.large {
            let entry = self.packed.get(*position).ok_or(postcard::Error::SerdeSerCustom)?;
            out.extend_from_slice(&bytes[next - base..position - base]);
            (out, next) = (postcard::to_extend(&Entry { reply, ..entry }, out)?, entry.end);
        }
        out.extend_from_slice(&bytes[next - base..]);
        Ok(out)
    }

    fn count_memory(&mut self) {
        let held =
            self.packed.bytes.capacity() + self.positions.allocation_size() + self.large_bytes;
        let before = mem::replace(&mut self.held, held);
        if held != before {
            MEMORY.fetch_add((held as u64).wrapping_sub(before as u64), Relaxed);
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        MEMORY.fetch_sub(self.held as u64, Relaxed);
    }
}
