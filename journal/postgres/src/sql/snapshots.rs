//! The statements on the table of snapshots. Sequence numbers and timestamps can exceed a `bigint`,
//! so they travel as text.

use duractor_journal::{EntityId, Seq, ShardId, Timestamp};
use duractor_snapshot::{Criteria, Retention, Snapshot};
use tokio_postgres::Row;

use super::pool::{Parameter, Sql, column, entity, number};
use crate::{
    database::{DataKeyId, Failure, Listed, Reply, SnapshotRow, Snapshots, Use},
    row::digest,
};

/// The condition for an entity and [`Criteria`].
const MATCHES: &str = "kind = $1 AND key = $2 AND seq BETWEEN $3[1]::numeric AND $3[2]::numeric
    AND timestamp_ms BETWEEN $3[3]::numeric AND $3[4]::numeric";

fn parse(text: &str) -> Result<u64, Failure> {
    text.parse().map_err(|_| Failure::Invalid(format!("a snapshot has the invalid number {text}")))
}

impl Sql {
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
        Ok(self.query(Use::Read, sql, &parameters).await?.pop())
    }
}

impl Snapshots for Sql {
    fn save(
        &self,
        key: DataKeyId,
        all: Vec<(ShardId, SnapshotRow, Retention)>,
    ) -> Reply<'_, Vec<Seq>> {
        const SAVE: &str = "SELECT $s.save_snapshots($1, $2, $3::numeric[], $4::numeric[], $5, $6,
            $7, $8, $9, $10) FROM $s.use_key($11)";
        Box::pin(async move {
            let snapshots = column(&all, |(_, row, _)| &row.snapshot);
            let parameters: [&dyn Parameter; 11] = [
                &column(&snapshots, |it| it.entity.kind()),
                &column(&snapshots, |it| it.entity.key()),
                &column(&snapshots, |it| it.seq.to_string()),
                &column(&snapshots, |it| it.timestamp.0.to_string()),
                &column(&all, |(_, row, _)| row.version()),
                &column(&all, |(_, row, _)| row.checksum),
                &column(&snapshots, |it| &it.state[..]),
                &column(&all, |(shard, ..)| i32::from(shard.0)),
                &column(&snapshots, |it| digest(&it.entity)),
                &column(&all, |(.., retention)| i64::try_from(retention.limit()).ok()),
                &key.0,
            ];
            let row = self.one(Use::Read, SAVE, &parameters).await?;
            let oldest: Vec<&str> = row.try_get(0)?;
            oldest.into_iter().map(|seq| parse(seq).map(Seq)).collect()
        })
    }

    fn load(&self, of: EntityId, criteria: Criteria) -> Reply<'_, Option<SnapshotRow>> {
        Box::pin(async move {
            let sql = format!(
                "SELECT seq::text, timestamp_ms::text, schema_version, checksum, state
                FROM $s.snapshots s WHERE {MATCHES} ORDER BY s.seq DESC LIMIT 1"
            );
            let Some(row) = self.matching(&sql, &of, criteria).await? else { return Ok(None) };
            let version: i32 = row.try_get(2)?;
            let snapshot = Snapshot {
                entity: of,
                seq: Seq(parse(row.try_get(0)?)?),
                timestamp: Timestamp(parse(row.try_get(1)?)?),
                schema_version: version as u16,
                state: row.try_get::<_, Vec<u8>>(4)?.into(),
            };
            let is_encrypted = version > u16::MAX.into();
            Ok(Some(SnapshotRow { snapshot, is_encrypted, checksum: row.try_get(3)? }))
        })
    }

    fn delete(&self, of: EntityId, criteria: Criteria) -> Reply<'_, u64> {
        Box::pin(async move {
            let sql = format!(
                "WITH deleted AS (
                    DELETE FROM $s.snapshots USING $s.be_durable() WHERE {MATCHES} RETURNING 1
                ) SELECT count(*), $s.replicate() FROM deleted"
            );
            self.matching(&sql, &of, criteria).await?.map_or(Ok(0), |row| number(&row, 0))
        })
    }

    fn list(&self, after: Option<(EntityId, Seq)>) -> Reply<'_, Listed> {
        const LIST: &str = "SELECT kind, key, seq::text FROM $s.snapshots s
            WHERE (key, kind, seq) > ($1, $2, $3::numeric) ORDER BY key, kind, s.seq LIMIT 10000";
        Box::pin(async move {
            let (key, kind, seq) =
                after.as_ref().map_or(("", "", 0), |(it, seq)| (it.key(), it.kind(), seq.0));
            let rows = self.query(Use::Read, LIST, &[&key, &kind, &seq.to_string()]).await?;
            rows.iter().map(|row| Ok((entity(row)?, Seq(parse(row.try_get(2)?)?)))).collect()
        })
    }
}
