//! Which objects are still needed, and the removal of the others.
//!
//! A copy of a data directory uses its original's objects. Each process therefore publishes a
//! *claim* that lists its files, and an object is removed only if no claim lists its file. Every
//! claim has a new name, which is first [recorded](super::record) in the directory. A log removes
//! only the claims that were published from the directory in which it runs, as far as its
//! [origin](OriginFile) shows. The original's last claim thus protects its objects from a copy, even
//! while the original is stopped.
//!
//! A volume that is rolled back in place has an earlier claim. For that case, the objects of a
//! replaced file are kept for `tier.keep_ms`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    link::{Link, unavailable},
    record::{FILE, Record, parse_claim},
};
use crate::{
    env::Env,
    error::JournalError,
    id::Timestamp,
    log::format::{
        layout::create_atomically,
        origin::{Earlier, OriginFile},
    },
    origin::{Directory, Origin},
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
    /// This many remain for a few days, because the volume may be a clone.
    Doubted(u64),
    /// Nothing was removed, because a claim that has disappeared may return, or objects may arrive.
    Postponed,
}

/// This process's claims.
#[derive(Clone, Copy)]
struct Current {
    /// The number of the newest one that is known to be stored.
    stored: u64,
    /// The number of the newest one, which the next renewal reads back.
    newest: u64,
    published: Instant,
}

/// A log's objects in the store. Methods that use the store block.
pub(crate) struct Claims {
    pub link: Link,
    /// The configured location, or else the remembered one.
    pub url: String,
    pub origin: Arc<OriginFile>,
    /// The number that [`Record::directory`] has for this directory.
    directory: Option<u64>,
    env: Env,
    dir: PathBuf,
    leases: Mutex<BTreeMap<u64, Weak<Lease>>>,
    record: Mutex<Record>,
    current: Mutex<Option<Current>>,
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
    opened_at: Timestamp,
}

impl Claims {
    /// Reads the records of a directory that has the files `names`.
    pub(crate) fn load(
        config: &TierConfig,
        env: &Env,
        (dir, names): (&Path, &[String]),
        log_id: u64,
    ) -> Arc<Self> {
        let mut record = Record::read(&*env.disk, dir).unwrap_or_else(|error| {
            if error.kind() != std::io::ErrorKind::NotFound {
                tracing::warn!(%error, "ignored the log's TIER file, which is unreadable");
            }
            Record::default()
        });
        let volume = if config.detect_clones { env.disk.volume(dir) } else { Ok(0) };
        let directory = volume.and_then(|volume| Ok(volume ^ env.disk.identity(dir)?)).ok();
        let is_used = !config.url.is_empty() || !record.claims.is_empty();
        let earlier = is_used.then(|| Earlier {
            processes: record.claims.iter().map(|it| it.0).collect(),
            ran_here: directory.is_some() && record.directory == directory,
            trusts_volume: !config.detect_clones,
        });
        // A missing URL may be a mistake, so the last claim keeps the objects.
        if config.url.is_empty() && !planted!(CopyOwnsObjects) {
            record.claims.clear();
        }
        Arc::new(Self {
            link: Link::new(log_id, config.cache_bytes),
            url: if config.url.is_empty() { &record.url } else { &config.url }.clone(),
            origin: Arc::new(OriginFile::open(env, dir, names, earlier)),
            directory,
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
            opened_at: env.clock.now(),
        })
    }

    /// Returns the time in milliseconds. It ignores steps of the clock, which would expire objects.
    fn now(&self) -> u64 {
        self.opened_at.plus(self.opened.elapsed()).0
    }

    pub(crate) fn lease(self: &Arc<Self>, salt: u64) -> Arc<Lease> {
        let mut leases = self.leases.lock();
        leases.get(&salt).and_then(Weak::upgrade).unwrap_or_else(|| {
            let lease = Arc::new(Lease { claims: self.clone(), salt, is_retired: false.into() });
            leases.insert(salt, Arc::downgrade(&lease));
            lease
        })
    }

    /// Returns the salts of the files that are in use. Those that only readers use are optional.
    fn needed(&self, with_readers: bool) -> BTreeSet<u64> {
        let leases = Vec::from_iter(self.leases.lock().values().filter_map(Weak::upgrade));
        let needed = leases.iter().filter(|it| with_readers || !it.is_retired.load(SeqCst));
        needed.map(|lease| lease.salt).collect()
    }

    /// Returns whether objects may have become unused since the last call. Those of an earlier
    /// process can return with its claim, while an operator copies the location that it used.
    pub(crate) fn take_released(&self) -> bool {
        let has_expired = self.release_kept(self.keep_ms);
        let mut leases = self.leases.lock();
        let before = leases.len();
        leases.retain(|_, lease| lease.strong_count() > 0);
        self.had_earlier.swap(false, SeqCst) || has_expired || leases.len() < before
    }

