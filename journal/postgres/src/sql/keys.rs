//! The statements on the data keys, and those that encrypt older rows.

use duractor_journal::{Position, ShardId, encryption::KeyId};

use super::pool::{Parameter, Sql, column, number};
use crate::database::{
    DataKeyId, EventRow, Keys, NodeKey, Plaintext, Reply, SnapshotRow, StoredKeys, Use,
};

/// Returns the columns of the table `plaintext`.
fn columns_of(plaintext: Plaintext) -> (i32, i64) {
    match plaintext {
        Plaintext::Events(shard, after) => (shard.0.into(), after.to_u64() as i64),
        Plaintext::Snapshots => (-1, 0),
    }
}

impl Keys for Sql {
    fn keys(&self) -> Reply<'_, StoredKeys> {
        const KEYS: &str = "SELECT
                ARRAY(SELECT id FROM $s.data_keys ORDER BY number),
                ARRAY(SELECT wrapped FROM $s.data_keys ORDER BY number),
                coalesce(sessions, '{}'), coalesce(numbers, '{}'), coalesce(masters, '{}'), shard, after,
                pg_relation_size('$s.events') + pg_relation_size('$s.snapshots')
            FROM (
                SELECT array_agg(session) AS sessions, array_agg(node) AS numbers,
                    array_agg(CASE WHEN capable_session = session THEN master_key END) AS masters
                FROM $s.nodes WHERE expires_at > now()
            ) live LEFT JOIN $s.plaintext ON true";
        Box::pin(async move {
            let row = self.one(Use::Read, KEYS, &[]).await?;
            let ids = row.try_get::<_, Vec<i32>>(0)?.into_iter().map(DataKeyId);
            let sessions = row.try_get::<_, Vec<i64>>(2)?.into_iter();
            let nodes = sessions.zip(row.try_get::<_, Vec<i64>>(3)?);
            let nodes = nodes.zip(row.try_get::<_, Vec<Option<String>>>(4)?);
            let node = |((session, node), master)| NodeKey { session, node: node as u32, master };
            let plaintext = match row.try_get::<_, Option<i32>>(5)?.map(u16::try_from) {
                Some(Ok(shard)) => {
                    Some(Plaintext::Events(ShardId(shard), Position::from_u64(number(&row, 6)?)))
                }
                Some(Err(_)) => Some(Plaintext::Snapshots),
                None => None,
            };
            Ok(StoredKeys {
                wrapped: ids.zip(row.try_get::<_, Vec<Vec<u8>>>(1)?).collect(),
                nodes: nodes.map(node).collect(),
                plaintext,
                bytes: number(&row, 7)?,
            })
        })
    }

    fn ask_for(&self, session: i64, master: KeyId) -> Reply<'_, ()> {
        const ASK: &str =
            "UPDATE $s.nodes SET master_key = $2 FROM $s.be_durable() WHERE session = $1";
        Box::pin(async move {
            self.query(Use::Read, ASK, &[&session, &master.to_string()]).await.map(drop)
        })
    }

    fn change_keys(
        &self,
        (session, master): (i64, KeyId),
        newest: DataKeyId,
        wrapped: Vec<(DataKeyId, Vec<u8>)>,
    ) -> Reply<'_, ()> {
        const CHANGE: &str = "SELECT $s.change_keys($1, $2, $3, $4, $5)";
        Box::pin(async move {
            let values: [&dyn Parameter; 5] = [
                &session,
                &master.to_string(),
                &newest.0,
                &column(&wrapped, |(id, _)| id.0),
                &column(&wrapped, |(_, key)| &key[..]),
            ];
            self.query(Use::Read, CHANGE, &values).await.map(drop)
        })
    }

    fn replace_events(
        &self,
        key: DataKeyId,
        (from, to): (Plaintext, Plaintext),
        rows: Vec<EventRow>,
    ) -> Reply<'_, ()> {
        const REPLACE: &str = "WITH advanced AS (
                UPDATE $s.plaintext SET shard = $4, after = $5 FROM $s.be_durable(), $s.use_key($1)
                WHERE shard = $2 AND after = $3 RETURNING true
            )
            UPDATE $s.events e SET header = '', checksum = n.checksum, payload = n.payload
            FROM advanced, unnest($6, $7, $8) n (place, checksum, payload)
            WHERE e.shard = $2 AND e.position = n.place AND e.position = ANY ($6)";
        Box::pin(async move {
            let [from, to] = [from, to].map(columns_of);
            let values: [&dyn Parameter; 8] = [
                &key.0,
                &from.0,
                &from.1,
                &to.0,
                &to.1,
                &column(&rows, |it| it.position.to_u64() as i64),
                &column(&rows, |it| it.checksum),
                &column(&rows, |it| &it.payload[..]),
            ];
            self.query(Use::Read, REPLACE, &values).await.map(drop)
        })
    }

    fn replace_snapshots(&self, key: DataKeyId, rows: Vec<SnapshotRow>) -> Reply<'_, ()> {
        const REPLACE: &str = "UPDATE $s.snapshots s
            SET schema_version = n.version, checksum = n.checksum, state = n.state
            FROM $s.be_durable(), $s.use_key($1),
                unnest($2, $3, $4::numeric[], $5, $6, $7) n (kind, key, seq, version, checksum, state)
            WHERE (s.key, s.kind, s.seq) = (n.key, n.kind, n.seq) AND s.schema_version < 65536";
        Box::pin(async move {
            let values: [&dyn Parameter; 7] = [
                &key.0,
                &column(&rows, |it| it.snapshot.entity.kind()),
                &column(&rows, |it| it.snapshot.entity.key()),
                &column(&rows, |it| it.snapshot.seq.to_string()),
                &column(&rows, SnapshotRow::version),
                &column(&rows, |it| it.checksum),
                &column(&rows, |it| &it.snapshot.state[..]),
            ];
            self.query(Use::Read, REPLACE, &values).await.map(drop)
        })
    }

    fn end_plaintext(&self, key: DataKeyId) -> Reply<'_, ()> {
        const END: &str =
            "DELETE FROM $s.plaintext USING $s.be_durable(), $s.use_key($1) WHERE shard < 0";
        Box::pin(async move { self.query(Use::Read, END, &[&key.0]).await.map(drop) })
    }
}
