//! `doctor`: finding the usual mistakes in a deployment.

mod checks;
#[cfg(test)]
mod tests;

use clap::ValueEnum;
use duractor_admin::api::{Backups, NodeDiagnostics, PerNode, Status};
use futures_util::future::try_join;

use self::checks::{Check, Finding};
pub(crate) use self::checks::{examine, expiry};
use crate::{
    client::{Client, Route},
    failure::{Exit, Result, problems},
    output::{Output, row},
    text::{bytes, duration, name, optional},
};

pub(crate) async fn run(client: &Client, out: &Output) -> Result {
    let status = client.get::<Status>(Route::api("cluster/status"));
    let measured = client.get::<PerNode<NodeDiagnostics>>(Route::api("cluster/diagnostics"));
    let (status, measured) = try_join(status, measured).await?;
    let status = status.value;
    let measured = measured.value;
    let mut findings = examine(&status, &measured);
    findings.extend(match client.get::<Backups>(Route::api("backup")).await {
        Ok(reply) => checks::backups(Ok(reply.value)),
        Err(failure) if failure.exit == Exit::Unreachable => checks::backups(Err(failure.message)),
        // An older release does not have the route.
        Err(_) => Vec::new(),
    });
    // This fails only on an older release, or without a leader, which another check reports.
    if let Ok(reply) = client.get(Route::api("site")).await {
        findings.extend(checks::sites(reply.value));
    }
    out.result(&serde_json::json!({ "findings": findings, "diagnostics": measured }), |_| {
        show_measurements(out, &measured.nodes);
        out.line("");
        show_findings(out, &findings);
    });
    problems(findings.len())
}

fn show_measurements(out: &Output, nodes: &[NodeDiagnostics]) {
    let rows = nodes.iter().map(|it| {
        let up = it.peers.iter().filter(|peer| peer.up).count();
        let expiry = it.certificates.iter().map(|certificate| certificate.not_after_ms).min();
        let expiry = expiry.map(|at| at.checked_sub(it.at_ms).map_or("expired".into(), duration));
        let disk =
            it.disk.map(|it| format!("{} of {}", bytes(it.free_bytes), bytes(it.total_bytes)));
        row![
            it.node,
            format!("{up} of {}", it.peers.len()),
            optional(it.clock.map(|clock| format!("{:+} ms", clock.ahead_ms))),
            optional(expiry),
            optional(disk),
            optional(it.fsync_us.map(|us| format!("{:.1} ms", us as f64 / 1000.0))),
            format!("{} of {}", optional(it.open_files), optional(it.file_limit)),
        ]
    });
    let header = ["NODE", "PEERS", "CLOCK", "CERTIFICATE", "FREE DISK", "FSYNC", "OPEN FILES"];
    out.table(header, rows, "No node responded.");
}

fn show_findings(out: &Output, findings: &[Finding]) {
    for &check in Check::value_variants() {
        let mut found = findings.iter().filter(|finding| finding.check == check).peekable();
        if found.peek().is_none() {
            out.line(format!("ok       {}", name(check)));
        }
        for finding in found {
            out.line(format!("{:8} {}: {}", name(finding.severity), name(check), finding.message));
            out.line(format!("         What to do: {}", finding.remedy));
        }
    }
}
