//! The local file `ORIGIN`, with which a log decides once, as it opens, whether its directory is a
//! copy. Only a log with tiered history or backups has the file.
//!
//! ```text
//! version (1)  the record in postcard  crc32c
//! ```

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::layout::{create_atomically, read_small};
use crate::{
    disk::Place,
    env::Env,
    id::Timestamp,
    origin::{Directory, FirstSeen, Origin},
};

const FILE: &str = "ORIGIN";
const VERSION: u8 = 1;
/// How long a directory that may be a clone leaves its original's claims alone. An original that
/// runs in that time publishes claims of its own.
const DOUBT: Duration = Duration::from_secs(7 * 86_400);
const FOREVER: u64 = u64::MAX;

/// The contents of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// Where the log last ran.
    place: Place,
    first_seen: FirstSeen,
    origin: Origin,
    /// When that verdict was reached, in milliseconds since the Unix epoch.
    since_ms: u64,
    /// The processes whose claims on tiered objects may be another directory's, each with the time
    /// until which its claims are left alone.
    inherited: BTreeMap<u64, u64>,
}

impl Record {
    fn encode(&self) -> io::Result<Vec<u8>> {
        let mut out = postcard::to_extend(self, vec![VERSION]).map_err(io::Error::other)?;
        out.extend(crc32c::crc32c(&out).to_le_bytes());
        Ok(out)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk()?;
        let body =
            body.strip_prefix(&[VERSION]).filter(|_| crc32c::crc32c(body).to_le_bytes() == *crc);
        postcard::from_bytes(body?).ok()
    }
}

/// What the file `TIER` says about the processes that ran before.
#[derive(Default)]
pub(crate) struct Earlier {
    pub processes: Vec<u64>,
    /// Whether that file names this directory. It decides if there is no record yet.
    pub ran_here: bool,
    /// Whether the volume is ignored, as with `tier.detect_clones = false`.
    pub trusts_volume: bool,
}

/// A log's [`Directory`].
pub(crate) struct OriginFile {
    env: Env,
    dir: PathBuf,
    record: Mutex<Option<Record>>,
    /// What the file contains. Locked while the record changes.
    saved: Mutex<Option<Record>>,
}

impl OriginFile {
    /// Decides whether the directory is a copy. `names` are its files, and `tier` is set if the log
    /// has tiered history.
    pub(crate) fn open(env: &Env, dir: &Path, names: &[String], tier: Option<Earlier>) -> Self {
        let stored = names.iter().any(|it| it == FILE).then(|| {
            let bytes = read_small(&*env.disk, &dir.join(FILE));
            let record = bytes.ok().and_then(|it| Record::decode(&it));
            if record.is_none() {
                tracing::warn!("ignored the log's ORIGIN file, which is unreadable");
            }
            record
        });
        let stored = stored.flatten();
        let (record, saved) = (Mutex::default(), Mutex::new(stored.clone()));
        let file = Self { env: env.clone(), dir: dir.to_owned(), record, saved };
        if stored.is_some() || tier.is_some() {
            *file.record.lock() = Some(file.decide(stored, tier.unwrap_or_default()));
            // A disk can be full. The next start then reaches the same verdict.
            let _ = file.track();
        }
        file
    }

    fn decide(&self, stored: Option<Record>, earlier: Earlier) -> Record {
        let (disk, now) = (&*self.env.disk, self.env.clock.now());
        let place = disk.place(&self.dir).unwrap_or_default();
        let (found, is_trusted) = match stored.as_ref().map(|it| &it.place) {
            Some(before) => {
                let looks_the_same = place.has_inode_of(before) && place.path == before.path;
                (place.origin(before, disk), earlier.trusts_volume && looks_the_same)
            }
            None if earlier.ran_here || earlier.processes.is_empty() => (Origin::Same, true),
            None => (Origin::Copy, false),
        };
        let mut record = match stored {
            Some(stored) if found != Origin::Copy => stored,
            _ => Record {
                place: Place::default(),
                first_seen: FirstSeen {
                    identity: disk.identity(&self.dir).unwrap_or_default(),
                    volume: disk.lasting_volume(&self.dir),
                },
                origin: found,
                since_ms: now.0,
                inherited: BTreeMap::new(),
            },
        };
        if found != Origin::Same {
            (record.origin, record.since_ms) = (record.origin.max(found), now.0);
            tracing::info!(origin = ?found, "the data directory may have been copied");
        }
        if found != Origin::Same && !is_trusted {
            // A disk that cannot name its volumes gives no reason to think that it is the same.
            let expires = found == Origin::Unsure && place.attachment.is_some();
            let until = if expires { now.plus(DOUBT).0 } else { FOREVER };
            let until = |process| (process, *record.inherited.get(&process).unwrap_or(&until));
            record.inherited = earlier.processes.into_iter().map(until).collect();
        }
        Record { place, ..record }
    }

