//! The cluster's status, assembled from every node's own view, and its history.

use std::{collections::BTreeMap, time::Duration};

use duractor::{
    cluster::{self, BalanceStatus, Cluster, DrainMode, Member, NotReady, moves::MovePhase},
    restore::RestoreTarget,
    storage::ShardId,
};
use duractor_journal::{GroupStatus, ReplicaStats, Role};
use futures_util::future::join;
use tokio::time::timeout;

use super::{
    directory::directory_state,
    lineage::lineage_status,
    node_of,
    probes::{is_disk_full, node_readiness, readiness},
    site,
};
use crate::{
    api::{
        ClusterChange, DirectoryState, DiskState, DrainKind, Health, History, MoveStatus,
        NodeStatus, Phase, RebalanceStatus, ReplicaStatus, ShardStatus, Status, WitnessStatus,
    },
    build_info::{COMMIT, VERSION},
    routes::prelude::*,
};

const NOT_READY: &str = "not ready";
/// How often the node is told whether the admin API knows of problems.
const PROBLEM_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(status));
    registry.add(Access::Viewer, routes!(nodes));
    registry.add(Access::Viewer, routes!(shards));
    registry.add(Access::Viewer, routes!(problems));
    registry.add(Access::Viewer, routes!(history));
    registry.query::<GetView>();
}

/// Returns the status of the cluster, with its nodes, shards and problems.
#[utoipa::path(get, path = "/api/v1/cluster/status", tag = "cluster",
    responses((status = OK, description = "The status", body = Status)))]
async fn status(State(context): State<Shared>) -> ApiResult<Status> {
    if context.node.get().is_none() {
        let dir = context.policy().config.node.data_dir.clone();
        if let Ok(Some(from)) = RestoreTarget::unfinished(&dir, &context.env).await {
            return Err(ErrorCode::Unavailable.because(format!("this node is restoring {from}")));
        }
    }
    let (status, site) = join(collect(&context), site::summary(&context, context.node()?)).await;
    Ok(Json(Status { site, ..status? }))
}

/// Lists the members.
#[utoipa::path(get, path = "/api/v1/cluster/nodes", tag = "nodes",
    responses((status = OK, description = "The members", body = [NodeStatus])))]
async fn nodes(State(context): State<Shared>) -> ApiResult<Vec<NodeStatus>> {
    Ok(Json(collect(&context).await?.nodes))
}

/// Lists the shards, with their leaders and replication lag.
#[utoipa::path(get, path = "/api/v1/cluster/shards", tag = "shards",
    responses((status = OK, description = "The shards", body = [ShardStatus])))]
async fn shards(State(context): State<Shared>) -> ApiResult<Vec<ShardStatus>> {
    Ok(Json(collect(&context).await?.shards))
}

/// Lists the problems that the nodes report.
#[utoipa::path(get, path = "/api/v1/cluster/problems", tag = "cluster",
    responses((status = OK, description = "The problems", body = [Problem])))]
async fn problems(State(context): State<Shared>) -> ApiResult<Vec<Problem>> {
    Ok(Json(collect(&context).await?.problems))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct HistoryParams {
    /// The first revision to return, starting at 1. Without it, the newest changes are returned.
    from: Option<u64>,
    /// The maximum number of changes. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<usize>,
}

/// Returns the cluster's changes, such as joins and drains, with their reasons.
#[utoipa::path(get, path = "/api/v1/cluster/history", tag = "cluster", params(HistoryParams),
    responses((status = OK, description = "The changes", body = History)))]
async fn history(
    State(context): State<Shared>,
    Query(HistoryParams { from, limit }): Query<HistoryParams>,
) -> ApiResult<History> {
    let limit = context.page_size(limit)? as u64;
    let mut history = History { changes: Vec::new(), next: None };
    if let Some(cluster) = context.node()?.cluster() {
        let revision = cluster.state().revision;
        let from = from.unwrap_or(revision.saturating_sub(limit) + 1).min(revision + 1);
        for change in cluster.history(from, limit).await? {
            let cluster::ClusterChange { revision: at, at_ms, what, reason, .. } = change;
            history.changes.push(ClusterChange { revision: at, at_ms, what, reason });
            history.next = (at < revision).then_some(at + 1);
        }
    }
    Ok(Json(history))
}

