//! The doctor's judgment of the copies outside the cluster: backups and other sites.

use duractor_admin::api::{Backups, SiteRole, SiteStatus};

use super::checks::{
    Check, Finding,
    Severity::{Error, Warning},
};
use crate::text::duration;

const BACKUP_AGE_WARNING_MS: u64 = 300_000;
const SITE_LAG_WARNING_MS: u64 = 60_000;

/// Examines backups that are on.
pub(super) fn backups(backups: Backups) -> Vec<Finding> {
    let Backups { active, now_ms, ranges, mut problems, .. } = backups;
    if problems.is_empty() {
        problems.extend(match ranges.last().map(|range| now_ms.saturating_sub(range.to_ms)) {
            None => Some("nothing can be restored until the first full backup is complete".into()),
            Some(age @ BACKUP_AGE_WARNING_MS..) => {
                Some(format!("the newest restore point is {} old", duration(age)))
            }
            Some(_) => (!active).then(|| "this cluster is not writing to the location".into()),
        });
    }
    let remedy =
        "see `duractor backup status`; every node needs the same backup.url and credentials";
    problems.into_iter().map(|it| Check::Backups.found(Warning, None, it, remedy)).collect()
}

/// Examines the replication between sites. `delay_ms` is the lag that a standby is meant to have.
pub(super) fn sites(site: SiteStatus, delay_ms: u64) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut error =
        |message, remedy| findings.push(Check::Sites.found(Error, None, message, remedy));
    let mut warnings = site.problems;
    match (site.role, site.lag_ms) {
        (SiteRole::Fenced, _) => error(
            "another site was promoted, and this one is fenced".to_owned(),
            "run `duractor export --divergent`, and start the site again with empty data and \
             site.follow",
        ),
        (SiteRole::Paused, _) => warnings.push("writes are paused for a switchover".to_owned()),
        (SiteRole::Standby, None) => warnings.push("the first copy is not complete".to_owned()),
        (SiteRole::Standby, Some(lag)) if lag.saturating_sub(delay_ms) >= SITE_LAG_WARNING_MS => {
            warnings.push(format!("this standby is {} behind", duration(lag)));
        }
        _ => {}
    }
    if let Some(mismatch) = site.verification.and_then(|it| it.mismatch) {
        let remedy = "do not switch over; start this site again with empty data";
        error(format!("this standby differs from its source: {mismatch}"), remedy);
    }
    for peer in site.peers {
        let name = peer.name;
        match peer.role {
            None => warnings.push(format!("site {name} does not respond")),
            Some(SiteRole::Fenced) => warnings.push(format!("site {name} is fenced")),
            Some(SiteRole::Primary) if site.role == SiteRole::Primary => error(
                format!("site {name} is a primary too"),
                "keep callers away from one of them, and compare `duractor site status` at both",
            ),
            Some(_) => {}
        }
        if let Some(lag @ SITE_LAG_WARNING_MS..) = peer.merge_lag_ms {
            warnings.push(format!("the multi-site events of {name} are {} behind", duration(lag)));
        }
    }
    let remedy = "check site.peers, the credentials, and `duractor site status` at the other sites";
    findings.extend(warnings.into_iter().map(|it| Check::Sites.found(Warning, None, it, remedy)));
    findings
}
