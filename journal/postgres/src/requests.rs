//! The search for an entity's requests, through an index that the search itself extends.
//!
//! The ids are in the events' headers, which the server cannot read if they are encrypted. Most
//! entities keep all of their requests in memory, and never get here.

use duractor_journal::{EventRecord, RequestSearch, Seq};

use crate::{database::Failure, read, session::Session};

/// The number of events that one statement indexes at most.
const STEP: u64 = 2048;

pub(crate) async fn find(
    session: &Session,
    search: &RequestSearch,
) -> Result<Vec<EventRecord>, Failure> {
    let RequestSearch { entity, fingerprints, from, to, .. } = search;
    let indexed = session.database.find_requests(entity.clone(), fingerprints.clone()).await?;
    let before = Seq(from.0.saturating_sub(1));
    // The index covers the events after `low`, up to `high`.
    let (mut low, mut high) =
        indexed.covered.map_or((before, before), |it| (Seq(it.0.0 - 1), it.1));
    let mut found = Vec::new();
    if low <= before && high >= *to && indexed.found.is_empty() {
        return Ok(found);
    }
    let head = read::head(session, entity).await?;
    let before = before.max(head.deleted_to);
    for seq in indexed.found.into_iter().filter(|seq| *seq > before && seq <= to) {
        let records = read::events(session, entity, Seq(seq.0 - 1), seq).await?;
        found.extend(records.into_iter().filter(|record| search.matches(record)));
    }
    while low > before {
        let after = before.max(Seq(low.0.saturating_sub(STEP)));
        index(session, search, (after, low), &mut found).await?;
        low = after;
    }
    // Reaching the head saves this step for as many requests as the entity has in memory.
    let end = if high < *to { head.last_seq } else { high };
    high = high.max(head.deleted_to);
    while high < end {
        let last = end.min(high.plus(STEP));
        index(session, search, (high, last), &mut found).await?;
        high = last;
    }
    Ok(found)
}

/// Indexes the requests of the events after `after` and up to `to`, and adds the matches to `found`.
async fn index(
    session: &Session,
    search: &RequestSearch,
    (mut after, to): (Seq, Seq),
    found: &mut Vec<EventRecord>,
) -> Result<(), Failure> {
    let entity = &search.entity;
    let mut requests = Vec::new();
    while after < to {
        for record in read::events(session, entity, after, to).await? {
            after = record.seq;
            requests.extend(record.request.iter().map(|it| (after, it.id.fingerprint(entity))));
            found.extend(Some(record).filter(|record| search.matches(record)));
        }
    }
    session.database.index_requests(entity.clone(), requests).await
}
