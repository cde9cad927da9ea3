//! The statements on the table of snapshots. Sequence numbers and timestamps can exceed a `bigint`,
//! so they travel as text.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use duractor_journal::{EntityId, Seq, Timestamp};
use duractor_snapshot::{Criteria, Keep, Retention, Saved, Snapshot};
use tokio_postgres::Row;

use crate::{
    database::{Database, Failure, Parameter, Use, column},
    row::{checksum, digest, entity, number},
};

/// The condition for an entity and [`Criteria`].
const MATCHES: &str = "kind = $1 AND key = $2 AND seq BETWEEN $3[1]::numeric AND $3[2]::numeric
    AND timestamp_ms BETWEEN $3[3]::numeric AND $3[4]::numeric";

pub(super) struct Table {
    pub(super) database: Arc<Database>,
    pub(super) shards: u16,
    pub(super) damaged: AtomicU64,
}

fn checksum_of(Snapshot { entity, seq, timestamp, schema_version, state }: &Snapshot) -> i64 {
    checksum(entity, [seq.0, timestamp.0, (*schema_version).into()], &[state])
}

fn parse(text: &str) -> Result<u64, Failure> {
    text.parse().map_err(|_| Failure::Invalid(format!("a snapshot has the invalid number {text}")))
}

impl Table {
    pub(super) async fn save(&self, all: &[(Snapshot, Retention)]) -> Result<Vec<Saved>, Failure> {
        const SAVE: &str = "SELECT $s.save_snapshots($1, $2, $3::numeric[], $4::numeric[], $5, $6, $7, $8, $9, $10)";
        let parameters: [&dyn Parameter; 10] = [
            &column(all, |(it, _)| it.entity.kind()),
            &column(all, |(it, _)| it.entity.key()),
            &column(all, |(it, _)| it.seq.to_string()),
            &column(all, |(it, _)| it.timestamp.0.to_string()),
            &column(all, |(it, _)| i32::from(it.schema_version)),
            &column(all, |(it, _)| checksum_of(it)),
            &column(all, |(it, _)| &it.state[..]),
            &column(all, |(it, _)| i32::from(it.entity.shard(self.shards).0)),
            &column(all, |(it, _)| digest(&it.entity)),
            &column(all, |(_, retention)| i64::try_from(retention.limit()).ok()),
        ];
        let row = self.database.one(Use::Read, SAVE, &parameters).await?;
        let oldest: Vec<&str> = row.try_get(0)?;
        oldest.into_iter().map(|seq| Ok(Saved { oldest: Seq(parse(seq)?) })).collect()
    }

    async fn matching(
        &self,
        sql: &str,
        entity: &EntityId,
        criteria: Criteria,
    ) -> Result<Option<Row>, Failure> {
        let Criteria { min_seq, max_seq, min_timestamp, max_timestamp } = criteria;
        let bounds =
            column(&[min_seq.0, max_seq.0, min_timestamp.0, max_timestamp.0], u64::to_string);
        let parameters: [&dyn Parameter; 3] = [&entity.kind(), &entity.key(), &bounds];
        Ok(self.database.query(Use::Read, sql, &parameters).await?.pop())
    }

    pub(super) async fn load(
        &self,
        entity: &EntityId,
        mut criteria: Criteria,
    ) -> Result<Option<Snapshot>, Failure> {
        let sql = format!(
            "SELECT seq::text, timestamp_ms::text, schema_version, checksum, state
            FROM $s.snapshots s WHERE {MATCHES} ORDER BY s.seq DESC LIMIT 1"
        );
        while let Some(row) = self.matching(&sql, entity, criteria).await? {
            let snapshot = Snapshot {
                entity: entity.clone(),
                seq: Seq(parse(row.try_get(0)?)?),
                timestamp: Timestamp(parse(row.try_get(1)?)?),
                schema_version: row.try_get::<_, i32>(2)? as u16,
                state: row.try_get::<_, Vec<u8>>(4)?.into(),
            };
            if checksum_of(&snapshot) == row.try_get::<_, i64>(3)? {
                return Ok(Some(snapshot));
            }
            tracing::error!(%entity, seq = snapshot.seq.0, "ignoring a snapshot that does not match its checksum");
            self.damaged.fetch_add(1, Relaxed);
            let Some(earlier) = snapshot.seq.0.checked_sub(1) else { break };
            criteria.max_seq = Seq(earlier);
        }
        Ok(None)
    }

    pub(super) async fn delete(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> Result<u64, Failure> {
        let sql = format!(
            "WITH deleted AS (DELETE FROM $s.snapshots WHERE {MATCHES} RETURNING 1)
            SELECT count(*), $s.be_durable() FROM deleted"
        );
        self.matching(&sql, entity, criteria).await?.map_or(Ok(0), |row| number(&row, 0))
    }

    pub(super) async fn purge(&self, keep: Keep) -> Result<(), Failure> {
        const LIST: &str = "SELECT kind, key, seq::text FROM $s.snapshots s
            WHERE (key, kind, seq) > ($1, $2, $3::numeric) ORDER BY key, kind, s.seq LIMIT 10000";
        let mut kind = String::new();
        let mut key = String::new();
        let mut seq = "0".to_owned();
        loop {
            let rows = self.database.query(Use::Read, LIST, &[&key, &kind, &seq]).await?;
            let Some(last) = rows.last() else { return Ok(()) };
            (kind, key, seq) = (last.try_get(0)?, last.try_get(1)?, last.try_get(2)?);
            for row in &rows {
                let entity = entity(row)?;
                let seq = Seq(parse(row.try_get(2)?)?);
                if !keep(&entity, seq) {
                    self.delete(&entity, Criteria::at(seq)).await?;
                }
            }
        }
    }
}
