//! The search for an entity's requests.
//!
//! The files' indexes only propose sequence numbers. A replay then reads those events, so the
//! result respects deletions, erasures and replaced shards like any other read.

use std::sync::Arc;

use super::replay::Replay;
use crate::{
    id::Seq,
    journal::ReplayRange,
    log::segment::{
        event_index::stored::MIN_EVENTS,
        file_set::{Files, Source},
        read_mode::{ReadMiss, ReadMode},
        request_index::candidates,
    },
    record::EventRecord,
    request::RequestSearch,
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
