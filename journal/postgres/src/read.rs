//! The statements that read events and entities. Each returns a bounded amount, so that a slow
//! reader holds no connection.

use duractor_journal::{
    Changes, EntityId, EventRecord, Head, Position, Seq, ShardId,
    follow::{Filter, Page},
};
use tokio_postgres::Row;

use crate::{
    database::{Failure, Parameter, Use, bound, column},
    row::{COLUMNS, digest, end_of, entity, number, record},
    session::Session,
};

/// The size after which a chunk ends. Each event counts as at least 1 KiB.
const CHUNK_BYTES: i64 = 2 << 20;
/// The most commits that one statement searches.
const SEARCHED_COMMITS: u64 = 512;
/// The `seq` of a deletion that is an erasure.
const ERASURE: i64 = i64::MAX;

pub(crate) async fn heads(
    session: &Session,
    purpose: Use,
    entities: &[EntityId],
) -> Result<Vec<Head>, Failure> {
    const HEADS: &str = "SELECT * FROM $s.heads($1, $2, $3, $4)";
    let shards = column(entities, |it| i32::from(it.shard(session.settings.shards).0));
    let kinds = column(entities, EntityId::kind);
    let keys = column(entities, EntityId::key);
    let digests = column(entities, digest);
    let rows = session.database.query(purpose, HEADS, &[&shards, &digests, &kinds, &keys]).await?;
    // An erased entity's -1 becomes `Seq::MAX`, as in `Head::ERASED`.
    let head = |row: &Row| {
        let deleted_to = Seq(number(row, 1)?);
        Ok(Head { last_seq: deleted_to.max(Seq(number(row, 0)?)), deleted_to })
    };
    rows.iter().map(head).collect()
}

/// Reads an entity's next events after `after`, even if they are deleted. They must exist.
pub(crate) async fn events(
    session: &Session,
    entity: &EntityId,
    after: Seq,
    to: Seq,
) -> Result<Vec<EventRecord>, Failure> {
    let sql = format!("SELECT {COLUMNS} FROM $s.replay($1, $2, $3, $4, $5)");
    let parameters: [&dyn Parameter; 5] =
        [&entity.kind(), &entity.key(), &bound(after.0), &bound(to.0), &CHUNK_BYTES];
    let rows = session.database.query(Use::Read, &sql, &parameters).await?;
    let mut records = rows.iter().map(record).collect::<Result<Vec<_>, _>>()?;
    let consecutive = records.iter().zip(after.0 + 1..).take_while(|(it, seq)| it.seq.0 == *seq);
    records.truncate(consecutive.count());
    if !records.is_empty() {
        return Ok(records);
    }
    let missing = after.next();
    let heads = heads(session, Use::Read, std::slice::from_ref(entity)).await?;
    Err(match heads.iter().any(|head| head.deleted_to >= missing) {
        true => {
            Failure::Unavailable(format!("events of {entity} were removed during their replay"))
        }
        false => Failure::Invalid(format!("event {missing} of {entity} is missing")),
    })
}

/// Reads the next page of a shard after `after`, which is before `end`.
pub(crate) async fn page(
    session: &Session,
    shard: ShardId,
    filter: &Filter,
    range: (Position, Position),
) -> Result<Page, Failure> {
    scan(session, shard, filter, range, (0, CHUNK_BYTES)).await
}

async fn scan(
    session: &Session,
    shard: ShardId,
    filter: &Filter,
    (after, end): (Position, Position),
    (hiding, budget): (i64, i64),
) -> Result<Page, Failure> {
    let sql =
        format!("SELECT {COLUMNS}, $s.size(e) FROM $s.page($1, $2, $3, $4, $5, $6, $7, $8) e");
    let through = end.min(end_of(after.index() + SEARCHED_COMMITS));
    let parameters: [&dyn Parameter; 8] = [
        &i32::from(shard.0),
        &bound(after.to_u64()),
        &bound(through.to_u64()),
        // The server rejects U+0000, which no kind contains.
        &column(&filter.kinds, |kind| kind.replace('\0', "")),
        &column(&filter.tags, String::as_bytes),
        &column(&filter.always, String::as_bytes),
        &hiding,
        &budget,
    ];
    let rows = session.database.query(Use::Read, &sql, &parameters).await?;
    let spent = rows.iter().map(|row| row.try_get::<_, i64>(8)).sum::<Result<i64, _>>()?;
    let mut records = rows.iter().map(record).collect::<Result<Vec<_>, _>>()?;
    let through = records.last().filter(|_| spent >= budget).map_or(through, |last| last.position);
    records.retain(|record| filter.matches(record));
    Ok(Page { records, through })
}

pub(crate) async fn changes(
    session: &Session,
    shard: ShardId,
    range: (Position, Position),
    max_bytes: usize,
) -> Result<Changes, Failure> {
    const DELETED: &str = "SELECT kind, key, seq FROM $s.deletions d
        WHERE shard = $1 AND position > $2 AND position <= $3
            AND NOT EXISTS (SELECT FROM $s.deletions WHERE key = d.key AND kind = d.kind AND seq = $4)
        ORDER BY position";
    const COMPACTED: &str = "SELECT FROM $s.compactions WHERE shard = $1 AND position > $2";
    let database = &session.database;
    let mut changes = Changes::default();
    let budget = bound(max_bytes as u64).min(CHUNK_BYTES);
    let page = scan(session, shard, &Filter::default(), range, (ERASURE, budget)).await?;
    (changes.records, changes.through) = (page.records, page.through);
    let shard = i32::from(shard.0);
    let from = bound(range.0.to_u64());
    let to = bound(page.through.to_u64());
    changes.deleted =
        with_seqs(&database.query(Use::Read, DELETED, &[&shard, &from, &to, &ERASURE]).await?)?;
    // This is read last, so that it covers a compaction between the other statements.
    changes.compacted = !database.query(Use::Read, COMPACTED, &[&shard, &from]).await?.is_empty();
    Ok(changes)
}

/// Lists entities with their deletion points: all, or those with a deletion after `deleted_since`.
pub(crate) async fn entities(
    session: &Session,
    shard: ShardId,
    deleted_since: Option<Position>,
    (after, max): (Option<EntityId>, usize),
) -> Result<Vec<(EntityId, Seq)>, Failure> {
    const LIST: &str = "SELECT kind, key, deleted_to FROM $s.entities
        WHERE shard = $1 AND digest > $2 AND deleted_position > $3 AND kind IS NOT NULL
        ORDER BY digest LIMIT $4";
    let shard = i32::from(shard.0);
    let after = after.as_ref().map(digest).unwrap_or_default();
    let since = deleted_since.map_or(-1, |it| bound(it.to_u64()));
    let max = bound(max as u64);
    with_seqs(&session.database.query(Use::Read, LIST, &[&shard, &&after[..], &since, &max]).await?)
}

/// Returns the index of a shard's last commit, and the length of its erasure register.
pub(crate) async fn end(session: &Session, shard: ShardId) -> Result<(u64, Seq), Failure> {
    const END: &str = "SELECT last_index, registered FROM $s.shards WHERE shard = $1";
    let row = session.database.one(Use::Read, END, &[&i32::from(shard.0)]).await?;
    Ok((number(&row, 0)?, Seq(number(&row, 1)?)))
}

fn with_seqs(rows: &[Row]) -> Result<Vec<(EntityId, Seq)>, Failure> {
    rows.iter().map(|row| Ok((entity(row)?, Seq(number(row, 2)?)))).collect()
}
