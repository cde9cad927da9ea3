//! The memory of this process and its limit.
//!
//! On Linux, each cgroup above the process has its own limit, and is also charged for tmpfs, the
//! kernel and other processes. The lowest limit is the process's limit, and the fullest cgroup
//! decides how much of it is left. Page cache never counts, because the kernel reclaims it.

use std::{path::Path, time::Duration};

use parking_lot::Mutex;
use sysinfo::{MemoryRefreshKind, RefreshKind, System};
use tokio::time::Instant;

/// How long a reading of the cgroups is used. A container can be resized while it runs.
const REREAD_AFTER: Duration = Duration::from_secs(1);

/// The files that describe a cgroup's memory in one version of cgroups.
struct Version {
    controller: &'static str,
    limits: &'static [&'static str],
    /// The lines of `memory.stat` that the kernel cannot reclaim without swap. Their sum is read at
    /// one instant, whereas the usage minus the page cache would need two files.
    unreclaimable: &'static [&'static str],
}

const VERSIONS: [Version; 2] = [
    // Version 1 does not say how much of the kernel's memory is reclaimable.
    Version {
        controller: "memory",
        limits: &["memory.limit_in_bytes"],
        unreclaimable: &["total_active_anon", "total_inactive_anon", "total_unevictable"],
    },
    Version {
        controller: "",
        limits: &["memory.max", "memory.high"],
        unreclaimable: &[
            "active_anon",
            "inactive_anon",
            "unevictable",
            "sock",
            "slab_unreclaimable",
            "kernel_stack",
            "pagetables",
            "percpu",
            "vmalloc",
            "zswap",
        ],
    },
];

/// The memory of a process, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// The part of the limit that is in use, by the process or by anything that shares the limit.
    /// Page cache does not count.
    pub used: u64,
    /// The limit of its container, or else the machine's memory.
    pub limit: u64,
}

impl Memory {
    /// Reads the memory of this process, and adds what else its cgroups recently held.
    pub(super) fn read() -> Option<Self> {
        static LAST: Mutex<Option<(Instant, Memory)>> = Mutex::new(None);
        let own = own_bytes()?;
        let mut last = LAST.lock();
        if last.is_none_or(|(at, _)| at.elapsed() >= REREAD_AFTER) {
            let others = machine_bytes().map(|machine| Self::beside(own, machine, read_file));
            *last = others.map(|it| (Instant::now(), it)).or(*last);
        }
        last.map(|(_, others)| Self { used: own + others.used, ..others })
    }

    /// Returns the limit, and how much of it is in use beside the process's `own` bytes.
    fn beside(own: u64, machine: u64, file: impl Fn(&str) -> String) -> Self {
        // Version 1 reports a huge number for a cgroup without a limit.
        let limited = Vec::from_iter(cgroups(&file).into_iter().filter(|it| it.limit < machine));
        let limit = limited.iter().map(|it| it.limit).min().unwrap_or(machine);
        let used = limited.iter().map(|it| it.used.saturating_sub(it.limit - limit)).max();
        Self { used: used.unwrap_or(0).saturating_sub(own), limit }
    }
}

fn machine_bytes() -> Option<u64> {
    let ram = RefreshKind::nothing().with_memory(MemoryRefreshKind::nothing().with_ram());
    Some(System::new_with_specifics(ram).ok()?.total_memory()).filter(|bytes| *bytes > 0)
}

/// Returns the resident memory of this process, without the page cache that it has mapped. Only
/// Linux reports that part.
pub(super) fn own_bytes() -> Option<u64> {
    let mapped = kibibytes(&read_file("/proc/self/status"), "RssFile:").unwrap_or(0);
    Some((memory_stats::memory_stats()?.physical_mem as u64).saturating_sub(mapped))
}

