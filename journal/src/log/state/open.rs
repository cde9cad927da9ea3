//! Opening a log: selecting the valid files, reading them, and finding the write position.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;

use super::{
    divergence_flag, options::LogConfig, recover::Recovered, recovery_flag, shared::SharedLock,
    vote_floor,
};
use crate::{
    disk::{Disk, create_dir_durably},
    encryption::Keyring,
    env::Env,
    error::JournalError,
    id::{DEFAULT_SHARDS, MAX_SHARDS, ShardId, Term},
    log::{
        format::{
            framing::{Framing, read_start},
            layout::{FileHeader, FileKind, FileName, Meta, parse_name},
            progress::PROGRESS_FILE,
            splits,
        },
        segment::{
            active::Live,
            file_set::Files,
            footer::ShardRow,
            scan::{Item, Scanned, Tail, scan, zero_tail},
            sealed::Sealed,
            tier::claims::Claims,
        },
    },
};

/// The state recovered by opening a log.
pub(crate) struct Opened {
    /// The log's directory.
    pub dir: PathBuf,
    pub lock: SharedLock,
    pub meta: Meta,
    pub files: Files,
    pub claims: Arc<Claims>,
    /// The segment and offset at which writing continues, or `None` if a new segment is needed.
    pub active: Option<(Arc<Live>, u64)>,
    /// A preallocated empty segment.
    pub spare: Option<Live>,
    /// The first unused segment number.
    pub next_segment: u64,
    /// Indexed by shard.
    pub groups: Vec<Recovered>,
    /// The file and offset of a discarded tail.
    pub torn_tail: Option<(PathBuf, u64)>,
}

/// Opens the files of a log, creating the log if it does not exist.
pub(crate) fn open(config: &LogConfig, env: &Env) -> Result<Opened, JournalError> {
    check(config)?;
    let disk = &*env.disk;
    let dir = config.dir.as_path();
    // Every file of the log is kept open.
    disk.allow_open_files();
    create_dir_durably(disk, dir).map_err(|e| JournalError::io("creating", dir, &e))?;
    let lock = lock(disk, dir)?;
    // A crashed process may have left directory entries that are not durable. Sync them before
    // relying on them.
    disk.sync_dir(dir).map_err(|e| JournalError::io("syncing", dir, &e))?;
    let new = Meta { log_id: env.entropy.next_u64(), shards: config.shards };
    let meta = Meta::open_or_create(disk, dir, new, config.log_id)?;
    if meta.shards != config.shards && config.shards != DEFAULT_SHARDS {
        return Err(JournalError::Incompatible {
            path: Meta::path(dir),
            reason: format!(
                "the log was created with {} shards, but {} are configured",
                meta.shards, config.shards
            ),
        });
    }
    let names = disk.list(dir).map_err(|e| JournalError::read(dir, &e))?;
    let group = |shard| {
        let mut group = Recovered::default();
        group.replica.recovering = recovery_flag::is_set(&names, ShardId(shard));
        group.replica.diverged_from = divergence_flag::find(&names, ShardId(shard));
        group.replica.vote_floor = vote_floor::find(&names, ShardId(shard));
        group
    };
    let map = splits::load(disk, dir, &names, meta.shards)?;
    let groups = (0..map.count()).map(group).collect();
    let claims = Claims::load(&config.tier, env, (dir, &names), meta.log_id);
    let found = list(disk, dir, names, &meta, config.keyring.as_ref(), &claims)?;
    // A log that has been opened before always has a segment.
    if config.log_id.is_some() && found.files.is_empty() {
        return Err(JournalError::corrupt(dir, 0, "the log's segments are missing"));
    }
    let mut opened = Opened {
        dir: config.dir.clone(),
        lock,
        meta,
        files: Files::new(map),
        claims,
        active: None,
        spare: None,
        next_segment: found.next_segment,
        groups,
        torn_tail: None,
    };
    read(disk, found.files, &mut opened)?;
    if config.keyring.is_some() {
        opened.remove_unencrypted(disk)?;
    }
    Ok(opened)
}