    /// Keeps the objects of files that are about to be replaced.
    pub(crate) fn keep(&self, salts: &[u64]) -> Result<(), JournalError> {
        if salts.is_empty() || self.keep_ms == 0 {
            return Ok(());
        }
        // If the clock was behind at the start, the next start would expire the objects early.
        let now = self.now().max(self.env.clock.now().0);
        let mut record = self.record.lock();
        record.kept.retain(|(salt, _)| !salts.contains(salt));
        record.kept.extend(salts.iter().map(|salt| (*salt, now)));
        let excess = record.kept.len().saturating_sub(MAX_KEPT);
        record.kept.drain(..excess);
        self.save(&mut record)
    }

    /// Lets the next sweep remove the objects of all files that are kept.
    pub(crate) fn expire_kept(&self) {
        self.record.lock().kept.iter_mut().for_each(|(_, replaced)| *replaced = 0);
    }

    /// Stops keeping any file, also after a restart, when another location may have its objects.
    pub(crate) fn forget_kept(&self) -> Result<(), JournalError> {
        let mut record = self.record.lock();
        record.kept.clear();
        self.save(&mut record)
    }

    /// Stops keeping the files that were replaced this long ago. Returns whether there were any.
    fn release_kept(&self, age_ms: u64) -> bool {
        let horizon = self.now().saturating_sub(age_ms);
        let mut record = self.record.lock();
        let before = record.kept.len();
        record.kept.retain(|(_, replaced)| age_ms > 0 && *replaced > horizon);
        record.kept.len() < before
    }

