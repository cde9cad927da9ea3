//! Operating system queries: machine description, resident memory, CPU time and file system types.
//!
//! Systems other than Linux report resident memory and CPU time through `ps`, and cannot report
//! peak memory.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    process::{self, Command},
};

use rustix::fs::statfs;

use crate::report::Row;

/// The Linux magic number of tmpfs.
const TMPFS: u64 = 0x0102_1994;

/// Describes the machine properties other than the disk that affect results.
pub(crate) fn machine() -> io::Result<Row> {
    let value = |file: &str, name: &str| {
        let text = fs::read_to_string(file).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        line.trim_matches([' ', '\t', ':']).to_owned()
    };
    let memory = value("/proc/meminfo", "MemTotal");
    let kib = memory.split(' ').next().and_then(|kib| kib.parse::<f64>().ok()).unwrap_or_default();
    let uname = rustix::system::uname();
    let release = uname.release().to_string_lossy();
    let version = release.split('.').take(2).collect::<Vec<_>>().join(".");
    Ok(Row::new("machine")
        .with("cpu", value("/proc/cpuinfo", "model name"))
        .with("cores", std::thread::available_parallelism()?.get())
        .with("memory_gib", (kib / f64::from(1 << 20)).round() as u64)
        .with("system", format!("{} {version}", uname.sysname().to_string_lossy()))
        .with("allocator", if cfg!(feature = "system-allocator") { "system" } else { "mimalloc" }))
}

/// Returns this process's resident memory in bytes.
pub(crate) fn rss_bytes() -> io::Result<u64> {
    rss_bytes_of(process::id())
}

/// Returns the resident memory of the process with the given id, in bytes.
pub(crate) fn rss_bytes_of(process: u32) -> io::Result<u64> {
    match cfg!(target_os = "linux") {
        true => status_bytes(process, "VmRSS:"),
        false => Ok(ps(process, "rss=")? as u64 * 1024),
    }
}

/// Returns the highest resident memory that this process has had, in bytes.
pub(crate) fn peak_rss_bytes() -> io::Result<u64> {
    match cfg!(target_os = "linux") {
        true => status_bytes(process::id(), "VmHWM:"),
        false => Err(io::Error::other("measuring peak memory needs Linux")),
    }
}

fn status_bytes(process: u32, label: &str) -> io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(label));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    Ok(1024 * kib.ok_or_else(|| io::Error::other("unexpected format of /proc/PID/status"))?)
}

/// Returns a column of `ps`. A time, such as `2:03.50`, is converted to seconds.
fn ps(process: u32, column: &str) -> io::Result<f64> {
    let output = Command::new("ps").args(["-o", column, "-p", &process.to_string()]).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let add = |sum: f64, part: &str| Some(sum * 60.0 + part.parse::<f64>().ok()?);
    let value = text.trim().split(':').try_fold(0.0, add);
    value.ok_or_else(|| io::Error::other(format!("unexpected output of `ps`: {text:?}")))
}

/// Returns this process's CPU time in seconds: user and system time of all threads.
pub(crate) fn cpu_seconds() -> io::Result<f64> {
    cpu_seconds_of(process::id())
}

/// Returns the CPU time of the process with the given id, in seconds.
pub(crate) fn cpu_seconds_of(process: u32) -> io::Result<f64> {
    if !cfg!(target_os = "linux") {
        return ps(process, "time=");
    }
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The program name, in parentheses, may contain spaces, so count fields from its end.
    let fields = stat.rsplit(')').next().unwrap_or_default().split(' ');
    let ticks: Vec<u64> = fields.skip(12).take(2).filter_map(|field| field.parse().ok()).collect();
    if ticks.len() != 2 {
        return Err(io::Error::other("unexpected format of /proc/PID/stat"));
    }
    Ok((ticks[0] + ticks[1]) as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Returns whether `dir` is on tmpfs.
pub(crate) fn is_memory(dir: &Path) -> bool {
    statfs(dir).is_ok_and(|stat| stat.f_type as u64 == TMPFS)
}

/// Returns the total size of a directory's files.
pub(crate) fn dir_bytes(dir: &Path) -> io::Result<u64> {
    files(dir)?.iter().map(|path| Ok(fs::metadata(path)?.len())).sum()
}

fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// The work of some threads so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct Work {
    pub cpu_ns: u64,
    pub switches: u64,
    /// The bytes of system calls, whether or not they reach the disk.
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// Returns the work of these processes' running threads, by name. It is empty except on Linux.
pub(crate) fn work_by_thread(processes: &[u32]) -> BTreeMap<String, Work> {
    let mut all = BTreeMap::<_, Work>::new();
    let lists = processes.iter().flat_map(|it| fs::read_dir(format!("/proc/{it}/task")));
    for thread in lists.flatten().flatten() {
        let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
        let (schedstat, io) = (read("schedstat"), read("io"));
        let word = |text: &str, at| text.split_whitespace().nth(at)?.parse::<u64>().ok();
        let work = all.entry(read("comm").trim().to_owned()).or_default();
        work.cpu_ns += word(&schedstat, 0).unwrap_or(0);
        work.switches += word(&schedstat, 2).unwrap_or(0);
        work.read_bytes += word(&io, 1).unwrap_or(0);
        work.written_bytes += word(&io, 3).unwrap_or(0);
    }
    all
}
