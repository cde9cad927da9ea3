//! The memory of this process and its limit, as Linux reports them.

use std::path::Path;

/// The memory of a process, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// Its resident memory.
    pub used: u64,
    /// The limit of its container, or else the machine's memory.
    pub limit: u64,
}

impl Memory {
    /// Reads the memory of this process, and the limit on the first call.
    pub(super) fn read() -> Option<Self> {
        static LIMIT: std::sync::OnceLock<Option<u64>> = std::sync::OnceLock::new();
        let file = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let machine = || kibibytes(&file("/proc/meminfo"), "MemTotal:");
        let limit = (*LIMIT.get_or_init(|| cgroup_limit(file).into_iter().chain(machine()).min()))?;
        Some(Self { used: kibibytes(&file("/proc/self/status"), "VmRSS:")?, limit })
    }
}

/// Returns the lowest memory limit of the process's cgroups. `file` returns a file's text.
pub fn cgroup_limit(file: impl Fn(&str) -> String) -> Option<u64> {
    let groups = file("/proc/self/cgroup");
    let paths =
        [("", "memory.max"), ("memory", "memory.limit_in_bytes")].map(|(controller, name)| {
            cgroup_dirs(&groups, controller).into_iter().map(move |dir| format!("{dir}/{name}"))
        });
    paths.into_iter().flatten().filter_map(|path| file(&path).trim().parse().ok()).min()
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
pub fn kibibytes(text: &str, label: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}