fn check(config: &LogConfig) -> Result<(), JournalError> {
    let reject = |reason: &str| {
        Err(JournalError::Incompatible { path: config.dir.clone(), reason: reason.into() })
    };
    if config.shards == 0 || config.shards > MAX_SHARDS {
        return reject("shards must be 1 to 1024");
    }
    if !(16 << 10..=1 << 30).contains(&config.segment_bytes) {
        return reject("segment_bytes must be 16 KiB to 1 GiB");
    }
    if config.merged_bytes > 2 << 30 {
        return reject("merged_bytes must be at most 2 GiB");
    }
    if config.limits.max_batch_bytes > crate::log::format::frame::MAX_PAYLOAD_BYTES / 2 {
        return reject("max_batch_bytes must be at most 128 MiB");
    }
    Ok(())
}

fn lock(disk: &dyn Disk, dir: &Path) -> Result<SharedLock, JournalError> {
    let path = dir.join("LOCK");
    disk.lock(&path).map(Arc::from).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => JournalError::Locked { path },
        _ => JournalError::io("locking", path, &error),
    })
}

/// The valid files. Files that were superseded but not yet removed are removed while listing.
struct ValidFiles {
    /// Oldest first.
    files: Vec<FoundFile>,
    next_segment: u64,
}

enum FoundFile {
    Sealed(Sealed),
    Segment(Live),
}

fn list(
    disk: &dyn Disk,
    dir: &Path,
    names: Vec<String>,
    meta: &Meta,
    keyring: Option<&Keyring>,
    claims: &Arc<Claims>,
) -> Result<ValidFiles, JournalError> {
    let (mut files, mut stale) = (Vec::new(), Vec::new());
    for name in names {
        match parse_name(&name) {
            // Use generation 0, so that a sealed file takes precedence over a segment with the same
            // number.
            FileName::Segment(id) => files.push((id, Reverse((id, 0)), name)),
            FileName::Sealed { first, last, generation } => {
                files.push((first, Reverse((last, generation)), name));
            }
            FileName::Temporary => stale.push(name),
            FileName::Other => {}
        }
    }
    files.sort();
    let ranges: Vec<_> = files.iter().map(|(first, rest, _)| (*first, rest.0.0)).collect();
    let chain = chain(&ranges);
    let end = chain.last().map_or(0, |at| ranges[*at].1);
    let mut found = ValidFiles { files: Vec::new(), next_segment: 1 };
    for (at, (first, Reverse((last, _)), name)) in files.into_iter().enumerate() {
        if chain.contains(&at) {
            found.files.push(open_file(
                disk,
                dir.join(name),
                meta,
                (first, last),
                keyring,
                claims,
            )?);
            found.next_segment = last + 1;
        } else if last <= end {
            stale.push(name);
        } else {
            let what = format!("segments {} to {} are missing", end + 1, first.max(end + 2) - 1);
            return Err(JournalError::corrupt(dir.join(name), 0, what));
        }
    }
    for name in stale {
        let path = dir.join(name);
        disk.remove(&path).map_err(|e| JournalError::io("removing", &path, &e))?;
    }
    Ok(found)
}

fn open_file(
    disk: &dyn Disk,
    path: PathBuf,
    meta: &Meta,
    range: (u64, u64),
    keyring: Option<&Keyring>,
    claims: &Arc<Claims>,
) -> Result<FoundFile, JournalError> {
    let file = disk.open(&path).map_err(|e| JournalError::io("opening", &path, &e))?;
    if path.extension().is_some_and(|e| e == "sealed") {
        let sealed = Sealed::load(path, file, keyring, claims)?;
        check_header(&sealed.path, &sealed.header, meta, range)?;
        return Ok(FoundFile::Sealed(sealed));
    }
    let (header, _, key) = read_start(&path, &*file, keyring)?;
    check_header(&path, &header, meta, range)?;
    let capacity = file.len().map_err(|e| JournalError::read(&path, &e))?;
    let id = range.0;
    let salt = header.salt;
    let start = Framing { salt, key: key.as_ref() }.start();
    let written = AtomicU64::new(start);
    let index = Mutex::default();
    let by_hash = Default::default();
    Ok(FoundFile::Segment(Live { id, path, file, salt, key, capacity, written, index, by_hash }))
}

