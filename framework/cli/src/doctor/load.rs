//! The doctor's judgment of what is happening now: commands, machines and logs.

use duractor_admin::api::{Machine, NodeDiagnostics, Subject, Top};

use super::checks::{
    Check, Finding,
    Severity::{Error, Warning},
};
use crate::{
    describe,
    text::{count, duration, micros},
};

/// An entity is hot if it has this rate, and this share of all commands.
const HOT_PER_S: f64 = 100.0;
const HOT_SHARE: f64 = 0.25;
const SLOW_US: u64 = 250_000;
const FAILING_SHARE: f64 = 0.01;
const FULL_WARNING_MS: u64 = 86_400_000;
const FULL_ERROR_MS: u64 = 3_600_000;
/// How long a logged error, and a logged warning, are reported.
const ERROR_MS: u64 = 600_000;
const WARNING_MS: u64 = 60_000;
/// The messages of problems that the cluster's or the site's status has for as long as they last.
const IN_A_STATUS: [&str; 2] =
    ["cluster problem detected", "replication between sites is failing; will retry"];
/// How long after a restart `top` can show its failed commands, including those of the handoffs.
const TOP_MS: u64 = 30_000;
/// The reasons for which commands fail while a node restarts.
const OF_A_RESTART: [&str; 4] = ["unavailable", "stopping", "timeout", "outcome_unknown"];

/// Returns the milliseconds since a node last completed its start, or `u64::MAX` if unknown.
/// A restart causes warnings and failed commands on every node, which are over once it is ready.
pub(super) fn since_restart_ms(nodes: &[NodeDiagnostics]) -> u64 {
    nodes.iter().filter_map(|it| it.ready_for_ms).min().unwrap_or(u64::MAX)
}

pub(super) fn commands(top: Top, since_restart_ms: u64) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut warn =
        |message, remedy| findings.push(Check::Commands.found(Warning, None, message, remedy));
    for row in &top.rows {
        let (kind, name) = describe::subject(&row.subject);
        let is_command = matches!(row.subject, Subject::Command { .. });
        let is_hot = row.per_s >= HOT_PER_S.max(HOT_SHARE * top.commands_per_s);
        if is_hot && matches!(row.subject, Subject::Entity(_)) {
            let share = 100.0 * row.per_s / top.commands_per_s;
            warn(
                format!(
                    "the entity {name} is hot: {:.0} commands/s, {share:.0}% of all",
                    row.per_s
                ),
                "check its callers; more nodes do not help one entity, but more keys do",
            );
        }
        if is_command && row.mean_us >= SLOW_US {
            warn(
                format!("the command {name} is slow: it takes {} on average", micros(row.mean_us)),
                "if `duractor top` shows no other slow command, move slow work out of its handler; \
                 otherwise see `duractor machines`",
            );
        }
        // Only a tenant's row has what its rate limit rejects.
        let is_limited = kind == "tenant" && row.failure.as_deref() == Some("rate_limited");
        if let Some(reason) = row.failure.as_ref().filter(|_| is_command || is_limited)
            && row.failed_per_s >= FAILING_SHARE * row.per_s
            && (since_restart_ms >= TOP_MS || !OF_A_RESTART.contains(&reason.as_str()))
        {
            let share = 100.0 * row.failed_per_s / row.per_s;
            warn(
                format!("the {kind} {name} fails {share:.0}% of the time ({reason})"),
                "`duractor top` names the entities",
            );
        }
    }
    findings
}

pub(super) fn machine(machine: &Machine) -> Vec<Finding> {
    let node = machine.node;
    let remedy = "look for other work or failing hardware there; `duractor drain` moves its \
                  leaderships away";
    let odd =
        describe::oddities(machine).map(|it| Check::Machines.found(Warning, node, it, remedy));
    let full = machine.full_in_ms.filter(|ms| *ms < FULL_WARNING_MS).map(|ms| {
        let (left, space) = (duration(ms), describe::space(machine));
        let message = format!("node {node}'s disk will be full in {left}; it holds {space}");
        let severity = if ms < FULL_ERROR_MS { Error } else { Warning };
        Check::DiskSpace.found(severity, node, message, "enlarge the disk, or free some space")
    });
    odd.chain(full).collect()
}

pub(super) fn logged(
    node: &NodeDiagnostics,
    since_restart_ms: u64,
) -> impl Iterator<Item = Finding> {
    let recent =
        node.logged.iter().flatten().filter(|it| !IN_A_STATUS.contains(&it.message.as_str()));
    let warning_ms = WARNING_MS.min(since_restart_ms);
    recent.filter(move |it| it.age_ms < if it.error { ERROR_MS } else { warning_ms }).map(|it| {
        let (age, times) = (duration(it.age_ms), count(it.count as usize, "time"));
        let message =
            format!("node {} logged {age} ago ({times} in all): {}", node.node, it.message);
        let remedy = "that line of the node's log has the details";
        Check::Logs.found(if it.error { Error } else { Warning }, node.node, message, remedy)
    })
}
