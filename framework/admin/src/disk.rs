//! The disk space that a node uses and has left.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use duractor::Env;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use tokio::time::{Instant, timeout};

/// How long a measurement is reused. A large log has thousands of files.
const MAX_AGE: Duration = Duration::from_secs(5);
/// How long a request waits for a measurement.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The depth to which subdirectories are counted. It also ends cycles of symbolic links.
const MAX_DEPTH: u32 = 3;

/// A measurement in bytes. A value is `None` if it is unknown.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DiskUse {
    /// The size of the files in the data directory.
    pub(crate) used: Option<u64>,
    /// The free space of the log's file system that an unprivileged process can use.
    pub(crate) available: Option<u64>,
    /// The size of the log's file system.
    pub(crate) size: Option<u64>,
}

type Measurement = Shared<BoxFuture<'static, DiskUse>>;

/// Measures a data directory. A disk that hangs blocks at most one thread.
pub(crate) struct DiskMeter {
    env: Env,
    dir: PathBuf,
    last: Mutex<Option<(Instant, Measurement)>>,
}

impl DiskMeter {
    pub(crate) fn new(env: Env, dir: &Path) -> Self {
        Self { env, dir: dir.to_owned(), last: Mutex::new(None) }
    }

    pub(crate) async fn read(&self) -> DiskUse {
        timeout(TIMEOUT, self.measurement()).await.unwrap_or_default()
    }

    fn measurement(&self) -> Measurement {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(began, it)| {
            began.elapsed() >= MAX_AGE && it.clone().now_or_never().is_some()
        });
        let begin = || {
            let dir = self.dir.clone();
            let measured = self.env.offload(move || measure(&dir));
            (Instant::now(), measured.map(Option::unwrap_or_default).boxed().shared())
        };
        last.get_or_insert_with(begin).1.clone()
    }
}

fn measure(dir: &Path) -> DiskUse {
    // The log may be on a disk of its own, and a starting node may have no directory yet.
    let system = dir.join("log").ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok());
    // Some file systems do not track their usage.
    let system = system.filter(|system| system.f_blocks > 0);
    DiskUse {
        used: Some(size(dir, MAX_DEPTH)),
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
