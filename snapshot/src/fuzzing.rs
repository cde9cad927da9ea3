//! Fuzz targets for the code that reads stored values. Each accepts arbitrary bytes and must not
//! panic.
//!
//! `duractor_lab::fuzz` lists all fuzz targets.

use std::sync::LazyLock;

use duractor_journal::{
    EntityId, Seq,
    disk::DiskFile,
    fuzzing::{contents_of, damage, file_of, keyring},
};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    salvage::{survey, used},
    store_file::{PAGE_BYTES, RECORD_BYTES, RECORDS, StoreFile},
    value::{Compression, checksum, decode, encode, key, key_prefix, verify},
};

/// Decodes a snapshot value stored under the key for sequence number 258.
///
/// The checksum bytes are XORed with the correct checksum, so zero means valid. This lets fuzzers
/// both pass the check and corrupt it.
///
/// Values compressed with zstd are skipped, because its decoder allocates the buffer size that the
/// value requests.
pub fn snapshot_value(data: &[u8]) {
    let entity = EntityId::new("order", "17").expect("a valid id");
    let prefix = key_prefix(&entity);
    let key = key(&entity, Seq(258));
    let mut value = data.to_vec();
    if value.len() < 8 || value[1] == 2 {
        return;
    }
    let sum = checksum(&key, &value).to_le_bytes();
    value[4..8].iter_mut().zip(sum).for_each(|(byte, sum)| *byte ^= sum);
    let read = |value: &[u8]| decode(&entity, &verify(&prefix, &key, value)?, value);
    if let Ok(snapshot) = read(&value) {
        for how in [Compression::None, Compression::Lz4] {
            assert_eq!(read(&encode(&key, &snapshot, how, 16)).as_ref(), Ok(&snapshot));
        }
    }
}

/// Damages an encrypted store file and reads it. The input is [edits](damage), after which the first
/// key record gets a valid checksum. Returns whether every page survived.
#[must_use]
pub fn store_file(edits: &[u8]) -> bool {
    const PAGES: usize = 3;
    static STORED: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let file = file_of(Vec::new());
        let store = StoreFile::create(file.clone(), Some(keyring()));
        let written = store.and_then(|store| store.write_at(0, &[7; PAGES * PAGE_BYTES]));
        written.ok().and_then(|()| contents_of(&*file)).expect("the disk has no faults")
    });
    let mut stored = STORED.clone();
    damage(&mut stored, edits);
    let record = stored.get_mut(RECORDS[0]..RECORDS[0] + RECORD_BYTES);
    if let Some((checked, crc)) = record.and_then(<[u8]>::split_last_chunk_mut) {
        *crc = crc32c::crc32c(checked).to_le_bytes();
    }
    let store = StoreFile::open(file_of(stored), Some(keyring())).ok();
    let Some(store) = store.filter(|store| store.master().is_some()) else { return false };
    let read = contents_of(&*store).expect("a damaged page is not an error");
    // The first page is not encrypted.
    for page in read.chunks(PAGE_BYTES).skip(1) {
        assert!(page == [7; PAGE_BYTES] || page == [0; PAGE_BYTES], "a page has changed");
    }
    read == [7; PAGES * PAGE_BYTES]
}

/// Salvages a file in which the input is the root page of the snapshots, with a valid checksum.
/// Returns whether no page was damaged.
#[must_use]
pub fn salvaged_page(data: &[u8]) -> bool {
    let page =
        |parts: &[&[u8]]| Vec::from_iter(parts.concat().into_iter().chain([0; 4096]).take(4096));
    let checksum = |page: &[u8]| used(page).map_or(0, xxh3_128).to_le_bytes();
    let root = page(&[data]);
    // A leaf with one entry: a table of one value, whose root is page 1.
    let entry = b"\x01\0\x01\0\x15\0\0\0\x37\0\0\0snapshots\x03\x01\0\0\0\0\0\0\0\x01";
    let tables = page(&[entry, &1_u64.to_le_bytes(), &checksum(&root)]);
    let header = page(&[&[0; 80], &checksum(&tables)]);
    let (_, _, damaged) = survey(&*file_of([header, tables, root].concat()));
    damaged.is_none()
}
