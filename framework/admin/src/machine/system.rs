//! The operating system's counters. Except for the open files, they exist only on Linux.

use std::fs;

use duractor_journal::env::memory::{Memory, cgroup_dirs, kibibytes};

/// The ticks per second in `/proc`, which Linux keeps fixed.
const TICKS_PER_S: f64 = 100.0;

/// The counters at one time. A value is `None` if it is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct System {
    /// The machine's busy and total CPU ticks.
    pub(super) ticks: Option<(u64, u64)>,
    /// The process's CPU seconds, divided by the number of cores that it may use.
    pub(super) quota_s: Option<f64>,
    pub(super) memory_share: Option<f64>,
    pub(super) resident_bytes: Option<u64>,
    pub(super) open_files: Option<u64>,
    /// The bytes that the machine has received and sent.
    pub(super) traffic: Option<(u64, u64)>,
}

impl System {
    /// Reads the counters, given the memory budget's reading. Call this on a thread that may block.
    pub(super) fn read(budget: Option<Memory>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let file = |path: &str| fs::read_to_string(path).unwrap_or_default();
        Self { open_files: open_files(), ..Self::parse(file, cores, budget) }
    }

    fn parse(file: impl Fn(&str) -> String, cores: usize, budget: Option<Memory>) -> Self {
        let status = file("/proc/self/status");
        let resident_bytes = kibibytes(&status, "VmRSS:");
        let memory = file("/proc/meminfo");
        let machine = kibibytes(&memory, "MemAvailable:").zip(kibibytes(&memory, "MemTotal:"));
        let machine = machine.map(|(free, all)| 1.0 - free as f64 / all.max(1) as f64);
        let groups = file("/proc/self/cgroup");
        let limits = |controller, names: &[&str]| {
            let dirs = cgroup_dirs(&groups, controller);
            let read = |dir: &String| {
                names.iter().map(|name| file(&format!("{dir}/{name}")) + " ").collect()
            };
            dirs.iter().map(read).collect::<Vec<String>>()
        };
        // Without a quota, the first value is `max` or -1. `cores` is a quota in whole cores.
        let quotas =
            [limits("", &["cpu.max"]), limits("cpu", &["cpu.cfs_quota_us", "cpu.cfs_period_us"])];
        let quotas =
            quotas.iter().flatten().filter_map(|it| numbers(it).zip(numbers(it).skip(1)).next());
        let quota =
            quotas.map(|(quota, period)| quota as f64 / period.max(1) as f64).reduce(f64::min);
        let cores = quota.filter(|it| *it < cores as f64 + 1.0).unwrap_or(cores as f64);
        let own = budget.map(|it| it.used as f64 / it.limit.max(1) as f64);
        Self {
            ticks: machine_ticks(&file("/proc/stat")),
            quota_s: process_seconds(&file("/proc/self/stat")).map(|it| it / cores),
            memory_share: machine.into_iter().chain(own).reduce(f64::max),
            resident_bytes,
            open_files: None,
            traffic: traffic(&file("/proc/net/dev")),
        }
    }
}

pub(crate) fn open_files() -> Option<u64> {
    Some(fs::read_dir("/dev/fd").ok()?.count() as u64)
}

fn numbers(text: &str) -> impl Iterator<Item = u64> {
    text.split_whitespace().filter_map(|word| word.parse().ok())
}

fn machine_ticks(stat: &str) -> Option<(u64, u64)> {
    // The fields after the eighth are part of earlier ones. The fourth and fifth are idle time.
    let ticks: Vec<_> = numbers(stat.lines().next()?).take(8).collect();
    let all: u64 = ticks.iter().sum();
    Some((all - ticks.get(3..5)?.iter().sum::<u64>(), all))
}

fn process_seconds(stat: &str) -> Option<f64> {
    // The program's name may contain spaces and parentheses.
    let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    Some(times.map(|ticks| ticks.parse::<f64>().ok()).sum::<Option<f64>>()? / TICKS_PER_S)
}

fn traffic(devices: &str) -> Option<(u64, u64)> {
    let devices = devices.lines().filter_map(|line| line.split_once(':'));
    let bytes = |(name, counters): (&str, &str)| match name.trim() {
        "lo" => Some((0, 0)),
        _ => numbers(counters).next().zip(numbers(counters).nth(8)),
    };
    devices.filter_map(bytes).reduce(|a, b| (a.0 + b.0, a.1 + b.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_read_from_the_files_of_linux() {
        let file = |path: &str| {
            match path {
                "/proc/stat" => "cpu  10 1 5 70 10 1 1 2 9 9\ncpu0 1 1 1 1 1",
                "/proc/self/stat" => "7 (a) b) S 1 7 7 0 -1 4 5 0 0 0 300 100 9 9 20",
                "/proc/self/status" => "Name:\ta\nVmRSS:\t     100 kB",
                "/proc/meminfo" => "MemTotal: 1000 kB\nMemFree: 1 kB\nMemAvailable: 750 kB",
                "/proc/net/dev" => {
                    "Inter-| Receive\n  lo: 9 0 0 0 0 0 0 0 9\neth0:20 1 0 0 0 0 0 0 30 1"
                }
                _ => "",
            }
            .to_owned()
        };
        let expected = System {
            ticks: Some((20, 100)),
            quota_s: Some(2.0),
            memory_share: Some(0.25),
            resident_bytes: Some(102_400),
            open_files: None,
            traffic: Some((20, 30)),
        };
        let using = |used| Some(Memory { used, limit: 100 });
        assert_eq!(System::parse(file, 2, using(10)), expected);
        assert_eq!(System::parse(file, 2, using(50)).memory_share, Some(0.5));
        assert_eq!(System::parse(|_| String::new(), 2, None), System::default());
    }

    #[test]
    fn fractional_quotas_apply_in_both_versions_of_cgroups() {
        let common = [("/proc/self/stat", "7 (a) S 1 7 7 0 -1 4 5 0 0 0 300 0")];
        let second = [
            ("/proc/self/cgroup", "0::/pod/app"),
            ("/sys/fs/cgroup/pod/app/cpu.max", "max 100000"),
            ("/sys/fs/cgroup/pod/cpu.max", "150000 100000"),
        ];
        // In a container, the mount's root is the process's own cgroup.
        let first = [
            ("/proc/self/cgroup", "4:cpu,cpuacct:/docker/1\n5:memory:/docker/1"),
            ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "50000"),
            ("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000"),
        ];
        for (files, quota_s) in [(second, 2.0), (first, 6.0)] {
            let file = |path: &str| {
                let found = common.iter().chain(&files).find(|it| it.0 == path);
                found.map_or(String::new(), |it| it.1.to_owned())
            };
            assert_eq!(System::parse(file, 1, None).quota_s, Some(quota_s));
        }
    }
}
