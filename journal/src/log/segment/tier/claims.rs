//! Which objects are still needed, and the removal of the others.
//!
//! A copy of a data directory uses its original's objects. Each process therefore publishes a
//! *claim* that lists its files, and an object is removed only if no claim lists its file. Every
//! claim has a new name, which is first recorded in the local file `TIER`. A log removes only the
//! claims that it has recorded, so a copy cannot remove those that its original made afterwards.
//!
//! ```text
//! TIER = version (1)  url  (process  newest claim)*  crc32c          the numbers are varints
//! ```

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

use super::link::{Link, lock, unavailable};
use crate::{
    disk::Disk,
    env::Env,
    error::JournalError,
    log::format::{
        codec::{Reader, put_bytes, put_varint},
        layout::create_atomically,
    },
    tier::{TierConfig, TierError, TierStore},
};

const FILE: &str = "TIER";
const VERSION: u8 = 1;
/// How long a program may take to attach the store after it has opened the log.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(5);
/// How many processes are remembered whose claims may not have been removed yet.
const MAX_PROCESSES: usize = 256;

/// The contents of `TIER`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Record {
    url: String,
    claims: Vec<(u64, u64)>,
}

impl Record {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        put_bytes(&mut out, self.url.as_bytes());
        self.claims.iter().flat_map(|it| [it.0, it.1]).for_each(|n| put_varint(&mut out, n));
        out.extend(crc32c::crc32c(&out).to_le_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk()?;
        let body =
            body.strip_prefix(&[VERSION]).filter(|_| crc32c::crc32c(body).to_le_bytes() == *crc);
        let mut reader = Reader::new(body?);
        let mut record = Self { url: reader.text()?.to_owned(), claims: Vec::new() };
        while reader.remaining() > 0 {
            record.claims.push((reader.varint()?, reader.varint()?));
        }
        Some(record)
    }

    fn read(disk: &dyn Disk, path: &Path) -> std::io::Result<Self> {
        let file = disk.open(path)?;
        let mut bytes = vec![0; file.len()?.min(1 << 20) as usize];
        file.read_exact_at(0, &mut bytes)?;
        Self::decode(&bytes).ok_or_else(|| std::io::ErrorKind::InvalidData.into())
    }

    fn has(&self, claim: &str) -> bool {
        let parse = || {
            let (process, number) = claim.rsplit_once('/')?.1.split_once('-')?;
            // A directory store may list an unfinished write as `NAME#N`.
            Some((u64::from_str_radix(process, 16).ok()?, number.split('#').next()?.parse().ok()?))
        };
        parse()
            .is_some_and(|(of, n): (u64, u64)| self.claims.iter().any(|it| it.0 == of && n <= it.1))
    }
}

/// Keeps a file's objects from being removed.
pub(crate) struct Lease {
    pub claims: Arc<Claims>,
    pub salt: u64,
    /// Whether another file has replaced this one, which only readers still use.
    pub is_retired: AtomicBool,
}

/// A log's objects in the store. Methods that use the store block.
pub(crate) struct Claims {
    pub link: Link,
    /// The configured location, or else the remembered one.
    pub url: String,
    env: Env,
    dir: PathBuf,
    leases: Mutex<BTreeMap<u64, Weak<Lease>>>,
    /// Held while a claim is published.
    record: Mutex<Record>,
    /// The name of this process's claim.
    current: Mutex<Option<String>>,
    /// The id of this process, once it has tried to publish a claim.
    process: OnceLock<u64>,
    opened: Instant,
}

