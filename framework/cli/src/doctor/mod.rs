//! `doctor`: finding the usual mistakes in a deployment.

mod background;
mod checks;
mod copies;
mod coverage;
mod load;
#[cfg(test)]
mod tests;

use std::time::Duration;

use clap::ValueEnum;
use duractor_admin::api::{
    Backups, Health, Machine, NodeDiagnostics, PerNode, SiteRole, SiteStatus, Status,
};
use futures_util::future::try_join;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::{Instant, sleep};

pub(crate) use self::checks::{examine, expiry};
use self::{
    checks::{Check, Finding, Severity},
    coverage::{Skipped, unmeasured},
};
use crate::{
    client::{Client, Route},
    failure::{Failure, Result, problems},
    output::{Output, row},
    text::{bytes, duration, micros, name, optional},
};

type Outcome = std::result::Result<Vec<Finding>, Skipped>;

/// For how long after a restart the status can be wrong for a moment. `failures_survived` lags, and
/// a shard briefly has no leader when its leadership returns.
const SETTLING_MS: u64 = 60_000;
/// How long such a status is read again before it is believed.
const PATIENCE: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Reads the status and the measurements. Soon after a restart, confirms a bad status.
async fn measure(client: &Client) -> Result<(Status, PerNode<NodeDiagnostics>)> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let status = client.get::<Status>(Route::api("cluster/status"));
        let measured = client.get::<PerNode<NodeDiagnostics>>(Route::api("cluster/diagnostics"));
        let (status, measured) = try_join(status, measured).await?;
        let (status, measured) = (status.value, measured.value);
        let is_bad = status.failures_survived == 0 || status.health != Health::Healthy;
        let is_settling =
            measured.nodes.len() > 1 && load::since_restart_ms(&measured.nodes) < SETTLING_MS;
        if !(is_bad && is_settling) || Instant::now() >= deadline {
            return Ok((status, measured));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Reads the state of the backups. Waits for an archiver that is starting, as after a restart.
async fn read_backups(client: &Client) -> Result<Backups> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let backups = client.get::<Backups>(Route::api("backup")).await?.value;
        let is_starting =
            backups.location.is_some() && !backups.active && backups.problems.is_empty();
        if !is_starting || Instant::now() >= deadline {
            return Ok(backups);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

pub(crate) async fn run(client: &Client, out: &Output) -> Result {
    let (status, measured) = measure(client).await?;
    let mut findings = examine(&status, &measured);
    let mut skipped = unmeasured(&measured);
    let mut skip = |check, why: &str| skipped.push(Skipped { check, message: why.to_owned() });
    match read_backups(client).await {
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
    for outcome in examine_activity(client, &status, &measured.nodes).await {
        match outcome {
            Ok(found) => findings.extend(found),
            Err(check) => skipped.push(check),
        }
    }
    let report = json!({ "findings": findings, "skipped": skipped, "diagnostics": measured });
    out.result(&report, |_| {
        show_measurements(out, &measured.nodes);
        out.line("");
        show_findings(out, &findings, &skipped);
    });
    problems(findings.len())
}

/// Examines what the other commands show: the load, the work in the background, and the logs.
async fn examine_activity(
    client: &Client,
    status: &Status,
    nodes: &[NodeDiagnostics],
) -> Vec<Outcome> {
    let since_restart_ms = load::since_restart_ms(nodes);
    let commands = |top| load::commands(top, since_restart_ms);
    let machines = |all: PerNode<Machine>| all.nodes.iter().flat_map(load::machine).collect();
    let erasures = |all| background::erasures(all, status.at_ms);
    let schedules = |all| background::schedules(all, status.at_ms);
    let deliveries = async {
        // The list is the result of a scan, which is worth it only if there can be any.
        match nodes.iter().any(|it| it.abandoned_deliveries > 0) {
            true => {
                ask(client, Check::PendingWork, "deliveries/abandoned", background::deliveries)
                    .await
            }
            false => Ok(Vec::new()),
        }
    };
    let asked = tokio::join!(
        ask(client, Check::Machines, "cluster/machines", machines),
        ask(client, Check::Commands, "cluster/top", commands),
        ask(client, Check::Projections, "projections", background::projections),
        ask(client, Check::PendingWork, "erasures", erasures),
        ask(client, Check::PendingWork, "transactions", background::transactions),
        ask(client, Check::PendingWork, "singletons", background::singletons),
        ask(client, Check::PendingWork, "schedules", schedules),
        deliveries,
    );
    let asked = <[_; 8]>::from(asked).into_iter();
    let own =
        nodes.iter().flat_map(|it| load::logged(it, since_restart_ms).chain(background::calls(it)));
    asked.chain([Ok(own.chain(background::rebalancing(status)).collect())]).collect()
}

/// Reads a route, and judges the reply.
async fn ask<T: DeserializeOwned>(
    client: &Client,
    check: Check,
    route: &str,
    judge: impl FnOnce(T) -> Vec<Finding>,
) -> Outcome {
    match client.get(Route::api(route)).await {
        Ok(reply) => Ok(judge(reply.value)),
        Err(failure) if failure.code == "not-found" => {
            Err(Skipped { check, message: "the node runs a release without this check".to_owned() })
        }
        Err(failure) => Ok(vec![unknown(check, &failure)]),
    }
}

/// Reports that the cluster did not say how the subjects of a check are doing.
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
            optional(it.fsync_us.map(micros)),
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
