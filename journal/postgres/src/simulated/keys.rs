//! The simulated operations on the data keys, and those that encrypt older rows.

use duractor_journal::{Position, ShardId, encryption::KeyId};

use super::{server::Connection, tables::Node};
use crate::database::{
    DataKeyId, EventRow, Keys, NodeKey, Plaintext, Reply, SnapshotRow, StoredKeys, Use,
};

impl Keys for Connection {
    fn keys(&self) -> Reply<'_, StoredKeys> {
        let node = |it: &Node| NodeKey {
            session: it.session,
            node: it.member.node.0,
            master: it.master.map(|key| key.to_string()),
        };
        self.read(Use::Read, move |tables, _| StoredKeys {
            wrapped: tables.data_keys.clone(),
            nodes: tables.live().map(node).collect(),
            plaintext: tables.plaintext,
            bytes: 0,
        })
    }

    fn ask_for(&self, session: i64, master: KeyId) -> Reply<'_, ()> {
        self.write(Use::Read, move |tables, _| {
            let me = tables.nodes.values_mut().filter(|it| it.session == session);
            me.for_each(|it| it.master = Some(master));
        })
    }

    fn change_keys(
        &self,
        (session, master): (i64, KeyId),
        newest: DataKeyId,
        wrapped: Vec<(DataKeyId, Vec<u8>)>,
    ) -> Reply<'_, ()> {
        self.write_with(newest, move |tables, _| {
            if tables.live().any(|it| it.session != session && it.master != Some(master)) {
                return;
            }
            let has_rows = !tables.events.is_empty() || !tables.snapshots.is_empty();
            if tables.data_keys.is_empty() && has_rows {
                let last = ShardId(tables.shards.len() as u16 - 1);
                tables.plaintext = Some(Plaintext::Events(last, Position::ZERO));
            }
            tables.data_keys = wrapped;
        })
    }

    fn replace_events(
        &self,
        key: DataKeyId,
        (from, to): (Plaintext, Plaintext),
        rows: Vec<EventRow>,
    ) -> Reply<'_, ()> {
        self.write_with(key, move |tables, _| {
            if let Some(Plaintext::Events(shard, _)) = tables.plaintext.filter(|it| *it == from) {
                tables.plaintext = Some(to);
                for row in rows {
                    tables.events.entry((shard, row.position)).and_modify(|old| *old = row);
                }
            }
        })
    }

    fn replace_snapshots(&self, key: DataKeyId, rows: Vec<SnapshotRow>) -> Reply<'_, ()> {
        self.write_with(key, move |tables, _| {
            for row in rows {
                let old =
                    tables.snapshots.get_mut(&(row.snapshot.entity.clone(), row.snapshot.seq));
                if let Some(old) = old.filter(|old| !old.is_encrypted) {
                    *old = row;
                }
            }
        })
    }

    fn end_plaintext(&self, key: DataKeyId) -> Reply<'_, ()> {
        self.write_with(key, |tables, _| {
            tables.plaintext.take_if(|it| *it == Plaintext::Snapshots);
        })
    }
}
