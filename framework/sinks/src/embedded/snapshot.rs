//! The state of a read model at one moment: a commit of its file, and the layers above it.

use std::{
    ops::ControlFlow,
    sync::{Arc, OnceLock},
};

use duractor::storage::ShardId;
use duractor_snapshot::redb_file::RedbFile;
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition};

use super::{
    error::{ReadError, Result},
    layer::{Layer, Merge},
    layout::{self, Origin, Progress},
};

/// A callback that receives a key and its value.
type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>> + 'a;

/// The file's only table.
pub(super) const ENTRIES: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("entries");

/// An open file.
pub(super) struct File {
    pub(super) redb: RedbFile,
    /// The reason that the file must be opened again before it is used.
    failure: OnceLock<String>,
}

impl File {
    pub(super) fn new(redb: RedbFile) -> Arc<Self> {
        Arc::new(Self { redb, failure: OnceLock::new() })
    }

    /// Runs `work` on the database. Any error from redb makes the file unusable.
    pub(super) fn with<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, redb::Error>,
    ) -> Result<T> {
        self.check()?;
        let result = self.redb.with(work).inspect_err(|reason| self.fail(reason));
        self.check()?;
        result.map_err(ReadError::unavailable)
    }

    pub(super) fn fail(&self, reason: &str) {
        self.failure.get_or_init(|| reason.to_owned());
    }

    pub(super) fn check(&self) -> Result<()> {
        self.failure.get().map_or(Ok(()), |reason| Err(ReadError::unavailable(reason)))
    }
}

/// One commit of a file.
pub(super) struct Base {
    /// Declared first, because it must be dropped before the file.
    table: ReadOnlyTable<&'static [u8], &'static [u8]>,
    pub(super) file: Arc<File>,
}

impl Base {
    /// Returns the file's latest commit.
    pub(super) fn of(file: Arc<File>) -> Result<Arc<Self>> {
        let table = file.with(|db| Ok(db.begin_read()?.open_table(ENTRIES)?))?;
        Ok(Arc::new(Self { table, file }))
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Arc<[u8]>>> {
        self.file.with(|_| Ok(self.table.get(key)?.map(|value| value.value().into())))
    }
}

/// A shard's part of a snapshot.
#[derive(Clone, Default)]
pub(super) struct Shard {
    pub(super) progress: Progress,
    /// The changes that are not in the file, oldest first.
    pub(super) layers: Vec<Arc<Layer>>,
    /// The revision of the shard's latest change.
    pub(super) revision: u64,
}

#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) origin: Origin,
    pub(super) base: Arc<Base>,
    pub(super) shards: Vec<Arc<Shard>>,
}

impl Snapshot {
    pub(super) fn new(origin: Origin, base: Arc<Base>, progress: &[Progress]) -> Self {
        let shard = |&progress| Arc::new(Shard { progress, ..Shard::default() });
        Self { origin, base, shards: progress.iter().map(shard).collect() }
    }

    pub(super) fn shard(&self, shard: ShardId) -> Result<&Arc<Shard>> {
        let found = self.shards.get(usize::from(shard.0));
        found.ok_or_else(|| ReadError::unavailable(format!("there is no {shard}")))
    }

    pub(super) fn layers(&self) -> impl Iterator<Item = &Arc<Layer>> {
        self.shards.iter().flat_map(|shard| &shard.layers)
    }

    pub(super) fn layer_bytes(&self) -> usize {
        self.layers().map(|layer| layer.bytes()).sum()
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Arc<[u8]>>> {
        let layers = &self.shard(layout::split_shard(key)?.1)?.layers;
        match layers.iter().rev().find_map(|layer| layer.get(key)) {
            Some((_, value)) => Ok(value.map(Arc::from)),
            None => self.base.get(key),
        }
    }

    /// Visits the keys and values in `low..high`, until `visit` breaks or fails.
    pub(super) fn scan(
        &self,
        (low, high): (&[u8], &[u8]),
        is_reversed: bool,
        visit: &mut Visit<'_>,
    ) -> Result<()> {
        if low >= high {
            return Ok(());
        }
        let mut changes = Merge::new(self.layers(), (low, high), is_reversed).peekable();
        let mut result = Ok(ControlFlow::Continue(()));
        let mut goes_on = |key: &[u8], value: Option<&[u8]>| {
            result = value.map_or(Ok(ControlFlow::Continue(())), |value| visit(key, value));
            matches!(result, Ok(ControlFlow::Continue(())))
        };
        self.base.file.with(|_| {
            let mut stored = self.base.table.range(low..high)?;
            while let Some(entry) = if is_reversed { stored.next_back() } else { stored.next() } {
                let (key, value) = entry?;
                let (key, mut value) = (key.value(), Some(value.value()));
                let is_due = |other: &[u8]| if is_reversed { other >= key } else { other <= key };
                while let Some((changed, new)) = changes.next_if(|(other, _)| is_due(other)) {
                    if changed == key {
                        value = new;
                    } else if !goes_on(changed, new) {
                        return Ok(());
                    }
                }
                if !goes_on(key, value) {
                    return Ok(());
                }
            }
            let _ = changes.all(|(key, value)| goes_on(key, value));
            Ok(())
        })?;
        result.map(drop)
    }
}
