//! Erasing an entity, and following erasures.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use clap::Args;
use duractor_admin::api::{EraseRequest, ErasureInfo, ErasureStage, Erasures};
use tokio::time::{Instant, sleep};

use super::{Confirmed, Remote, drain::Bar, paging::note_skipped};
use crate::{
    client::{Reply, Route},
    failure::{Exit, Result},
    output::{Output, row},
    parse::parse_duration,
    text::{list, name, optional, time},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args)]
#[group(skip)]
pub(crate) struct Erase {
    /// Discard the entity's pending deliveries and calls, instead of failing if it has any
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    flags: Confirmed,
    #[command(flatten)]
    wait: UntilGone,
}

#[derive(Args)]
pub(crate) struct UntilGone {
    /// Wait until the data is gone from every node, for up to this long [default: 1h]
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "1h", value_parser = parse_duration)]
    pub(super) wait: Option<Duration>,
}

impl Remote<'_> {
    /// Erases the entity whose routes `route` returns.
    pub(super) async fn erase(&self, route: impl Fn(&[&str]) -> Route, erase: Erase) -> Result {
        let Erase { force, flags, wait } = erase;
        let warning = "This destroys the entity's data, and its key can never be used again.";
        self.out.confirm(flags.yes || !io::stdin().is_terminal(), warning, "erase")?;
        let request = EraseRequest { reason: flags.why.text(), force };
        let erased = self.client.post(route(&["erase"]), request).await?;
        self.follow_erasure(route(&["erasure"]), erased, wait).await
    }

    pub(super) async fn erasure(&self, route: Route, wait: UntilGone) -> Result {
        let status = self.client.get(route.clone()).await?;
        self.follow_erasure(route, status, wait).await
    }

    pub(crate) async fn erasures(&self, limit: Option<usize>) -> Result {
        self.show(Route::api("erasures").query("limit", limit), |out, all: &Erasures| {
            let rows = all.erasures.iter();
            let rows = rows.map(|it| row![it.id, stage(it), time(it.requested_ms), waiting(it)]);
            out.table(["ID", "STAGE", "REQUESTED", "WAITING FOR"], rows, "No erasure is pending.");
            note_skipped(out, &all.unreachable);
            if all.total > all.erasures.len() as u64 {
                out.note(format!("{} are pending in all: raise --limit.", all.total));
            }
        })
        .await
    }

    /// Prints an erasure's status, after waiting for its purge if that is wanted.
    async fn follow_erasure(
        &self,
        route: Route,
        mut last: Reply<ErasureInfo>,
        wait: UntilGone,
    ) -> Result {
        let Some(limit) = wait.wait else {
            if !is_purged(&last.print(self.out, show)) && !self.out.json {
                self.out.note("The nodes remove the data in the background; `duractor entities erasure KIND KEY --wait` waits for that.");
            }
            return Ok(());
        };
        let began = Instant::now();
        let mut bar = Bar::new(self.out);
        while !is_purged(&last.value) && began.elapsed() < limit {
            bar.remaining(last.value.pending_nodes.len());
            bar.say(format!("{}: {}", stage(&last.value), waiting(&last.value)));
            sleep(POLL_INTERVAL).await;
            let reply = self.client.get(route.clone()).await;
            last = bar.polled(reply, "the entity is erased")?.unwrap_or(last);
        }
        drop(bar);
        match is_purged(&last.print(self.out, show)) {
            true => Ok(()),
            false => Err(Exit::OutcomeUnknown
                .because("the erasure did not complete in time (--wait), and continues")
                .hint("repeat the command to keep waiting")),
        }
    }
}

fn is_purged(erasure: &ErasureInfo) -> bool {
    matches!(erasure.stage, ErasureStage::Expiring | ErasureStage::Complete)
}

fn stage(erasure: &ErasureInfo) -> String {
    format!("{}{}", name(erasure.stage), if erasure.overdue { " (overdue)" } else { "" })
}

fn waiting(erasure: &ErasureInfo) -> String {
    let nodes = erasure.pending_nodes.iter().map(|it| format!("node {} ({})", it.node, it.message));
    erasure.waiting_for.clone().unwrap_or_else(|| list(nodes))
}

fn show(out: &Output, erasure: &ErasureInfo) {
    out.fields([
        ("Erasure", erasure.id.clone()),
        ("Stage", stage(erasure)),
        ("Requested", time(erasure.requested_ms)),
        ("Deadline", time(erasure.deadline_ms)),
        ("Purged", optional(erasure.purged_ms.map(time))),
        ("Waiting for", waiting(erasure)),
    ]);
}
