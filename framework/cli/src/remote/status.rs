//! The status of the cluster, its nodes and its shards.

use duractor_admin::api::{
    ConfirmedMove, DirectoryState, DiskState, DrainKind, History, NodeStatus, Phase, Problem,
    RebalanceStatus, ShardStatus, SiteStatus, Status, WitnessStatus,
};

use super::{Confirmed, Remote, work::lineage_fields};
use crate::{
    client::Route,
    failure::Result,
    output::{Output, row},
    text::{bytes, count, duration, list, name, optional, release, time, yes_no},
};

impl Remote<'_> {
    pub(crate) async fn status(&self) -> Result {
        self.show(Route::api("cluster/status"), show_status).await
    }

    pub(crate) async fn nodes(&self) -> Result {
        self.show(Route::api("cluster/nodes"), |out, all: &Vec<_>| show_nodes(out, all)).await
    }

    pub(crate) async fn shards(&self) -> Result {
        self.show(Route::api("cluster/shards"), |out, all: &Vec<_>| show_shards(out, all)).await
    }

    pub(crate) async fn problems(&self) -> Result {
        self.show(Route::api("cluster/problems"), |out, all: &Vec<_>| show_problems(out, all)).await
    }

    pub(crate) async fn confirm_move(&self, flags: Confirmed) -> Result {
        let warning = "If this is a test copy and its original is stopped, the copy continues the \
                       original's backups, and can remove its tiered events.";
        self.out.confirm(flags.yes, warning, "moved")?;
        let show = |out: &Output, nodes: &[ConfirmedMove]| {
            let rows = nodes.iter().map(|it| row![it.node, optional(it.was.map(name)), "original"]);
            out.table(["NODE", "DIRECTORY WAS", "IS NOW"], rows, "");
        };
        self.change_nodes(Route::api("cluster/confirm-move"), flags.why.body(), show).await
    }

    pub(crate) async fn history(&self, from: Option<u64>, limit: Option<usize>) -> Result {
        let route = Route::api("cluster/history").query("from", from).query("limit", limit);
        self.show(route, |out, history: &History| {
            let rows = history.changes.iter();
            let rows = rows.map(|it| row![it.revision, time(it.at_ms), it.what, it.reason]);
            out.table(["REVISION", "TIME", "CHANGE", "REASON"], rows, "No changes.");
            history.next.iter().for_each(|next| out.note(format!("Next page: --from {next}")));
        })
        .await
    }
}

fn describe_witness(witness: WitnessStatus) -> String {
    let state = match witness {
        WitnessStatus { single_copy: true, .. } => "WRITES HAVE ONE COPY",
        WitnessStatus { protected: true, .. } => "either node can continue alone",
        WitnessStatus { taking_over: true, .. } => "this node is taking over",
        _ => "not ready for a failover",
    };
    format!("{}; {state}", if witness.reachable { "reachable" } else { "unreachable" })
}

fn show_status(out: &Output, status: &Status) {
    let Status { cluster, nodes, shards, replication, .. } = status;
    let storage = match replication {
        0 => "stored in a database".to_owned(),
        factor => format!("replication factor {factor}"),
    };
    let up = nodes.iter().filter(|node| node.up).count();
    let led = shards.iter().filter(|shard| shard.leader.is_some()).count();
    let id = status.cluster_id.as_ref().map_or("standalone".to_owned(), |id| format!("id {id}"));
    let [lineage, work] = lineage_fields(&status.lineage);
    let erasures = status.pending_erasures as usize;
    let in_progress = [
        status.splitting.map(|shard| format!("a split of shard {shard}")),
        (erasures > 0).then(|| count(erasures, "erasure")),
    ];
    out.fields([
        ("Cluster", format!("{cluster} ({id})")),
        ("Health", name(status.health)),
        ("Nodes", format!("{up} of {} up", nodes.len())),
        ("Shards", format!("{led} of {} with a leader, {storage}", shards.len())),
        ("Survives", count(status.failures_survived as usize, "node failure")),
        ("Witness", optional(status.witness.map(describe_witness))),
        ("Rebalancing", optional(status.rebalance.as_ref().map(describe_rebalance))),
        ("Site", optional(status.site.as_ref().map(describe_site))),
        (
            "In progress",
            optional(Some(list(in_progress.into_iter().flatten())).filter(|it| !it.is_empty())),
        ),
        lineage,
        work,
    ]);
    out.line("");
    show_nodes(out, nodes);
    if let Some(rebalance) = status.rebalance.as_ref().filter(|it| !it.moves.is_empty()) {
        let rows = rebalance.moves.iter().map(|it| {
            let lag = it.lag_entries.map(|entries| format!("{entries} entries to go"));
            let progress =
                it.copied_bytes.map(|copied| format!("{} copied", bytes(copied))).or(lag);
            let what = if it.leadership { "leadership" } else { "replica" };
            let age = duration(status.at_ms.saturating_sub(it.since_ms));
            row![it.shard, what, optional(it.from), optional(it.to), age, optional(progress)]
        });
        out.line("");
        out.table(["SHARD", "MOVING", "FROM", "TO", "FOR", "PROGRESS"], rows, "");
    }
    if !status.problems.is_empty() {
        out.line("");
        show_problems(out, &status.problems);
    }
}

