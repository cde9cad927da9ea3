//! Which objects are still needed, and the removal of the others.
//!
//! A copy of a data directory uses its original's objects. Each process therefore publishes a
//! *claim* that lists its files, and an object is removed only if no claim lists its file. Every
//! claim has a new name, which is first [recorded](super::record) in the directory. A log removes
//! only the claims that were published from the directory in which it runs. The original's last
//! claim thus protects its objects from a copy, even while the original is stopped.
//!
//! A volume that is rolled back in place has an earlier claim. For that case, the objects of a
//! replaced file are kept for `tier.keep_ms`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{
    link::{Link, lock, unavailable},
    record::{FILE, Record, parse_claim},
};
use crate::{
    env::Env,
    error::JournalError,
    log::format::layout::create_atomically,
    tier::{GRACE, RENEWAL, TierConfig, TierError, TierStore},
};

/// How long a program may take to attach the store after it has opened the log.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after an upload was given up its objects may still arrive.
const LATE_WRITES: Duration = Duration::from_secs(20);
/// How many processes are remembered whose claims may not have been removed yet.
const MAX_PROCESSES: usize = 256;
/// How many replaced files are kept at most.
const MAX_KEPT: usize = 16_384;

/// Keeps a file's objects from being removed.
pub(crate) struct Lease {
    pub claims: Arc<Claims>,
    pub salt: u64,
    /// Whether another file has replaced this one, which only readers still use.
    pub is_retired: AtomicBool,
}

/// The outcome of a sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Swept {
    /// No unused object remains.
    All,
    /// This many remain, because a claim from another directory lists them.
    Held(u64),
    /// Nothing was removed, because a claim that has disappeared may return, or objects may arrive.
    Postponed,
}

/// A log's objects in the store. Methods that use the store block.
pub(crate) struct Claims {
    pub link: Link,
    /// The configured location, or else the remembered one.
    pub url: String,
    env: Env,
    dir: PathBuf,
    leases: Mutex<BTreeMap<u64, Weak<Lease>>>,
    record: Mutex<Record>,
    /// The number of this process's newest claim that is known to be stored, and when it was.
    current: Mutex<Option<(u64, Instant)>>,
    /// The id of this process, once it has tried to publish a claim.
    process: OnceLock<u64>,
    /// The processes of other directories that had claims in the last listing.
    others: Mutex<BTreeSet<u64>>,
    /// When objects may be removed. `None` until the claims have been listed.
    sweeps_from: Mutex<Option<Instant>>,
    /// When no more objects of abandoned uploads can arrive.
    settled: Mutex<Instant>,
    /// Whether a claim of an earlier process has been removed since the worker last asked.
    had_earlier: AtomicBool,
    keep_ms: u64,
    opened: Instant,
}

impl Claims {
    pub(crate) fn load(config: &TierConfig, env: &Env, dir: &Path, log_id: u64) -> Arc<Self> {
        let mut record = Record::read(&*env.disk, dir).unwrap_or_else(|error| {
            if error.kind() != std::io::ErrorKind::NotFound {
                tracing::warn!(%error, "ignored the log's TIER file, which is unreadable");
            }
            Record::default()
        });
        let volume = if config.detect_clones { env.disk.volume(dir) } else { Ok(0) };
        let directory = volume.and_then(|volume| Ok(volume ^ env.disk.identity(dir)?)).ok();
        let is_same = directory.is_some() && record.directory == directory;
        // A missing URL may be a mistake, so the last claim keeps the objects then too.
        if (!is_same || config.url.is_empty()) && !planted!(CopyOwnsObjects) {
            record.claims.clear();
        }
        record.directory = directory;
        Arc::new(Self {
            link: Link::new(log_id, config.cache_bytes),
            url: if config.url.is_empty() { &record.url } else { &config.url }.clone(),
            env: env.clone(),
            dir: dir.to_owned(),
            leases: Mutex::default(),
            record: Mutex::new(record),
            current: Mutex::default(),
            process: OnceLock::new(),
            others: Mutex::default(),
            sweeps_from: Mutex::default(),
            settled: Mutex::new(Instant::now()),
            had_earlier: false.into(),
            keep_ms: if config.url.is_empty() { 0 } else { config.keep_ms },
            opened: Instant::now(),
        })
    }

    pub(crate) fn lease(self: &Arc<Self>, salt: u64) -> Arc<Lease> {
        let mut leases = lock(&self.leases);
        leases.get(&salt).and_then(Weak::upgrade).unwrap_or_else(|| {
            let lease = Arc::new(Lease { claims: self.clone(), salt, is_retired: false.into() });
            leases.insert(salt, Arc::downgrade(&lease));
            lease
        })
    }

    /// Returns the salts of the files that are in use. Those that only readers use are optional.
    fn needed(&self, with_readers: bool) -> BTreeSet<u64> {
        let leases = Vec::from_iter(lock(&self.leases).values().filter_map(Weak::upgrade));
        let needed = leases.iter().filter(|it| with_readers || !it.is_retired.load(SeqCst));
        needed.map(|lease| lease.salt).collect()
    }