impl Claims {
    pub(crate) fn load(config: &TierConfig, env: &Env, dir: &Path, log_id: u64) -> Arc<Self> {
        let record = Record::read(&*env.disk, &dir.join(FILE)).unwrap_or_else(|error| {
            if error.kind() != std::io::ErrorKind::NotFound {
                tracing::warn!(%error, "ignored the log's TIER file, which is unreadable");
            }
            Record::default()
        });
        Arc::new(Self {
            link: Link::new(log_id, config.cache_bytes),
            url: if config.url.is_empty() { &record.url } else { &config.url }.clone(),
            env: env.clone(),
            dir: dir.to_owned(),
            leases: Mutex::default(),
            record: Mutex::new(record),
            current: Mutex::default(),
            process: OnceLock::new(),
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

    /// Returns whether a file has gone out of use since the last call.
    pub(crate) fn take_released(&self) -> bool {
        let mut leases = lock(&self.leases);
        let before = leases.len();
        leases.retain(|_, lease| lease.strong_count() > 0);
        leases.len() < before
    }

    /// Returns whether files can be written to the store and read from it, as far as is known.
    pub(crate) fn is_ready(&self) -> bool {
        self.link.usable().is_ok() && lock(&self.current).is_some()
    }

    /// Returns whether the log has just been opened, and the store has not answered yet.
    pub(crate) fn is_starting(&self) -> bool {
        !self.is_ready() && !self.link.has_failed() && self.opened.elapsed() < ATTACH_TIMEOUT
    }

    /// Checks that the store works and has this process's claim, which a copy may have removed.
    pub(crate) fn probe(&self, has_files: bool) -> Result<(), JournalError> {
        let store = self.link.attached()?;
        let current = lock(&self.current).clone();
        match current.map_or(Ok(None), |name| store.get(name)()) {
            Ok(Some(_)) => {}
            Ok(None) | Err(TierError::Damaged(_)) => {
                if has_files {
                    self.link.check_place(store)?;
                }
                self.publish(store)?;
            }
            Err(error) => return Err(self.link.fail(error)),
        }
        self.link.recover();
        Ok(())
    }

    /// Publishes a new claim on the files that have a lease.
    pub(super) fn publish(&self, store: &dyn TierStore) -> Result<(), JournalError> {
        let process = *self.process.get_or_init(|| self.env.entropy.next_u64());
        let mut record = lock(&self.record);
        let number = record.claims.pop_if(|it| it.0 == process).map_or(1, |it| it.1 + 1);
        record.claims.push((process, number));
        let excess = record.claims.len().saturating_sub(MAX_PROCESSES);
        record.claims.drain(..excess);
        record.url.clone_from(&self.url);
        let bytes = record.encode();
        create_atomically(&*self.env.disk, &self.dir, FILE, |file| file.write_at(0, &bytes))
            .map_err(|error| JournalError::write("writing", self.dir.join(FILE), &error))?;
        let name = self.link.dir(&format!("claims/{process:016x}-{number}"));
        let salts: Vec<u8> = self.needed(true).into_iter().flat_map(u64::to_le_bytes).collect();
        store.put(name.clone(), salts.into(), false)().map_err(|error| self.link.fail(error))?;
        // Nothing waits for this request, because a sweep removes what it leaves.
        drop(store.delete(Vec::from_iter(lock(&self.current).replace(name))));
        Ok(())
    }

    /// Removes this log's earlier claims, and returns those of other copies.
    pub(crate) fn remove_old_claims(&self) -> Result<Vec<String>, JournalError> {
        let store = self.link.usable()?;
        let mut claims = store.list(self.link.dir("claims"), true)().map_err(unavailable)?;
        let (old, others) = {
            let record = lock(&self.record);
            let current = lock(&self.current);
            claims.retain(|name| Some(name) != current.as_ref());
            claims.into_iter().partition(|name| record.has(name))
        };
        store.delete(old)().map_err(unavailable)?;
        Ok(others)
    }

    /// Removes the objects that no claim lists. Returns the claim of another copy of the log, if one
    /// keeps objects that this copy does not need.
    ///
    /// `check_removals` must prove that no file without a lease can return after a crash.
    pub(crate) fn sweep(
        &self,
        with_readers: bool,
        check_removals: impl FnOnce() -> Result<(), JournalError>,
    ) -> Result<Option<String>, JournalError> {
        let store = self.link.usable()?;
        // A file is claimed before it has objects, so the claims must be read after this.
        let objects = store.list(self.link.dir("files"), true)().map_err(unavailable)?;
        let needed = self.needed(with_readers);
        check_removals()?;
        let others = self.remove_old_claims()?;
        let mut claimed = BTreeMap::new();
        for name in others.iter().filter(|name| !name.contains('#')) {
            let salts = store.get(name.clone())().map_err(unavailable)?;
            let salts =
                salts.ok_or_else(|| unavailable(format!("{name} has just been replaced")))?;
            claimed.extend(salts.as_chunks().0.iter().map(|it| (u64::from_le_bytes(*it), name)));
        }
        let mut unused = Vec::new();
        let mut obstacle = None;
        for name in objects {
            let salt = name.split('/').nth(2).and_then(|it| u64::from_str_radix(it, 16).ok());
            match salt.filter(|salt| !needed.contains(salt)).map(|salt| claimed.get(&salt)) {
                Some(Some(claim)) if !planted!(ClaimsIgnored) => obstacle = Some((*claim).clone()),
                Some(_) => unused.push(name),
                None => {}
            }
        }
        store.delete(unused)().map_err(unavailable)?;
        Ok(obstacle)
    }

    /// Removes this process's claim and forgets the location, unless a file still needs them.
    pub(crate) fn leave(&self) -> Result<bool, JournalError> {
        if !self.needed(true).is_empty() {
            return Ok(false);
        }
        let current = Vec::from_iter(lock(&self.current).clone());
        self.link.usable()?.delete(current)().map_err(unavailable)?;
        let path = self.dir.join(FILE);
        self.env.disk.remove(&path).map_err(|error| JournalError::io("removing", path, &error))?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are on users' disks. Never change the expected values.
    #[test]
    fn record_matches_golden_bytes() {
        let record = Record { url: "s3://b".into(), claims: vec![(0x1f, 300)] };
        let golden = b"\x01\x06s3://b\x1f\xac\x02\x42\xc4\xed\xeb";
        assert_eq!(record.encode(), golden);
        assert!((0..golden.len()).all(|len| Record::decode(&golden[..len]).is_none()));
        assert!(record.has("a/claims/1f-300") && !record.has("a/claims/1f-301"));
        assert_eq!(Record::decode(golden), Some(record));
    }
}
