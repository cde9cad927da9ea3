//! The request index of a sealed file, which finds a batch by the fingerprint of its request id.
//!
//! ```text
//! root   = version (1)  table*
//! table  = newest_time first_entity_hash last_entity_hash filter_offset pages      varints
//! filter = page*                      of one size; the fingerprint's high bits select one
//! page   = Bloom bits  bucket_offset (u64)
//! bucket = (fingerprint's low bits (u32)  seq (varint))*
//! ```
//! A table holds a bounded number of requests, so that writing a file takes bounded memory. A new id
//! costs one read of a page, and only the root stays in memory.
//!
//! All of these use the directory's frame kind. The root follows that of the event index, so files
//! without an event index have none either.

use std::{io, ops::RangeInclusive};

use super::{event_index::stored::rows, footer::PAGE_ROWS};
use crate::{
    buggify::buggify,
    log::format::{
        bloom::{self, FILTER_BYTES, page_of},
        codec::put_varint,
        frame::HEADER_BYTES,
        label::Outline,
    },
};

const VERSION: u8 = 1;
/// The number of requests at which a table ends. Each takes 16 bytes of memory until then.
const TABLE_ROWS: usize = 1 << 18;
/// The size of a page of a filter, including its header.
pub(crate) const FILTER_PAGE_BYTES: usize = FILTER_BYTES + 8;

/// A row of the root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    pub newest: u64,
    /// Contains the hashes of all of the table's entities.
    pub entities: RangeInclusive<u64>,
    pub filter: u64,
    pub pages: u64,
}

/// What a sealed file has in place of, or as, its request index.
#[derive(Debug)]
pub(crate) enum Root {
    Tables(Vec<Table>),
    /// No index, and no event whose time key is greater than this.
    Missing(u64),
}

/// The file that is being written.
pub(crate) trait Output {
    /// Appends a bucket, which may move to the tier with the batches, and returns its offset.
    fn bucket(&mut self, frame: &[u8]) -> io::Result<u64>;

    /// Appends a page of a filter, and returns its offset.
    fn filter_page(&mut self, frame: &[u8]) -> io::Result<u64>;
}

/// The request index of a sealed file under construction.
#[derive(Default)]
pub(crate) struct RequestWriter {
    /// The fingerprints and sequence numbers for the next table, and their newest timestamp.
    rows: Vec<(u64, u64)>,
    newest: u64,
    /// The hash of the last entity that ended before those rows, and before now.
    first_entity: u64,
    last_entity: u64,
    tables: Vec<Table>,
    /// The number of tables whose last entity has ended.
    bounded: usize,
}

impl RequestWriter {
    /// Adds the current entity's batch that ends with `seq`.
    pub(crate) fn add(&mut self, payload: &[u8], seq: u64) {
        let Some(batch) = Outline::read(payload) else { return };
        let Some(fingerprint) = batch.request_fingerprint() else { return };
        if self.rows.is_empty() {
            (self.first_entity, self.newest) = (self.last_entity, 0);
        }
        self.rows.push((fingerprint, seq));
        self.newest = self.newest.max(batch.timestamp);
    }

    /// Ends the current entity.
    pub(crate) fn end_entity(&mut self, hash: u64) {
        for table in &mut self.tables[self.bounded..] {
            table.entities = *table.entities.start()..=hash;
        }
        (self.last_entity, self.bounded) = (hash, self.tables.len());
    }

    pub(crate) fn is_full(&self) -> bool {
        self.rows.len() >= TABLE_ROWS || (!self.rows.is_empty() && buggify("short_request_table"))
    }

    /// Writes the requests that are in memory as a table.
    pub(crate) fn write_table(&mut self, out: &mut dyn Output) -> io::Result<()> {
        let pages = self.rows.len().div_ceil(PAGE_ROWS) as u64;
        self.rows.sort_unstable();
        let mut rest = &self.rows[..];
        let mut filter = Vec::new();
        for number in 0..pages {
            let count = rest.partition_point(|(hash, _)| page_of(*hash, pages) == number);
            let (mut page, mut bucket) = (vec![0; FILTER_BYTES], vec![0; HEADER_BYTES]);
            for &(hash, seq) in &rest[..count] {
                bloom::add(&mut page[HEADER_BYTES..], hash);
                bucket.extend((hash as u32).to_le_bytes());
                put_varint(&mut bucket, seq);
            }
            page.extend(out.bucket(&bucket)?.to_le_bytes());
            filter.push(page);
            rest = &rest[count..];
        }
        let offsets = filter.iter().map(|page| out.filter_page(page));
        let first = offsets.collect::<io::Result<Vec<_>>>()?.first().copied();
        let (newest, entities) = (self.newest, self.first_entity..=u64::MAX);
        self.tables.extend(first.map(|filter| Table { newest, entities, filter, pages }));
        self.rows.clear();
        Ok(())
    }

    /// Writes the last table, and returns the root, which the caller must append.
    pub(crate) fn finish(mut self, out: &mut dyn Output) -> io::Result<Vec<u8>> {
        self.write_table(out)?;
        Ok(encode_tables(&self.tables))
    }
}

pub(crate) fn encode_tables(tables: &[Table]) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    out.push(VERSION);
    for Table { newest, entities, filter, pages } in tables {
        for number in [newest, entities.start(), entities.end(), filter, pages] {
            put_varint(&mut out, *number);
        }
    }
    out
}

pub(crate) fn decode_tables(payload: &[u8]) -> Option<Vec<Table>> {
    rows(payload.strip_prefix(&[VERSION])?, |reader| {
        let (newest, entities) = (reader.varint()?, reader.varint()?..=reader.varint()?);
        let (filter, pages) = (reader.varint()?, reader.varint()?);
        pages.checked_mul(FILTER_PAGE_BYTES as u64)?.checked_add(filter)?;
        Some(Table { newest, entities, filter, pages })
    })
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    impl Output for Vec<Vec<u8>> {
        fn bucket(&mut self, frame: &[u8]) -> io::Result<u64> {
            self.filter_page(frame)
        }

        fn filter_page(&mut self, frame: &[u8]) -> io::Result<u64> {
            self.push(frame[HEADER_BYTES..].to_vec());
            Ok(self.len() as u64)
        }
    }

    /// These bytes are on users' disks. Never change the expected values.
    #[test]
    fn index_matches_golden_bytes() {
        let rows = vec![(3_040_282_637_688_808_107, 300)];
        let (writer, mut frames) =
            (RequestWriter { rows, newest: 7, ..Default::default() }, vec![]);
        let root = writer.finish(&mut frames).expect("written");
        assert_eq!(HEXLOWER.encode(&root[HEADER_BYTES..]), "010700ffffffffffffffffff010201");
        assert_eq!(HEXLOWER.encode(&frames[0]), "aba23a6cac02");
        let (bits, bucket) = frames[1].split_last_chunk().expect("a page");
        assert_eq!((bits.len(), u64::from_le_bytes(*bucket)), (FILTER_BYTES - HEADER_BYTES, 1));
        assert!(bloom::may_have(bits, 3_040_282_637_688_808_107));
    }
}
