//! The compact part of the deduplication window: requests whose replies are no longer kept.
//!
//! A request is reduced to a 64-bit hash of its id. With 3 million of them, the chance that a new
//! request is mistaken for a duplicate is less than 1 in 10^12. A [bound](super::binding) id takes
//! two hashes, with and without its digest, and so counts as two requests.
//!
//! The hashes are grouped in chunks, which snapshots store like requests: with the id [`CHUNK_ID`],
//! sequence number 0, which no stored request has, and the little-endian hashes as the reply. A
//! release that does not know chunks treats them as requests that are never repeated.

use std::collections::{HashSet, VecDeque};

use bytes::Bytes;
use duractor_journal::{RequestId, Seq, Timestamp};
use xxhash_rust::xxh3::xxh3_64;

use super::CompletedRequest;

const CHUNK_ID: &str = "duractor.fingerprints";
/// Hashes are added to the last chunk until it has this size.
const CHUNK_BYTES: usize = 2048;

/// Returns the hash of a request id. It is stored, so it must never change.
pub(super) fn fingerprint(id: &[u8]) -> u64 {
    xxh3_64(id)
}

/// Returns whether an entry of a snapshot is a chunk.
pub(super) fn is_chunk(stored: &CompletedRequest) -> bool {
    stored.seq == Seq::ZERO && stored.id.as_str() == CHUNK_ID
}

fn hashes(packed: &[u8]) -> impl Iterator<Item = u64> {
    packed.as_chunks::<8>().0.iter().map(|bytes| u64::from_le_bytes(*bytes))
}

/// The hashes of request ids.
#[derive(Debug, Default)]
pub(super) struct Fingerprints {
    /// The chunks from oldest to newest, each with the time of its newest request.
    chunks: VecDeque<CompletedRequest>,
    /// Used for lookups only, never iterated.
    all: HashSet<u64>,
}

impl Fingerprints {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn contains(&self, id: &RequestId) -> bool {
        !self.all.is_empty() && self.all.contains(&fingerprint(id.as_str().as_bytes()))
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = &CompletedRequest> {
        self.chunks.iter()
    }

    /// Adds the hashes of requests that took effect no later than `at`.
    pub(super) fn add(&mut self, added: &[u64], at: Timestamp) {
        let Ok(id) = RequestId::new(CHUNK_ID) else { return };
        let last = self.chunks.pop_back_if(|last| last.reply.len() < CHUNK_BYTES);
        let (before, at) = last.map_or((Bytes::new(), at), |last| (last.reply, last.at.max(at)));
        let mut packed = Vec::with_capacity(before.len() + 8 * added.len());
        packed.extend_from_slice(&before);
        packed.extend(added.iter().flat_map(|hash| hash.to_le_bytes()));
        self.all.extend(added);
        self.chunks.push_back(CompletedRequest { id, seq: Seq::ZERO, at, reply: packed.into() });
    }

    /// Adds a chunk from a snapshot.
    pub(super) fn restore(&mut self, chunk: CompletedRequest) {
        self.all.extend(hashes(&chunk.reply));
        self.chunks.push_back(chunk);
    }

    /// Removes a request from lookups, but not from its chunk.
    pub(super) fn forget(&mut self, id: &RequestId) {
        self.all.remove(&fingerprint(id.as_str().as_bytes()));
    }

    /// Removes the chunks whose time has expired.
    pub(super) fn expire(&mut self, now: Timestamp, is_expired: impl Fn(Timestamp) -> bool) {
        let Some(first) = self.chunks.front() else { return };
        if first.at > now {
            // A clock was set back. The chunks would otherwise stay until it has caught up.
            self.chunks.iter_mut().for_each(|chunk| chunk.at = chunk.at.min(now));
        }
        let expired = self.chunks.iter().take_while(|chunk| is_expired(chunk.at)).count();
        if expired == self.chunks.len() {
            *self = Self::default();
            return;
        }
        for chunk in self.chunks.drain(..expired) {
            for hash in hashes(&chunk.reply) {
                self.all.remove(&hash);
            }
        }
    }
}
