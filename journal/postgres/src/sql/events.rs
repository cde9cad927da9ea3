//! The statements on events and entities.

use std::ops::RangeInclusive;

use duractor_journal::{EntityId, Head, Position, Seq, ShardId, Timestamp, follow::Filter};
use tokio_postgres::Row;

use super::pool::{Parameter, Sql, bound, column, entity, number};
use crate::{
    database::{
        Caller, Commit, DataKeyId, EventRow, Events, Failure, IndexedRequests, Listed, Reply, Rows,
        Seen, Span, Use,
    },
    row::{digest, end_of},
};

/// The columns that [`event`] reads.
const COLUMNS: &str = "kind, key, position, seq, timestamp_ms, checksum, header, payload";
/// The `seq` of a deletion that is an erasure.
const ERASURE: i64 = i64::MAX;

fn event(row: &Row) -> Result<EventRow, Failure> {
    Ok(EventRow {
        entity: entity(row)?,
        position: Position::from_u64(number(row, 2)?),
        seq: Seq(number(row, 3)?),
        timestamp: Timestamp(number(row, 4)?),
        checksum: row.try_get(5)?,
        header: row.try_get(6)?,
        payload: row.try_get::<_, Vec<u8>>(7)?.into(),
    })
}

fn with_seq(row: &Row) -> Result<(EntityId, Seq), Failure> {
    Ok((entity(row)?, Seq(number(row, 2)?)))
}

impl Sql {
    /// Runs a query whose first column is a kind and whose first parameter is the label of `of`.
    /// Also calls the function `index` with its shard, in the same snapshot.
    async fn seen<T>(
        &self,
        (query, index): (&str, &str),
        of: Rows,
        parameters: &[&dyn Parameter],
        decode: fn(&Row) -> Result<T, Failure>,
    ) -> Result<Seen<Vec<T>>, Failure> {
        let [shard, label] = [of.shard, of.label].map(|it| i32::from(it.0));
        let all = [&[&label as &dyn Parameter], parameters, &[&shard as &dyn Parameter]].concat();
        let sql = format!(
            "SELECT found.*, seen FROM $s.{index}(${}) seen LEFT JOIN ({query}) found ON true",
            all.len()
        );
        let rows = self.query(Use::Read, &sql, &all).await?;
        let mut seen = (Vec::new(), 0);
        for row in &rows {
            seen.1 = number(row, row.len() - 1)?;
            if row.try_get::<_, Option<&str>>(0)?.is_some() {
                seen.0.push(decode(row)?);
            }
        }
        Ok(seen)
    }
}

