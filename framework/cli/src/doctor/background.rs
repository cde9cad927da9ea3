//! The doctor's judgment of the work in the background, which other commands list in full.

use duractor_admin::api::{
    AbandonedPage, Erasures, NodeDiagnostics, ProjectionList, Schedules, Singletons, Status,
    Transactions,
};

use super::checks::{Check, Finding, Severity::Warning};
use crate::text::duration;

/// Work that has been waiting this long is stuck.
const STUCK_MS: u64 = 60_000;

fn warn(check: Check, remedy: &'static str, all: impl IntoIterator<Item = String>) -> Vec<Finding> {
    all.into_iter().map(|message| check.found(Warning, None, message, remedy)).collect()
}

/// Examines the projections. The nodes report failures and parked events themselves.
pub(super) fn projections(all: ProjectionList) -> Vec<Finding> {
    let problems = all.projections.iter().flat_map(|it| {
        let problems = [
            it.paused.then(|| "is paused".to_owned()),
            it.incomplete.then(|| "may lack events that were deleted".to_owned()),
            (it.lag_ms >= STUCK_MS).then(|| format!("is {} behind", duration(it.lag_ms))),
            (it.missing_workers > 0).then(|| "has workers that do not answer".to_owned()),
        ];
        let describe = |what| format!("version {} of {} {what}", it.version, it.name);
        problems.into_iter().flatten().map(describe)
    });
    warn(Check::Projections, "see `duractor projections`", problems)
}

/// Examines the oldest pending erasure.
pub(super) fn erasures(all: Erasures, now_ms: u64) -> Vec<Finding> {
    let oldest = all.erasures.iter().min_by_key(|it| it.requested_ms);
    let problem = oldest.and_then(|it| {
        let age = Some(now_ms.saturating_sub(it.requested_ms)).filter(|age| *age >= STUCK_MS)?;
        let node = it.pending_nodes.first().map(|it| format!("node {}: {}", it.node, it.message));
        Some(format!(
            "an erasure has waited {} for {}",
            duration(age),
            it.waiting_for.clone().or(node)?
        ))
    });
    warn(Check::PendingWork, "see `duractor erasures`", problem)
}

pub(super) fn transactions(all: Transactions) -> Vec<Finding> {
    let oldest = all.transactions.first().filter(|it| it.age_ms >= STUCK_MS);
    let problem =
        oldest.map(|it| format!("a transaction has locked entities for {}", duration(it.age_ms)));
    warn(Check::PendingWork, "see `duractor transactions`", problem)
}

pub(super) fn singletons(all: Singletons) -> Vec<Finding> {
    let failed = all.singletons.iter().filter(|it| !it.running && it.failures > 0);
    let problems =
        failed.map(|it| format!("the singleton {} has failed and is not running", it.name));
    warn(Check::PendingWork, "`duractor singletons` names the node whose log says why", problems)
}

pub(super) fn schedules(all: Schedules, now_ms: u64) -> Vec<Finding> {
    let problems = all.schedules.iter().filter_map(|it| {
        let late_ms = it.running_ms.and(it.next_ms).map(|next| now_ms.saturating_sub(next));
        match late_ms.filter(|ms| *ms >= STUCK_MS) {
            Some(ms) => Some(format!(
                "a slow or failing occurrence has held up the schedule {} for {}",
                it.name,
                duration(ms)
            )),
            None if it.last_failed => {
                Some(format!("the last occurrence of the schedule {} failed", it.name))
            }
            None => None,
        }
    });
    warn(Check::PendingWork, "`duractor schedules` names the node whose log says why", problems)
}

pub(super) fn deliveries(page: AbandonedPage) -> Vec<Finding> {
    let problem = match (page.deliveries.first(), page.next) {
        (Some(first), _) => Some(format!("a delivery of {} was abandoned", first.command)),
        (None, more) => {
            more.map(|_| "deliveries were abandoned, and may not have been retried".into())
        }
    };
    warn(Check::PendingWork, "see `duractor deliveries`", problem)
}

pub(super) fn calls(node: &NodeDiagnostics) -> Vec<Finding> {
    let stuck = node.failing_activities.iter().filter(|(_, ms)| **ms >= STUCK_MS);
    let problems = stuck.map(|(name, ms)| {
        format!("a call to {name} has been failing for {} on node {}", duration(*ms), node.node)
    });
    warn(Check::PendingWork, "`duractor calls` shows the last error", problems)
}

pub(super) fn rebalancing(status: &Status) -> Vec<Finding> {
    let waiting = status.rebalance.as_ref().filter(|it| !it.waiting.is_empty());
    let why = waiting.and_then(|it| it.suspended.as_ref());
    let problem =
        why.map(|why| format!("shards wait to move, but rebalancing is suspended: {why}"));
    warn(Check::PendingWork, "see `duractor rebalance plan`", problem)
}