#[derive(Clone, Serialize, Deserialize)]
struct GetView {}

/// What one node knows at first hand.
#[derive(Serialize, Deserialize)]
struct View {
    node: u32,
    ready: bool,
    #[serde(default)]
    disk: Option<DiskState>,
    problems: Vec<String>,
    /// The shards of which the node has a replica.
    shards: Vec<ShardStatus>,
    #[serde(default)]
    pending_erasures: u64,
    duractor: String,
    #[serde(default)]
    commit: Option<String>,
    #[serde(default)]
    directory: Option<DirectoryState>,
}

impl Answer for GetView {
    const NAME: &'static str = "duractor.admin.view";
    type Reply = View;

    async fn answer(self, context: Shared, node: Node) -> View {
        let journal = node.journal();
        let me = context.me();
        let all = (0..journal.shards()).map(ShardId);
        let shards = match node.cluster() {
            Some(cluster) => {
                let stats = journal.stats().unwrap_or_default().replicas;
                let groups = all.map(|shard| cluster.groups().group(shard));
                groups
                    .filter(|it| it.role != Role::Outside)
                    .map(|it| shard_status(&it, me, &stats))
                    .collect()
            }
            None => {
                let leader = node.check_running().is_ok().then_some(me);
                let alone = |shard| {
                    let mut group = GroupStatus::outside(shard);
                    (group.leader, group.voters) = (leader, [me].into());
                    shard_status(&group, me, &[])
                };
                all.map(alone).collect()
            }
        };
        let mut problems = Vec::from_iter(node.check_running().err().map(|it| it.to_string()));
        problems.extend(duractor::__private::problems(&node));
        let disk = disk_state(&context, &node).await;
        for problem in own_problems(&context, &node, disk) {
            // The cluster gives a more precise reason.
            let is_repeated =
                |known: &String| [known, &problem].iter().all(|it| it.starts_with(NOT_READY));
            if !problems.iter().any(is_repeated) {
                problems.push(problem);
            }
        }
        View {
            node: me.node.0,
            ready: readiness(&context).await.is_ok(),
            disk,
            problems,
            shards,
            pending_erasures: node.local_pending_erasures(),
            duractor: VERSION.to_owned(),
            commit: COMMIT.map(str::to_owned),
            directory: directory_state(&node),
        }
    }
}

/// Returns the problems that the node does not know of, because only the admin API checks them.
fn own_problems(context: &Shared, node: &Node, disk: Option<DiskState>) -> Vec<String> {
    let unready = node_readiness(context, node).err().filter(|_| node.check_running().is_ok());
    let mut problems = Vec::from_iter(unready.map(|reason| format!("{NOT_READY}: {reason}")));
    if disk == Some(DiskState::Low) {
        problems.push("the disk is almost full; enlarge it or free some space".to_owned());
    }
    problems.extend(super::encryption::unused(context, node));
    problems.extend(context.policy().problems.iter().cloned());
    problems
}

/// Keeps the health in the node's events in line with the status, until the node stops.
pub(crate) async fn share_problems(context: Shared, node: Node) {
    loop {
        let problems = own_problems(&context, &node, disk_state(&context, &node).await);
        duractor::__private::set_outside_problems(&node, !problems.is_empty());
        if timeout(PROBLEM_INTERVAL, node.stopping()).await.is_ok() {
            return;
        }
    }
}

async fn disk_state(context: &Shared, node: &Node) -> Option<DiskState> {
    if is_disk_full(node) {
        return Some(DiskState::Full);
    }
    let policy = context.policy();
    if !policy.config.journal.url.is_empty() {
        return None;
    }
    let is_low =
        context.free_space.read().await.is_low(policy.config.log_config().segment_bytes)?;
    Some(if is_low { DiskState::Low } else { DiskState::Ok })
}

