//! The encoding of a shard map, and the file that stores it once a shard was split.
//!
//! ```text
//! map  = initial count { parent term index pins { hash }* }*      LEB128 varints
//! file = "DURASPL\n" version(1 byte) map crc32c(4 bytes)
//! ```
//! The file is named `SPLITS-` and the number of shards. The one with the highest number is valid.

use std::{io, path::Path};

use super::{
    codec::{Reader, put_varint},
    layout::create_atomically,
};
use crate::{
    disk::Disk,
    error::JournalError,
    id::{ShardId, Term},
    shard_map::{ShardMap, Split},
};

const MAGIC: &[u8] = b"DURASPL\n";
const VERSION: u8 = 1;
const PREFIX: &str = "SPLITS-";

/// A larger file cannot be valid.
const MAX_FILE_BYTES: u64 = 1 << 20;

pub(crate) fn put_map(out: &mut Vec<u8>, map: &ShardMap) {
    put_varint(out, map.initial().into());
    put_varint(out, map.splits().len() as u64);
    for Split { parent, term, index, pinned } in map.splits() {
        let head = [parent.0.into(), term.0, *index, pinned.len() as u64];
        head.iter().chain(pinned).for_each(|number| put_varint(out, *number));
    }
}

pub(crate) fn read_map(reader: &mut Reader<'_>) -> Option<ShardMap> {
    let mut map = ShardMap::try_from((reader.varint()?.try_into().ok()?, Vec::new())).ok()?;
    for _ in 0..reader.varint()? {
        let parent = ShardId(reader.varint()?.try_into().ok()?);
        let term = Term(reader.varint()?);
        let index = reader.index()?;
        let pinned = (0..reader.varint()?).map(|_| reader.varint()).collect::<Option<_>>()?;
        map = map.with(Split { parent, term, index, pinned }).ok()?;
    }
    Some(map)
}

fn encode_file(map: &ShardMap) -> Vec<u8> {
    let mut bytes = [MAGIC, &[VERSION]].concat();
    put_map(&mut bytes, map);
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

fn decode_file(path: &Path, bytes: &[u8]) -> Result<ShardMap, JournalError> {
    let damaged = || JournalError::corrupt(path, 0, "the shard map failed verification");
    let (body, crc) = bytes.split_last_chunk().ok_or_else(damaged)?;
    let body = body.strip_prefix(MAGIC).filter(|_| crc32c::crc32c(body).to_le_bytes() == *crc);
    match body.and_then(<[u8]>::split_first).ok_or_else(damaged)? {
        (&VERSION, map) => read_map(&mut Reader::new(map)).ok_or_else(damaged),
        (version, _) => Err(JournalError::Incompatible {
            path: path.to_owned(),
            reason: format!(
                "it has format version {version}, but this program reads version {VERSION}"
            ),
        }),
    }
}

fn count_of(name: &str) -> Option<u16> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// Reads the map of a log that began with `initial` shards. `names` lists its directory.
pub(crate) fn load(
    disk: &dyn Disk,
    dir: &Path,
    names: &[String],
    initial: u16,
) -> Result<ShardMap, JournalError> {
    let Some(count) = names.iter().filter_map(|name| count_of(name)).max() else {
        return Ok(ShardMap::new(initial));
    };
    let path = dir.join(format!("{PREFIX}{count}"));
    let read = || {
        let file = disk.open(&path)?;
        let mut bytes = vec![0; file.len()?.min(MAX_FILE_BYTES) as usize];
        file.read_exact_at(0, &mut bytes).map(|()| bytes)
    };
    let map = decode_file(&path, &read().map_err(|error| JournalError::read(&path, &error))?)?;
    if (map.initial(), map.count()) != (initial, count) {
        return Err(JournalError::corrupt(path, 0, "the shard map belongs to another log"));
    }
    Ok(map)
}

/// Durably stores a map, and removes the earlier ones.
pub(crate) fn store(disk: &dyn Disk, dir: &Path, map: &ShardMap) -> io::Result<()> {
    let name = format!("{PREFIX}{}", map.count());
    create_atomically(disk, dir, &name, |file| file.write_at(0, &encode_file(map)))?;
    for name in disk.list(dir).unwrap_or_default() {
        if count_of(&name).is_some_and(|count| count < map.count()) {
            // A file that stays behind is ignored.
            let _ = disk.remove(&dir.join(name));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_stable_and_every_flipped_bit_is_detected() {
        let split = Split { parent: ShardId(3), term: Term(2), index: 300, pinned: vec![7] };
        let map = ShardMap::new(12).with(split).expect("possible");
        let (bytes, path) = (encode_file(&map), Path::new("SPLITS-13"));
        assert_eq!(&bytes[..bytes.len() - 4], b"DURASPL\n\x01\x0c\x01\x03\x02\xac\x02\x01\x07");
        assert_eq!(decode_file(path, &bytes).expect("valid"), map);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode_file(path, &flipped), Err(JournalError::Corrupt(_))), "{bit}");
        }
    }
}
