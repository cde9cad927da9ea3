//! Writing and parsing the records of a lane, with optional compression.
//!
//! A sender may wrap its records in `Compressed` records, each of which has the next piece of them:
//!
//! ```text
//! 0               4
//! ├───────────────┼───────────┐
//! │ original size │ lz4 block │   the size is little-endian, and at most 64 KiB
//! └───────────────┴───────────┘
//! ```
//!
//! A piece can have many small frames, which share their repeated bytes, or a part of a large one,
//! so that no call into lz4 takes long. A plain record may follow only a complete record.

use std::{io, sync::Arc};

use bytes::{Buf, Bytes, BytesMut};
use lz4_flex::block::{compress_prepend_size, decompress_into, uncompressed_size};
use tokio::io::{AsyncWriteExt, WriteHalf};

use super::{
    connection::Wire,
    traffic::Counters,
    wire::{Head, Kind, RECORD_HEAD},
};

/// The size of the read and write buffers.
pub(super) const BUFFER_BYTES: usize = 64 << 10;
/// Frames larger than this are not copied: they are written directly and received as slices of the
/// read buffer.
pub(super) const MAX_COPY_BYTES: usize = 16 << 10;
/// The maximum original size of a compressed piece. It is part of the protocol.
const MAX_PIECE_BYTES: usize = 64 << 10;
/// Fewer bytes than this, such as a lone acknowledgement, are not worth an attempt to compress.
const MIN_PIECE_BYTES: usize = 128;

/// The sending side of a lane.
pub(super) struct Encoder {
    pub(super) wire: WriteHalf<Wire>,
    pub(super) compress: bool,
    pub(super) traffic: Arc<Counters>,
}

impl Encoder {
    /// Writes complete records. They are compressed only if that makes them smaller.
    pub(super) async fn write_records(&mut self, records: &[u8]) -> io::Result<()> {
        let may_shrink =
            self.compress && (MIN_PIECE_BYTES..=MAX_PIECE_BYTES).contains(&records.len());
        let smaller = may_shrink.then(|| compressed(records)).filter(|it| it.len() < records.len());
        self.write(smaller.as_deref().unwrap_or(records)).await
    }

    /// Writes records that are complete only if both parts are joined.
    pub(super) async fn write_parts(&mut self, parts: [&[u8]; 2]) -> io::Result<()> {
        for part in parts {
            if self.compress {
                for piece in part.chunks(MAX_PIECE_BYTES) {
                    self.write(&compressed(piece)).await?;
                }
            } else {
                self.write(part).await?;
            }
        }
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.traffic.sent(bytes.len());
        self.wire.write_all(bytes).await
    }
}

/// Returns the `Compressed` record of a piece.
fn compressed(piece: &[u8]) -> Vec<u8> {
    let body = compress_prepend_size(piece);
    let head = Head { kind: Kind::Compressed, channel: 0, length: body.len() };
    [&head.encode()[..], &body].concat()
}

/// The receiving side of a lane.
#[derive(Default)]
pub(super) struct Decoder {
    /// The bytes from the connection that have not been parsed.
    pub(super) received: BytesMut,
    /// The decompressed bytes that have not been parsed: at most one record and one piece.
    decompressed: BytesMut,
}

impl Decoder {
    /// Returns the next complete record, which may have at most `limit` bytes once decompressed.
    pub(super) fn next(&mut self, limit: usize) -> io::Result<Option<(Head, Bytes)>> {
        loop {
            if !self.decompressed.is_empty()
                && let Some(record) = next_record(&mut self.decompressed, limit)?
            {
                return Ok(Some(record));
            }
            match next_record(&mut self.received, limit)? {
                Some((Head { kind: Kind::Compressed, .. }, body)) => {
                    self.decompress(&body).ok_or(io::ErrorKind::InvalidData)?;
                }
                Some(_) if !self.decompressed.is_empty() => {
                    return Err(io::ErrorKind::InvalidData.into());
                }
                plain => return Ok(plain),
            }
        }
    }

    /// Appends a piece to the decompressed bytes, or returns `None` if it is malformed.
    fn decompress(&mut self, body: &[u8]) -> Option<()> {
        let (size, block) = uncompressed_size(body).ok().filter(|it| it.0 <= MAX_PIECE_BYTES)?;
        let start = self.decompressed.len();
        self.decompressed.resize(start + size, 0);
        (decompress_into(block, &mut self.decompressed[start..]).ok()? == size).then_some(())
    }
}

/// Returns the next complete record, or reserves buffer space for it if it is incomplete.
pub(super) fn next_record(
    buffer: &mut BytesMut,
    limit: usize,
) -> io::Result<Option<(Head, Bytes)>> {
    if buffer.len() < RECORD_HEAD {
        buffer.reserve(BUFFER_BYTES);
        return Ok(None);
    }
    let head = Head::decode(buffer).filter(|head| head.length <= limit);
    let head = head.ok_or(io::ErrorKind::InvalidData)?;
    let whole = RECORD_HEAD + head.length;
    if buffer.len() < whole {
        // The length is only the peer's claim, so at most double the data received so far.
        let missing = (whole - buffer.len()).min(buffer.len().max(BUFFER_BYTES));
        buffer.reserve(missing.max(BUFFER_BYTES / 4));
        return Ok(None);
    }
    buffer.advance(RECORD_HEAD);
    if head.length > MAX_COPY_BYTES {
        return Ok(Some((head, buffer.split_to(head.length).freeze())));
    }
    // A slice would keep the whole buffer in memory for as long as the frame is retained.
    let frame = Bytes::copy_from_slice(&buffer[..head.length]);
    buffer.advance(head.length);
    Ok(Some((head, frame)))
}
