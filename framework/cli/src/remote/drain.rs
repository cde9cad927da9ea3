//! Draining and decommissioning a node, with a progress bar.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use clap::Args;
use duractor_admin::api::{DrainKind, DrainProgress, DrainRequest};
use indicatif::ProgressBar;
use tokio::time::{Instant, sleep};

use super::{Confirmed, Remote, Why};
use crate::{
    client::{Reply, Route},
    failure::{Exit, Result},
    output::{Output, progress_bar},
    parse::parse_duration,
    text::{count, escape, list, yes_no},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a completely drained node may take to become safe to stop.
const SETTLE_TIME: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(crate) struct Wait {
    /// How long to wait for completion; the operation continues afterwards
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    wait: Duration,
    /// Return as soon as the operation has started
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
}

fn progress_route(node: u32) -> Route {
    Route::api(format!("cluster/nodes/{node}/drain"))
}

impl Remote<'_> {
    pub(crate) async fn drain(&self, node: u32, why: Why, wait: Wait) -> Result {
        self.start_drain(progress_route(node), why, wait).await
    }

    pub(crate) async fn decommission(&self, node: u32, flags: Confirmed, wait: Wait) -> Result {
        let warning = format!(
            "This moves all replicas off node {node}. If too few nodes remain, shards will have \
             fewer replicas."
        );
        self.out.confirm(flags.yes, &warning, "yes")?;
        let route = Route::api(format!("cluster/nodes/{node}/decommission"));
        self.start_drain(route, flags.why, wait).await
    }

    pub(crate) async fn drain_status(&self, node: u32) -> Result {
        self.show(progress_route(node), show).await
    }

    async fn start_drain(&self, route: Route, why: Why, wait: Wait) -> Result {
        let request = DrainRequest { reason: why.text(), wait_ms: Some(0) };
        let started = self.client.post(route, request).await?;
        if wait.no_wait {
            started.print(self.out, show);
            return Ok(());
        }
        let last = self.follow(started, Instant::now() + wait.wait).await?.print(self.out, show);
        match last {
            DrainProgress { done: true, safe_to_stop: true, .. } => Ok(()),
            DrainProgress { done: true, node, why, .. } => {
                Err(Exit::Problems.because(format!("node {node} is not safe to stop: {why}")))
            }
            _ => Err(Exit::OutcomeUnknown
                .because("the operation did not finish in time (--wait), and continues")
                .hint("repeat the command to keep waiting, or undo it with `duractor resume`")),
        }
    }

    /// Polls until the node is safe to stop or the deadline has passed. Returns the last progress.
    async fn follow(
        &self,
        mut last: Reply<DrainProgress>,
        mut deadline: Instant,
    ) -> Result<Reply<DrainProgress>> {
        let node = last.value.node;
        let mut bar = Bar::new(self.out);
        while !(last.value.done && last.value.safe_to_stop) && Instant::now() < deadline {
            bar.update(&last.value);
            if last.value.done {
                deadline = deadline.min(Instant::now() + SETTLE_TIME);
            }
            sleep(POLL_INTERVAL).await;
            let reply = self.client.get(progress_route(node)).await;
            // The cluster's leadership can be among those that move.
            last = bar.polled(reply, "the operation began")?.unwrap_or(last);
        }
        Ok(last)
    }
}

/// A progress bar on a terminal, and otherwise a line for each change.
pub(super) struct Bar<'a> {
    out: &'a Output,
    bar: Option<ProgressBar>,
    said: String,
}

impl<'a> Bar<'a> {
    pub(super) fn new(out: &'a Output) -> Self {
        let bar = (io::stderr().is_terminal() && !out.json)
            .then(|| progress_bar(true, 1, "[{bar:30}] {elapsed:>3} {wide_msg}"));
        Self { out, bar, said: String::new() }
    }

    /// Sets the number of steps that are left.
    pub(super) fn remaining(&self, left: usize) {
        if let Some(bar) = &self.bar {
            let total = bar.length().unwrap_or(0).max(left as u64);
            bar.set_length(total);
            bar.set_position(total - left as u64);
        }
    }

    /// Handles a poll that follows a change, which `done` describes. An unreachable node is only
    /// shown, and gives `None`.
    pub(super) fn polled<T>(&mut self, reply: Result<T>, done: &str) -> Result<Option<T>> {
        match reply {
            Ok(reply) => Ok(Some(reply)),
            Err(failure) if failure.exit == Exit::Unreachable => {
                self.say(failure.message);
                Ok(None)
            }
            Err(failure) => {
                Err(Exit::OutcomeUnknown.because(format!("{done}, but then: {}", failure.message)))
            }
        }
    }

    fn update(&mut self, progress: &DrainProgress) {
        let (left, what) = match progress.mode {
            DrainKind::Leaderships => (progress.leads.len(), "leadership"),
            DrainKind::Decommission => (progress.keeps.len(), "replica"),
        };
        self.remaining(left);
        self.say(match left {
            0 => format!("node {}: {}", progress.node, progress.why),
            _ => format!("node {}: {} to move", progress.node, count(left, what)),
        });
    }

    pub(super) fn say(&mut self, text: String) {
        match &self.bar {
            Some(bar) => bar.set_message(escape(&text)),
            None if text != self.said && !self.out.json => self.out.note(&text),
            None => {}
        }
        self.said = text;
    }
}

fn show(out: &Output, progress: &DrainProgress) {
    let state = match (progress.mode, progress.done) {
        (DrainKind::Leaderships, false) => "draining",
        (DrainKind::Leaderships, true) => "drained",
        (DrainKind::Decommission, false) => "decommissioning",
        (DrainKind::Decommission, true) => "decommissioned",
    };
    let safe = [yes_no(progress.safe_to_stop), &progress.why];
    out.fields([
        ("Node", format!("{}, {state}", progress.node)),
        ("Reason", progress.reason.clone()),
        ("Leads shards", list(&progress.leads)),
        ("Has replicas of", list(&progress.keeps)),
        ("Safe to stop", list(safe.iter().filter(|part| !part.is_empty()))),
    ]);
}
