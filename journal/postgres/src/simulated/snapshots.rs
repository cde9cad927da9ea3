//! The simulated operations on snapshots.

use duractor_journal::{EntityId, Seq, ShardId};
use duractor_snapshot::{Criteria, Retention};

use super::{
    server::Connection,
    tables::{Tables, rows_of},
};
use crate::{
    database::{DataKeyId, Listed, Reply, SnapshotRow, Snapshots, Use},
    row::digest,
};

/// Returns the keys of an entity's matching snapshots, the newest first.
fn matching(tables: &Tables, of: &EntityId, criteria: Criteria) -> Listed {
    let all = rows_of(&tables.snapshots, of, Seq::ZERO).rev();
    let matching = all.filter(|(seq, row)| criteria.matches(*seq, row.snapshot.timestamp));
    matching.map(|(seq, _)| (of.clone(), seq)).collect()
}

impl Snapshots for Connection {
    fn save(
        &self,
        key: DataKeyId,
        all: Vec<(ShardId, SnapshotRow, Retention)>,
    ) -> Reply<'_, Vec<Seq>> {
        self.write_with(key, move |tables, _| {
            for (shard, row, retention) in &all {
                let id = &row.snapshot.entity;
                if tables.entities.get(&(*shard, digest(id))).is_some_and(|it| it.id.is_none()) {
                    continue;
                }
                tables.snapshots.insert((id.clone(), row.snapshot.seq), row.clone());
                for old in matching(tables, id, Criteria::ALL).iter().skip(retention.limit()) {
                    tables.snapshots.remove(old);
                }
            }
            let oldest = |id| rows_of(&tables.snapshots, id, Seq::ZERO).next().map(|it| it.0);
            all.iter()
                .map(|(_, row, _)| oldest(&row.snapshot.entity).unwrap_or(Seq::ZERO))
                .collect()
        })
    }

    fn load(&self, of: EntityId, criteria: Criteria) -> Reply<'_, Option<SnapshotRow>> {
        self.read(Use::Read, move |tables, _| {
            matching(tables, &of, criteria).first().map(|key| tables.snapshots[key].clone())
        })
    }

    fn delete(&self, of: EntityId, criteria: Criteria) -> Reply<'_, u64> {
        self.write(Use::Read, move |tables, _| {
            let keys = matching(tables, &of, criteria);
            keys.iter().filter_map(|key| tables.snapshots.remove(key)).count() as u64
        })
    }

    fn list(&self, after: Option<(EntityId, Seq)>) -> Reply<'_, Listed> {
        self.read(Use::Read, move |tables, _| {
            tables.snapshots.keys().filter(|key| Some(*key) > after.as_ref()).cloned().collect()
        })
    }
}