/// Checks that the files which are no longer in the set are durably gone. `matters` selects files by
/// their first segment and by whether they are sealed.
pub(crate) fn check_removals(
    disk: &dyn Disk,
    dir: &Path,
    files: &Files,
    matters: impl Fn(u64, bool) -> bool,
) -> Result<(), JournalError> {
    let names = disk.list(dir).map_err(|error| JournalError::io("listing", dir, &error))?;
    let set = files.now();
    let used: BTreeSet<_> = set.sources().iter().map(|source| source.path()).collect();
    for name in names {
        let is_checked = match parse_name(&name) {
            FileName::Segment(id) => matters(id, false),
            FileName::Sealed { first, .. } => matters(first, true),
            FileName::Temporary | FileName::Other => false,
        };
        let path = dir.join(name);
        if is_checked && !used.contains(&path) {
            let reason = "the file is replaced but was not removed; restart the node";
            return Err(JournalError::io("purging", path, &io::Error::other(reason)));
        }
    }
    disk.sync_dir(dir).map_err(|error| JournalError::io("syncing", dir, &error))
}

/// Selects the gapless chain of files that reaches furthest.
///
/// `ranges` holds each file's first and last segment, sorted by the first, with the preferred file
/// first on ties. The other files were superseded, or are left over from a failed merge and may
/// overlap two of the selected files.
fn chain(ranges: &[(u64, u64)]) -> Vec<usize> {
    let mut reached: BTreeMap<u64, Vec<usize>> = BTreeMap::from([(0, Vec::new())]);
    for (at, (first, last)) in ranges.iter().enumerate() {
        let Some(before) = first.checked_sub(1).and_then(|end| reached.get(&end)) else { continue };
        let mut files = before.clone();
        files.push(at);
        reached.entry(*last).or_insert(files);
    }
    reached.pop_last().map(|(_, files)| files).unwrap_or_default()
}

fn check_header(
    path: &Path,
    header: &FileHeader,
    meta: &Meta,
    (first, last): (u64, u64),
) -> Result<(), JournalError> {
    if header.log_id != meta.log_id {
        return Err(JournalError::Incompatible {
            path: path.to_owned(),
            reason: "the file belongs to another log".into(),
        });
    }
    let is_segment = path.extension().is_some_and(|e| e == "log");
    let has_kind =
        if is_segment { header.kind == FileKind::Segment } else { header.kind.is_sealed() };
    if (header.first, header.last) != (first, last) || !has_kind {
        return Err(JournalError::corrupt(path, 0, "the file's header does not match its name"));
    }
    Ok(())
}

