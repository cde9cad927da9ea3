//! The chunk format in which a checkpoint is transferred.
//!
//! ```text
//! chunk  = crc32c (4 bytes, little-endian, of all that follows) version shard index term epoch
//!          from record*
//! from   = the length-prefixed place (see below) that the chunk follows
//! record = 1 writer_epoch position batch      a retained batch, with its payload as in the log
//!        | 2 entity last_seq deleted_to       after the batches of an entity
//!        | 3                                  after the last entity
//! place  = 0 | 1 entity seq | 2 entity | 3    start; after a batch; after an entity; the end
//! ```
//! `index` and `term` identify the entry at which the checkpoint is cut. Entities are ordered by
//! hash and id, and an entity's batches by sequence number. Each chunk states where it starts, so
//! the receiver can check that it continues the data received so far, whichever replica sent it.

use bytes::Bytes;

use super::{
    codec::{BatchHead, Reader, decode_batch_head, put_bytes, put_entity, put_varint},
    entry::LogId,
    frame::Header,
};
use crate::{
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId, Term},
};

/// The newest chunk version. Every version from 1 up to this one is read.
const VERSION: u8 = 1;
const BATCH: u8 = 1;
const ENTITY: u8 = 2;
const END: u8 = 3;

/// The progress of sending or receiving an image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum ImageCursor {
    #[default]
    Start,
    /// Within an entity, after the batch that ends with this sequence number.
    Batch(EntityId, Seq),
    /// After an entity.
    Entity(EntityId),
    /// After the last entity.
    End,
}

impl ImageCursor {
    /// Encodes the cursor for sending.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            ImageCursor::Start => out.push(0),
            ImageCursor::Batch(entity, seq) => {
                out.push(1);
                put_entity(&mut out, entity);
                put_varint(&mut out, seq.0);
            }
            ImageCursor::Entity(entity) => {
                out.push(2);
                put_entity(&mut out, entity);
            }
            ImageCursor::End => out.push(3),
        }
        out.into()
    }

    /// The inverse of [`encode`](Self::encode). Returns `None` if the bytes are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<ImageCursor> {
        let mut reader = Reader::new(bytes);
        let place = match reader.byte()? {
            0 => ImageCursor::Start,
            1 => ImageCursor::Batch(reader.entity()?, Seq(reader.varint()?)),
            2 => ImageCursor::Entity(reader.entity()?),
            3 => ImageCursor::End,
            _ => return None,
        };
        (reader.remaining() == 0).then_some(place)
    }
}

/// The point at which a shard is cut. A checkpoint holds everything written up to and including the
/// entry `at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cut {
    pub shard: ShardId,
    pub at: LogId,
    /// The writer epoch at the cut.
    pub epoch: Term,
}

impl Cut {
    /// Returns whether a position is at or before the cut.
    pub(crate) fn holds(&self, position: Position) -> bool {
        position.index() <= self.at.index
    }
}

/// A chunk under construction.
pub(crate) struct ChunkBuilder {
    bytes: Vec<u8>,
    /// Offset of the first record.
    start: usize,
}

impl ChunkBuilder {
    pub(crate) fn new(cut: &Cut, from: &ImageCursor) -> Self {
        let mut bytes = vec![0; 4];
        bytes.push(VERSION);
        for n in [u64::from(cut.shard.0), cut.at.index, cut.at.term, cut.epoch.0] {
            put_varint(&mut bytes, n);
        }
        put_bytes(&mut bytes, &from.encode());
        let start = bytes.len();
        Self { bytes, start }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.len() == self.start
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn batch(&mut self, header: &Header, payload: &[u8]) {
        self.bytes.push(BATCH);
        put_varint(&mut self.bytes, header.term.0);
        put_varint(&mut self.bytes, header.position.to_u64());
        put_bytes(&mut self.bytes, payload);
    }

    pub(crate) fn entity(&mut self, entity: &EntityId, last_seq: Seq, deleted_to: Seq) {
        self.bytes.push(ENTITY);
        put_entity(&mut self.bytes, entity);
        put_varint(&mut self.bytes, last_seq.0);
        put_varint(&mut self.bytes, deleted_to.0);
    }

    pub(crate) fn end(&mut self) {
        self.bytes.push(END);
    }

    pub(crate) fn finish(mut self) -> Bytes {
        let crc = crc32c::crc32c(&self.bytes[4..]);
        self.bytes[..4].copy_from_slice(&crc.to_le_bytes());
        self.bytes.into()
    }
}

/// A record in a chunk.
pub(crate) enum Record<'a> {
    Batch { epoch: Term, position: Position, head: BatchHead, payload: &'a [u8] },
    Entity { entity: EntityId, last_seq: Seq, deleted_to: Seq },
    End,
}

/// A received chunk with a valid checksum.
pub(crate) struct Chunk<'a> {
    pub cut: Cut,
    pub from: ImageCursor,
    records: Reader<'a>,
}

