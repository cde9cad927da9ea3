//! Listing, showing, restarting and terminating the runs of workflows.

use clap::Subcommand;
use duractor::tenant::Tenant;
use duractor_admin::api::{WorkflowEntry, WorkflowPage, WorkflowTimeline};

use super::{
    Confirmed, Remote,
    entities::{Entity, Range, tenant_name},
    paging::{Extent, Page, Paging},
};
use crate::{
    client::Route,
    describe::entity_name,
    failure::Result,
    output::{Output, row},
    text::{count, duration, exact_time, name, optional, time},
};

const STATUSES: [&str; 5] = ["not-started", "running", "finished", "terminated", "quarantined"];

#[derive(Subcommand)]
pub(crate) enum WorkflowsCommand {
    /// List the runs with their statuses
    List {
        /// Only the runs of this workflow
        #[arg(long)]
        kind: Option<String>,
        /// Only the runs with this status
        #[arg(long, value_parser = STATUSES)]
        status: Option<String>,
        /// Only the runs of this tenant [default: all that the token may see]
        #[arg(long, value_name = "NAME")]
        tenant: Option<Tenant>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show a run's timeline; its inputs and results need the payloads permission
    Show(Range),
    /// Continue a quarantined workflow from the first step that does not match its code
    Restart {
        #[command(flatten)]
        entity: Entity,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// End a workflow and its descendants without running their code
    Terminate {
        #[command(flatten)]
        entity: Entity,
        #[command(flatten)]
        flags: Confirmed,
    },
}

impl Page for WorkflowPage {
    fn extent(&self) -> Extent<'_> {
        Extent { rows: self.runs.len(), next: self.next.clone(), skipped: &self.unreachable }
    }
}

impl Page for WorkflowTimeline {
    const CURSOR: &str = "from";

    fn extent(&self) -> Extent<'_> {
        let next = self.next.map(|seq| seq.to_string());
        Extent { rows: self.entries.len(), next, skipped: &[] }
    }
}

impl Remote<'_> {
    pub(crate) async fn workflows(&self, command: WorkflowsCommand) -> Result {
        let (change, entity, flags, warning) = match command {
            WorkflowsCommand::List { kind, status, tenant, paging } => {
                let route = Route::api("workflows").query("kind", kind).query("status", status);
                return self.show_pages(route.query("tenant", tenant), paging, show_runs).await;
            }
            WorkflowsCommand::Show(range) => {
                let previous = |page: &WorkflowTimeline| page.previous;
                return self.show_range(range, "workflow", previous, show_timeline).await;
            }
            WorkflowsCommand::Restart { entity, flags } => {
                let warning = "The workflow may repeat what its discarded steps have done.";
                ("restart", entity, flags, warning)
            }
            WorkflowsCommand::Terminate { entity, flags } => {
                let warning = "The workflow and its descendants will not undo their steps.";
                ("terminate", entity, flags, warning)
            }
        };
        self.out.confirm(flags.yes, warning, "yes")?;
        self.change(entity.route(&["workflow", change]), flags.why.body()).await
    }
}

fn show_runs(out: &Output, pages: &[WorkflowPage]) {
    let rows = pages.iter().flat_map(|page| &page.runs).map(|it| {
        let (run, reason) = (&it.entity, optional(it.quarantine.as_ref()));
        let tenant = tenant_name(run.tenant.as_ref());
        row![tenant, run.kind, run.key, name(it.status), time(it.updated_ms), reason]
    });
    out.table(["TENANT", "KIND", "KEY", "STATUS", "UPDATED", "REASON"], rows, "No runs.");
}

fn show_timeline(out: &Output, pages: &[WorkflowTimeline]) {
    let Some(last) = pages.last() else { return };
    let status = last.run.as_ref().map_or_else(|| "deleted".to_owned(), |run| name(run.status));
    let reason = last.run.as_ref().and_then(|run| run.quarantine.as_ref());
    out.line(format!("Status: {status}{}", reason.map(|it| format!(": {it}")).unwrap_or_default()));
    out.line("");
    let rows = pages.iter().flat_map(|page| &page.entries).flat_map(entry_rows);
    out.table(["TIME", "STEP", "EVENT", "OUTCOME", "DETAILS"], rows, "Nothing begins here.");
    if last.deleted_to > 0 {
        out.note(format!("The events up to {} are deleted.", last.deleted_to));
    }
    if !last.payloads {
        out.note("Inputs, results and errors need the payloads permission.");
    }
}

/// Returns an entry's row, and another for each of its details after the first.
fn entry_rows(it: &WorkflowEntry) -> Vec<[String; 5]> {
    let event = [Some(name(it.event)), it.name.clone(), it.entity.as_ref().map(entity_name)];
    let outcome = [
        it.outcome.map(name),
        it.duration_ms.map(|ms| format!("after {}", duration(ms))),
        it.failures.first().map(|_| format!("({})", count(it.attempts as usize, "attempt"))),
    ];
    let [event, outcome] =
        [event, outcome].map(|words| Vec::from_iter(words.into_iter().flatten()));
    let mut details = Vec::from_iter(it.due_ms.map(|due| format!("until {}", time(due))));
    details.extend(it.input.as_ref().map(|input| format!("input: {input}")));
    details
        .extend(it.failures.iter().map(|it| format!("failed at {}: {}", time(it.at_ms), it.error)));
    details.extend(it.result.as_ref().map(|result| format!("result: {result}")));
    details.extend(it.message.clone());
    let mut details = details.into_iter();
    let (at, first) = (exact_time(it.at_ms), details.next().unwrap_or_default());
    let mut rows = vec![row![at, optional(it.step), event.join(" "), outcome.join(" "), first]];
    rows.extend(details.map(|detail| row![" ", " ", " ", " ", detail]));
    rows
}
