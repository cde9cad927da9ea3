//! The disk space that a node uses and has left.

use std::{
    cmp::Reverse,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use duractor::Env;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

/// How long a measurement is reused. A large log has thousands of files.
const MAX_AGE: Duration = Duration::from_secs(5);
/// How long a request waits for a measurement.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The depth to which subdirectories are counted. It also ends cycles of symbolic links.
const MAX_DEPTH: u32 = 3;

/// A measurement in bytes. A value is `None` if it is unknown.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskUse {
    /// The name and size of each entry of the data directory, largest first.
    pub(crate) entries: Vec<(String, u64)>,
    /// The size of the files in the data directory.
    pub(crate) used: Option<u64>,
    /// The free space of the log's file system that an unprivileged process can use.
    pub(crate) available: Option<u64>,
    /// The size of the log's file system.
    pub(crate) size: Option<u64>,
}

impl DiskUse {
    /// Returns whether less than 5% is free, or less than the log needs to keep writing and
    /// compacting. Returns `None` if that is unknown.
    pub(crate) fn is_low(&self, segment_bytes: u64) -> Option<bool> {
        Some(self.available? < (self.size? / 20).max(segment_bytes.saturating_mul(4)))
    }
}

type Measurement = Shared<BoxFuture<'static, DiskUse>>;

/// Measures a data directory. A disk that hangs blocks at most one thread.
pub(crate) struct DiskMeter {
    env: Env,
    dir: PathBuf,
    measure: fn(&Path) -> DiskUse,
    last: Mutex<Option<(Instant, Measurement)>>,
}

impl DiskMeter {
    pub(crate) fn new(env: Env, dir: &Path, measure: fn(&Path) -> DiskUse) -> Self {
        Self { env, dir: dir.to_owned(), measure, last: Mutex::new(None) }
    }

    pub(crate) async fn read(&self) -> DiskUse {
        timeout(TIMEOUT, self.measurement()).await.unwrap_or_default()
    }

    fn measurement(&self) -> Measurement {
        let mut last = self.last.lock();
        last.take_if(|(began, it)| {
            began.elapsed() >= MAX_AGE && it.clone().now_or_never().is_some()
        });
        let begin = || {
            let dir = self.dir.clone();
            let measure = self.measure;
            let measured = self.env.offload(move || measure(&dir));
            (Instant::now(), measured.map(Option::unwrap_or_default).boxed().shared())
        };
        last.get_or_insert_with(begin).1.clone()
    }
}

pub(crate) fn measure(dir: &Path) -> DiskUse {
    let entry = |it: fs::DirEntry| {
        (it.file_name().to_string_lossy().into_owned(), size(&it.path(), MAX_DEPTH - 1))
    };
    let mut entries: Vec<_> =
        fs::read_dir(dir).into_iter().flatten().flatten().map(entry).collect();
    entries.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let used = Some(entries.iter().map(|(_, bytes)| bytes).sum());
    DiskUse { used, entries, ..measure_file_system(dir) }
}

pub(crate) fn measure_file_system(dir: &Path) -> DiskUse {
    // The log may be on a disk of its own, and a starting node may have no directory yet.
    let system = dir.join("log").ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok());
    // Some file systems do not track their usage.
    let system = system.filter(|system| system.f_blocks > 0);
    DiskUse {
        entries: Vec::new(),
        used: None,
        available: system.as_ref().map(|it| it.f_bavail.saturating_mul(it.f_frsize)),
        size: system.as_ref().map(|it| it.f_blocks.saturating_mul(it.f_frsize)),
    }
}

/// Returns the size of a file or directory. Files that are deleted meanwhile count as empty.
fn size(path: &Path, depth: u32) -> u64 {
    match fs::metadata(path) {
        Ok(file) if file.is_file() => file.len(),
        Ok(dir) if dir.is_dir() && depth > 0 => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.map(|entry| size(&entry.path(), depth - 1)).sum()
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_low_below_five_percent_or_four_segments() {
        let free =
            |bytes| DiskUse { available: Some(bytes), size: Some(1_000), ..DiskUse::default() };
        assert_eq!([free(30).is_low(1), free(50).is_low(1)], [Some(true), Some(false)]);
        assert_eq!([free(399).is_low(100), free(400).is_low(100)], [Some(true), Some(false)]);
        assert_eq!(DiskUse::default().is_low(1), None);
    }
}
