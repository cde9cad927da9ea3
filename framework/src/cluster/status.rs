//! Cluster status reporting, from one node's point of view.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::{GroupStatus, Member, Role, ShardId, Transport};
use serde::Serialize;

pub use super::model::witness::WitnessStatus;
use super::{
    controller::context::ClusterContext,
    model::{
        error::list,
        properties::Properties,
        state::{ClusterState, Drain, Phase},
    },
    planner::{
        balance_status::BalanceStatus,
        redundancy::{MAX_DELAY, can_write, spare},
    },
};

/// The status of a cluster, from one node's point of view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// This node's number and incarnation, such as `2.1`.
    pub me: String,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id, in hexadecimal.
    pub cluster_id: String,
    /// Whether this node is a member and each of its groups has a leader and a working local
    /// replica.
    pub ready: bool,
    /// The revision of this node's copy of the cluster state.
    pub revision: u64,
    /// The number of nodes that store each event, which is 0 if a database stores them.
    pub replication: u8,
    /// All members that have not been removed.
    pub members: Vec<MemberStatus>,
    /// The groups that have a replica on this node.
    pub groups: Vec<GroupRow>,
    /// The number of clients connected to this node. Clients are not members.
    pub clients: usize,
    /// The problems that this node knows of: why it is not ready, unreachable or unhealthy members,
    /// and failures.
    pub problems: Vec<String>,
    /// The rebalancing status: moves in progress, drains and hot spots. `None` if the leader of
    /// shard 0 has not reported it for 2 seconds.
    pub balance: Option<BalanceStatus>,
    /// How many more nodes can fail, whichever they are, before a shard loses its quorum. Five nodes
    /// with three replicas survive one failure.
    ///
    /// It counts only the voters that can acknowledge writes now. They reach each other, are not
    /// stopping, have no full or stalled disk, and their replicas are not failed, recovering or 5
    /// seconds behind. With a database, it counts the nodes that reach it. The number is up to 3
    /// seconds old, and is 0 while no cluster leader reports it or a shard's voters are changing.
    pub failures_survived: u32,
    /// The state of the witness, if `witness.url` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witness: Option<WitnessStatus>,
}

/// The status of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member's number and incarnation, such as `2.1`.
    pub member: String,
    /// The node number.
    pub node: u32,
    /// The member's network address.
    pub address: String,
    /// The membership phase.
    pub phase: Phase,
    /// Whether the member is reachable from this node.
    pub up: bool,
    /// This node's phi accrual suspicion level for a member that is still connected, rounded down.
    /// The probability that the member's silence is due to chance is 10^-phi. The member is
    /// considered down at 8. `None` if there is no data.
    pub phi: Option<u32>,
    /// When the member entered this phase, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Why the member entered this phase.
    pub reason: String,
    /// The properties that the member reports.
    pub properties: Properties,
    /// The member's drain, if any: its mode, start time and reason.
    pub drain: Option<Drain>,
}

/// The status of a group that has a replica on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupRow {
    /// The shard.
    pub shard: u16,
    /// This node's Raft role in the group.
    pub role: &'static str,
    /// The leader, such as `2.1`.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// The voting members.
    pub voters: Vec<String>,
    /// The non-voting members.
    pub learners: Vec<String>,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The index of the last entry in this node's log.
    pub last_index: Option<u64>,
    /// The index of the last applied entry.
    pub applied_index: Option<u64>,
    /// Why the replica is not working, or `None` if it is.
    pub problem: Option<String>,
    /// The absent voters that the replica is waiting for, because this node discarded a log tail
    /// and they may have acknowledged writes from it. See
    /// [`Cluster::skip_absent_voters`](super::Cluster::skip_absent_voters).
    pub waiting_for: Vec<String>,
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Outside => "outside",
    }
}

/// Returns why the node is not ready, or `None` if it is ready.
pub(super) fn not_ready(shared: &ClusterContext) -> Option<String> {
    if let Some(rejection) = shared.removal() {
        return Some(rejection.to_string());
    }
    if let Some(reason) = shared.log_failure() {
        return Some(format!("the log has stopped and the node must be restarted: {reason}"));
    }
    if let Some(reason) = shared.second_cluster() {
        return Some(reason);
    }
    let groups = shared.all_groups();
    if let Some(reason) = waiting_for_voters(&groups) {
        return Some(reason);
    }
    // A forced node has the state of its old cluster until it leads shard 0.
    let state = shared.state();
    let cluster_id = Some(shared.identity().cluster_id);
    match state.phase_of(shared.me).filter(|_| state.cluster_id == cluster_id) {
        None => return Some("the cluster state has not been received yet".into()),
        Some(Phase::Joining) => return Some("the node is still catching up".into()),
        Some(Phase::Removed) => return Some("the node was removed".into()),
        Some(Phase::Joined | Phase::Leaving | Phase::Removing) => {}
    }
    let leaderless =
        groups.iter().find(|group| group.role != Role::Outside && group.leader.is_none());
    leaderless.map(|group| format!("{} has no leader", group.shard))
}

