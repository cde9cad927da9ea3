//! What the doctor could not check, and therefore must not call ok.

use duractor_admin::api::{NodeDiagnostics, PerNode};
use serde::Serialize;

use super::checks::{Check, SKEW_WARNING_MS};
use crate::text::list;

/// A check that was not made, or not on every node.
#[derive(Debug, Serialize)]
pub(super) struct Skipped {
    pub(super) check: Check,
    pub(super) message: String,
}

/// Returns the checks for which some node has no measurement.
pub(super) fn unmeasured(measured: &PerNode<NodeDiagnostics>) -> Vec<Skipped> {
    let skipped = |check, is_measured: fn(&NodeDiagnostics) -> bool| {
        let lacking = measured.nodes.iter().filter(|it| !is_measured(it)).map(|it| it.node);
        let mut nodes: Vec<_> =
            lacking.chain(measured.unreachable.iter().map(|it| it.node)).collect();
        nodes.sort_unstable();
        let names = list(nodes.iter().map(|node| format!("node {node}")));
        (!nodes.is_empty()).then(|| Skipped { check, message: format!("no data from {names}") })
    };
    let all = [
        // A slow reading could hide any skew below the warning's threshold.
        skipped(Check::ClockSkew, |node| {
            !node.peers.is_empty()
                && node.clock.is_some_and(|it| it.round_trip_ms < SKEW_WARNING_MS)
        }),
        skipped(Check::Certificates, |node| !node.certificates.is_empty()),
        skipped(Check::DiskSpace, |node| node.disk.is_some()),
        skipped(Check::FsyncSpeed, |node| node.fsync_us.is_some()),
        skipped(Check::FileLimit, |node| node.open_files.is_some()),
        skipped(Check::Timings, |node| !node.timings.is_empty()),
        skipped(Check::Logs, |node| node.logged.is_some()).map(|it| {
            let message = it.message + "; the application needs `duractor_admin::log_recorder`";
            Skipped { message, ..it }
        }),
    ];
    all.into_iter().flatten().collect()
}
