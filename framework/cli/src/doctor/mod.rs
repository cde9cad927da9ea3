//! `doctor`: finding the usual mistakes in a deployment.

mod checks;
mod copies;
mod coverage;
#[cfg(test)]
mod tests;

use clap::ValueEnum;
use duractor_admin::api::{Backups, NodeDiagnostics, PerNode, SiteRole, SiteStatus, Status};
use futures_util::future::try_join;
use serde_json::json;

pub(crate) use self::checks::{examine, expiry};
use self::{
    checks::{Check, Finding, Severity},
    coverage::{Skipped, unmeasured},
};
use crate::{
    client::{Client, Route},
    failure::{Failure, Result, problems},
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
    let mut skipped = unmeasured(&measured);
    let mut skip = |check, why: &str| skipped.push(Skipped { check, message: why.to_owned() });
    match client.get::<Backups>(Route::api("backup")).await.map(|reply| reply.value) {
        Ok(backups) if backups.location.is_some() => findings.extend(copies::backups(backups)),
        Ok(_) => skip(Check::Backups, "backups are off, or this site is not the primary"),
        Err(failure) => findings.push(unknown(Check::Backups, &failure)),
    }
    let delay_ms = measured.nodes.iter().map(|it| it.site_delay_ms).max().unwrap_or(0);
    match client.get::<SiteStatus>(Route::api("site")).await.map(|reply| reply.value) {
        Ok(SiteStatus { name: None, role: SiteRole::Primary, .. }) => {
            skip(Check::Sites, "site.name is not set");
        }
        Ok(site) => findings.extend(copies::sites(site, delay_ms)),
        Err(failure) => findings.push(unknown(Check::Sites, &failure)),
    }
    let report = json!({ "findings": findings, "skipped": skipped, "diagnostics": measured });
    out.result(&report, |_| {
        show_measurements(out, &measured.nodes);
        out.line("");
        show_findings(out, &findings, &skipped);
    });
    problems(findings.len())
}

/// Reports that the cluster did not say how its backups or sites are doing.
fn unknown(check: Check, failure: &Failure) -> Finding {
    let message = format!("their state is unknown: {}", failure.message);
    check.found(Severity::Warning, None, message, "fix the other findings, and try again")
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

fn show_findings(out: &Output, findings: &[Finding], skipped: &[Skipped]) {
    for &check in Check::value_variants() {
        let mut found = findings.iter().filter(|finding| finding.check == check).peekable();
        match skipped.iter().find(|it| it.check == check) {
            Some(it) => out.line(format!("skipped  {}: {}", name(check), it.message)),
            None if found.peek().is_none() => out.line(format!("ok       {}", name(check))),
            None => {}
        }
        for finding in found {
            out.line(format!("{:8} {}: {}", name(finding.severity), name(check), finding.message));
            out.line(format!("         What to do: {}", finding.remedy));
        }
    }
}