fn read_file(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Returns the limit and the unreclaimable memory of each of the process's limited cgroups.
fn cgroups(file: impl Fn(&str) -> String) -> Vec<Memory> {
    let groups = file("/proc/self/cgroup");
    let read = |version: &Version, dir: &str| {
        let stat = file(&format!("{dir}/memory.stat"));
        let value = |name: &&str| -> Option<u64> {
            stat.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
        };
        let limit = |name| file(&format!("{dir}/{name}")).trim().parse().ok();
        // A container cannot see its parents, but version 1 reports their lowest limit.
        let inherited = value(&"hierarchical_memory_limit");
        let limit = version.limits.iter().filter_map(limit).chain(inherited).min()?;
        Some(Memory { used: version.unreclaimable.iter().filter_map(value).sum(), limit })
    };
    let all = VERSIONS.iter().flat_map(|version| {
        let dirs = cgroup_dirs(&groups, version.controller);
        dirs.into_iter().filter_map(move |dir| read(version, &dir))
    });
    all.collect()
}

/// Returns the directories of the process's cgroup and its ancestors, whose limits all apply. In
/// version 2, the controller is empty.
pub fn cgroup_dirs(groups: &str, controller: &str) -> Vec<String> {
    let path = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|it| it == controller).then_some(path)
    });
    let root = if controller.is_empty() {
        "/sys/fs/cgroup".into()
    } else {
        format!("/sys/fs/cgroup/{controller}")
    };
    let dirs = path.into_iter().flat_map(|path| Path::new(path).ancestors());
    dirs.map(|dir| format!("{root}{}", dir.display()).trim_end_matches('/').to_owned()).collect()
}

/// Returns the size on the line that has a label, in bytes.
fn kibibytes(text: &str, label: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: u64 = 10_240;
    const OWN: u64 = 100;

    /// Returns the limit and the use beside the process, for these files below `/sys/fs/cgroup`.
    fn read(groups: &str, files: &[(&str, &str)]) -> (u64, u64) {
        let file = |path: &str| {
            let text = match path.strip_prefix("/sys/fs/cgroup/") {
                Some(name) => files.iter().rfind(|it| it.0 == name).map_or("", |it| it.1),
                None => groups,
            };
            format!("{text}\n")
        };
        let Memory { used, limit } = Memory::beside(OWN, MACHINE, file);
        (limit, used)
    }

    #[test]
    fn lowest_limit_and_fullest_cgroup_of_version_2_apply() {
        let stat = "anon 100\nfile 700\nshmem 40\nsock 5\nzswapped 90\nslab_reclaimable 50\n\
                    slab_unreclaimable 2\ninactive_anon 130\nactive_anon 10\nactive_file 660";
        let with = |more: &[(&str, &str)]| {
            let unlimited = [
                ("pod/app/memory.max", "max"),
                ("pod/app/memory.high", "max"),
                ("pod/app/memory.stat", stat),
                ("pod/memory.stat", "active_anon 1700\ninactive_file 300"),
            ];
            read("0::/pod/app", &[&unlimited, more].concat())
        };
        assert_eq!(with(&[]), (MACHINE, 0));
        let hard = ("pod/app/memory.max", "1000");
        assert_eq!(with(&[hard]), (1000, 47));
        assert_eq!(with(&[hard, ("pod/app/memory.high", "600")]), (600, 47));
        assert_eq!(with(&[("pod/memory.max", "2000")]), (2000, 1600));
        assert_eq!(with(&[hard, ("pod/memory.max", "2000")]), (1000, 600), "the pod has 300 left");
        assert_eq!(with(&[hard, ("pod/memory.max", "9000")]), (1000, 47));
    }

    #[test]
    fn limit_of_a_hidden_parent_applies_in_version_1() {
        // In a container, the mount's root is the process's own cgroup.
        let with = |own: &str, inherited: &str| {
            let stat = format!(
                "inactive_anon 1\nhierarchical_memory_limit {inherited}\ntotal_cache 900\n\
                 total_inactive_anon 120\ntotal_active_anon 10\ntotal_active_file 870"
            );
            let files = [("memory/memory.limit_in_bytes", own), ("memory/memory.stat", &stat)];
            read("4:memory:/task/1\n0::/", &files)
        };
        let none = "9223372036854771712";
        assert_eq!(with(none, none), (MACHINE, 0));
        assert_eq!(with(none, "1000"), (1000, 30));
        assert_eq!(with("2000", "2000"), (2000, 30));
    }

    #[test]
    fn production_measures_the_memory_on_every_system() {
        let process = crate::Env::production().offload;
        let Memory { used, limit } = process.memory().expect("the default budget is on");
        assert!(0 < used && used < limit, "{used} of {limit}");
        assert!(process.own_memory() > Some(0), "a configured budget is on");
    }
}
