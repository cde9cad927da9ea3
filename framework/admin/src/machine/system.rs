//! The operating system's counters.

use std::fs;

use duractor_journal::env::memory::{Memory, cgroup_dirs};
use parking_lot::Mutex;
use sysinfo::{Networks, Pid, ProcessRefreshKind, ProcessesToUpdate};
use tokio::time::Instant;

/// The counters at one time. A value is `None` if it is unknown.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct System {
    /// The seconds for which the machine's cores have been busy, on average.
    pub(super) busy_s: Option<f64>,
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
    pub(super) fn read(budget: Option<Memory>) -> Option<Self> {
        // sysinfo reports the load since its last reading, so this adds it up.
        static LAST: Mutex<Option<(sysinfo::System, Instant, f64)>> = Mutex::new(None);
        let mut last = LAST.lock();
        let (system, at, busy_s) = match &mut *last {
            Some(last) => last,
            none => none.insert((sysinfo::System::new().ok()?, Instant::now(), 0.0)),
        };
        system.refresh_cpu_usage();
        *busy_s += f64::from(system.global_cpu_usage()) / 100.0 * at.elapsed().as_secs_f64();
        *at = Instant::now();

        let pid = Pid::from_u32(std::process::id());
        let wanted = ProcessRefreshKind::nothing().without_tasks().with_cpu().with_memory();
        system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), true, wanted);
        system.refresh_memory();
        let process = system.process(pid);
        let machine = system.used_memory() as f64 / system.total_memory() as f64;
        let own = budget.map_or(machine, |it| it.used as f64 / it.limit.max(1) as f64);
        let whole = std::thread::available_parallelism().map_or(1, usize::from);
        let cores = cores(whole, |path| fs::read_to_string(path).unwrap_or_default());
        Some(Self {
            busy_s: Some(*busy_s),
            quota_s: process.map(|it| it.accumulated_cpu_time() as f64 / 1_000.0 / cores),
            memory_share: Some(machine.max(own)),
            resident_bytes: process.map(sysinfo::Process::memory),
            open_files: open_files(),
            traffic: traffic(),
        })
    }
}

pub(crate) fn open_files() -> Option<u64> {
    Some(fs::read_dir("/dev/fd").ok()?.count() as u64)
}

/// Returns the cores that the process may use. `whole` omits the fraction of a cgroup's quota.
fn cores(whole: usize, file: impl Fn(&str) -> String) -> f64 {
    let groups = file("/proc/self/cgroup");
    let quota = |dir: &str, names: &[&str]| {
        let text: String = names.iter().map(|name| file(&format!("{dir}/{name}")) + " ").collect();
        // Without a quota, the first value is `max` or -1.
        let mut numbers = text.split_whitespace().map(|word| word.parse::<u64>().ok());
        Some(numbers.next()?? as f64 / numbers.next()??.max(1) as f64)
    };
    let versions = [("", &["cpu.max"][..]), ("cpu", &["cpu.cfs_quota_us", "cpu.cfs_period_us"])];
    let quotas = versions.into_iter().flat_map(|(controller, names)| {
        cgroup_dirs(&groups, controller).into_iter().filter_map(move |dir| quota(&dir, names))
    });
    quotas.reduce(f64::min).filter(|it| *it < whole as f64 + 1.0).unwrap_or(whole as f64)
}

fn traffic() -> Option<(u64, u64)> {
    let networks = Networks::new_with_refreshed_list().ok()?;
    let outer = networks.iter().filter(|(name, _)| *name != "lo" && *name != "lo0");
    Some(
        outer.fold((0, 0), |sum, (_, it)| {
            (sum.0 + it.total_received(), sum.1 + it.total_transmitted())
        }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_known_on_every_system() {
        let system = System::read(None).unwrap();
        assert!(system.memory_share.is_some_and(|it| 0.0 < it && it < 1.0), "{system:?}");
        assert!(system.resident_bytes > Some(0) && system.open_files > Some(0), "{system:?}");
        assert!(system.quota_s.is_some() && system.traffic.is_some(), "{system:?}");
        let full = System::read(Some(Memory { used: 100, limit: 100 })).unwrap();
        assert_eq!(full.memory_share, Some(1.0));
        assert!(full.busy_s >= system.busy_s, "{system:?} before {full:?}");
    }

    #[test]
    fn fractional_quotas_apply_in_both_versions_of_cgroups() {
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
        for (files, expected) in [(&second[..], 1.5), (&first, 0.5), (&[], 1.0)] {
            let file =
                |path: &str| files.iter().find(|it| it.0 == path).map_or("", |it| it.1).to_owned();
            assert_eq!(cores(1, file), expected);
        }
    }
}
