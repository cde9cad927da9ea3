//! Measuring how long an fsync takes on the log's disk.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use duractor::Env;
use duractor_journal::disk::Disk;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

/// If a crash leaves this file behind, the log removes it like its own temporary files.
const FILE: &str = "fsync-probe.tmp";
const SAMPLES: usize = 5;
/// No further sample is taken after this time.
const BUDGET: Duration = Duration::from_millis(200);
/// How long a caller waits. A slower disk is reported with this duration.
const WAIT: Duration = Duration::from_secs(1);
/// How long a result is reused, so that viewers cannot keep the disk busy.
const CACHE_TIME: Duration = Duration::from_secs(30);

type Measurement = Shared<BoxFuture<'static, Result<Duration, String>>>;

/// The latest measurement and its start. At most one runs at a time.
#[derive(Default)]
pub(crate) struct FsyncProbe(Mutex<Option<(Instant, Measurement)>>);

impl FsyncProbe {
    /// Returns the median duration of a small write and its fsync in the log's directory.
    pub(crate) async fn latency(&self, env: &Env, dir: PathBuf) -> Result<Duration, String> {
        timeout(WAIT, self.latest(env, dir)).await.unwrap_or(Ok(WAIT))
    }

    fn latest(&self, env: &Env, dir: PathBuf) -> Measurement {
        let mut latest = self.0.lock();
        latest.take_if(|(at, it)| at.elapsed() > CACHE_TIME && it.clone().now_or_never().is_some());
        let start = || {
            let disk = env.disk.clone();
            let job = env.offload(move || measure(&*disk, &dir).map_err(|error| error.to_string()));
            let job = job.map(|done| done.unwrap_or_else(|| Err("it was cancelled".to_owned())));
            (Instant::now(), job.boxed().shared())
        };
        latest.get_or_insert_with(start).1.clone()
    }
}

fn measure(disk: &dyn Disk, dir: &Path) -> io::Result<Duration> {
    let path = dir.join(FILE);
    let file = disk.create(&path).or_else(|error| disk.open(&path).map_err(|_| error))?;
    disk.remove(&path)?;
    let sample = || {
        let start = Instant::now();
        file.write_at(0, &[1; 4096]).and_then(|()| file.sync_data()).map(|()| start.elapsed())
    };
    // The first write also allocates a block, which the log does in advance.
    sample()?;
    let mut samples = Vec::new();
    while samples.len() < SAMPLES && samples.iter().sum::<Duration>() < BUDGET {
        samples.push(sample()?);
    }
    samples.sort();
    Ok(samples[samples.len() / 2])
}
