//! The doctor's judgment, as pure functions of the status and the measurements.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use duractor_admin::api::{
    CertificateValidity, DiskSpace, DiskState, NodeDiagnostics, NodeStatus, PerNode, Status,
};
use serde::Serialize;

use self::Severity::{Error, Warning};
use crate::text::{bytes, count, duration, list, time};

pub(super) const SKEW_WARNING_MS: u64 = 500;
const SKEW_ERROR_MS: u64 = 5_000;
/// A certificate is due for renewal in this last fraction of its lifetime, or in its last 30 days
/// if that is later.
const RENEWAL_DIVISOR: u64 = 4;
const RENEWAL_MAX_MS: u64 = 30 * 86_400_000;
/// The log needs about this many segments of free space to keep writing and compacting.
const MIN_FREE_SEGMENTS: u64 = 4;
const FSYNC_WARNING_US: u64 = 25_000;
const FSYNC_ERROR_US: u64 = 250_000;
const MIN_FILE_LIMIT: u64 = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Check {
    Reachability,
    ClockSkew,
    Certificates,
    DiskSpace,
    FsyncSpeed,
    FileLimit,
    Timings,
    FailureTolerance,
    PausedWork,
    Backups,
    Sites,
    Application,
    Machines,
    Commands,
    Projections,
    PendingWork,
    Logs,
    Health,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Severity {
    Warning,
    Error,
}

#[derive(Debug, Serialize)]
pub(crate) struct Finding {
    pub(super) check: Check,
    pub(super) severity: Severity,
    /// The node at fault, if it is one node.
    pub(super) node: Option<u32>,
    pub(super) message: String,
    pub(super) remedy: &'static str,
}

impl Check {
    pub(super) fn found(
        self,
        severity: Severity,
        node: impl Into<Option<u32>>,
        message: String,
        remedy: &'static str,
    ) -> Finding {
        Finding { check: self, severity, node: node.into(), message, remedy }
    }
}

/// Runs all checks.
pub(crate) fn examine(status: &Status, measured: &PerNode<NodeDiagnostics>) -> Vec<Finding> {
    let mut findings = reachability(status, measured);
    findings.extend(clock_skew(&measured.nodes));
    for node in &measured.nodes {
        findings.extend(node.certificates.iter().filter_map(|it| certificate(node, it)));
        let is_full = status.nodes.iter().any(|it| it.node == node.node && has_full_disk(it));
        findings.extend(disk_space(node, is_full));
        findings.extend(fsync_speed(node));
        findings.extend(file_limit(node));
        findings.extend(node.warnings.iter().map(|it| application(node.node, it)));
    }
    findings.extend(timings(&measured.nodes));
    findings.extend(failure_tolerance(status));
    findings.extend(paused_work(status));
    findings.extend(health(status, &measured.nodes));
    findings
}

fn reachability(status: &Status, measured: &PerNode<NodeDiagnostics>) -> Vec<Finding> {
    let mut cut_off = BTreeMap::<u32, (&str, BTreeSet<u32>)>::new();
    for node in &measured.nodes {
        for peer in node.peers.iter().filter(|peer| !peer.up) {
            let (_, from) = cut_off.entry(peer.node).or_insert((&peer.address, BTreeSet::new()));
            from.insert(node.node);
        }
    }
    let silent = measured.unreachable.iter().filter(|it| !cut_off.contains_key(&it.node));
    let silent = silent.map(|it| {
        let message = format!("node {} was not examined: {}", it.node, it.message);
        let remedy = "check that it is running this release with the admin API attached, and that \
                      it is not overloaded";
        Check::Reachability.found(Warning, it.node, message, remedy)
    });
    let unreachable = cut_off.iter().map(|(node, (address, from))| {
        let is_running = measured.nodes.iter().any(|it| it.node == *node || sees(it, *node));
        let is_drained = status.nodes.iter().any(|it| it.node == *node && it.drain.is_some());
        let remedy = match is_running {
            true => "it is running, so check firewalls, DNS and its net.advertise from those nodes",
            // A removal needs a quorum.
            false if status.shards.iter().any(|it| it.leader.is_none()) => {
                "start it, or check its log, net.advertise and firewall"
            }
            false => {
                "start it, or check its log, net.advertise and firewall; if it is permanently \
                 lost, run `duractor remove`"
            }
        };
        let from = list(from.iter().map(|node| format!("node {node}")));
        let message = format!("node {node} at {address} is unreachable from {from}");
        Check::Reachability.found(if is_drained { Warning } else { Error }, *node, message, remedy)
    });
    unreachable.chain(silent).collect()
}

fn sees(node: &NodeDiagnostics, other: u32) -> bool {
    node.peers.iter().any(|peer| peer.node == other && peer.up)
}

/// Compares each clock with the median, so that one wrong clock is blamed whichever node was asked.
fn clock_skew(nodes: &[NodeDiagnostics]) -> Vec<Finding> {
    let mut clocks: Vec<_> = nodes.iter().filter_map(|it| Some((it.node, it.clock?))).collect();
    clocks.sort_by_key(|(_, clock)| clock.ahead_ms);
    let Some((reference, median)) = clocks.get(clocks.len() / 2) else { return Vec::new() };
    let skewed = clocks.iter().filter_map(|(node, clock)| {
        let skew_ms = clock.ahead_ms.abs_diff(median.ahead_ms);
        let uncertain_ms = clock.round_trip_ms / 2 + median.round_trip_ms / 2;
        let severity = grade(skew_ms.saturating_sub(uncertain_ms), SKEW_WARNING_MS, SKEW_ERROR_MS)?;
        let way = if clock.ahead_ms > median.ahead_ms { "ahead of" } else { "behind" };
        let message =
            format!("node {node}'s clock is {} {way} node {reference}'s", duration(skew_ms));
        let remedy = "synchronize all clocks with NTP; reminders, schedules and certificates \
                      depend on them";
        Some(Check::ClockSkew.found(severity, *node, message, remedy))
    });
    skewed.collect()
}

fn grade(value: u64, warning: u64, error: u64) -> Option<Severity> {
    (value >= warning).then_some(if value >= error { Error } else { Warning })
}

/// Describes the problem with a certificate's validity, if any, and whether it is unusable now.
pub(crate) fn expiry(from_ms: u64, until_ms: u64, now_ms: u64) -> Option<(bool, String)> {
    let due_ms = (until_ms.saturating_sub(from_ms) / RENEWAL_DIVISOR).min(RENEWAL_MAX_MS);
    match until_ms.checked_sub(now_ms) {
        None => Some((true, format!("expired at {}", time(until_ms)))),
        Some(_) if now_ms < from_ms => {
            Some((true, format!("is not valid before {}", time(from_ms))))
        }
        Some(left) => (left < due_ms).then(|| (false, format!("expires in {}", duration(left)))),
    }
}

fn certificate(node: &NodeDiagnostics, it: &CertificateValidity) -> Option<Finding> {
    let (is_invalid, problem) = expiry(it.not_before_ms, it.not_after_ms, node.at_ms)?;
    let message = format!("node {}'s certificate in {} {problem}", node.node, it.setting);
    let remedy = match node.at_ms < it.not_before_ms {
        true => "check the clocks of this node and of the machine that issued it",
        false => {
            "replace the file with a new certificate (see `duractor certs`); the node reloads it"
        }
    };
    let severity = if is_invalid { Error } else { Warning };
    Some(Check::Certificates.found(severity, node.node, message, remedy))
}

fn has_full_disk(node: &NodeStatus) -> bool {
    node.disk == Some(DiskState::Full)
}

fn disk_space(node: &NodeDiagnostics, is_full: bool) -> Option<Finding> {
    // A quota can fill a disk whose file system reports free space.
    let (severity, message) = if is_full {
        (Error, format!("node {}'s disk is full", node.node))
    } else {
        let DiskSpace { free_bytes, total_bytes, segment_bytes, .. } = node.disk?;
        let severity = match free_bytes < segment_bytes.saturating_mul(MIN_FREE_SEGMENTS) {
            true => Error,
            false => (free_bytes < total_bytes / 10).then_some(Warning)?,
        };
        let free = bytes(free_bytes);
        (severity, format!("node {} has only {free} of {} free", node.node, bytes(total_bytes)))
    };
    let remedy = "enlarge the disk or free space, but never delete files in the data directory; a \
                  full disk rejects writes";
    Some(Check::DiskSpace.found(severity, node.node, message, remedy))
}

fn fsync_speed(node: &NodeDiagnostics) -> Option<Finding> {
    let fsync_us = node.fsync_us?;
    let severity = grade(fsync_us, FSYNC_WARNING_US, FSYNC_ERROR_US)?;
    let message = format!("an fsync takes {} on node {}", duration(fsync_us / 1000), node.node);
    let remedy = "every write waits for one, so move the data directory to a local SSD, or stop \
                  other work on its disk";
    Some(Check::FsyncSpeed.found(severity, node.node, message, remedy))
}

fn file_limit(node: &NodeDiagnostics) -> Option<Finding> {
    let limit = node.file_limit?;
    let open = node.open_files.unwrap_or(0);
    let severity = match open >= limit - limit / 5 {
        true => Error,
        false => (limit < MIN_FILE_LIMIT).then_some(Warning)?,
    };
    let message = format!("node {} may open only {limit} files, and has {open} open", node.node);
    let remedy = "raise the hard limit to 65536 or more (LimitNOFILE in systemd, or `ulimit -n`), \
                  and restart the node";
    Some(Check::FileLimit.found(severity, node.node, message, remedy))
}

fn application(node: u32, warning: &str) -> Finding {
    let remedy = "change the application's settings, and restart the nodes one at a time";
    Check::Application.found(Warning, node, format!("node {node}: {warning}"), remedy)
}

fn timings(nodes: &[NodeDiagnostics]) -> Vec<Finding> {
    let mut keys = BTreeMap::<&str, Vec<(u32, u64)>>::new();
    for node in nodes {
        for (key, value) in &node.timings {
            keys.entry(key).or_default().push((node.node, *value));
        }
    }
    let differing = keys.iter().filter(|(_, values)| values.iter().any(|it| it.1 != values[0].1));
    let finding = |(key, values): (&&str, &Vec<(u32, u64)>)| {
        let values = list(values.iter().map(|(node, value)| format!("{value} on node {node}")));
        let remedy = "use the same value everywhere, and restart the changed nodes one at a time; \
                      `duractor config show` says where each value comes from";
        Check::Timings.found(Warning, None, format!("{key} is {values}"), remedy)
    };
    differing.map(finding).collect()
}

const AWAIT_TAKEOVER: &str = "wait for the takeover, and do not restart the node that makes it";

fn failure_tolerance(status: &Status) -> Option<Finding> {
    let (cause, remedy) = match status {
        Status { failures_survived: 1.., .. } => return None,
        Status { cluster_id: None, .. } => {
            ("the node is standalone".to_owned(), "run a cluster of three nodes in production")
        }
        Status { replication: 0, .. } => {
            ("no second node reaches the database".to_owned(), "run at least two nodes")
        }
        Status { witness: Some(witness), .. } if witness.single_copy => (
            "writes have only one copy".to_owned(),
            "start or replace the other node, and keep this one's disk until it has caught up",
        ),
        Status { witness: Some(witness), node, .. } if witness.taking_over => {
            (format!("node {node} is taking over"), AWAIT_TAKEOVER)
        }
        Status { witness: Some(_), nodes, .. } if nodes.len() == 2 => (
            "a node could not continue alone".to_owned(),
            "both nodes must be up, accept writes and reach the same witness; see the other findings",
        ),
        Status { nodes, .. } if nodes.len() < 3 => {
            (format!("it has only {}", count(nodes.len(), "node")), "run at least three nodes")
        }
        Status { replication: replicas @ ..3, .. } => {
            (format!("the replication factor is {replicas}"), "run `duractor replication 3`")
        }
        Status { nodes, .. } if nodes.iter().any(|node| !node.up) => (
            "not all nodes are up".to_owned(),
            "bring them back or replace them, and stop no other node until then",
        ),
        Status { nodes, .. } if nodes.iter().any(has_full_disk) => (
            "a full disk cannot acknowledge writes".to_owned(),
            "free some space, and stop no node until then",
        ),
        _ => (
            "some shards have too few replicas that can acknowledge writes".to_owned(),
            "fix the other findings, or wait for rebalancing; `duractor rebalance plan` shows what \
             is left or holds it back",
        ),
    };
    let message = format!("the cluster survives no further node failure: {cause}");
    Some(Check::FailureTolerance.found(Warning, None, message, remedy))
}

fn paused_work(status: &Status) -> Option<Finding> {
    let lineage = &status.lineage;
    (lineage.work_paused || lineage.imported_work_paused).then(|| {
        let message = match lineage.work_paused {
            true => format!(
                "deliveries, reminders and schedules are paused since the restore that began lineage {}",
                lineage.number
            ),
            false => "the pending work of imported entities is paused".to_owned(),
        };
        let remedy = "check what they would repeat, then run `duractor work resume`";
        Check::PausedWork.found(Warning, None, message, remedy)
    })
}

/// Reports leaderless shards, failed measurements, nodes that are not ready, and their problems.
fn health(status: &Status, nodes: &[NodeDiagnostics]) -> Vec<Finding> {
    let leaderless = status.shards.iter().filter(|it| it.leader.is_none()).map(|it| it.shard);
    let leaderless = Some(list(leaderless)).filter(|shards| !shards.is_empty()).map(|shards| {
        let remedy = "start a majority of their nodes; if those are permanently lost, see \
                      `duractor force-new-cluster --help`";
        let is_taking_over = status.witness.is_some_and(|it| it.taking_over);
        let remedy = if is_taking_over { AWAIT_TAKEOVER } else { remedy };
        Check::Health.found(Error, None, format!("these shards have no leader: {shards}"), remedy)
    });
    let failed = nodes.iter().flat_map(|it| it.errors.iter().map(|error| (it.node, error)));
    let reported = status.problems.iter().map(|it| (it.node, &it.message));
    // The checks of the backups and of pending work report these.
    let is_checked =
        |message: &str| ["backups: ", "a call to "].iter().any(|it| message.starts_with(it));
    let reported = reported.filter(|(_, message)| !is_checked(message));
    let others = failed.chain(reported).map(|(node, message)| {
        let remedy = "fix the findings above first; otherwise read that node's log";
        let message = match message.starts_with("node ") {
            true => message.clone(),
            false => format!("node {node} reports: {message}"),
        };
        Check::Health.found(Warning, node, message, remedy)
    });
    let is_silent = |node: &&NodeStatus| status.problems.iter().all(|it| it.node != node.node);
    let unready = status.nodes.iter().filter(|it| it.ready == Some(false)).filter(is_silent);
    let unready = unready.map(|it| {
        let remedy = "`duractor ready` at that node gives the reason";
        Check::Health.found(Warning, it.node, format!("node {} is not ready", it.node), remedy)
    });
    leaderless.into_iter().chain(others).chain(unready).collect()
}
