//! The messages with which replicas compare their contents.
//!
//! ```text
//! call     = 40 index cursor
//! response = 40 hash pause_ms has_next cursor
//! ```

use bytes::Bytes;

use crate::log::{
    format::codec::{Reader, put_bytes, put_varint},
    read::digest::Digest,
};

/// The first byte of both messages.
pub(crate) const DIGEST: u8 = 40;

/// A request for the digest of the range that starts at `from`, as of the entry `index`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DigestRequest {
    pub index: u64,
    pub from: Bytes,
}

/// The response to a [`DigestRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DigestResponse {
    pub digest: Digest,
    /// How long the requester must wait before its next request, to keep within the responder's
    /// rate limit. Delaying the response instead would make it time out at low rates.
    pub pause_ms: u64,
}

impl DigestRequest {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.push(DIGEST);
        put_varint(out, self.index);
        put_bytes(out, &self.from);
    }

    /// Reads the message after its first byte.
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self { index: reader.index()?, from: Bytes::copy_from_slice(reader.bytes()?) })
    }
}

impl DigestResponse {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.push(DIGEST);
        put_varint(out, self.digest.hash);
        put_varint(out, self.pause_ms);
        out.push(u8::from(self.digest.next.is_some()));
        put_bytes(out, self.digest.next.as_deref().unwrap_or_default());
    }

    /// Reads the message after its first byte.
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let hash = reader.varint()?;
        let pause_ms = reader.varint()?;
        let has_next = reader.byte()? == 1;
        let next = has_next.then_some(Bytes::copy_from_slice(reader.bytes()?));
        Some(Self { digest: Digest { hash, next }, pause_ms })
    }
}