    /// Returns whether objects may have become unused since the last call. Those of an earlier
    /// process can return with its claim, while an operator copies the location that it used.
    pub(crate) fn take_released(&self) -> bool {
        let has_expired = self.release_kept(self.keep_ms);
        let mut leases = lock(&self.leases);
        let before = leases.len();
        leases.retain(|_, lease| lease.strong_count() > 0);
        self.had_earlier.swap(false, SeqCst) || has_expired || leases.len() < before
    }

    /// Keeps the objects of files that are about to be replaced.
    pub(crate) fn keep(&self, salts: &[u64]) -> Result<(), JournalError> {
        if salts.is_empty() || self.keep_ms == 0 {
            return Ok(());
        }
        let now = self.env.clock.now().0;
        let mut record = lock(&self.record);
        record.kept.retain(|(salt, _)| !salts.contains(salt));
        record.kept.extend(salts.iter().map(|salt| (*salt, now)));
        let excess = record.kept.len().saturating_sub(MAX_KEPT);
        record.kept.drain(..excess);
        self.save(&record)
    }

    /// Lets the next sweep remove the objects of all files that are kept.
    pub(crate) fn expire_kept(&self) {
        lock(&self.record).kept.iter_mut().for_each(|(_, replaced)| *replaced = 0);
    }

    /// Stops keeping any file, also after a restart, when another location may have its objects.
    pub(crate) fn forget_kept(&self) -> Result<(), JournalError> {
        let mut record = lock(&self.record);
        record.kept.clear();
        self.save(&record)
    }

    /// Stops keeping the files that were replaced this long ago. Returns whether there were any.
    fn release_kept(&self, age_ms: u64) -> bool {
        let horizon = self.env.clock.now().0.saturating_sub(age_ms);
        let mut record = lock(&self.record);
        let before = record.kept.len();
        record.kept.retain(|(_, replaced)| age_ms > 0 && *replaced > horizon);
        record.kept.len() < before
    }

    fn save(&self, record: &Record) -> Result<(), JournalError> {
        let bytes = record.encode();
        let saved =
            create_atomically(&*self.env.disk, &self.dir, FILE, |it| it.write_at(0, &bytes));
        saved.map(drop).map_err(|error| JournalError::write("writing", self.dir.join(FILE), &error))
    }

    fn process(&self) -> u64 {
        *self.process.get_or_init(|| self.env.entropy.next_u64())
    }

    /// Returns the name of one of this process's claims.
    fn name(&self, number: u64) -> String {
        self.link.dir(&format!("claims/{:016x}-{number}", self.process()))
    }

    fn current(&self) -> Option<u64> {
        lock(&self.current).map(|(number, _)| number)
    }

    /// Returns why an object of a file that is still in use could not be read.
    pub(crate) fn loss(&self) -> Option<String> {
        self.link.lost().filter(|(salt, _)| self.needed(false).contains(salt)).map(|it| it.1)
    }

    /// Returns whether files can be written to the store and read from it, as far as is known.
    pub(crate) fn is_ready(&self) -> bool {
        self.link.usable().is_ok() && lock(&self.current).is_some()
    }

    /// Returns whether the log has just been opened, and the store has not answered yet.
    pub(crate) fn is_starting(&self) -> bool {
        !self.is_ready() && !self.link.has_failed() && self.opened.elapsed() < ATTACH_TIMEOUT
    }

    /// Checks that the store works and has this process's claim, and renews that if it is due.
    pub(crate) fn probe(&self, has_files: bool) -> Result<(), JournalError> {
        let store = self.link.attached()?;
        let current = *lock(&self.current);
        let is_recent = current.is_some_and(|(_, at)| at.elapsed() < RENEWAL);
        let is_stored = match current.map_or(Ok(None), |(it, _)| store.get(self.name(it))()) {
            Ok(claim) => claim.is_some(),
            Err(TierError::Damaged(_)) => false,
            Err(error) => return Err(self.link.fail(error)),
        };
        if !is_stored && has_files {
            self.link.check_place(store)?;
        }
        self.link.recover_reads();
        if !is_stored || self.link.has_failed() {
            self.publish(store)?;
        } else if !is_recent {
            // The last claim still holds, for example while the disk is full.
            let _ = self.publish(store);
        }
        self.link.usable().map(drop)
    }

    /// Records a new claim, and returns its number and its contents.
    fn next_claim(&self) -> Result<(u64, Vec<u8>), JournalError> {
        let process = self.process();
        let mut record = lock(&self.record);
        let number = record.claims.pop_if(|it| it.0 == process).map_or(1, |it| it.1 + 1);
        record.claims.push((process, number));
        let excess = record.claims.len().saturating_sub(MAX_PROCESSES);
        record.claims.drain(..excess);
        record.url.clone_from(&self.url);
        self.save(&record)?;
        let salts = self.needed(true).into_iter().chain(record.kept.iter().map(|it| it.0));
        Ok((number, salts.flat_map(u64::to_le_bytes).collect()))
    }