/// Describes the absent voters that this node's recovering replicas are waiting for, if any.
fn waiting_for_voters(groups: &[GroupStatus]) -> Option<String> {
    let waiting = groups.iter().filter(|group| !group.waiting_for.is_empty());
    let shards: Vec<ShardId> = waiting.clone().map(|group| group.shard).collect();
    let absent: BTreeSet<&Member> = waiting.flat_map(|group| &group.waiting_for).collect();
    let absent: Vec<_> = absent.iter().map(|member| format!("node {member}")).collect();
    (!shards.is_empty()).then(|| {
        format!(
            "waiting for {}, which may have acknowledged writes of {} that this node discarded \
             with its log tail; start the absent nodes, or set recovery.wait_ms to continue \
             without those writes",
            absent.join(", "),
            list(&shards)
        )
    })
}

pub(super) fn status(shared: &ClusterContext) -> ClusterStatus {
    let identity = shared.identity();
    let state = shared.state();
    let groups = shared.all_groups();
    let forgetful = forgetful(&groups);
    let survived_here = failures_survived_here(shared, &state, &groups);
    let witness = *shared.witness.status.lock();
    let single_copy = witness.and_then(|_| single_copy(&groups));
    // A failed replica has the role `Outside` until it is restarted.
    let is_local = |group: &GroupStatus| group.role != Role::Outside || group.problem.is_some();
    let groups = groups.into_iter().filter(is_local).map(|group| GroupRow {
        shard: group.shard.0,
        role: role(group.role),
        leader: group.leader.map(|leader| leader.to_string()),
        term: group.term.0,
        voters: group.voters.iter().map(ToString::to_string).collect(),
        learners: group.learners.iter().map(ToString::to_string).collect(),
        changing: group.changing,
        last_index: group.last_index,
        applied_index: group.applied_index,
        waiting_for: group.waiting_for.iter().map(ToString::to_string).collect(),
        problem: group.problem,
    });
    let groups: Vec<GroupRow> = groups.collect();
    let members = members(shared, &state);
    let reason = not_ready(shared);
    let ready = reason.is_none() && groups.iter().all(|group| group.problem.is_none());
    let mut problems: Vec<_> =
        reason.map(|reason| format!("not ready: {reason}")).into_iter().collect();
    let broken = groups.iter().filter_map(|group| Some((group.shard, group.problem.as_ref()?)));
    problems.extend(broken.map(|(shard, reason)| format!("replica of shard {shard}: {reason}")));
    problems.extend(shared.disk_full_error().map(|error| error.to_string()));
    let unreachable_members = members.iter().filter(|member| !member.up);
    problems.extend(unreachable_members.map(|MemberStatus { member, address, .. }| {
        let reason = shared.connect.unreached(address).map(|reason| format!(": {reason}"));
        format!("node {member}: unreachable{}", reason.unwrap_or_default())
    }));
    let balance = shared.overview().map(|balance| with_local_drain_status(shared, balance));
    let sights = balance.iter().flat_map(|balance| &balance.sights);
    problems.extend(sights.filter_map(|sight| {
        let reason = sight.sick.as_ref()?;
        Some(format!(
            "node {}: unhealthy and will not lead shards until it recovers: {reason}",
            sight.member
        ))
    }));
    problems.extend(single_copy.clone());
    problems.extend(forgetful);
    problems.extend(far_behind(shared));
    let damage = shared.groups.scrub_status().into_iter().flat_map(|scrub| scrub.unrepaired);
    problems.extend(damage.map(|damage| format!("the scrub found damage: {damage}")));
    problems.extend(shared.problems());
    problems.extend(shared.connect.problems());
    // Only the cluster leader knows the other nodes' disks, and the shards that are not on this one.
    let survived = balance.as_ref().map_or(Some(0), |balance| balance.failures_survived);
    let failures_survived = survived.map_or(survived_here, |all| all.min(survived_here));
    let protected = witness.is_some_and(|it| it.protected) && failures_survived > 0;
    let single_copy = single_copy.is_some();
    ClusterStatus {
        me: shared.me.to_string(),
        cluster: identity.cluster,
        cluster_id: format!("{:016x}", identity.cluster_id),
        ready,
        revision: state.revision,
        replication: state.replication,
        members,
        groups,
        clients: shared.clients.count(),
        problems,
        balance,
        failures_survived,
        witness: witness.map(|known| WitnessStatus { single_copy, protected, ..known }),
    }
}

