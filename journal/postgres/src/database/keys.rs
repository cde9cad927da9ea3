//! The operations on the data keys.

use duractor_journal::{Position, ShardId, encryption::KeyId};

use super::{EventRow, Reply, SnapshotRow};

/// Identifies a data key. A write fails with `Failure::OutdatedKey` unless it names the newest one,
/// or the default if there is none.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DataKeyId(pub(crate) i32);

/// The next rows that may be unencrypted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plaintext {
    /// A shard's events after a position, and then those of the lower shards.
    Events(ShardId, Position),
    Snapshots,
}

/// A live node, and the id of the master key that it asks for.
pub(crate) struct NodeKey {
    pub(crate) session: i64,
    pub(crate) node: u32,
    pub(crate) master: Option<String>,
}

#[derive(Default)]
pub(crate) struct StoredKeys {
    /// The data keys, the newest last.
    pub(crate) wrapped: Vec<(DataKeyId, Vec<u8>)>,
    pub(crate) nodes: Vec<NodeKey>,
    pub(crate) plaintext: Option<Plaintext>,
    /// The approximate size of the events and snapshots.
    pub(crate) bytes: u64,
}

/// The data keys, and the rows that are older than the first.
pub(crate) trait Keys {
    fn keys(&self) -> Reply<'_, StoredKeys>;

    /// Records the master key that a node wants.
    fn ask_for(&self, session: i64, master: KeyId) -> Reply<'_, ()>;

    /// Replaces the data keys, unless a live node other than the session's wants another master
    /// key.
    fn change_keys(
        &self,
        by: (i64, KeyId),
        newest: DataKeyId,
        wrapped: Vec<(DataKeyId, Vec<u8>)>,
    ) -> Reply<'_, ()>;

    /// Replaces events by their encrypted rows and records the step, unless the progress is no
    /// longer the step's beginning.
    fn replace_events(
        &self,
        key: DataKeyId,
        step: (Plaintext, Plaintext),
        rows: Vec<EventRow>,
    ) -> Reply<'_, ()>;

    /// Replaces the snapshots that are still unencrypted by their encrypted rows.
    fn replace_snapshots(&self, key: DataKeyId, rows: Vec<SnapshotRow>) -> Reply<'_, ()>;

    /// Records that the snapshots are encrypted too.
    fn end_plaintext(&self, key: DataKeyId) -> Reply<'_, ()>;
}
