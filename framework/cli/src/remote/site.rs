//! The `site` commands.

use clap::Subcommand;
use duractor_admin::api::{
    FollowRequest, PromoteRequest, Promoted, SiteRole, SiteStatus, SwitchoverRequest,
};

use super::{Confirmed, Remote, Why};
use crate::{
    client::Route,
    failure::{Result, problems},
    output::Output,
    text::{duration, exact_time, name, optional},
};

#[derive(Subcommand)]
pub(crate) enum SiteCommand {
    /// Show the role and the lag of this site, and the roles of the others; this is the default
    Status,
    /// Make this standby the primary without losing a write; the primary becomes a standby
    Switchover(Confirmed),
    /// Make this standby the primary after the primary was lost; its last writes are lost too
    Promote {
        #[command(flatten)]
        flags: Confirmed,
        /// Promote even if the primary responds, which fences it permanently
        #[arg(long)]
        force: bool,
        /// Drop the changes that site.delay_ms holds back, instead of applying them
        #[arg(long)]
        discard_delayed: bool,
    },
    /// Make this standby read from another site, which sends all its data once
    Follow {
        /// The name of that site in site.peers
        site: String,
        #[command(flatten)]
        why: Why,
    },
}

impl Remote<'_> {
    pub(crate) async fn site(&self, command: Option<SiteCommand>) -> Result {
        match command.unwrap_or(SiteCommand::Status) {
            SiteCommand::Status => {
                let status =
                    self.client.get(Route::api("site")).await?.print(self.out, show_status);
                problems(status.problems.len() + usize::from(status.role == SiteRole::Fenced))
            }
            SiteCommand::Switchover(Confirmed { why, yes }) => {
                self.out.confirm(yes, SWITCH_WARNING, "yes")?;
                self.switch_over(&why, false).await
            }
            SiteCommand::Promote { flags, force, discard_delayed } => {
                let status = self.client.get::<SiteStatus>(Route::api("site")).await?.value;
                if let (Some(primary), Some(lag)) = (status.primary, status.lag_ms.map(duration)) {
                    let warning = format!(
                        "Writes that {primary} accepted in the last {lag} may be lost, and that site will be fenced."
                    );
                    self.out.confirm(flags.yes, &warning, "yes")?;
                }
                let request = PromoteRequest { reason: flags.why.text(), force, discard_delayed };
                self.change_and_show(Route::api("site/promote"), request, show_promoted).await
            }
            SiteCommand::Follow { site, why } => {
                let request = FollowRequest { reason: why.text(), source: site };
                self.change_and_show(Route::api("site/follow"), request, show_status).await
            }
        }
    }

    pub(super) async fn switch_over(&self, why: &Why, verified: bool) -> Result {
        let request = SwitchoverRequest { reason: why.text(), verified };
        self.change_and_show(Route::api("site/switchover"), request, show_promoted).await
    }
}

pub(super) const SWITCH_WARNING: &str = "Writes pause briefly. Afterwards, callers must use this site, and projections into external systems rebuild.";

fn show_promoted(out: &Output, promoted: &Promoted) {
    out.line(format!("This site is the primary, in lineage {}.", promoted.lineage));
    if let Some(ms) = promoted.pause_ms {
        out.line(format!("No write was lost. Writes were paused for at most {ms} ms."));
    }
    if let Some(time) = promoted.lost_after_ms.map(exact_time) {
        out.line(format!("Writes that the previous primary accepted after {time} may be lost."));
        out.line("If that site returns, `duractor export --divergent` lists them there.");
    }
}

fn show_status(out: &Output, status: &SiteStatus) {
    let Some(site) = &status.name else {
        return out
            .line("Replication between sites is off. Set site.name on every node to turn it on.");
    };
    let lag = match (status.role, status.lag_ms) {
        (SiteRole::Standby, None) => {
            format!("the first copy is in progress ({} events)", status.events)
        }
        (_, lag) => optional(lag.map(duration)),
    };
    out.fields([
        ("Site", site.clone()),
        ("Role", name(status.role)),
        ("Primary", optional(status.primary.as_ref())),
        ("Source", optional(status.source.as_ref())),
        ("Lag", lag),
    ]);
    for peer in &status.peers {
        let merged =
            peer.merge_lag_ms.map(|ms| format!(", multi-site entities lag by {}", duration(ms)));
        let role = peer.role.map_or("unreachable".to_owned(), name);
        out.line(format!("Other site {}: {role}{}", peer.name, merged.unwrap_or_default()));
    }
    if status.role == SiteRole::Fenced {
        out.line(
            "Problem: this site cannot follow the primary; if it was a primary, save its last \
             writes with `duractor export --divergent`, and then start it with empty data and \
             site.follow",
        );
    }
    status.problems.iter().for_each(|problem| out.line(format!("Problem: {problem}")));
}
