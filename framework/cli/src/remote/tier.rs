//! The `tier` commands.

use clap::Subcommand;
use duractor_admin::api::{CleanTierRequest, UnownedTier};

use super::{Confirmed, Remote};
use crate::{
    client::Route,
    failure::Result,
    output::{Output, row},
    text::count,
};

#[derive(Subcommand)]
pub(crate) enum TierCommand {
    /// Remove the objects that no member and no running node needs; takes about half a minute
    ///
    /// A stopped node that is not a member loses its tiered events. If you run this on a copy of a
    /// data directory, that includes the original.
    Clean {
        /// Only list what would be removed
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        flags: Confirmed,
    },
}

impl Remote<'_> {
    pub(crate) async fn tier(&self, TierCommand::Clean { dry_run, flags }: TierCommand) -> Result {
        let warning = "Every stopped node that uses this location and is not a member loses its \
                       tiered events. If this is a test copy, that includes its original.";
        self.out.confirm(flags.yes || dry_run, warning, "clean")?;
        let request = CleanTierRequest { reason: flags.why.text(), dry_run };
        let show = |out: &Output, unowned: &UnownedTier| {
            let logs = unowned.logs.iter().map(|(log, objects)| {
                row![log, format!("a log with {}", count(*objects, "object"))]
            });
            let claims = unowned.claims.iter().map(|claim| {
                row![claim, "the list of objects that a copied, moved or upgraded directory keeps"]
            });
            let header = [if dry_run { "WOULD REMOVE" } else { "REMOVED" }, "WHAT IT IS"];
            let none = format!("Everything in {} has an owner.", unowned.location);
            out.table(header, logs.chain(claims), &none);
            out.line("The objects of stopped members and of running copies stay.");
        };
        self.change_and_show(Route::api("tier/clean"), request, show).await
    }
}
