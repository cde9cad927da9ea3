//! How a cluster is, as one node sees it.

use std::collections::BTreeMap;

use duractor_journal::{GroupStatus, Member, Role, ShardId, Transport};
use serde::Serialize;

use super::{
    controller::context::Shared,
    model::{
        properties::Properties,
        state::{ClusterState, Drain, Phase},
    },
    planner::{balance_status::BalanceStatus, safety_checks::list},
    protocol::connect::Connect,
};

/// How a cluster is, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// This node, as `2.1`: its number and its incarnation.
    pub me: String,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id, in hexadecimal digits.
    pub cluster_id: String,
    /// Whether the node is a member, and all its groups have a leader and work here.
    pub ready: bool,
    /// The revision of the cluster's state that this node has.
    pub revision: u64,
    /// On how many nodes each event is kept.
    pub replication: u8,
    /// The members that are not removed.
    pub members: Vec<MemberStatus>,
    /// This node's groups.
    pub groups: Vec<GroupRow>,
    /// How many clients are linked to this node. They are no members.
    pub clients: usize,
    /// What is wrong, as far as this node sees: why it is not ready, who cannot be reached, who is sick, what
    /// failed.
    pub problems: Vec<String>,
    /// How the cluster is balanced: what moves, what is drained, what is hot. `None` where the leader of
    /// shard 0 has not said so for 2 seconds.
    pub balance: Option<BalanceStatus>,
}

/// A member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// As `2.1`.
    pub member: String,
    /// Its number.
    pub node: u32,
    /// Where it is.
    pub address: String,
    /// How it stands.
    pub phase: Phase,
    /// Whether it can be reached from this node.
    pub up: bool,
    /// How likely it is gone although it is linked still, as seen from this node: the probability that
    /// its silence is chance is 10^-phi. Rounded down; it is given up at 8. `None` where nothing is known.
    pub phi: Option<u32>,
    /// Since when it stands so, in milliseconds since 1970.
    pub since_ms: u64,
    /// Why.
    pub reason: String,
    /// What it says of itself.
    pub properties: Properties,
    /// Of what it is drained, and since when and why.
    pub drain: Option<Drain>,
}

/// A group that this node has a replica of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupRow {
    /// The shard.
    pub shard: u16,
    /// What this node is in it.
    pub role: &'static str,
    /// Who leads, as `2.1`.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// Who votes.
    pub voters: Vec<String>,
    /// Who follows without a vote.
    pub learners: Vec<String>,
    /// Whether a change of its members is under way.
    pub changing: bool,
    /// The last entry in this node's log.
    pub last_index: Option<u64>,
    /// The last one that is applied.
    pub applied_index: Option<u64>,
    /// Why the replica does not work, where it does not.
    pub problem: Option<String>,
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

/// Why a node is not ready; `None` where it is.
pub(super) fn not_ready(shared: &Shared) -> Option<String> {
    if let Some(refusal) = shared.out() {
        return Some(refusal.to_string());
    }
    if let Some(why) = shared.log_failure() {
        return Some(format!("the log has stopped, restart the node: {why}"));
    }
    match shared.state().phase_of(shared.me) {
        None => return Some("the cluster's state has not arrived".into()),
        Some(Phase::Joining) => return Some("the node is being caught up".into()),
        Some(Phase::Removed) => return Some("the node was removed".into()),
        Some(Phase::Joined | Phase::Leaving | Phase::Removing) => {}
    }
    for shard in (0..shared.groups.shards()).map(ShardId) {
        let group = shared.groups.group(shard);
        if group.role != Role::Outside && group.leader.is_none() {
            return Some(format!("{shard} has no leader"));
        }
    }
    None
}