/// Scans the segments and determines where writing continues.
fn read(disk: &dyn Disk, found: Vec<FoundFile>, opened: &mut Opened) -> Result<(), JournalError> {
    // Go from newest to oldest. A non-empty segment or a sealed file proves that all earlier
    // segments are complete.
    let mut tail = Tail::MayBeTorn;
    let mut files = Vec::new();
    for file in found.into_iter().rev() {
        let scanned = match &file {
            FoundFile::Segment(live) => Some(scan(&live.path, &*live.file, live.framing(), tail)?),
            FoundFile::Sealed(_) => None,
        };
        if scanned.as_ref().is_none_or(|scanned| !scanned.is_empty()) {
            tail = Tail::MustBeComplete;
        }
        files.push((file, scanned));
    }
    let (mut sealed, mut live) = (Vec::new(), Vec::new());
    while let Some((file, scanned)) = files.pop() {
        match (file, scanned) {
            (FoundFile::Segment(segment), Some(scanned)) => {
                opened.discard_tail(disk, &segment, &scanned)?;
                if scanned.is_empty() && opened.active.is_some() {
                    opened.take_spare(disk, segment)?;
                } else {
                    live.push(opened.take_segment(segment, scanned, !sealed.is_empty())?);
                }
            }
            (FoundFile::Sealed(file), _) => sealed.push(opened.take_sealed(file)?),
            (FoundFile::Segment(_), None) => {}
        }
    }
    for (group, shard) in opened.groups.iter_mut().zip(0..) {
        if !group.settle() {
            let what = format!("entries of {} are missing at the end", ShardId(shard));
            return Err(JournalError::corrupt(opened.dir.clone(), 0, what));
        }
    }
    opened.files.change(|set| (set.sealed, set.live) = (sealed, live));
    Ok(())
}

/// Makes the scanned data durable, which it may not be if only the process crashed.
///
/// An fsync alone is not enough: after a failed fsync, the operating system may hold pages that it
/// wrongly considers written. Only the last group commit can be affected, so it is rewritten first.
fn settle(live: &Live, scanned: &Scanned) -> io::Result<()> {
    let from = scanned.last_commit.min(scanned.end);
    let mut bytes = vec![0; (scanned.end - from) as usize];
    live.file.read_exact_at(from, &mut bytes)?;
    live.file.write_at(from, &bytes)?;
    live.file.sync_data()
}

impl Opened {
    /// Zeroes a segment's torn tail, if any, after recording that the groups must recover from it.
    fn discard_tail(
        &mut self,
        disk: &dyn Disk,
        live: &Live,
        scanned: &Scanned,
    ) -> Result<(), JournalError> {
        if scanned.may_be_acknowledged && !planted!(TailForgotten) && !planted!(CutAtDamage) {
            let flagged = recovery_flag::set_all(disk, &self.dir, self.groups.len() as u16);
            flagged.map_err(|error| match error.kind() {
                io::ErrorKind::StorageFull => JournalError::DiskFull { message: error.to_string() },
                _ => JournalError::io("creating recovery flags in", &self.dir, &error),
            })?;
            self.groups.iter_mut().for_each(|group| group.replica.recovering = true);
            tracing::warn!(
                path = %live.path.display(),
                at = scanned.end,
                bytes = scanned.torn,
                "discarded a tail of the log that is torn or damaged"
            );
        }
        if scanned.torn > 0 {
            self.torn_tail = Some((live.path.clone(), scanned.end));
        }
        zero_tail(&*live.file, scanned)
            .map_err(|e| JournalError::io("zeroing the torn tail of", &live.path, &e))
    }

    fn take_sealed(&mut self, sealed: Sealed) -> Result<Arc<Sealed>, JournalError> {
        let initial = self.meta.shards;
        // A row with only inherited records says nothing about the group's log.
        let is_inherited =
            |row: &ShardRow| row.shard.0 >= initial && row.term == Term(0) && !row.replaces();
        for row in sealed.shards.iter().filter(|row| !is_inherited(row)) {
            self.group(&sealed.path, row.shard)?.sealed(row);
        }
        self.active = None;
        Ok(Arc::new(sealed))
    }

    /// Adds a scanned segment. `sealed` is whether any sealed file precedes it.
    fn take_segment(
        &mut self,
        live: Live,
        scanned: Scanned,
        sealed: bool,
    ) -> Result<Arc<Live>, JournalError> {
        settle(&live, &scanned).map_err(|e| JournalError::io("syncing", &live.path, &e))?;
        live.written.store(scanned.end, Ordering::Release);
        for (shard, item) in scanned.items {
            let at = if let Item::Entry { offset, .. } = item { offset } else { 0 };
            if self.group(&live.path, shard)?.item((live.id, sealed), item).is_none() {
                let what = format!("entries of {shard} are missing before this one");
                return Err(JournalError::corrupt(live.path, at, what));
            }
        }
        let live = Arc::new(live);
        self.active = (!scanned.complete).then(|| (live.clone(), scanned.end));
        Ok(live)
    }