/// Describes a shard as one replica sees it. Only the leader knows the lag.
fn shard_status(group: &GroupStatus, me: Member, stats: &[ReplicaStats]) -> ShardStatus {
    let stats = stats.iter().find(|stats| stats.shard == group.shard);
    let replica = |member: &Member| {
        let lag_entries = match group.leader == Some(me) {
            true if *member == me => Some(0),
            true => {
                let index = group.replicated.get(member).copied().flatten();
                group.last_index.zip(index).map(|(last, index)| last.saturating_sub(index))
            }
            false => None,
        };
        let lag_ms = match lag_entries {
            Some(0) => Some(0),
            _ => stats.and_then(|it| it.lag.get(member)).map(|lag| lag.age.as_millis() as u64),
        };
        let voter = group.voters.contains(member);
        ReplicaStatus { node: member.node.0, voter, lag_entries, lag_ms }
    };
    ShardStatus {
        shard: group.shard.0,
        leader: group.leader.map(|leader| leader.node.0),
        term: group.term.0,
        last_index: group.last_index,
        applied_index: group.applied_index,
        replicas: group.voters.union(&group.learners).map(replica).collect(),
    }
}

pub(crate) async fn collect(context: &Shared) -> Result<Status, ApiError> {
    let node = context.node()?;
    let me = context.me();
    let views = context.ask(None, GetView {}).await?;
    let own = node.cluster().map(Cluster::status);
    let mut nodes = match &own {
        Some(own) => own.members.iter().map(member_status).collect(),
        None => vec![standalone_status(context)],
    };
    let is_up = |number: u32| nodes.iter().any(|it: &NodeStatus| it.node == number && it.up);
    let answered = |number: u32| views.nodes.iter().any(|view| view.node == number);
    let mut shards = merge_shards(node.journal().shards(), &views.nodes);
    for shard in &mut shards {
        // A follower names its last leader until its election timeout.
        shard.leader = shard.leader.filter(|leader| {
            is_up(*leader) || {
                shard.replicas.iter().filter(|it| it.voter && answered(it.node)).count() * 2
                    > shard.replicas.iter().filter(|it| it.voter).count()
            }
        });
    }
    let mut problems = merge_problems(&views.nodes);
    // An unreachable node is already among the problems that the others report.
    problems.extend(views.unreachable.iter().filter(|it| is_up(it.node)).map(|it| Problem {
        node: it.node,
        message: format!("node {}: its status is unknown: {}", it.node, it.message),
    }));
    for status in &mut nodes {
        let node = status.node;
        let votes = |it: &&ShardStatus| it.replicas.iter().any(|it| it.node == node && it.voter);
        let view = views.nodes.iter().find(|view| view.node == node);
        status.ready = view.map(|view| view.ready);
        status.disk = view.and_then(|view| view.disk);
        status.duractor = view.map(|view| view.duractor.clone());
        status.commit = view.and_then(|view| view.commit.clone());
        status.directory = view.and_then(|view| view.directory);
        status.leads = shards.iter().filter(|it| it.leader == Some(node)).count() as u32;
        status.replicas = shards.iter().filter(votes).count() as u32;
    }
    let site_rejects = views.nodes.iter().all(|view| !view.ready)
        && matches!(node.readiness(), Err(NotReady::SiteUnconfirmed | NotReady::SiteFenced));
    let serves = !site_rejects && shards.iter().all(|shard| shard.leader.is_some());
    let imported_work_paused = serves && node.is_imported_work_paused().await.unwrap_or(false);
    let health = match (serves, problems.is_empty()) {
        (true, true) => Health::Healthy,
        (true, false) => Health::Degraded,
        (false, _) => Health::Unavailable,
    };
    Ok(Status {
        cluster: context.policy().config.cluster.name.clone(),
        cluster_id: own.as_ref().map(|own| own.cluster_id.clone()),
        node: me.node.0,
        at_ms: context.env.clock.now().0,
        health,
        revision: own.as_ref().map_or(0, |own| own.revision),
        replication: own.as_ref().map_or(1, |own| own.replication),
        failures_survived: own.as_ref().map_or(0, |own| own.failures_survived),
        witness: own.as_ref().and_then(|own| own.witness).map(|it| WitnessStatus {
            single_copy: it.single_copy,
            reachable: it.reachable,
            protected: it.protected,
            taking_over: it.taking_over,
        }),
        nodes,
        shards,
        problems,
        rebalance: own.and_then(|own| own.balance).map(rebalance_status),
        lineage: lineage_status(node, imported_work_paused),
        site: None,
        splitting: node.cluster().and_then(Cluster::splitting).map(|shard| shard.0),
        pending_erasures: views.nodes.iter().map(|view| view.pending_erasures).sum(),
    })
}