    /// Publishes a new claim on the files that have a lease or are kept. Of two concurrent claims,
    /// the later one lists all that both need.
    pub(super) fn publish(&self, store: &dyn TierStore) -> Result<(), JournalError> {
        let (number, salts) = self.next_claim()?;
        let written = store.put(self.name(number), salts.into(), false)();
        written.map_err(|error| self.link.fail_writes(error))?;
        self.link.recover_writes();
        let replaced = match &mut *lock(&self.current) {
            Some((newer, _)) if *newer > number => Some(number),
            current => current.replace((number, Instant::now())).map(|(older, _)| older),
        };
        // Nothing waits for this request, because a sweep removes what it leaves.
        drop(store.delete(Vec::from_iter(replaced.map(|it| self.name(it)))));
        Ok(())
    }

    /// Postpones the next sweep until the requests of an upload that was given up have ended.
    pub(super) fn abandon_upload(&self) {
        *lock(&self.settled) = Instant::now() + LATE_WRITES;
    }

    /// Removes this directory's earlier claims, and returns those of others.
    pub(crate) fn remove_old_claims(&self) -> Result<Vec<String>, JournalError> {
        let store = self.link.usable()?;
        let mut claims = store.list(self.link.dir("claims"), true)().map_err(unavailable)?;
        let (old, others): (Vec<_>, Vec<_>) = {
            let record = lock(&self.record);
            // A claim with a higher number may be about to become the current one.
            let current = self.current().unwrap_or(0);
            let is_in_use = |(process, number)| process == self.process() && number >= current;
            claims.retain(|name| !parse_claim(name).is_some_and(is_in_use));
            claims.into_iter().partition(|name| record.has(name))
        };
        let is_earlier = |name: &String| parse_claim(name).is_some_and(|it| it.0 != self.process());
        self.had_earlier.fetch_or(old.iter().any(is_earlier), SeqCst);
        store.delete(old)().map_err(unavailable)?;
        // A process that runs publishes its claim again if that has been removed.
        let processes = others.iter().filter_map(|name| Some(parse_claim(name)?.0)).collect();
        let mut known = lock(&self.others);
        let mut sweeps_from = lock(&self.sweeps_from);
        if sweeps_from.is_none() || !known.is_subset(&processes) {
            *sweeps_from = Some(Instant::now() + GRACE);
        }
        *known = processes;
        Ok(others)
    }

    /// Returns when a sweep can remove objects, or `None` if the claims have not been listed yet.
    pub(crate) fn sweeps_from(&self) -> Option<Instant> {
        lock(&self.sweeps_from).map(|from| from.max(*lock(&self.settled)))
    }

    /// Removes the objects that no claim lists.
    ///
    /// `check_removals` must prove that no file without a lease can return after a crash.
    pub(crate) fn sweep(
        &self,
        with_readers: bool,
        check_removals: impl FnOnce() -> Result<(), JournalError>,
    ) -> Result<Swept, JournalError> {
        let store = self.link.usable()?;
        let began = Instant::now();
        // A file is claimed before it has objects, so the claims must be read after this.
        let objects = store.list(self.link.dir("files"), true)().map_err(unavailable)?;
        let mut needed = self.needed(with_readers);
        needed.extend(lock(&self.record).kept.iter().map(|it| it.0));
        check_removals()?;
        let others = self.remove_old_claims()?;
        if self.sweeps_from() > Some(began) {
            return Ok(Swept::Postponed);
        }
        let mut claimed = BTreeSet::new();
        for name in others.iter().filter(|name| !name.contains('#')) {
            let salts = store.get(name.clone())().map_err(unavailable)?;
            let salts =
                salts.ok_or_else(|| unavailable(format!("{name} has just been replaced")))?;
            claimed.extend(salts.as_chunks().0.iter().map(|it| u64::from_le_bytes(*it)));
        }
        let mut unused = Vec::new();
        let mut held = 0;
        for name in objects {
            let salt = name.split('/').nth(2).and_then(|it| u64::from_str_radix(it, 16).ok());
            match salt.filter(|salt| !needed.contains(salt)).map(|salt| claimed.contains(&salt)) {
                Some(true) if !planted!(ClaimsIgnored) => held += 1,
                Some(_) => unused.push(name),
                None => {}
            }
        }
        store.delete(unused)().map_err(unavailable)?;
        Ok(if held == 0 { Swept::All } else { Swept::Held(held) })
    }

    /// Removes this process's claim and forgets the location, unless a file still needs them.
    pub(crate) fn leave(&self) -> Result<bool, JournalError> {
        if !self.needed(true).is_empty() {
            return Ok(false);
        }
        let current = Vec::from_iter(self.current().map(|it| self.name(it)));
        self.link.usable()?.delete(current)().map_err(unavailable)?;
        let path = self.dir.join(FILE);
        self.env.disk.remove(&path).map_err(|error| JournalError::io("removing", path, &error))?;
        Ok(true)
    }
}
