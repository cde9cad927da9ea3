//! Context shared by all benchmarks.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use duractor_journal::Env;
use indicatif::ProgressBar;
use parking_lot::Mutex;

use crate::{
    probe::Probe,
    report::{Report, Row},
    system,
    tool::{Result, progress_bar},
};

/// Approximate size of a frame excluding the event payload: header, entity id, numbers and event
/// name.
const FRAME_OVERHEAD: usize = 64;

/// One invocation of the program.
pub(crate) struct Run {
    pub env: Env,
    dir: PathBuf,
    probe_time: Duration,
    report: Mutex<Report>,
    dir_count: Mutex<u32>,
}

impl Run {
    pub(crate) fn new(dir: PathBuf, json: bool, probe_seconds: f64) -> Self {
        Self {
            env: Env::production(),
            dir,
            probe_time: Duration::from_secs_f64(probe_seconds),
            report: Mutex::new(Report::new(json)),
            dir_count: Mutex::new(0),
        }
    }

    /// Prints the machine description and the command line.
    pub(crate) fn print_machine(&self) -> io::Result<()> {
        let command: Vec<_> = std::env::args().skip(1).collect();
        let row = system::machine()?.with("command", command.join(" "));
        self.report.lock().print(&row)
    }

    /// Creates an empty subdirectory.
    pub(crate) fn new_dir(&self) -> io::Result<PathBuf> {
        let mut dir_count = self.dir_count.lock();
        *dir_count += 1;
        let path = self.dir.join(dir_count.to_string());
        fs::create_dir(&path)?;
        Ok(path)
    }

    /// Measures the disk's current raw rate for events of `event_bytes`.
    pub(crate) async fn probe(&self, event_bytes: usize) -> Result<Probe> {
        self.probes(event_bytes, 1).await
    }

    /// Measures the per-file raw rate with `files` files written concurrently.
    pub(crate) async fn probes(&self, event_bytes: usize, files: u32) -> Result<Probe> {
        let time = self.probe_time;
        let probe = |file: u32| {
            let path = self.dir.join(format!("probe-{file}.raw"));
            blocking(move || Probe::measure(&path, event_bytes + FRAME_OVERHEAD, time))
        };
        let probes = futures_util::future::try_join_all((0..files).map(probe));
        let probes = self.busy("measuring the disk's raw rate", probes).await?;
        let together = probes.into_iter().reduce(|all, one| Ok(all?.and(one?)));
        Ok(together.unwrap_or_else(|| Ok(Probe::default()))?)
    }

    /// Prints a result, adding the disk's raw rate and the ratio of `rate` to it.
    pub(crate) fn print(&self, row: Row, rate: f64, probe: Probe) -> Result {
        let raw = probe.per_second();
        let row = row
            .number("fdatasync_per_s", raw)
            .number("fdatasync_p50_us", probe.p50_us())
            .number("ratio", rate / raw.max(f64::EPSILON));
        Ok(self.report.lock().print(&row)?)
    }

    /// Prints a result that does not depend on the disk.
    pub(crate) fn print_counts(&self, row: &Row) -> Result {
        Ok(self.report.lock().print(row)?)
    }

    /// Shows a progress bar if stderr is a terminal. Without a `length`, it shows only the elapsed
    /// time.
    pub(crate) fn progress(&self, what: &str, length: Option<u64>) -> ProgressBar {
        let template = match length {
            Some(_) => "{spinner} {msg} [{bar:30}] {percent}% {elapsed}",
            None => "{spinner} {msg} {elapsed}",
        };
        let bar = progress_bar(length, template);
        bar.set_message(what.to_owned());
        if !bar.is_hidden() {
            bar.enable_steady_tick(Duration::from_millis(100));
        }
        bar
    }

    /// Runs `work` while showing its elapsed time.
    pub(crate) async fn busy<T>(&self, what: &str, work: impl Future<Output = T>) -> T {
        // The bar clears itself when it is dropped.
        let _bar = self.progress(what, None);
        work.await
    }

    /// Runs `work` while showing a progress bar based on elapsed time.
    pub(crate) async fn timed<T>(
        &self,
        what: &str,
        time: Duration,
        work: impl Future<Output = T>,
    ) -> T {
        let bar = self.progress(what, Some(time.as_millis() as u64));
        tokio::pin!(work);
        let mut ticks = tokio::time::interval(Duration::from_millis(200));
        loop {
            tokio::select! {
                biased;
                result = &mut work => {
                    bar.finish_and_clear();
                    return result;
                }
                _ = ticks.tick() => bar.set_position(bar.elapsed().as_millis() as u64),
            }
        }
    }
}

/// Runs a measurement in a new process of this program and parses the line of numbers that it
/// prints.
pub(crate) async fn measure_in_child<const N: usize>(
    what: &str,
    dir: &Path,
    args: &[&str],
) -> Result<[f64; N]> {
    let output = tokio::process::Command::new(std::env::current_exe()?)
        .args(["child", what])
        .arg(dir)
        .args(args)
        .stderr(std::process::Stdio::inherit())
        .kill_on_drop(true)
        .output()
        .await?;
    if !output.status.success() {
        return Err(format!("the child process exited with {}", output.status).into());
    }
    let text = String::from_utf8(output.stdout)?;
    let numbers: Vec<f64> = text.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
    numbers.try_into().map_err(|_| "unexpected output from the child process".into())
}

/// Runs blocking work off the runtime's threads.
pub(crate) async fn blocking<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    Ok(Env::production().offload(job).await.ok_or("a blocking job panicked or was cancelled")?)
}
