//! Safety checks for removing, draining or stopping a member. Pure.

use std::collections::BTreeSet;

use duractor_journal::{Member, ShardId};
use serde::{Deserialize, Serialize};

use super::{desired::placement, placement::Placement, redundancy::can_write};
use crate::cluster::model::{
    error::{MAX_REPLICATION, RejectReason, list},
    properties::DrainMode,
    state::{ClusterState, Phase},
    view::{GroupReport, View},
};

/// Checks that a member can be removed from all groups without any group losing its quorum.
///
/// # Errors
///
/// Returns a [`RejectReason`] that explains why the member cannot be removed.
pub fn check_removal(
    state: &ClusterState,
    view: &View,
    member: Member,
    force: bool,
) -> Result<(), RejectReason> {
    let node = member.node;
    if view.up.contains_key(&member) && !force {
        return Err(RejectReason::StillUp { node });
    }
    check_rest(state, view, member)
}

/// Checks removal like [`check_removal`], but allows a member that is up and hands off its own
/// shards. In that case, every shard must also keep its quorum if the drained members are stopped.
///
/// # Errors
///
/// Returns a [`RejectReason`] that explains why the member cannot leave.
pub fn check_rest(state: &ClusterState, view: &View, member: Member) -> Result<(), RejectReason> {
    let node = member.node;
    if !state.in_phase(&[Phase::Joined]).any(|other| other != member) {
        // A joining member has no data yet, and a leaving member is giving its data away.
        if state.present().keys().any(|other| *other != member) {
            let reason = format!(
                "no other node has the data of node {node}; wait until another node has joined"
            );
            return Err(RejectReason::NotNow { reason });
        }
        return Err(RejectReason::LastNode { node });
    }
    if state.has_shared_storage() {
        return Ok(());
    }
    let mut shards = lost_without(state, view, member);
    if shards.is_empty() && view.up.contains_key(&member) && !can_spare(state, member) {
        let kept = view.groups.values().filter(|group| group.voters.contains(&member));
        shards = kept.map(|group| group.shard).collect();
    }
    if shards.is_empty() { Ok(()) } else { Err(RejectReason::WouldBreakQuorum { node, shards }) }
}

/// Returns whether, once `member` has left, the remaining members form a quorum without the drained
/// ones, which may be stopped.
fn can_spare(state: &ClusterState, member: Member) -> bool {
    let others = state.in_phase(&[Phase::Joined]).filter(|other| *other != member);
    let keep: Vec<Member> = others.filter(|other| state.keeps(*other)).collect();
    let copies = keep.len().min(usize::from(state.replication));
    let drained_count = keep.iter().filter(|other| state.drained(**other).is_some()).count();
    copies.saturating_sub(drained_count) * 2 > copies
}

/// Returns the shards that would have no quorum without a member, or have none now.
pub(crate) fn lost_without(state: &ClusterState, view: &View, member: Member) -> Vec<ShardId> {
    let breaks = |shard: &ShardId| match view.groups.get(shard) {
        None => true,
        Some(group) if !group.voters.contains(&member) => false,
        Some(group) => {
            let left = group.voters.iter().filter(|v| **v != member && view.up.contains_key(v));
            let others = group.voters.len() > 1;
            // A member that is up takes part in the change that removes it.
            let counted = left.count() + usize::from(view.up.contains_key(&member));
            others && counted * 2 <= group.voters.len() || !others && !view.up.contains_key(&member)
        }
    };
    (0..state.shards).map(ShardId).filter(breaks).collect()
}

/// Checks that a member can be drained, so that it can then be stopped together with all other
/// drained members.
///
/// # Errors
///
/// Returns a [`RejectReason`] that explains why the member cannot be drained.
pub fn check_drain(
    state: &ClusterState,
    view: &View,
    member: Member,
    mode: DrainMode,
) -> Result<(), RejectReason> {
    let node = member.node;
    let takes_over = |other: &Member| {
        let fit = state.keeps(*other) && state.drained(*other).is_none();
        *other != member && acknowledges(view, *other) && fit
    };
    let kept = |group: &GroupReport| group.voters.contains(&member);
    if !state.in_phase(&[Phase::Joined]).any(|other| takes_over(&other)) {
        let shards = view.groups.values().filter(|group| kept(group));
        let shards = shards.map(|group| group.shard).collect();
        return Err(RejectReason::NobodyTakesOver { node, shards });
    }
    if mode == DrainMode::Decommission || state.has_shared_storage() {
        return check_rest(state, view, member);
    }
    let breaks = |shard: &ShardId| match view.groups.get(shard) {
        None => true,
        Some(group) => kept(group) && !has_quorum(group, takes_over),
    };
    let shards: Vec<ShardId> = (0..state.shards).map(ShardId).filter(breaks).collect();
    if shards.is_empty() { Ok(()) } else { Err(RejectReason::WouldBreakQuorum { node, shards }) }
}

fn has_quorum(group: &GroupReport, counts: impl Fn(&Member) -> bool) -> bool {
    spare_voters(&group.voters, |voter| counts(&voter)).is_some()
}

