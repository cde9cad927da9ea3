//! Changing the membership, the leaders and the replicas.

use clap::Subcommand;
use duractor_admin::api::{
    Plan, RemoveRequest, ReplicationRequest, SkippedVoters, SplitAdvice, Status, TransferRequest,
};

use super::{Confirmed, Remote, Why};
use crate::{
    client::Route,
    failure::{Exit, Result},
    output::{Output, row},
    text::list,
};

#[derive(Subcommand)]
pub(crate) enum RebalanceCommand {
    /// Show the moves that rebalancing would make, without making them
    Plan {
        /// Plan as if this node were decommissioned
        #[arg(long, value_name = "NODE")]
        without: Option<u32>,
    },
    /// Start no further moves
    Pause(Why),
    /// Continue after `pause` or `cancel`
    Resume(Why),
    /// Pause, and cancel the moves in progress
    Cancel(Why),
}

fn node_route(node: u32, action: &str) -> Route {
    Route::api(format!("cluster/nodes/{node}/{action}"))
}

impl Remote<'_> {
    pub(crate) async fn resume(&self, node: u32, why: Why) -> Result {
        self.change(node_route(node, "resume"), why.body()).await
    }

    pub(crate) async fn remove(&self, node: u32, force: bool, flags: Confirmed) -> Result {
        let warning = format!("This removes node {node} permanently; its disk cannot rejoin.");
        self.out.confirm(flags.yes, &warning, "yes")?;
        let request = RemoveRequest { reason: flags.why.text(), force };
        self.change(node_route(node, "remove"), request).await
    }

    pub(crate) async fn skip_absent_voters(&self, node: u32, flags: Confirmed) -> Result {
        let warning = "This loses acknowledged writes that only the absent voters have.";
        self.out.confirm(flags.yes, warning, "yes")?;
        let show = |out: &Output, nodes: &[SkippedVoters]| {
            let rows = nodes.iter().filter(|it| !it.shards.is_empty());
            let rows = rows.map(|it| row![it.node, list(&it.shards)]);
            out.table(["NODE", "SHARDS THAT NO LONGER WAIT"], rows, "No shard was waiting.");
        };
        self.change_nodes(node_route(node, "skip-absent-voters"), flags.why.body(), show).await
    }

    pub(crate) async fn transfer(&self, shard: u16, node: Option<u32>, why: Why) -> Result {
        let route = Route::api(format!("cluster/shards/{shard}/transfer"));
        self.change(route, TransferRequest { reason: why.text(), node }).await
    }

    pub(crate) async fn split(
        &self,
        shard: Option<u16>,
        advised: bool,
        flags: Confirmed,
    ) -> Result {
        let advice = Route::api("cluster/split-advice");
        let shards = match (shard, advised) {
            (Some(shard), _) => vec![shard],
            (None, true) => {
                let advised: Vec<SplitAdvice> = self.client.get(advice.clone()).await?.value;
                advised.iter().map(|it| it.shard).collect()
            }
            (None, false) => Vec::new(),
        };
        if shards.is_empty() {
            let show = |out: &Output, all: &Vec<SplitAdvice>| {
                let rows = all.iter().map(|it| row![it.shard, &it.reason]);
                out.table(["SHARD", "REASON"], rows, "No shard needs to be split.");
            };
            return self.show(advice, show).await;
        }
        let warning = format!("This splits these shards, and cannot be undone: {}.", list(&shards));
        self.out.confirm(flags.yes, &warning, "yes")?;
        let body = flags.why.body();
        for shard in shards {
            let done =
                self.change(Route::api(format!("cluster/shards/{shard}/split")), &body).await;
            done.map_err(|failure| match failure.exit {
                Exit::OutcomeUnknown => failure.hint(
                    "the split may continue; check `duractor status` and `duractor shards` before \
                     you repeat the command, which would split the shard again",
                ),
                _ => failure,
            })?;
        }
        Ok(())
    }

    pub(crate) async fn replication(&self, factor: u8, flags: Confirmed) -> Result {
        if !flags.yes {
            let status = self.client.get::<Status>(Route::api("cluster/status")).await?;
            let current = status.value.replication;
            let warning = format!("This deletes replicas, from {current} per shard to {factor}.");
            self.out.confirm(factor >= current, &warning, "yes")?;
        }
        let request = ReplicationRequest { reason: flags.why.text(), factor };
        self.change(Route::api("cluster/replication"), request).await
    }

    pub(crate) async fn rebalance(&self, command: RebalanceCommand) -> Result {
        let route = |action| Route::api(format!("cluster/rebalance/{action}"));
        match command {
            RebalanceCommand::Plan { without } => {
                self.show(route("plan").query("without", without), show_plan).await
            }
            RebalanceCommand::Pause(why) => self.change(route("pause"), why.body()).await,
            RebalanceCommand::Resume(why) => self.change(route("resume"), why.body()).await,
            RebalanceCommand::Cancel(why) => self.change(route("cancel"), why.body()).await,
        }
    }
}

fn show_plan(out: &Output, plan: &Plan) {
    let rows = plan.moves.iter().map(|it| {
        let what = if it.leadership { "leadership" } else { "replica" };
        row![it.shard, what, list(&it.from), list(&it.to), it.reason]
    });
    out.table(["SHARD", "MOVES", "FROM", "TO", "REASON"], rows, "Nothing to move.");
    if let Some(why) = &plan.suspended {
        out.line(format!("Rebalancing is suspended: {why}"));
    }
    if !plan.unknown.is_empty() {
        out.line(format!("Shards without a leader are not included: {}", list(&plan.unknown)));
    }
}