pub(super) fn status(shared: &Shared, connect: &dyn Connect) -> ClusterStatus {
    let identity = shared.identity();
    let state = shared.state();
    let groups = (0..shared.groups.shards()).map(|shard| shared.groups.group(ShardId(shard)));
    let groups: Vec<GroupStatus> = groups.collect();
    let forgetful = forgetful(&groups);
    // One that failed is outside until it is started anew.
    let here = |group: &GroupStatus| group.role != Role::Outside || group.problem.is_some();
    let groups = groups.into_iter().filter(here).map(|group| GroupRow {
        shard: group.shard.0,
        role: role(group.role),
        leader: group.leader.map(|leader| leader.to_string()),
        term: group.term.0,
        voters: group.voters.iter().map(ToString::to_string).collect(),
        learners: group.learners.iter().map(ToString::to_string).collect(),
        changing: group.changing,
        last_index: group.last_index,
        applied_index: group.applied_index,
        problem: group.problem,
    });
    let groups: Vec<GroupRow> = groups.collect();
    let (members, why) = (members(shared, &state), not_ready(shared));
    let ready = why.is_none() && groups.iter().all(|group| group.problem.is_none());
    let mut problems: Vec<_> = why.map(|why| format!("not ready: {why}")).into_iter().collect();
    let broken = groups.iter().filter_map(|group| Some((group.shard, group.problem.as_ref()?)));
    problems.extend(broken.map(|(shard, why)| format!("the replica of shard {shard}: {why}")));
    problems.extend(shared.lacks_room().map(|error| error.to_string()));
    let away = members.iter().filter(|member| !member.up);
    problems.extend(away.map(|MemberStatus { member, address, .. }| {
        let why = connect.unreached(address).map(|why| format!(": {why}"));
        format!("node {member}: cannot be reached{}", why.unwrap_or_default())
    }));
    let balance = shared.overview().map(|balance| corrected(shared, balance));
    let sights = balance.iter().flat_map(|balance| &balance.sights);
    problems.extend(sights.filter_map(|sight| {
        let why = sight.sick.as_ref()?;
        Some(format!("node {}: leads nothing until it is well: {why}", sight.member))
    }));
    problems.extend(forgetful);
    problems.extend(shared.problems());
    ClusterStatus {
        me: shared.me.to_string(),
        cluster: identity.cluster,
        cluster_id: format!("{:016x}", identity.cluster_id),
        ready,
        revision: state.revision,
        replication: state.replication,
        members,
        groups,
        clients: shared.guests.count(),
        problems,
        balance,
    }
}

/// Whose disks have forgotten what they had acknowledged to this node.
fn forgetful(groups: &[GroupStatus]) -> Vec<String> {
    let mut found: BTreeMap<Member, Vec<ShardId>> = BTreeMap::new();
    for group in groups {
        for member in &group.forgetful {
            found.entry(*member).or_default().push(group.shard);
        }
    }
    let say = |(member, shards): (Member, Vec<ShardId>)| {
        let shards = list(&shards);
        format!("node {member}: its disk has forgotten acknowledged events of {shards}: replace it")
    };
    found.into_iter().map(say).collect()
}

/// What the leader of shard 0 says may be a moment old. Of itself a node knows better.
fn corrected(shared: &Shared, mut balance: BalanceStatus) -> BalanceStatus {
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

fn members(shared: &Shared, state: &ClusterState) -> Vec<MemberStatus> {
    let present = state.members.iter().filter(|(_, known)| known.phase != Phase::Removed);
    let row = |(member, known): (&Member, &super::model::state::MemberState)| MemberStatus {
        member: member.to_string(),
        node: member.node.0,
        address: known.address.clone(),
        phase: known.phase,
        up: *member == shared.me || shared.gate.is_admitted(*member),
        phi: shared.gate.phi(*member).map(|phi| phi as u32),
        since_ms: known.since_ms,
        reason: known.reason.clone(),
        properties: known.properties.clone(),
        drain: known.drain.clone(),
    };
    present.map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cause: a node whose disk was put back to an earlier state joined without a word. Consequence: nobody
    /// replaced it, and it could forget more. Fix: whoever notices it names the node.
    #[test]
    fn who_has_forgotten_something_is_named_once_with_its_shards() {
        let mut groups = [1, 2, 3].map(|shard| GroupStatus::outside(ShardId(shard)));
        assert_eq!(forgetful(&groups), Vec::<String>::new());
        for shard in [0, 2] {
            groups[shard].forgetful.insert(Member::new(3, 1));
        }
        let what =
            "node 3.1: its disk has forgotten acknowledged events of shard 1, shard 3: replace it";
        assert_eq!(forgetful(&groups), [what]);
    }
}