/// Returns how many more voters a group can lose and keep its quorum, or `None` if it has none.
pub(crate) fn spare_voters(
    voters: &BTreeSet<Member>,
    is_up: impl Fn(Member) -> bool,
) -> Option<usize> {
    voters.iter().filter(|voter| is_up(**voter)).count().checked_sub(voters.len() / 2 + 1)
}

/// Returns whether a member is up, and has not reported that its log accepts no writes.
fn acknowledges(view: &View, member: Member) -> bool {
    view.up.contains_key(&member) && view.about.get(&member).is_none_or(can_write)
}

/// Checks that the replication factor can be changed: it is in range, and lowering it leaves every
/// shard with a quorum of members that are up and will not be stopped for maintenance.
pub(crate) fn check_replication(
    state: &ClusterState,
    view: &View,
    factor: u8,
) -> Result<(), RejectReason> {
    if !(1..=MAX_REPLICATION).contains(&factor) {
        return Err(RejectReason::InvalidReplication { factor });
    }
    // Voters are added only if they are up.
    if factor >= state.replication {
        return Ok(());
    }
    let counts = |member: Member| acknowledges(view, member) && state.drained(member).is_none();
    let lowered = Placement { replication: factor, ..placement(state, view) };
    let mut missing = None;
    let mut shards = Vec::new();
    for (shard, place) in (0..).map(ShardId).zip(lowered.places()) {
        let voters = place.voters.iter().filter_map(|node| state.newest(*node)).collect();
        if spare_voters(&voters, counts).is_none() {
            missing = missing.or(voters.into_iter().find(|voter| !counts(*voter)));
            shards.push(shard);
        }
    }
    missing.map_or(Ok(()), |it| Err(RejectReason::WouldBreakQuorum { node: it.node, shards }))
}

/// The progress of a node's drain, and whether the node can be stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DrainStatus {
    /// The node.
    pub node: u32,
    /// What the drain moves off the node.
    pub mode: DrainMode,
    /// The reason given for the drain.
    pub reason: String,
    /// The shards that the node still leads.
    pub leads: Vec<ShardId>,
    /// The shards in which the node is a voter or otherwise takes part. A node drained of
    /// leaderships keeps them; for a decommissioned node, they are the shards still to be moved.
    /// Replicating shard 0 as a learner is not counted.
    pub keeps: Vec<ShardId>,
    /// Whether the drain has moved everything that it should.
    pub done: bool,
    /// Whether the node can be stopped now, together with all other drained nodes, without any
    /// shard losing its leader or its quorum.
    pub safe_to_stop: bool,
    /// The reason why the node cannot be stopped, or empty if it can.
    pub why: String,
}

/// Returns the progress of a member's drain, or `None` if it is not drained.
#[must_use]
pub fn drain_status(state: &ClusterState, view: &View, member: Member) -> Option<DrainStatus> {
    let drain = state.members.get(&member)?.drain.as_ref()?;
    let of = |fits: &dyn Fn(&GroupReport) -> bool| -> Vec<ShardId> {
        view.groups.values().filter(|group| fits(group)).map(|group| group.shard).collect()
    };
    let leads = of(&|group| group.leader == member);
    let follows = |group: &GroupReport| {
        group.shard == ShardId(0) && group.learners.contains(&member) && !group.changing
    };
    let keeps = of(&|group| group.depends_on(member, state) && !follows(group));
    let unknown: Vec<ShardId> =
        (0..state.shards).map(ShardId).filter(|s| !view.groups.contains_key(s)).collect();
    // Do not count drained members, which may be stopped at any time even if they are up.
    let counts = |group: &GroupReport, other: &Member| {
        *other != member
            && acknowledges(view, *other)
            && group.is_caught_up(*other)
            && state.keeps(*other)
            && state.drained(*other).is_none()
            && !view.is_stopping(*other)
    };
    let breaks = of(&|group| {
        !state.has_shared_storage()
            && group.voters.contains(&member)
            && !has_quorum(group, |other| counts(group, other))
    });
    // A leader that knows of the drain no longer transfers leadership to the node, so check that
    // every leader knows.
    let unaware = of(&|group| {
        let about = view.about.get(&group.leader);
        group.executing || about.is_none_or(|about| about.revision < drain.revision)
    });
    let changing = of(&|group| group.has(member) && group.changing);
    let reason = if !unknown.is_empty() {
        format!("no node reports leading {}", list(&unknown))
    } else if !leads.is_empty() {
        format!("the node still leads {}", list(&leads))
    } else if !unaware.is_empty() {
        format!("leadership of {} may still be transferred to the node", list(&unaware))
    } else if !changing.is_empty() {
        format!("the membership of {} is changing", list(&changing))
    } else if !breaks.is_empty() {
        format!("without the node, {} would have no quorum that is up and caught up", list(&breaks))
    } else {
        String::new()
    };
    let transferred = unknown.is_empty() && leads.is_empty() && unaware.is_empty();
    let done = transferred && (drain.mode == DrainMode::Leaderships || keeps.is_empty());
    Some(DrainStatus {
        node: member.node.0,
        mode: drain.mode,
        reason: drain.reason.clone(),
        leads,
        keeps,
        done,
        safe_to_stop: reason.is_empty(),
        why: reason,
    })
}