impl Events for Sql {
    fn commit(
        &self,
        caller: Caller,
        key: DataKeyId,
        commits: Vec<Commit>,
    ) -> Reply<'_, Vec<ShardId>> {
        const COMMIT: &str = "SELECT $s.change_entities(
                $s.group_commit($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16,
                    '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{}'),
                $17, $18, $19, $20, $21, $22, $23, $24, $25, $26, $27
            ) FROM $s.write_on($28), $s.use_key($29)";
        Box::pin(async move {
            let mut events = Vec::new();
            let mut changed = Vec::new();
            let mut erased = Vec::new();
            for commit in &commits {
                let shard = i32::from(commit.shard.0);
                let root = i32::from(commit.root.0);
                let end = end_of(commit.after.index).to_u64() as i64;
                for event in &commit.events {
                    events.push((shard, event));
                }
                for (entity, to) in &commit.changed {
                    changed.push(((shard, root), entity, to.0 as i64, end));
                }
                for digest in &commit.erased {
                    erased.push(((shard, root), &digest[..], end));
                }
            }
            let parameters: [&dyn Parameter; 29] = [
                &caller.session,
                &column(&commits, |it| i32::from(it.shard.0)),
                &column(&commits, |it| it.term.0 as i64),
                &column(&commits, |it| it.index_before as i64),
                &column(&commits, |it| it.after.index as i64),
                &column(&commits, |it| it.epoch.0 as i64),
                &column(&commits, |it| it.after.registered.0 as i64),
                &column(&events, |(_, it)| it.position.to_u64() as i64),
                &column(&events, |(_, it)| it.seq.0 as i64),
                &column(&events, |(_, it)| it.timestamp.0 as i64),
                &column(&events, |(_, it)| it.checksum),
                &column(&events, |(shard, _)| *shard),
                &column(&events, |(_, it)| it.entity.kind()),
                &column(&events, |(_, it)| it.entity.key()),
                &column(&events, |(_, it)| &it.header[..]),
                &column(&events, |(_, it)| &it.payload[..]),
                &column(&changed, |((shard, _), ..)| *shard),
                &column(&changed, |((_, root), ..)| *root),
                &column(&changed, |(_, entity, ..)| digest(entity)),
                &column(&changed, |(_, entity, ..)| entity.kind()),
                &column(&changed, |(_, entity, ..)| entity.key()),
                &column(&changed, |(.., to, _)| *to),
                &column(&changed, |(.., to, end)| if *to > 0 { *end } else { 0 }),
                &column(&erased, |((shard, _), ..)| *shard),
                &column(&erased, |((_, root), ..)| *root),
                &column(&erased, |(_, digest, _)| *digest),
                &column(&erased, |(.., end)| *end),
                &caller.timeline.0,
                &key.0,
            ];
            let accepted: Vec<i32> =
                self.one(Use::Commit, COMMIT, &parameters).await?.try_get(0)?;
            Ok(column(&accepted, |shard| ShardId(*shard as u16)))
        })
    }

    fn compact(&self, urgent: Vec<EntityId>) -> Reply<'_, bool> {
        Box::pin(async move {
            let kinds = column(&urgent, EntityId::kind);
            let keys = column(&urgent, EntityId::key);
            Ok(self
                .one(Use::Read, "SELECT $s.compact($1, $2)", &[&kinds, &keys])
                .await?
                .try_get(0)?)
        })
    }

    fn end(&self, shard: ShardId) -> Reply<'_, u64> {
        const END: &str = "SELECT $s.last_index($1)";
        Box::pin(async move { number(&self.one(Use::Read, END, &[&i32::from(shard.0)]).await?, 0) })
    }

    fn heads(&self, purpose: Use, of: Vec<(Rows, EntityId)>) -> Reply<'_, Vec<Seen<Head>>> {
        const HEADS: &str = "SELECT last_seq, deletion, $s.last_index($5[ordinality])
            FROM $s.heads($1, $2, $3, $4) WITH ORDINALITY";
        Box::pin(async move {
            let shards = column(&of, |(rows, _)| i32::from(rows.shard.0));
            let roots = column(&of, |(rows, _)| i32::from(rows.label.0));
            let digests = column(&of, |(_, it)| digest(it));
            let kinds = column(&of, |(_, it)| it.kind());
            let keys = column(&of, |(_, it)| it.key());
            let rows =
                self.query(purpose, HEADS, &[&roots, &digests, &kinds, &keys, &shards]).await?;
            // An erased entity's -1 becomes `Seq::MAX`, as in `Head::ERASED`.
            let head = |row: &Row| {
                let deleted_to = Seq(number(row, 1)?);
                let last_seq = deleted_to.max(Seq(number(row, 0)?));
                Ok((Head { last_seq, deleted_to }, number(row, 2)?))
            };
            rows.iter().map(head).collect()
        })
    }

    fn events(&self, of: EntityId, after: Seq, to: Seq, budget: i64) -> Reply<'_, Vec<EventRow>> {
        Box::pin(async move {
            let sql = format!("SELECT {COLUMNS} FROM $s.replay($1, $2, $3, $4, $5)");
            let parameters: [&dyn Parameter; 5] =
                [&of.kind(), &of.key(), &bound(after.0), &bound(to.0), &budget];
            self.query(Use::Read, &sql, &parameters).await?.iter().map(event).collect()
        })
    }

    fn find_requests(&self, of: EntityId, fingerprints: Vec<u64>) -> Reply<'_, IndexedRequests> {
        const FIND: &str = "SELECT min(seq), max(seq),
                ARRAY(SELECT seq FROM $s.requests WHERE hash = ANY ($3))
            FROM $s.requests WHERE key = $2 AND kind = $1";
        Box::pin(async move {
            let values: [&dyn Parameter; 3] =
                [&of.kind(), &of.key(), &column(&fingerprints, |it| *it as i64)];
            let row = self.one(Use::Read, FIND, &values).await?;
            let (first, last): (Option<i64>, Option<i64>) = (row.try_get(0)?, row.try_get(1)?);
            let covered =
                first.zip(last).map(|(first, last)| (Seq(first as u64), Seq(last as u64)));
            let found = column(&row.try_get::<_, Vec<i64>>(2)?, |seq| Seq(*seq as u64));
            Ok(IndexedRequests { covered, found })
        })
    }

    fn index_requests(&self, of: EntityId, requests: Vec<(Seq, u64)>) -> Reply<'_, ()> {
        const INSERT: &str = "INSERT INTO $s.requests
            SELECT $2, $1, seq, hash FROM unnest($3, $4) r (seq, hash) ON CONFLICT DO NOTHING";
        Box::pin(async move {
            let seqs = column(&requests, |(seq, _)| bound(seq.0));
            let hashes = column(&requests, |(_, hash)| *hash as i64);
            let values: [&dyn Parameter; 4] = [&of.kind(), &of.key(), &seqs, &hashes];
            self.query(Use::Read, INSERT, &values).await.map(drop)
        })
    }

    fn page<'a>(
        &'a self,
        of: Rows,
        (after, through): Span,
        filter: &'a Filter,
        with_deleted: bool,
        budget: i64,
    ) -> Reply<'a, Seen<Vec<EventRow>>> {
        Box::pin(async move {
            let sql = format!("SELECT {COLUMNS} FROM $s.scan($1, $2, $3, $4, $5, $6, $7, $8)");
            let hiding = if with_deleted { ERASURE } else { 0 };
            let parameters: [&dyn Parameter; 7] = [
                &bound(after.to_u64()),
                &bound(through.to_u64()),
                // The server rejects U+0000, which no kind contains.
                &column(&filter.kinds, |kind| kind.replace('\0', "")),
                &column(&filter.tags, String::as_bytes),
                &column(&filter.always, String::as_bytes),
                &hiding,
                &budget,
            ];
            self.seen((&sql, "last_deletion"), of, &parameters, event).await
        })
    }

    fn next_event(&self, of: Rows, after: Position) -> Reply<'_, Seen<Option<Position>>> {
        const NEXT: &str = "SELECT min(position), $s.last_deletion($3) FROM $s.events
            WHERE shard = $1 AND position > $2";
        Box::pin(async move {
            let values: [&dyn Parameter; 3] =
                [&i32::from(of.label.0), &bound(after.to_u64()), &i32::from(of.shard.0)];
            let row = self.one(Use::Read, NEXT, &values).await?;
            let next = row.try_get::<_, Option<i64>>(0)?;
            Ok((next.map(|it| Position::from_u64(it as u64)), number(&row, 1)?))
        })
    }

    fn deletions(&self, of: Rows, (after, through): Span) -> Reply<'_, Seen<Listed>> {
        const DELETED: &str = "SELECT kind, key, seq FROM $s.deletions d
            WHERE shard = $1 AND position > $2 AND position <= $3
                AND NOT EXISTS (SELECT FROM $s.deletions WHERE key = d.key AND kind = d.kind AND seq = $4)
            ORDER BY position";
        Box::pin(async move {
            let values: [&dyn Parameter; 3] =
                [&bound(after.to_u64()), &bound(through.to_u64()), &ERASURE];
            self.seen((DELETED, "last_deletion"), of, &values, with_seq).await
        })
    }

    fn is_compacted(&self, of: Rows, after: Position) -> Reply<'_, Seen<bool>> {
        const COMPACTED: &str = "SELECT ''::text FROM $s.compactions WHERE shard = $1 AND position > $2
            UNION ALL SELECT '' FROM $s.deletions d WHERE shard = $1 AND position > $2 AND seq <> $3
                AND NOT EXISTS (SELECT FROM $s.events WHERE key = d.key AND kind = d.kind AND seq = d.seq)
            LIMIT 1";
        Box::pin(async move {
            let values: [&dyn Parameter; 2] = [&bound(after.to_u64()), &ERASURE];
            let (found, seen) =
                self.seen((COMPACTED, "last_deletion"), of, &values, |_| Ok(())).await?;
            Ok((!found.is_empty(), seen))
        })
    }

    fn entities(
        &self,
        (of, hashes): (Rows, Vec<RangeInclusive<u64>>),
        deleted_since: Option<Position>,
        after: Option<EntityId>,
        max: usize,
    ) -> Reply<'_, Seen<Listed>> {
        const LIST: &str =
            "SELECT kind, key, deleted_to FROM unnest($5, $6) r (low, high), LATERAL (
                SELECT * FROM $s.entities
                WHERE shard = $1 AND digest > greatest($2, low) AND digest <= high
                    AND deleted_position > $3 AND kind IS NOT NULL
                ORDER BY digest LIMIT $4
            ) e ORDER BY digest LIMIT $4";
        Box::pin(async move {
            let after = after.as_ref().map(digest).unwrap_or_default();
            let since = deleted_since.map_or(-1, |it| bound(it.to_u64()));
            // A digest begins with the entity's hash.
            let lows = column(&hashes, |it| it.start().to_be_bytes().to_vec());
            let highs = column(&hashes, |it| [&it.end().to_be_bytes()[..], &[255; 24]].concat());
            let values: [&dyn Parameter; 5] =
                [&&after[..], &since, &bound(max as u64), &lows, &highs];
            self.seen((LIST, "last_index"), of, &values, with_seq).await
        })
    }
}