    /// Returns why the claims of a process must be left alone, if they must.
    pub(crate) fn doubt(&self, process: u64) -> Option<Origin> {
        match *self.record.lock().as_ref()?.inherited.get(&process)? {
            FOREVER => Some(Origin::Copy),
            until => (self.env.clock.now().0 < until).then_some(Origin::Unsure),
        }
    }

    /// Saves a changed record, and puts it into effect.
    fn change(&self, change: impl FnOnce(&mut Record)) -> io::Result<FirstSeen> {
        let mut saved = self.saved.lock();
        let record = self.record.lock().clone();
        let mut record = record.unwrap_or_else(|| self.decide(None, Earlier::default()));
        change(&mut record);
        if saved.as_ref() != Some(&record) {
            let bytes = record.encode()?;
            create_atomically(&*self.env.disk, &self.dir, FILE, |it| it.write_at(0, &bytes))?;
            *saved = Some(record.clone());
        }
        Ok(self.record.lock().insert(record).first_seen)
    }
}

impl Directory for OriginFile {
    fn origin(&self) -> Option<(Origin, Timestamp)> {
        let (origin, since) = self.record.lock().as_ref().map(|it| (it.origin, it.since_ms))?;
        let since = Timestamp(since);
        let has_expired = origin == Origin::Unsure && self.env.clock.now() >= since.plus(DOUBT);
        Some((if has_expired { Origin::Same } else { origin }, since))
    }

    fn track(&self) -> io::Result<FirstSeen> {
        let place = self.env.disk.place(&self.dir)?;
        self.change(|record| record.place = place)
    }

    fn confirm(&self, at_most: Origin) -> io::Result<()> {
        if self.record.lock().is_none() {
            return Ok(());
        }
        let confirm = |record: &mut Record| {
            if record.origin != Origin::Same && record.origin <= at_most {
                (record.origin, record.since_ms) = (Origin::Same, self.env.clock.now().0);
                record.inherited.clear();
            }
        };
        self.change(confirm).map(drop)
    }
}

/// Decodes the file without its checksum, and checks that the result survives a round trip.
#[cfg(feature = "fuzzing")]
#[must_use]
pub fn fuzz(body: &[u8]) -> bool {
    let file = [body, &crc32c::crc32c(body).to_le_bytes()].concat();
    let Some(record) = Record::decode(&file) else { return false };
    assert_eq!(record.encode().ok().and_then(|it| Record::decode(&it)), Some(record));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The commit "Decide once whether a directory is a copy" wrote these bytes. Never change them.
    #[test]
    fn record_matches_golden_bytes() {
        let place =
            Place { path: "/d".into(), inode: 7, born: Some(8), disks: vec![1], attachment: None };
        let record = Record {
            place,
            first_seen: FirstSeen { identity: 3, volume: Some(4) },
            origin: Origin::Unsure,
            since_ms: 300,
            inherited: [(5, 6)].into(),
        };
        let golden = b"\x01\x02/d\x07\x01\x08\x01\x01\x00\x03\x01\x04\x01\xac\x02\x01\x05\x06\x40\x50\x30\x7a";
        assert_eq!(record.encode().unwrap(), golden);
        assert!((0..golden.len()).all(|len| Record::decode(&golden[..len]).is_none()));
        assert_eq!(Record::decode(golden), Some(record));
    }
}