    /// Adds an empty segment that follows the active one.
    ///
    /// There can be two if the log stopped at the fsync of the active segment's end frame after the
    /// next one had been preallocated. The second is removed, because the end frame must exist
    /// before any later segment has frames.
    fn take_spare(&mut self, disk: &dyn Disk, segment: Live) -> Result<(), JournalError> {
        if self.spare.is_some() {
            let removed = disk.remove(&segment.path);
            return removed.map_err(|e| JournalError::io("removing", &segment.path, &e));
        }
        self.next_segment = segment.id + 1;
        self.spare = Some(segment);
        Ok(())
    }

    /// Removes the unencrypted files that are not needed: the spare segment, which must never be
    /// used, and the scrub's progress, which can name an entity.
    fn remove_unencrypted(&mut self, disk: &dyn Disk) -> Result<(), JournalError> {
        let spare = self.spare.take_if(|spare| spare.key.is_none());
        self.next_segment = spare.as_ref().map_or(self.next_segment, |spare| spare.id);
        let was_plain = self.files.now().live.iter().any(|live| live.key.is_none());
        let progress = was_plain.then(|| self.dir.join(PROGRESS_FILE));
        for path in spare.map(|spare| spare.path).into_iter().chain(progress) {
            match disk.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(JournalError::io("removing", &path, &error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn group(&mut self, path: &Path, shard: ShardId) -> Result<&mut Recovered, JournalError> {
        let missing = || JournalError::corrupt(path, 0, format!("{shard} does not exist"));
        self.groups.get_mut(usize::from(shard.0)).ok_or_else(missing)
    }

    /// Returns the segment and offset at which writing continues, creating a segment if there is
    /// none.
    pub(crate) fn take_active(
        &mut self,
        config: &LogConfig,
        env: &Env,
    ) -> Result<(Arc<Live>, u64), JournalError> {
        if let Some(active) = self.active.take() {
            return Ok(active);
        }
        let key = (env.entropy.next_u64(), self.meta.log_id);
        let bytes = config.small_segment_bytes();
        let keyring = config.keyring.as_ref();
        let made = Live::create(&*env.disk, &config.dir, self.next_segment, key, bytes, keyring);
        let live = made.map_err(|error| match error.kind() {
            io::ErrorKind::StorageFull => JournalError::DiskFull { message: error.to_string() },
            _ => JournalError::io("creating a segment in", &config.dir, &error),
        })?;
        self.next_segment += 1;
        let live = Arc::new(live);
        self.files.change(|set| set.live.push(live.clone()));
        let end = live.end();
        Ok((live, end))
    }
}

#[cfg(test)]
mod tests {
    use super::chain;

    #[test]
    fn chain_selects_gapless_files() {
        assert_eq!(chain(&[]), Vec::<usize>::new());
        assert_eq!(
            chain(&[(1, 4), (1, 2), (3, 4), (5, 5)]),
            [0, 3],
            "merged, with the inputs left over"
        );
        assert_eq!(chain(&[(1, 2), (3, 8), (3, 6), (7, 10)]), [0, 2, 3], "a failed merge");
        assert_eq!(chain(&[(1, 4), (1, 3), (4, 6)]), [1, 2], "another");
        assert_eq!(chain(&[(1, 2), (4, 6)]), [0], "a gap");
        assert_eq!(chain(&[(1, 1), (2, 2), (3, 3), (3, 3), (4, 4)]), [0, 1, 2, 4], "duplicates");
    }
}
