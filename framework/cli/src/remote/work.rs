//! The work that a restore or an import has paused, and the lineage.

use clap::Subcommand;
use duractor_admin::api::{LineageStatus, SiteRole};

use super::{Remote, Why};
use crate::{client::Route, failure::Result, output::Output, text::time};

#[derive(Subcommand)]
pub(crate) enum WorkCommand {
    /// Show whether the work is paused; this is the default
    Status,
    /// Start the paused deliveries, reminders and schedules of a restore or an import
    Resume(Why),
}

impl Remote<'_> {
    pub(crate) async fn work(&self, command: Option<WorkCommand>) -> Result {
        match command.unwrap_or(WorkCommand::Status) {
            WorkCommand::Status => {
                let show = |out: &Output, it: &LineageStatus| out.fields(lineage_fields(it));
                self.show(Route::api("cluster/lineage"), show).await
            }
            WorkCommand::Resume(why) => {
                self.change(Route::api("cluster/work/resume"), why.body()).await
            }
        }
    }
}

pub(super) fn lineage_fields(it: &LineageStatus) -> [(&'static str, String); 2] {
    let origin = match (it.began_ms.map(time), it.restore_point_ms.map(time)) {
        (None, _) => "original".to_owned(),
        (Some(began), None) => format!("forced, or a change of site, at {began}"),
        (Some(began), Some(point)) => format!("restored to {point} at {began}"),
    };
    let work = match (it.site_role, it.work_paused) {
        (_, true) => "paused: deliveries, reminders and schedules wait for `duractor work resume`",
        _ if it.imported_work_paused => {
            "paused in imported entities: their pending work waits for `duractor work resume`"
        }
        (SiteRole::Primary, false) => "running",
        (SiteRole::Paused, false) => "stopped for a switchover",
        (_, false) => "stopped, because this site is not the primary",
    };
    [("Lineage", format!("{} ({origin})", it.number)), ("Work", work.to_owned())]
}