/// Counts the failures survived by what this node knows at first hand, which is more recent than the
/// cluster leader's count.
fn failures_survived_here(
    shared: &ClusterContext,
    state: &ClusterState,
    groups: &[GroupStatus],
) -> u32 {
    let impaired: BTreeSet<_> = shared.impaired_here().into_iter().collect();
    let is_protected = shared.witness.status.lock().is_some_and(|it| it.protected);
    let is_writable = can_write(&shared.about());
    let is_fit = |voter: Member| shared.reaches(voter) && (voter != shared.me || is_writable);
    let spares = groups.iter().filter(|group| !group.voters.is_empty()).map(|group| {
        let works =
            |voter: &&Member| is_fit(**voter) && !impaired.contains(&(group.shard, **voter));
        spare(state, group.voters.len(), group.voters.iter().filter(works).count(), is_protected)
    });
    spares.min().unwrap_or(0)
}

/// Describes the shards with a single voter.
fn single_copy(groups: &[GroupStatus]) -> Option<String> {
    let alone = groups.iter().filter(|it| it.voters.len() == 1);
    let voter = alone.clone().find_map(|group| group.voters.first())?;
    let shards: Vec<ShardId> = alone.map(|group| group.shard).collect();
    Some(format!(
        "writes to {} have only one copy, on node {voter}, until a second node has caught up",
        list(&shards)
    ))
}

/// Describes each reachable member that is far behind in shards that this node leads.
fn far_behind(shared: &ClusterContext) -> Vec<String> {
    let mut found: BTreeMap<Member, Vec<ShardId>> = BTreeMap::new();
    for (shard, member) in shared.lagging().into_iter().filter(|it| shared.reaches(it.1)) {
        found.entry(member).or_default().push(shard);
    }
    let describe = |(member, shards): (Member, Vec<ShardId>)| {
        format!("node {member}: more than {} s behind in {}", MAX_DELAY.as_secs(), list(&shards))
    };
    found.into_iter().map(describe).collect()
}

/// Describes each member whose disk has lost entries that it had acknowledged to this node.
fn forgetful(groups: &[GroupStatus]) -> Vec<String> {
    let mut found: BTreeMap<Member, Vec<ShardId>> = BTreeMap::new();
    for group in groups {
        for member in &group.forgetful {
            found.entry(*member).or_default().push(group.shard);
        }
    }
    let describe = |(member, shards): (Member, Vec<ShardId>)| {
        let shards = list(&shards);
        format!(
            "node {member}: its disk has lost acknowledged events of {shards}; replace the node"
        )
    };
    found.into_iter().map(describe).collect()
}

/// Corrects this node's drain status from local state, because the report from the leader of shard
/// 0 may be slightly stale.
fn with_local_drain_status(shared: &ClusterContext, mut balance: BalanceStatus) -> BalanceStatus {
    let led: Vec<ShardId> = shared.led().into_iter().map(|group| group.shard).collect();
    for drain in balance.drains.iter_mut().filter(|drain| drain.node == shared.me.node.0) {
        if !led.is_empty() && drain.safe_to_stop {
            (drain.safe_to_stop, drain.done) = (false, false);
            drain.why = format!("it leads {}", list(&led));
        }
        drain.leads.clone_from(&led);
    }
    balance
}

fn members(shared: &ClusterContext, state: &ClusterState) -> Vec<MemberStatus> {
    let row = |(member, known): (&Member, &super::model::state::MemberState)| MemberStatus {
        member: member.to_string(),
        node: member.node.0,
        address: known.address.clone(),
        phase: known.phase,
        up: shared.reaches(*member),
        phi: shared.gate.phi(*member).map(|phi| phi as u32),
        since_ms: known.since_ms,
        reason: known.reason.clone(),
        properties: known.properties.clone(),
        drain: known.drain.clone(),
    };
    state.current().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The node that detects a data loss, such as a disk restored to an earlier state, reports the
    /// affected node.
    #[test]
    fn member_with_lost_data_is_reported_once_with_its_shards() {
        let mut groups = [1, 2, 3].map(|shard| GroupStatus::outside(ShardId(shard)));
        assert_eq!(forgetful(&groups), Vec::<String>::new());
        for shard in [0, 2] {
            groups[shard].forgetful.insert(Member::new(3, 1));
        }
        let what = "node 3.1: its disk has lost acknowledged events of shard 1, shard 3; replace \
                    the node";
        assert_eq!(forgetful(&groups), [what]);
    }
}
