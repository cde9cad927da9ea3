//! Opening, updating and replacing the file of one version. Everything here blocks.

use std::{
    io,
    ops::ControlFlow,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use duractor::{encryption::Keyring, storage::ShardId};
use duractor_journal::disk::DiskLock;
use duractor_snapshot::redb_file::{OpenError, RedbFile};
use tokio::time::Instant;

use super::{
    directory::{Directory, Kind},
    error::{ReadError, Result},
    layer::Merge,
    layout::{self, DATA, HEADER_KEY, Header, Origin, Progress, StoredRow},
    schema::Schema,
    snapshot::{Base, ENTRIES, File, Snapshot},
};

/// The number of failed attempts to read a file after which it counts as damaged.
const READ_ATTEMPTS: u32 = 3;
/// Pages that leave redb's cache are synced after this many entries, which bounds the memory of a
/// large transaction.
const SYNC_ENTRIES: usize = 2000;

/// Stores a value, or removes the key.
type Put<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> Result<()> + 'a;

/// The location and the settings of a version's file.
#[derive(Clone)]
pub(super) struct Site {
    pub(super) directory: Directory,
    pub(super) version: u32,
    pub(super) keyring: Option<Keyring>,
    pub(super) cache_bytes: usize,
    pub(super) schema: Arc<Schema>,
}

impl Site {
    /// Returns whether a file is encrypted as the node's keys require.
    pub(super) fn has_current_key(&self, file: &File) -> bool {
        file.redb.master() == self.keyring.as_ref().map(Keyring::current)
    }
}

pub(super) struct Writer {
    site: Site,
    lock: Option<Box<dyn DiskLock>>,
    failed_reads: u32,
    /// Set if nothing more may be written to the open file.
    pub(super) needs_copy: bool,
    /// Whether the file has been opened before.
    pub(super) was_open: bool,
    /// When the latest round failed, if it did.
    pub(super) failed_at: Option<Instant>,
}

impl Writer {
    pub(super) fn new(site: Site) -> Self {
        Self {
            site,
            lock: None,
            failed_reads: 0,
            needs_copy: false,
            was_open: false,
            failed_at: None,
        }
    }

    pub(super) fn unlock(&mut self) {
        self.lock = None;
    }

    /// Opens the file. One that is missing, damaged or from another origin or schema is replaced
    /// with an empty one.
    pub(super) fn open(&mut self, origin: Origin) -> Result<Snapshot> {
        let (directory, version) = (self.site.directory.clone(), self.site.version);
        if self.lock.is_none() {
            self.lock = Some(directory.lock(version)?);
        }
        directory.remove(version, Kind::New)?;
        let path = directory.file(version, Kind::Data);
        let problem = match self.load(origin) {
            Ok(Some(snapshot)) => {
                self.failed_reads = 0;
                return Ok(snapshot);
            }
            Ok(None) => None,
            Err(OpenError::Unreadable(reason)) if self.failed_reads + 1 < READ_ATTEMPTS => {
                self.failed_reads += 1;
                let path = path.display();
                return Err(ReadError::unavailable(format!("cannot read {path}: {reason}")));
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(reason) = problem {
            let path = path.display();
            tracing::warn!(%path, reason, "discarding a read model; rebuilding it from the events");
            directory.remove(version, Kind::Data)?;
        }
        self.failed_reads = 0;
        let progress = vec![Progress::default(); origin.shards.into()];
        let base = self.replace(&self.header(origin, progress.clone())?, &mut |_| Ok(()))?;
        Ok(Snapshot::new(origin, base, &progress))
    }

    fn load(&self, origin: Origin) -> Result<Option<Snapshot>, OpenError> {
        let Site { directory, version, keyring, cache_bytes, schema } = &self.site;
        let file = match directory.disk.open(&directory.file(*version, Kind::Data)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(OpenError::Unreadable(error.to_string())),
        };
        let file = File::new(RedbFile::open(file, keyring.as_ref(), *cache_bytes)?);
        let failed = |error: ReadError| file.redb.open_error(error.to_string());
        let unusable = |reason: &str| Err(OpenError::Unusable(reason.into()));
        let base = Base::of(file.clone()).map_err(failed)?;
        let header = base.get(HEADER_KEY).map_err(failed)?;
        let Some(header) = header.and_then(|bytes| Header::decode(&bytes)) else {
            return unusable("it has an unknown format");
        };
        if header.origin != origin {
            return unusable("it is from another node, cluster or lineage");
        }
        if header.schema != schema.description {
            return unusable("a row type, an index or a total changed without a new version");
        }
        let snapshot = Snapshot::new(origin, base, &header.shards);
        if !matches_rows(schema, &snapshot).map_err(failed)? {
            return unusable("the function of an index or a total changed without a new version");
        }
        Ok(Some(snapshot))
    }

    /// Writes a snapshot's layers and positions to its file, in one durable transaction.
    pub(super) fn update(&mut self, snapshot: &Snapshot) -> Result<Arc<Base>> {
        let progress = snapshot.shards.iter().map(|shard| shard.progress).collect();
        let file = &snapshot.base.file;
        let written = self.write(file, &self.header(snapshot.origin, progress)?, &mut |put| {
            let mut changes = Merge::new(snapshot.layers(), DATA, false);
            changes.try_for_each(|(key, value)| put(key, value))
        });
        if written.is_err() {
            // After a failed sync, the file's contents on disk are unknown.
            self.needs_copy =
                file.redb.sync().is_err_and(|e| e.kind() != io::ErrorKind::StorageFull);
        }
        written.and_then(|()| Base::of(file.clone()))
    }

    /// Replaces the file with one that has a snapshot's contents without the `omitted` shards. The
    /// new file has no old values in its free pages, and is encrypted under the current key.
    pub(super) fn copy(&mut self, snapshot: &Snapshot, omitted: &[ShardId]) -> Result<Arc<Base>> {
        let progress = snapshot.shards.iter().zip(0..).map(|(shard, number)| {
            if omitted.contains(&ShardId(number)) { Progress::default() } else { shard.progress }
        });
        self.replace(&self.header(snapshot.origin, progress.collect())?, &mut |put| {
            snapshot.scan(DATA, false, &mut |key, value| {
                if !omitted.contains(&layout::split_shard(key)?.1) {
                    put(key, Some(value))?;
                }
                Ok(ControlFlow::Continue(()))
            })
        })
    }

    fn header(&self, origin: Origin, shards: Vec<Progress>) -> Result<Vec<u8>> {
        Header { origin, schema: self.site.schema.description.clone(), shards }.encode()
    }

    fn replace(
        &mut self,
        header: &[u8],
        fill: &mut dyn FnMut(&mut Put<'_>) -> Result<()>,
    ) -> Result<Arc<Base>> {
        let Site { directory, version, keyring, cache_bytes, .. } = self.site.clone();
        let new = directory.file(version, Kind::New);
        directory.remove(version, Kind::New)?;
        let made = (directory.disk.create(&new))
            .and_then(|file| RedbFile::create(file, keyring.as_ref(), cache_bytes))
            .map_err(|error| directory.error("create a file", &error))
            .map(File::new)
            .and_then(|file| self.write(&file, header, fill).and_then(|()| Base::of(file)));
        // On a full disk, the copy's space is needed now.
        let base = made.inspect_err(|_| drop(directory.remove(version, Kind::New)))?;
        // Until the name is durable, it is unknown which file has it.
        self.needs_copy = true;
        let renamed = directory.disk.rename(&new, &directory.file(version, Kind::Data));
        renamed.map_err(|error| directory.error("replace the file", &error))?;
        directory.sync()?;
        self.needs_copy = false;
        Ok(base)
    }

    /// Commits the header and the entries that `fill` puts.
    fn write(
        &self,
        file: &File,
        header: &[u8],
        fill: &mut dyn FnMut(&mut Put<'_>) -> Result<()>,
    ) -> Result<()> {
        let sync = || file.redb.sync().map_err(|e| self.site.directory.error("write the file", &e));
        // Add nothing to the writes that a full disk has left in memory.
        sync()?;
        let filled = file.with(|db| {
            let transaction = db.begin_write()?;
            let mut table = transaction.open_table(ENTRIES)?;
            table.insert(HEADER_KEY, header)?;
            let mut entries = 0;
            let filled = fill(&mut |key, value| {
                let changed = match value {
                    Some(value) => table.insert(key, value),
                    None => table.remove(key),
                };
                if let Err(error) = changed {
                    file.fail(&error.to_string());
                    return file.check();
                }
                entries += 1;
                if entries % SYNC_ENTRIES == 0 { sync() } else { Ok(()) }
            });
            drop(table);
            match filled {
                Ok(()) => transaction.commit()?,
                Err(_) => transaction.abort()?,
            }
            Ok(filled)
        })?;
        filled.and_then(|()| sync())
    }
}

/// Returns whether every row still has the index entries and amounts that it was stored with.
fn matches_rows(schema: &Schema, snapshot: &Snapshot) -> Result<bool> {
    let mut is_same = true;
    for table in schema.tables() {
        let (low, high) = (table.to_be_bytes(), (table + 1).to_be_bytes());
        snapshot.scan((&low, &high), false, &mut |_, value| {
            let stored: StoredRow = layout::decode(value)?;
            let derived = catch_unwind(AssertUnwindSafe(|| schema.derive(table, stored.row)));
            is_same &= matches!(derived, Ok(Ok(derived)) if derived == stored.derived);
            Ok(if is_same { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
    }
    Ok(is_same)
}
