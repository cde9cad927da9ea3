//! Reading events and entities. Each read returns a bounded amount, so that a slow reader holds no
//! connection, and nothing that a failover could undo.

use duractor_journal::{
    Changes, EntityId, EventRecord, Head, Position, Seq, ShardId,
    follow::{Filter, Page},
};

use crate::{
    cipher::is_encrypted,
    database::{EventRow, Failure, Listed, Span, Use},
    encryption, replicated,
    row::{decode, end_of},
    session::Session,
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
    let shard = entity.shard(session.settings.shards);
    let head = async {
        let heads = session.database.heads(Use::Read, vec![(shard, entity.clone())]).await?;
        heads.first().copied().ok_or_else(|| Failure::Invalid(format!("{entity} has no head")))
    };
    replicated::read(session, shard, head).await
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
    scan(session, shard, filter, span, (false, CHUNK_BYTES)).await
}

async fn scan(
    session: &Session,
    shard: ShardId,
    filter: &Filter,
    (after, end): Span,
    (with_deleted, budget): (bool, i64),
) -> Result<Page, Failure> {
    let database = &session.database;
    let mut through = end.min(end_of(after.index() + SEARCHED_COMMITS));
    let rows = database.page(shard, (after, through), filter, with_deleted, budget);
    let rows = replicated::read(session, shard, rows).await?;
    match rows.last() {
        Some(last) if rows.iter().map(EventRow::size).sum::<i64>() >= budget => {
            through = last.position;
        }
        // A lineage leaves a gap in the indexes that is too wide to search.
        None if through < end => {
            let next =
                replicated::read(session, shard, database.next_event(shard, through)).await?;
            through = next.map_or(end, |next| end_of(next.index() - 1).clamp(through, end));
        }
        _ => {}
    }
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
    let database = &session.database;
    let mut changes = Changes::default();
    let budget = max_bytes.min(CHUNK_BYTES as usize) as i64;
    let page = scan(session, shard, &Filter::default(), span, (true, budget)).await?;
    (changes.records, changes.through) = (page.records, page.through);
    let deleted = database.deletions(shard, (span.0, page.through));
    changes.deleted = replicated::read(session, shard, deleted).await?;
    // This is read last, so that it covers a compaction between the other statements.
    changes.compacted = database.is_compacted(shard, span.0).await?;
    Ok(changes)
}

/// Lists entities with their deletion points: all, or those with a deletion after `deleted_since`.
pub(crate) async fn entities(
    session: &Session,
    shard: ShardId,
    deleted_since: Option<Position>,
    (after, max): (Option<EntityId>, usize),
) -> Result<Listed, Failure> {
    let listed = session.database.entities(shard, deleted_since, after, max);
    replicated::read(session, shard, listed).await
}

/// Returns the index of a shard's last commit.
pub(crate) async fn end(session: &Session, shard: ShardId) -> Result<u64, Failure> {
    let end = async { session.database.end(shard).await.map(|index| (index, index)) };
    replicated::read(session, shard, end).await
}