fn describe_site(site: &SiteStatus) -> String {
    let mut parts = vec![optional(site.name.as_ref()), name(site.role)];
    if let Some(source) = &site.source {
        let lag = site.lag_ms.map(|ms| format!("{} behind {source}", duration(ms)));
        parts.push(lag.unwrap_or_else(|| format!("taking its first copy from {source}")));
    }
    list(parts.iter().chain(site.problems.first()))
}

fn describe_rebalance(rebalance: &RebalanceStatus) -> String {
    match (&rebalance.suspended, rebalance.moves.len(), rebalance.waiting.len()) {
        (Some(why), ..) => format!("suspended: {why}"),
        (None, 0, 0) => "idle".to_owned(),
        (None, moving, waiting) => format!("{moving} moving, {waiting} waiting"),
    }
}

fn show_nodes(out: &Output, nodes: &[NodeStatus]) {
    let rows = nodes.iter().map(|it| {
        let mut state = vec![if it.up { "up" } else { "down" }.to_owned()];
        state.extend((it.phase != Phase::Joined).then(|| name(it.phase)));
        state.extend(it.drain.map(|drain| match drain {
            DrainKind::Leaderships => "drained".to_owned(),
            DrainKind::Decommission => "decommissioned".to_owned(),
        }));
        let disk = it.disk.filter(|disk| *disk != DiskState::Ok);
        state.extend(disk.map(|disk| format!("disk {}", name(disk))));
        state.extend(match it.directory {
            Some(DirectoryState::Copy) => Some("copied directory".to_owned()),
            Some(DirectoryState::Remounted) => Some("remounted".to_owned()),
            _ => None,
        });
        let state = list(state);
        let ready = optional(it.ready.map(yes_no));
        let roles = list(&it.roles);
        let build =
            optional(it.duractor.as_ref().map(|number| release(number, it.commit.as_ref())));
        let NodeStatus { node, address, leads, replicas, zone, version, .. } = it;
        row![node, address, state, ready, leads, replicas, zone, roles, version, build]
    });
    let header = [
        "NODE", "ADDRESS", "STATE", "READY", "LEADS", "REPLICAS", "ZONE", "ROLES", "VERSION",
        "DURACTOR",
    ];
    out.table(header, rows, "No nodes.");
}

fn show_shards(out: &Output, shards: &[ShardStatus]) {
    let rows = shards.iter().map(|shard| {
        let replicas = || shard.replicas.iter();
        let nodes = |voter| list(replicas().filter(|it| it.voter == voter).map(|it| it.node));
        let lagging = replicas().filter(|it| it.lag_entries != Some(0)).map(|it| {
            let time = it.lag_ms.map(|ms| format!(" ({})", duration(ms))).unwrap_or_default();
            let lag = it.lag_entries.map(|entries| format!("{entries} behind{time}"));
            format!("node {}: {}", it.node, lag.as_deref().unwrap_or("unknown"))
        });
        let leader = optional(shard.leader);
        let applied = optional(shard.applied_index);
        row![shard.shard, leader, shard.term, applied, nodes(true), nodes(false), list(lagging)]
    });
    let header = ["SHARD", "LEADER", "TERM", "APPLIED", "VOTERS", "LEARNERS", "LAG"];
    out.table(header, rows, "No shards.");
}

fn show_problems(out: &Output, problems: &[Problem]) {
    let rows = problems.iter().map(|it| row![format!("node {}", it.node), it.message]);
    out.table(["NODE", "PROBLEM"], rows, "No problems.");
}
