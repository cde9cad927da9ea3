//! The `migrate` command. The target cluster does the work, so the command keeps no state.

use std::time::Duration;

use clap::Args;
use duractor_admin::api::{SiteRole, SiteStatus};
use tokio::time::{Instant, sleep};

use super::{Confirmed, Remote, Why, drain::Bar, site::SWITCH_WARNING};
use crate::{
    client::Route,
    failure::{Exit, Result},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the command waits for a problem to end while nothing progresses.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(30);
const SETUP_HINT: &str =
    "--at must name the new cluster, started empty with site.name, site.peers and site.follow";

#[derive(Args)]
pub(crate) struct Migrate {
    #[command(flatten)]
    flags: Confirmed,
    /// Copy and verify, and stop before the switch
    #[arg(long)]
    no_switch: bool,
    /// End the verification; the source stays the primary, and the target can be deleted
    #[arg(long, conflicts_with = "no_switch")]
    abandon: bool,
}

impl Remote<'_> {
    pub(crate) async fn migrate(&self, Migrate { flags, no_switch, abandon }: Migrate) -> Result {
        let status = self.client.get::<SiteStatus>(Route::api("site")).await?.value;
        let Some(source) = status.primary.filter(|_| status.role == SiteRole::Standby) else {
            let state = match (status.name, status.role) {
                (None, _) => "has no site.name",
                (_, SiteRole::Fenced) => "is fenced",
                _ => "is already the primary",
            };
            return Err(Exit::Rejected.because(format!("this cluster {state}")).hint(SETUP_HINT));
        };
        if abandon {
            let reply =
                self.client.post(Route::api("site/verification/cancel"), flags.why.body()).await?;
            reply.print(self.out, |out, _: &SiteStatus| {
                out.line(format!(
                    "{source} stays the primary. Keep this cluster as a standby, or stop it and \
                     delete its data."
                ));
            });
            return Ok(());
        }
        self.out.confirm(flags.yes || no_switch, SWITCH_WARNING, "yes")?;
        let status = self.until_verified(&flags.why).await?;
        if !no_switch {
            return self.switch_over(&flags.why, true).await;
        }
        self.out.result(&status, |_| {
            self.out.line(
                "The copy is verified, and keeps following. Run `duractor migrate` to switch.",
            )
        });
        Ok(())
    }

    /// Waits for the copy and its verification, and shows their progress.
    async fn until_verified(&self, why: &Why) -> Result<SiteStatus> {
        let mut bar = Bar::new(self.out);
        let mut healthy = Instant::now();
        let mut shown = String::new();
        let mut is_started = false;
        loop {
            let reply = match is_started {
                true => self.client.get::<SiteStatus>(Route::api("site")).await,
                false => self.client.post(Route::api("site/verification"), why.body()).await,
            };
            let problem = match reply.map(|reply| reply.value) {
                Ok(status) => {
                    let verification = status.verification.as_ref();
                    if let Some(mismatch) = verification.and_then(|it| it.mismatch.as_ref()) {
                        return Err(Exit::Problems
                            .because(format!("the copy differs from its source: {mismatch}")));
                    }
                    let progress = match verification.filter(|_| status.lag_ms.is_some()) {
                        Some(it) => format!("verifying: {} entities match", it.entities),
                        None => format!("copying: {} events", status.events),
                    };
                    if progress != shown {
                        bar.say(progress.clone());
                        (shown, healthy) = (progress, Instant::now());
                    }
                    if verification.is_some_and(|it| it.complete) {
                        return Ok(status);
                    }
                    is_started = verification.is_some();
                    status.problems.join("; ")
                }
                Err(failure) if failure.exit == Exit::Unreachable => failure.message,
                Err(failure) => return Err(failure),
            };
            if problem.is_empty() {
                healthy = Instant::now();
            } else if healthy.elapsed() >= PROBLEM_TIMEOUT {
                return Err(
                    Exit::OutcomeUnknown.because(format!("the migration is stalled: {problem}"))
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
