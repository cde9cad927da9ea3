//! Reading events and entities. Each read returns a bounded amount, so that a slow reader holds no
//! connection, and nothing that a failover could undo.

use duractor_journal::{
    Changes, EntityId, EventRecord, Head, Position, Seq, ShardId, ShardMap,
    follow::{Filter, Page},
};

use crate::{
    cipher::is_encrypted,
    database::{EventRow, Failure, Listed, Span, Use},
    encryption, replicated,
    row::{decode, end_of},
    session::Session,
    split::{entity_rows, rows_after, under_map},
};

/// The size after which a chunk ends. Each event counts as at least 1 KiB.
const CHUNK_BYTES: i64 = 2 << 20;
/// The most commits that one statement searches.
const SEARCHED_COMMITS: u64 = 512;

async fn decode_all(session: &Session, rows: Vec<EventRow>) -> Result<Vec<EventRecord>, Failure> {
    let sealed = rows.iter().filter(|row| is_encrypted(row)).map(|row| &row.payload[..]).collect();
    let cipher = encryption::cipher_for(session, sealed).await?;
    let record = |row: EventRow| {
        let (entity, seq) = (row.entity.clone(), row.seq);
        let damaged = || Failure::Invalid(format!("event {seq} of {entity} fails authentication"));
        decode(cipher.decrypt_event(row).ok_or_else(damaged)?)
    };
    rows.into_iter().map(record).collect()
}

pub(crate) async fn head(session: &Session, entity: &EntityId) -> Result<Head, Failure> {
    under_map(session, |map| async move {
        let rows = entity_rows(&map, map.of(entity));
        let head = async {
            let heads = session.database.heads(Use::Read, vec![(rows, entity.clone())]).await?;
            heads.first().copied().ok_or_else(|| Failure::Invalid(format!("{entity} has no head")))
        };
        replicated::read(session, rows.shard, head).await
    })
    .await
}

/// Reads an entity's next events after `after`, even if they are deleted. They must exist.
pub(crate) async fn events(
    session: &Session,
    entity: &EntityId,
    after: Seq,
    to: Seq,
) -> Result<Vec<EventRecord>, Failure> {
    let rows = session.database.events(entity.clone(), after, to, CHUNK_BYTES).await?;
    let mut records = decode_all(session, rows).await?;
    let consecutive = records.iter().zip(after.0 + 1..).take_while(|(it, seq)| it.seq.0 == *seq);
    records.truncate(consecutive.count());
    if !records.is_empty() {
        return Ok(records);
    }
    let missing = after.next();
    Err(match head(session, entity).await?.deleted_to >= missing {
        true => {
            Failure::Unavailable(format!("events of {entity} were removed during their replay"))
        }
        false => Failure::Invalid(format!("event {missing} of {entity} is missing")),
    })
}

/// Reads the next page of a shard's span, which must not be empty.
pub(crate) async fn page(
    session: &Session,
    shard: ShardId,
    filter: &Filter,
    span: Span,
) -> Result<Page, Failure> {
    under_map(session, |map| async move {
        scan(session, (&map, shard), filter, span, (false, CHUNK_BYTES)).await
    })
    .await
}

async fn scan(
    session: &Session,
    (map, shard): (&ShardMap, ShardId),
    filter: &Filter,
    (after, end): Span,
    (with_deleted, budget): (bool, i64),
) -> Result<Page, Failure> {
    let database = &session.database;
    let (of, last) = rows_after(map, shard, after);
    let end = end.min(last);
    let mut through = end.min(end_of(after.index() + SEARCHED_COMMITS));
    let rows = database.page(of, (after, through), filter, with_deleted, budget);
    let mut rows = replicated::read(session, shard, rows).await?;
    match rows.last() {
        Some(last) if rows.iter().map(EventRow::size).sum::<i64>() >= budget => {
            through = last.position;
        }
        // A lineage leaves a gap in the indexes that is too wide to search.
        None if through < end => {
            let next = replicated::read(session, shard, database.next_event(of, through)).await?;
            through = next.map_or(end, |next| end_of(next.index() - 1).clamp(through, end));
        }
        _ => {}
    }
    rows.retain(|row| map.of(&row.entity) == shard);
    let mut records = decode_all(session, rows).await?;
    records.retain(|record| filter.matches(record));
    Ok(Page { records, through })
}

pub(crate) async fn changes(
    session: &Session,
    shard: ShardId,
    span: Span,
    max_bytes: usize,
) -> Result<Changes, Failure> {
    let budget = max_bytes.min(CHUNK_BYTES as usize) as i64;
    under_map(session, |map| changes_under(session, (map, shard), span, budget)).await
}

async fn changes_under(
    session: &Session,
    (map, shard): (ShardMap, ShardId),
    span: Span,
    budget: i64,
) -> Result<Changes, Failure> {
    let database = &session.database;
    let mut changes = Changes::default();
    let page = scan(session, (&map, shard), &Filter::default(), span, (true, budget)).await?;
    (changes.records, changes.through) = (page.records, page.through);
    let deleted = database.deletions(rows_after(&map, shard, span.0).0, (span.0, page.through));
    changes.deleted = replicated::read(session, shard, deleted).await?;
    changes.deleted.retain(|(entity, _)| map.of(entity) == shard);
    // This is read last, so that it covers a compaction between the other statements.
    let mut after = Some(span.0);
    while let Some(from) = after.filter(|_| !changes.compacted) {
        let (of, last) = rows_after(&map, shard, from);
        changes.compacted =
            replicated::read(session, shard, database.is_compacted(of, from)).await?;
        after = (of.label != shard).then_some(last);
    }
    Ok(changes)
}

/// Lists entities with their deletion points: all, or those with a deletion after `deleted_since`.
pub(crate) async fn entities(
    session: &Session,
    shard: ShardId,
    deleted_since: Option<Position>,
    (after, max): (Option<EntityId>, usize),
) -> Result<Listed, Failure> {
    under_map(session, |map| {
        let of = (entity_rows(&map, shard), map.hashes(shard));
        replicated::read(
            session,
            shard,
            session.database.entities(of, deleted_since, after.clone(), max),
        )
    })
    .await
}

/// Returns the index of a shard's last commit.
pub(crate) async fn end(session: &Session, shard: ShardId) -> Result<u64, Failure> {
    let end = async { session.database.end(shard).await.map(|index| (index, index)) };
    replicated::read(session, shard, end).await
}