impl<'a> Chunk<'a> {
    /// Verifies a chunk's checksum and decodes its header.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Corrupt`] if the checksum, version or header is invalid.
    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, JournalError> {
        let sum = bytes.first_chunk::<4>().map(|sum| u32::from_le_bytes(*sum));
        if sum.is_none_or(|sum| sum != crc32c::crc32c(&bytes[4..])) {
            return Err(damaged("the checksum does not match"));
        }
        let mut reader = Reader::new(&bytes[4..]);
        if !reader.byte().is_some_and(|version| (1..=VERSION).contains(&version)) {
            return Err(damaged("the version is unknown"));
        }
        Self::head(reader).ok_or_else(|| damaged("the header is malformed"))
    }

    fn head(mut reader: Reader<'a>) -> Option<Self> {
        let shard = ShardId(u16::try_from(reader.varint()?).ok()?);
        let index = reader.index()?;
        let term = reader.varint()?;
        let cut = Cut { shard, at: LogId { term, index }, epoch: Term(reader.varint()?) };
        Some(Self { cut, from: ImageCursor::decode(reader.bytes()?)?, records: reader })
    }

    /// Returns the next record, or `None` after the last.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Corrupt`] if the record is malformed.
    pub(crate) fn next(&mut self) -> Result<Option<Record<'a>>, JournalError> {
        if self.records.remaining() == 0 {
            return Ok(None);
        }
        let record = Self::record(&mut self.records);
        record.map(Some).ok_or_else(|| damaged("a record is malformed"))
    }

    fn record(reader: &mut Reader<'a>) -> Option<Record<'a>> {
        match reader.byte()? {
            BATCH => {
                let epoch = Term(reader.varint()?);
                let position = Position::from_u64(reader.varint()?);
                let payload = reader.bytes()?;
                let head = decode_batch_head(payload)?;
                Some(Record::Batch { epoch, position, head, payload })
            }
            ENTITY => {
                let entity = reader.entity()?;
                let (last_seq, deleted_to) = (Seq(reader.varint()?), Seq(reader.varint()?));
                Some(Record::Entity { entity, last_seq, deleted_to })
            }
            END => Some(Record::End),
            _ => None,
        }
    }
}

/// Returns a corruption error for a chunk.
pub(crate) fn damaged(what: &str) -> JournalError {
    JournalError::corrupt("a checkpoint chunk", 0, what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::frame::Kind;

    const PAYLOAD: &[u8] = b"\x05order\x01b\x01\x01\xe8\x07\x00\x06placed\x01\x00\x05other";

    fn order(key: &str) -> EntityId {
        EntityId::new("order", key).unwrap()
    }

    /// Nodes of different releases exchange chunks, so the bytes must never change.
    #[test]
    fn chunk_matches_golden_bytes() {
        let head = b"\x21\xa0\x18\x64\x01\x04\xac\x02\x03\x02\x09\x02\x05order\x01a";
        let (batch, entity) = (b"\x01\x02\x80\x80\x0c\x1c", b"\x02\x05order\x01b\x01\x00");
        let golden = [&head[..], batch, PAYLOAD, entity, b"\x03"].concat();
        let cut = Cut { shard: ShardId(4), at: LogId { term: 3, index: 300 }, epoch: Term(2) };
        let (from, at) = (ImageCursor::Entity(order("a")), Position::new(3, 0));

        let mut builder = ChunkBuilder::new(&cut, &from);
        let header =
            Header { shard: cut.shard, position: at, term: Term(2), ..Header::new(Kind::Batch, 0) };
        builder.batch(&header, PAYLOAD);
        builder.entity(&order("b"), Seq(1), Seq(0));
        builder.end();
        assert_eq!(builder.finish(), golden);

        let mut chunk = Chunk::read(&golden).unwrap();
        assert_eq!((chunk.cut, &chunk.from), (cut, &from));
        let Ok(Some(Record::Batch { epoch, position, head, payload })) = chunk.next() else {
            panic!("expected a batch");
        };
        assert_eq!((epoch, position, head.entity, payload), (Term(2), at, order("b"), PAYLOAD));
        let Ok(Some(Record::Entity { entity, last_seq, deleted_to })) = chunk.next() else {
            panic!("expected an entity");
        };
        assert_eq!((entity, last_seq, deleted_to), (order("b"), Seq(1), Seq(0)));
        assert!(matches!(chunk.next(), Ok(Some(Record::End))));
        assert!(matches!(chunk.next(), Ok(None)));
    }

    #[test]
    fn cursors_match_golden_bytes() {
        let cursors: [(ImageCursor, &[u8]); 4] = [
            (ImageCursor::Start, b"\x00"),
            (ImageCursor::Batch(order("a"), Seq(300)), b"\x01\x05order\x01a\xac\x02"),
            (ImageCursor::Entity(order("a")), b"\x02\x05order\x01a"),
            (ImageCursor::End, b"\x03"),
        ];
        for (cursor, golden) in cursors {
            assert_eq!(cursor.encode(), golden);
            assert_eq!(ImageCursor::decode(golden), Some(cursor));
        }
    }
}
