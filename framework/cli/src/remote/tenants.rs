//! Tenants: listing and erasing them.

use std::time::Duration;

use clap::Subcommand;
use duractor::tenant::Tenant;
use duractor_admin::api::{TenantErased, TenantPurge, Tenants};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Confirmed, Remote, drain::Bar, erasure::UntilGone, paging::note_skipped};
use crate::{
    client::Route,
    failure::{Exit, Result},
    output::row,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Subcommand)]
pub(crate) enum TenantsCommand {
    /// List the tenants with their numbers of entities (the default)
    List,
    /// Erase all entities of a tenant from every node; this cannot be undone
    ///
    /// The tenant's name can never be used again. It is safe to repeat the command. Needs the admin
    /// role.
    Erase {
        /// The tenant
        tenant: Tenant,
        #[command(flatten)]
        flags: Confirmed,
        #[command(flatten)]
        wait: UntilGone,
    },
}

impl Remote<'_> {
    pub(crate) async fn tenants(&self, command: Option<TenantsCommand>) -> Result {
        match command.unwrap_or(TenantsCommand::List) {
            TenantsCommand::List => {
                self.show(Route::api("tenants"), |out, all: &Tenants| {
                    let rows = all.tenants.iter().map(|it| row![it.tenant, it.entities]);
                    out.table(["TENANT", "ENTITIES"], rows, "No tenant has entities.");
                    note_skipped(out, &all.unreachable);
                })
                .await
            }
            TenantsCommand::Erase { tenant, flags, wait } => {
                self.erase_tenant(&tenant, flags, wait.wait).await
            }
        }
    }

    async fn erase_tenant(
        &self,
        tenant: &Tenant,
        flags: Confirmed,
        wait: Option<Duration>,
    ) -> Result {
        let warning = format!(
            "This destroys all data of the tenant {tenant}, and its name can never be used again."
        );
        self.out.confirm(flags.yes, &warning, tenant.as_str())?;
        let route = |below| Route::api("tenants").segment(tenant.as_str()).segment(below);
        let mut bar = Bar::new(self.out);
        let mut erased = 0;
        let committed_ms = loop {
            let step = self.client.post::<TenantErased>(route("erase"), flags.why.body()).await;
            let step = step.map_err(|failure| match erased {
                0 => failure,
                _ => Exit::OutcomeUnknown
                    .because(failure.message)
                    .hint("the tenant is partly erased; repeat the command to erase the rest"),
            })?;
            erased += step.value.erased;
            if step.value.finished {
                break step.value.committed_ms;
            }
            bar.say(format!("entities erased so far: {erased}"));
        };
        let began = Instant::now();
        let mut purged = false;
        while !purged && wait.is_some_and(|limit| began.elapsed() < limit) {
            sleep(POLL_INTERVAL).await;
            let route = route("purge").query("committed_ms", Some(committed_ms));
            let reply = self.client.get::<TenantPurge>(route).await;
            purged = bar.polled(reply, "the tenant is erased")?.is_some_and(|it| it.value.purged);
        }
        drop(bar);
        let result = json!({ "tenant": tenant, "erased": erased, "purged": purged });
        self.out.result(&result, |_| {
            self.out.line(match erased {
                0 => format!("The tenant {tenant} has no entities."),
                1 => format!("Erased the only entity of the tenant {tenant}."),
                _ => format!("Erased {erased} entities of the tenant {tenant}."),
            });
            if purged {
                self.out.line("The data is gone from every node.");
            } else if wait.is_none() && erased > 0 {
                self.out
                    .note("The nodes remove the data in the background; --wait waits for that.");
            }
        });
        if wait.is_some() && !purged {
            return Err(Exit::OutcomeUnknown
                .because("the data was not removed in time (--wait), and the nodes continue")
                .hint("repeat the command to keep waiting"));
        }
        Ok(())
    }
}