/// Takes each shard's status from the replica with the newest term, and preferably from its leader.
fn merge_shards(count: u16, views: &[View]) -> Vec<ShardStatus> {
    let all = views.iter().flat_map(|view| view.shards.iter().map(move |it| (view.node, it)));
    let mut ranked: Vec<_> = all.collect();
    ranked.sort_by_key(|(node, it)| (it.term, it.leader == Some(*node), it.leader.is_some()));
    let best: BTreeMap<_, _> = ranked.into_iter().map(|(_, it)| (it.shard, it)).collect();
    let unknown =
        |shard| shard_status(&GroupStatus::outside(ShardId(shard)), Member::new(1, 1), &[]);
    (0..count)
        .map(|shard| best.get(&shard).copied().cloned().unwrap_or_else(|| unknown(shard)))
        .collect()
}

/// Lists each problem under the node that it is about. A problem with another node begins with that
/// node, and is listed once with all the nodes that report it.
fn merge_problems(views: &[View]) -> Vec<Problem> {
    let mut merged = Vec::<(u32, &str, Vec<u32>)>::new();
    for View { node: reporter, problems, .. } in views {
        for message in problems {
            let subject = message.strip_prefix("node ").and_then(|it| it.split_once(": "));
            let node = subject.and_then(|(member, _)| node_of(member)).unwrap_or(*reporter);
            match merged.iter_mut().find(|it| (it.0, it.1) == (node, message)) {
                Some((.., reporters)) => reporters.push(*reporter),
                None => merged.push((node, message, vec![*reporter])),
            }
        }
    }
    let problem = |(node, message, reporters): (u32, &str, Vec<u32>)| {
        let others = reporters.iter().filter(|it| **it != node).map(|it| format!("node {it}"));
        let message = match &*Vec::from_iter(others).join(", ") {
            "" => message.to_owned(),
            others => format!("{message} (reported by {others})"),
        };
        Problem { node, message }
    };
    merged.into_iter().map(problem).collect()
}

fn member_status(member: &cluster::status::MemberStatus) -> NodeStatus {
    NodeStatus {
        node: member.node,
        member: member.member.clone(),
        address: member.address.clone(),
        phase: match member.phase {
            cluster::Phase::Joining => Phase::Joining,
            cluster::Phase::Joined => Phase::Joined,
            cluster::Phase::Leaving => Phase::Leaving,
            cluster::Phase::Removing | cluster::Phase::Removed => Phase::Removing,
        },
        up: member.up,
        ready: None,
        drain: member.drain.as_ref().map(|drain| drain_kind(drain.mode)),
        zone: member.properties.zone.clone(),
        roles: member.properties.roles.iter().cloned().collect(),
        version: member.properties.version.clone(),
        leads: 0,
        replicas: 0,
        disk: None,
        duractor: None,
        commit: None,
        directory: None,
    }
}

fn standalone_status(context: &Shared) -> NodeStatus {
    let me = context.me();
    let settings = context.policy().config.node.clone();
    NodeStatus {
        node: me.node.0,
        member: me.to_string(),
        address: String::new(),
        phase: Phase::Joined,
        up: true,
        ready: None,
        drain: None,
        zone: settings.zone,
        roles: settings.roles,
        version: settings.version,
        leads: 0,
        replicas: 0,
        disk: None,
        duractor: None,
        commit: None,
        directory: None,
    }
}

pub(super) fn drain_kind(mode: DrainMode) -> DrainKind {
    if mode == DrainMode::Decommission { DrainKind::Decommission } else { DrainKind::Leaderships }
}

fn rebalance_status(balance: BalanceStatus) -> RebalanceStatus {
    let moves = balance.moves.into_iter().map(|it| MoveStatus {
        shard: it.shard,
        from: node_of(&it.from),
        to: it.to.as_deref().and_then(node_of),
        leadership: it.doing == MovePhase::Leader,
        lag_entries: it.lacks,
        copied_bytes: it.copied_bytes,
        since_ms: it.since_ms,
    });
    let suspended = balance.held_back;
    RebalanceStatus { suspended, moves: moves.collect(), waiting: balance.waiting }
}
