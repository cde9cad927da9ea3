//! The search for an entity's requests.
//!
//! The files' indexes only propose sequence numbers. A replay then reads those events, so the
//! result respects deletions, erasures and replaced shards like any other read.

use std::sync::Arc;

use super::replay::Replay;
use crate::{
    id::Seq,
    journal::ReplayRange,
    log::{
        format::{
            bloom::{self, page_of},
            codec::Reader,
            frame::{HEADER_BYTES, Kind},
        },
        segment::{
            event_index::{
                stored::{MIN_EVENTS, decode_root, rows},
                time_key,
            },
            file_set::{Files, Source},
            footer::{PAGE_BYTES, TRAILER_BYTES},
            read_mode::{ReadMiss, ReadMode},
            request_index::{FILTER_PAGE_BYTES, Root, decode_tables},
            sealed::Sealed,
        },
    },
    record::{EventRecord, RequestSearch},
};

/// Returns the matching records. Calls `wake_maintenance` if a file needs a new index.
pub(crate) fn find_requests(
    files: &Arc<Files>,
    search: &RequestSearch,
    access: ReadMode,
    wake_maintenance: &dyn Fn(),
) -> Result<Vec<EventRecord>, ReadMiss> {
    let mut ranges = Vec::new();
    for source in files.now().of_entity(&search.entity) {
        let seqs = match source {
            Source::Live(live) => live.with(|index| {
                let known = |fingerprint| index.requests.get(fingerprint).copied();
                Some(search.fingerprints.iter().filter_map(known).collect())
            }),
            Source::Sealed(sealed) => candidates(sealed, search, access)?,
        };
        if let Some(seqs) = seqs {
            ranges.extend(seqs.into_iter().map(|seq: Seq| (seq, seq)));
            continue;
        }
        // The file has no usable index, so all of the entity's events in it are read.
        let Some((Some(first), known)) = source.head(&search.entity, access)? else { continue };
        if known.last_seq < search.from {
            break;
        }
        ranges.push((first, known.last_seq));
        if let Source::Sealed(sealed) = source
            && sealed.trailer.events >= MIN_EVENTS
        {
            if sealed.event_index.request_rewrite() {
                wake_maintenance();
            }
            // Such a scan is too long for the caller's thread.
            if access == ReadMode::Cached {
                return Err(ReadMiss::WouldBlock);
            }
        }
    }
    let mut found = Vec::new();
    for (first, last) in ranges {
        let (from, to) = (first.max(search.from), last.min(search.to));
        let range = ReplayRange { to, ..ReplayRange::from(from) };
        let mut replay = Replay::new(files.clone(), search.entity.clone(), range);
        while from <= to && !replay.is_done() {
            found.extend(replay.next_with(access)?.into_iter().filter(|it| search.matches(it)));
        }
    }
    Ok(found)
}

/// Reads a frame of the index. Returns `None` if it is damaged.
fn read<T>(
    sealed: &Sealed,
    at: (u64, usize),
    access: ReadMode,
    decode: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<Option<T>, ReadMiss> {
    match sealed.frame(at, Kind::Directory, access, decode) {
        Err(ReadMiss::Failed(crate::JournalError::Corrupt(_))) => Ok(None),
        read => read.map(Some),
    }
}

fn read_root(sealed: &Sealed, access: ReadMode) -> Result<Root, ReadMiss> {
    let Some(at) = sealed.event_index.root else { return Ok(Root::Missing(u64::MAX)) };
    let decode = |payload: &[u8]| {
        let newest = decode_root(payload)?.iter().map(|block| *block.times.end()).max()?;
        Some((newest, at + (HEADER_BYTES + payload.len()) as u64))
    };
    Ok(match read(sealed, (at, PAGE_BYTES), access, decode)? {
        None => Root::Missing(u64::MAX),
        Some((newest, end)) if end + TRAILER_BYTES as u64 >= sealed.len => Root::Missing(newest),
        Some((newest, end)) => read(sealed, (end, PAGE_BYTES), access, decode_tables)?
            .map_or(Root::Missing(newest), Root::Tables),
    })
}

/// Returns the sequence numbers at which a file may have the requests, or `None` if it has no usable
/// index.
fn candidates(
    sealed: &Sealed,
    search: &RequestSearch,
    access: ReadMode,
) -> Result<Option<Vec<Seq>>, ReadMiss> {
    let root = match sealed.request_root.get() {
        Some(root) => root,
        None => read_root(sealed, access).map(|root| sealed.request_root.get_or_init(|| root))?,
    };
    let tables = match root {
        Root::Missing(newest) => return Ok((*newest < time_key(search.since.0)).then(Vec::new)),
        Root::Tables(tables) => tables,
    };
    let mut seqs = Vec::new();
    let recent = tables.iter().filter(|table| table.newest >= search.since.0);
    for table in recent.filter(|table| table.entities.contains(&search.entity.hash64())) {
        for &hash in &search.fingerprints {
            let at = table.filter + page_of(hash, table.pages) * FILTER_PAGE_BYTES as u64;
            let bucket_of = |page: &[u8]| {
                let (bits, bucket) = page.split_last_chunk()?;
                Some(bloom::may_have(bits, hash).then_some(u64::from_le_bytes(*bucket)))
            };
            let bucket = match read(sealed, (at, FILTER_PAGE_BYTES), access, bucket_of)? {
                None => return Ok(None),
                Some(None) => continue,
                Some(Some(bucket)) => bucket,
            };
            let decode = |payload: &[u8]| rows(payload, read_row);
            let Some(rows) = read(sealed, (bucket, PAGE_BYTES), access, decode)? else {
                return Ok(None);
            };
            seqs.extend(rows.into_iter().filter(|row| row.0 == hash as u32).map(|row| row.1));
        }
    }
    Ok(Some(seqs))
}

pub(crate) fn read_row(reader: &mut Reader<'_>) -> Option<(u32, Seq)> {
    let low = [reader.byte()?, reader.byte()?, reader.byte()?, reader.byte()?];
    Some((u32::from_le_bytes(low), Seq(reader.varint()?)))
}
