//! The number of node failures that a cluster survives. Pure.
//!
//! A replica counts only if it could acknowledge a write now. Anything unknown does not count.

use std::{collections::BTreeSet, time::Duration};

use duractor_journal::{GroupStatus, Member, ReplicaStats, ShardId};

use crate::cluster::model::{properties::MemberReport, state::ClusterState, view::View};

/// A replica that is this far behind, or whose disk takes this long, cannot acknowledge a write
/// within a command's default timeout.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(5);

/// A member's replica of a shard.
pub(crate) type Replica = (ShardId, Member);

/// Returns whether a member's log accepts writes.
pub(crate) fn can_write(about: &MemberReport) -> bool {
    let is_stalled = Duration::from_millis(about.log_delay_ms) >= MAX_DELAY;
    !(about.disk_full || is_stalled) || planted!(FullDiskCounts)
}

/// Returns the voters that are far behind in the groups that a node leads.
pub(crate) fn lagging(stats: &[ReplicaStats]) -> impl Iterator<Item = Replica> {
    stats.iter().flat_map(|group| {
        let late = group.lag.iter().filter(|(_, lag)| lag.age >= MAX_DELAY);
        late.filter(|(member, _)| group.voters.contains(member)).map(|it| (group.shard, *it.0))
    })
}

/// Returns the replicas that a node knows to be failed, recovering or incomplete.
pub(crate) fn broken(me: Member, groups: &[GroupStatus]) -> impl Iterator<Item = Replica> {
    groups.iter().flat_map(move |group| {
        let own = (group.problem.is_some() || group.recovering).then_some(me);
        own.into_iter().chain(group.copied.keys().copied()).map(|member| (group.shard, member))
    })
}

/// Returns how many of a group's working voters can fail before it loses its quorum or, with shared
/// storage or two nodes that a witness protects, its last node.
pub(crate) fn spare(
    state: &ClusterState,
    voters: usize,
    working: usize,
    is_protected: bool,
) -> u32 {
    let needs_one = state.has_shared_storage() || (is_protected && voters == 2);
    let needed = if needs_one { 1 } else { voters / 2 + 1 };
    working.saturating_sub(needed) as u32
}

/// Returns how many more nodes can fail, whichever they are, before a reported group stops.
pub(crate) fn failures_survived(
    state: &ClusterState,
    view: &View,
    impaired: &BTreeSet<Replica>,
    is_protected: bool,
) -> u32 {
    // A joint configuration needs two quorums, and a report does not tell their voters apart.
    if view.groups.values().any(|group| group.changing) {
        return 0;
    }
    let is_fit = |member: &Member| {
        view.up.contains_key(member)
            && view.about.get(member).is_some_and(|about| can_write(about) && !about.stopping)
    };
    // Many groups have the same voters, and comparing each pair of them is the expensive part.
    let mut distinct = BTreeSet::new();
    for group in view.groups.values() {
        let working = group.voters.iter().copied().filter(is_fit);
        let working = working.filter(|voter| !impaired.contains(&(group.shard, *voter)));
        distinct.insert((group.voters.len(), working.collect::<Vec<_>>()));
    }
    let spares = distinct
        .iter()
        .map(|(all, working)| spare(state, *all, linked(view, working), is_protected));
    spares.min().unwrap_or(0)
}

/// Returns the size of a set of these members that all reach each other. Only such members are
/// certain to elect a leader among themselves.
fn linked(view: &View, members: &[Member]) -> usize {
    let reaches = |from: &Member, to: &Member| {
        view.about.get(from).is_some_and(|about| about.reaches.contains(to))
    };
    let mut chosen = Vec::new();
    for member in members {
        if chosen.iter().all(|other| reaches(member, other) && reaches(other, member)) {
            chosen.push(*member);
        }
    }
    chosen.len()
}

#[cfg(test)]
mod tests {
    use duractor_journal::Term;

    use super::*;
    use crate::cluster::model::view::GroupReport;

    fn m(node: u32) -> Member {
        Member::new(node, 1)
    }

    /// Counts for five working voters after a change to the view and to the report of node 5.
    fn survived(impaired: &[Replica], change: fn(&mut View, &mut MemberReport)) -> u32 {
        let voters: BTreeSet<_> = (1..=5).map(m).collect();
        let mut last = MemberReport::for_tests();
        last.reaches.extend(&voters);
        let mut view = View::default();
        view.up.extend(voters.iter().map(|voter| (*voter, 0)));
        view.about.extend((1..=4).map(|node| (m(node), last.clone())));
        let group = GroupReport {
            shard: ShardId(0),
            leader: m(1),
            term: Term(1),
            voters,
            learners: BTreeSet::new(),
            changing: false,
            executing: false,
            last_index: None,
            replicated: Vec::new(),
            copied: Vec::new(),
        };
        view.groups.insert(ShardId(0), group);
        change(&mut view, &mut last);
        view.about.insert(m(5), last);
        let state = ClusterState { replication: 5, ..ClusterState::default() };
        failures_survived(&state, &view, &impaired.iter().copied().collect(), false)
    }

    #[test]
    fn only_replicas_that_can_acknowledge_count() {
        assert_eq!(survived(&[], |_, _| {}), 2);
        assert_eq!(survived(&[(ShardId(1), m(5))], |_, _| {}), 2, "another shard's replica");
        assert_eq!(survived(&[(ShardId(0), m(5))], |_, _| {}), 1);
        assert_eq!(survived(&[], |_, about| about.disk_full = true), 1);
        assert_eq!(survived(&[], |_, about| about.log_delay_ms = 5_000), 1);
        assert_eq!(survived(&[], |_, about| about.stopping = true), 1);
        assert_eq!(survived(&[], |_, about| about.reaches.retain(|it| *it != m(2))), 1);
        assert_eq!(survived(&[], |view, _| view.up.retain(|it, _| *it != m(2))), 1);
        assert_eq!(survived(&[], |view, _| view.about.retain(|it, _| *it != m(2))), 1);
        let joint = |view: &mut View, _: &mut MemberReport| {
            view.groups.values_mut().for_each(|group| group.changing = true);
        };
        assert_eq!(survived(&[], joint), 0);
    }

    #[test]
    fn failed_recovering_and_copied_replicas_are_broken() {
        let mut groups = [0, 1, 2, 3].map(|shard| GroupStatus::outside(ShardId(shard)));
        groups[1].problem = Some("damaged".into());
        groups[2].recovering = true;
        groups[3].copied.insert(m(2), 0);
        let found: Vec<_> = broken(m(1), &groups).map(|(shard, it)| (shard.0, it.node.0)).collect();
        assert_eq!(found, [(1, 1), (2, 1), (3, 2)]);
    }
}
