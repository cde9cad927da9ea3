//! The state of a key's entity, and which of its events it still needs.
//!
//! The chunks of a large value are events of the key's own entity, and are never in its state. The
//! state only records where they are. These types are stored, so their fields must stay in order.

use std::collections::BTreeSet;

use duractor_journal::{Seq, Timestamp};
use serde::{Deserialize, Serialize};

use super::value::Version;

/// The state of a key. The value comes last, so that the rest can be read without its type.
#[derive(Serialize, Deserialize)]
pub struct KeyState<T> {
    pub(super) meta: Meta,
    /// The value, unless it is large.
    pub(super) value: Option<T>,
}

impl<T> Default for KeyState<T> {
    fn default() -> Self {
        Self { meta: Meta::default(), value: None }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Meta {
    /// `None` if the key has no value.
    pub(super) version: Option<Version>,
    pub(super) large: Option<LargeValue>,
    /// The uploads that are neither committed nor discarded.
    pub(super) uploads: Vec<Upload>,
    /// The number of events so far that hold a chunk or a small value.
    pub(super) written: u64,
    /// The newest chunk event.
    pub(super) last_chunk: u64,
    /// The newest save is this event or a later one, and no chunk is in between.
    saved_from: u64,
    /// Whether the newest event may have made chunks obsolete.
    pub(super) released: bool,
}

/// What a writer says about the chunks that it has uploaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) upload: u64,
    /// The schema version of the value.
    pub(super) schema: u16,
    pub(super) bytes: u64,
    pub(super) chunks: u32,
}

/// The description of a value that is stored in chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeValue {
    pub(super) manifest: Manifest,
    pub(super) span: Span,
}

impl LargeValue {
    /// Returns the size of the encoded value.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.manifest.bytes
    }
}

/// The events among which an upload's chunks are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Span {
    pub(super) first: u64,
    pub(super) last: u64,
    /// [`Meta::written`] before the first chunk.
    written_before: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Upload {
    pub(super) id: u64,
    span: Span,
    pub(super) received: BTreeSet<u32>,
    /// The time of the newest chunk.
    pub(super) at: Timestamp,
}

impl Meta {
    pub(super) fn upload(&self, id: u64) -> Option<&Upload> {
        self.uploads.iter().find(|upload| upload.id == id)
    }

    /// Returns the value that a manifest describes, if all of its chunks have arrived.
    pub(super) fn complete(&self, manifest: Manifest) -> Option<LargeValue> {
        let upload = self.upload(manifest.upload)?;
        let is_complete = upload.received.iter().copied().eq(0..manifest.chunks);
        is_complete.then_some(LargeValue { manifest, span: upload.span })
    }

    pub(super) fn add_chunk(&mut self, id: u64, index: u32, seq: u64, at: Timestamp) {
        if self.upload(id).is_none() {
            let span = Span { first: seq, last: seq, written_before: self.written };
            self.uploads.push(Upload { id, span, received: BTreeSet::new(), at });
        }
        for upload in self.uploads.iter_mut().filter(|upload| upload.id == id) {
            upload.received.insert(index);
            (upload.span.last, upload.at) = (seq, at);
        }
        (self.written, self.last_chunk, self.released) = (self.written + 1, seq, false);
    }

    pub(super) fn save(&mut self, version: Version, large: Option<LargeValue>) {
        self.released = self.large.is_some() || self.has_chunks_after_save();
        match large {
            Some(large) => self.discard(&[large.manifest.upload]),
            None => self.written += 1,
        }
        (self.version, self.large) = (Some(version), large);
        self.saved_from = version.0.max(self.last_chunk + 1);
    }

    pub(super) fn has_chunks_after_save(&self) -> bool {
        self.last_chunk > 0 && self.last_chunk >= self.saved_from
    }

    pub(super) fn discard(&mut self, ids: &[u64]) {
        self.uploads.retain(|upload| !ids.contains(&upload.id));
        self.released = true;
    }

    /// Returns the large value if other data follows its first chunk. Only the oldest events can be
    /// deleted, so the value must move before that data can be.
    pub(super) fn blocks_garbage(&self) -> Option<LargeValue> {
        let own = |it: &LargeValue| it.span.written_before + u64::from(it.manifest.chunks);
        self.large.filter(|large| self.written > own(large))
    }

    /// Returns up to where events must be deleted for no obsolete chunk to remain before the value.
    pub(super) fn garbage_to(&self) -> Seq {
        Seq(self.large.map_or(self.last_chunk, |large| large.span.first.saturating_sub(1)))
    }

    /// Returns the oldest event that must be kept even though a snapshot covers it.
    pub(super) fn first_needed(&self) -> Seq {
        let chunks = self.uploads.iter().map(|it| it.span).chain(self.large.map(|it| it.span));
        // The newest save is kept for change streams.
        let change = self.version.map(|_| self.saved_from);
        chunks.map(|span| span.first).chain(change).min().map_or(Seq::MAX, Seq)
    }
}