    fn save(&self, record: &mut Record) -> Result<(), JournalError> {
        // An earlier release would remove every claim that the record lists for this directory.
        let are_own = record.claims.iter().all(|it| self.origin.doubt(it.0).is_none());
        record.directory = self.directory.filter(|_| are_own);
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

    fn current(&self) -> Option<Current> {
        *self.current.lock()
    }

    /// Returns why one of the record's claims must be left alone, if it must.
    fn doubt(&self, claim: &str) -> Option<Origin> {
        self.origin.doubt(parse_claim(claim)?.0).filter(|_| !planted!(CopyOwnsObjects))
    }

    /// Returns why an object of a file that is still in use could not be read.
    pub(crate) fn loss(&self) -> Option<String> {
        self.link.lost().filter(|(salt, _)| self.needed(false).contains(salt)).map(|it| it.1)
    }

    /// Returns whether files can be written to the store and read from it, as far as is known.
    pub(crate) fn is_ready(&self) -> bool {
        self.link.usable().is_ok() && self.current.lock().is_some()
    }

    /// Returns whether the log has just been opened, and the store has not answered yet.
    pub(crate) fn is_starting(&self) -> bool {
        !self.is_ready() && !self.link.has_failed() && self.opened.elapsed() < ATTACH_TIMEOUT
    }

    /// Checks that the store works and has this process's claim, and renews that. Makes no request
    /// unless the renewal is due or a request has failed.
    pub(crate) fn probe(&self, has_files: bool) -> Result<(), JournalError> {
        let store = self.link.attached()?;
        let (current, began) = (self.current(), Instant::now());
        if !self.link.has_failed() && current.is_some_and(|it| began < it.published + RENEWAL) {
            return Ok(());
        }
        let stored = match current.map_or(Ok(None), |it| store.get(self.name(it.newest))()) {
            Ok(claim) => claim.and(current).map(|it| it.newest),
            Err(TierError::Damaged(_)) => None,
            Err(error) => return Err(self.link.fail(error)),
        };
        if stored.is_none() && has_files {
            self.link.check_place(store)?;
        }
        self.link.recover_reads();
        match stored.filter(|_| !self.link.has_failed()) {
            None => self.publish(store)?,
            // The last claim still holds, for example while the disk is full.
            Some(stored) => drop(self.renew(store, stored, began)),
        }
        self.link.usable().map(drop)
    }

    /// Publishes the claim under a new name, and leaves the one that is `stored` in place.
    fn renew(&self, store: &dyn TierStore, stored: u64, now: Instant) -> Result<(), JournalError> {
        // The volume's disks can be replaced one by one while the node runs.
        let _ = self.origin.track();
        let (newest, salts) = self.next_claim()?;
        let written = store.put_unverified(self.name(newest), salts.into())();
        written.map_err(|error| self.link.fail_writes(error))?;
        if let Some(current) = self.current.lock().as_mut().filter(|it| it.newest < newest) {
            *current = Current { stored: stored.max(current.stored), newest, published: now };
        }
        Ok(())
    }

    /// Returns the names of the claims that are in use.
    fn names(&self, current: Option<Current>) -> Vec<String> {
        let numbers = current.into_iter().flat_map(|it| BTreeSet::from([it.stored, it.newest]));
        numbers.map(|it| self.name(it)).collect()
    }

    /// Records a new claim, and returns its number and its contents.
    fn next_claim(&self) -> Result<(u64, Vec<u8>), JournalError> {
        let process = self.process();
        let mut record = self.record.lock();
        let number = record.claims.pop_if(|it| it.0 == process).map_or(1, |it| it.1 + 1);
        record.claims.push((process, number));
        let excess = record.claims.len().saturating_sub(MAX_PROCESSES);
        record.claims.drain(..excess);
        record.url.clone_from(&self.url);
        self.save(&mut record)?;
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
        let published = Current { stored: number, newest: number, published: Instant::now() };
        let replaced = match &mut *self.current.lock() {
            Some(newer) if newer.stored > number => Some(published),
            current => current.replace(published),
        };
        // Nothing waits for this request, because a sweep removes what it leaves.
        drop(store.delete(self.names(replaced)));
        Ok(())
    }

    /// Postpones the next sweep until the requests of an upload that was given up have ended.
    pub(super) fn abandon_upload(&self) {
        *self.settled.lock() = Instant::now() + LATE_WRITES;
    }

    /// Removes this directory's earlier claims, and returns those of others.
    pub(crate) fn remove_old_claims(&self) -> Result<Vec<String>, JournalError> {
        let store = self.link.usable()?;
        let mut claims = store.list(self.link.dir("claims"), true)().map_err(unavailable)?;
        let (old, others): (Vec<_>, Vec<_>) = {
            let record = self.record.lock();
            // A claim with a higher number may be about to become the current one.
            let current = self.current().map_or(0, |it| it.stored);
            let is_in_use = |(process, number)| process == self.process() && number >= current;
            claims.retain(|name| !parse_claim(name).is_some_and(is_in_use));
            claims.into_iter().partition(|name| record.has(name) && self.doubt(name).is_none())
        };
        let is_earlier = |name: &String| parse_claim(name).is_some_and(|it| it.0 != self.process());
        self.had_earlier.fetch_or(old.iter().any(is_earlier), SeqCst);
        let has_run_before = self.record.lock().claims.iter().any(|it| it.0 != self.process());
        store.delete(old)().map_err(unavailable)?;
        // A process that runs publishes its claim again if that has been removed.
        let processes = others.iter().filter_map(|name| Some(parse_claim(name)?.0)).collect();
        let mut known = self.others.lock();
        let mut sweeps_from = self.sweeps_from.lock();
        if sweeps_from.is_none() || !known.is_subset(&processes) {
            // The earlier process still runs if this directory is a clone that passes as its original.
            let may_run = sweeps_from.is_none() && has_run_before;
            let grace = if may_run { RENEWAL + GRACE } else { GRACE };
            *sweeps_from = (*sweeps_from).max(Some(Instant::now() + grace));
        }
        *known = processes;
        Ok(others)
    }

    /// Returns when a sweep can remove objects, or `None` if the claims have not been listed yet.
    pub(crate) fn sweeps_from(&self) -> Option<Instant> {
        self.sweeps_from.lock().map(|from| from.max(*self.settled.lock()))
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
        needed.extend(self.record.lock().kept.iter().map(|it| it.0));
        check_removals()?;
        let others = self.remove_old_claims()?;
        if self.sweeps_from() > Some(began) {
            return Ok(Swept::Postponed);
        }
        let (mut claimed, mut claims_all) = (BTreeSet::new(), false);
        for name in others.iter().filter(|name| !name.contains('#')) {
            match store.get(name.clone())() {
                Ok(Some(salts)) => {
                    claimed.extend(salts.as_chunks().0.iter().map(|it| u64::from_le_bytes(*it)));
                }
                Ok(None) => return Err(unavailable(format!("{name} has just been replaced"))),
                Err(TierError::Damaged(_)) => claims_all = true,
                Err(error) => return Err(unavailable(error)),
            }
        }
        let mut unused = Vec::new();
        let mut held = 0;
        for name in objects {
            let salt = name.split('/').nth(2).and_then(|it| u64::from_str_radix(it, 16).ok());
            let salt = salt.filter(|salt| !needed.contains(salt));
            match salt.map(|salt| claims_all || claimed.contains(&salt)) {
                Some(true) if !planted!(ClaimsIgnored) => held += 1,
                Some(_) => unused.push(name),
                None => {}
            }
        }
        store.delete(unused)().map_err(unavailable)?;
        let record = self.record.lock();
        let expires = |it: &String| record.has(it) && self.doubt(it) == Some(Origin::Unsure);
        Ok(match held {
            0 => Swept::All,
            _ if others.iter().all(expires) => Swept::Doubted(held),
            _ => Swept::Held(held),
        })
    }

    /// Removes this process's claim and forgets the location, unless a file still needs them.
    pub(crate) fn leave(&self) -> Result<bool, JournalError> {
        if !self.needed(true).is_empty() {
            return Ok(false);
        }
        self.link.usable()?.delete(self.names(self.current()))().map_err(unavailable)?;
        let path = self.dir.join(FILE);
        self.env.disk.remove(&path).map_err(|error| JournalError::io("removing", path, &error))?;
        Ok(true)
    }
}
