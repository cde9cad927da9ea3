//! Tracking of replica and leadership moves in progress. Pure.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::{Member, ShardId};
use serde::{Deserialize, Serialize};

use crate::cluster::model::view::{GroupReport, View};

/// A move that reappears within this many milliseconds counts as the same move. A long step can
/// time out and be retried, and its group is briefly unreported in between.
const GAP_MS: u64 = 5_000;

/// The phase of a move to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MovePhase {
    /// A copy of the whole shard is being sent to the node.
    Copy,
    /// The node is receiving the log entries that it lacks.
    CatchUp,
    /// The node has almost caught up, and the voter set is changing.
    Voters,
    /// Leadership is being transferred to the node.
    Leader,
}

/// The status of a replica or leadership move in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MoveStatus {
    /// The shard.
    pub shard: u16,
    /// The shard's leader, such as `1.1`, which sends the missing data or transfers the leadership.
    pub from: String,
    /// The receiving member, or `None` if replicas are only being removed.
    pub to: Option<String>,
    /// The current phase.
    pub doing: MovePhase,
    /// The number of log entries that `to` lacks. `None` if unknown, such as before its first copy
    /// has arrived.
    pub lacks: Option<u64>,
    /// The number of bytes sent so far, while a copy is in progress.
    pub copied_bytes: Option<u64>,
    /// When the current leader of shard 0 first saw the move, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// A step that is being executed.
#[derive(Debug, Clone)]
pub(crate) struct RunningStep {
    /// The members that gain a replica, a vote or the leadership.
    pub(crate) to: BTreeSet<Member>,
    /// The old and the new leader, if the step is a transfer.
    pub(crate) handing: BTreeSet<Member>,
}

/// The identity of a move: the shard, the receiver, and whether it is a leadership transfer.
type MoveKey = (ShardId, Option<Member>, bool);

/// Tracks when each move started.
#[derive(Debug, Default)]
pub(crate) struct MoveTracker(BTreeMap<MoveKey, Seen>);

/// When a move was first and last seen, in milliseconds since the Unix epoch.
#[derive(Debug)]
struct Seen {
    first_ms: u64,
    last_ms: u64,
}

impl MoveTracker {
    /// Returns the moves currently in progress.
    pub(crate) fn look(
        &mut self,
        view: &View,
        steps: &BTreeMap<ShardId, RunningStep>,
        now_ms: u64,
    ) -> Vec<MoveStatus> {
        self.0.retain(|_, seen| now_ms.saturating_sub(seen.last_ms) < GAP_MS);
        let mut moves = Vec::new();
        for group in view.groups.values() {
            let step = steps.get(&group.shard);
            for to in receivers(group, step) {
                let doing = doing(group, step, to);
                let key = (group.shard, to, doing == MovePhase::Leader);
                let first = Seen { first_ms: now_ms, last_ms: now_ms };
                let seen = self.0.entry(key).or_insert(first);
                seen.last_ms = now_ms;
                moves.push(MoveStatus {
                    shard: group.shard.0,
                    from: group.leader.to_string(),
                    to: to.map(|to| to.to_string()),
                    doing,
                    lacks: to.and_then(|to| group.lag_of(to)),
                    copied_bytes: to.and_then(|to| group.copied_to(to)),
                    since_ms: seen.first_ms,
                });
            }
        }
        moves
    }
}

/// Returns the members that receive part of a shard, or a single `None` if replicas are only being
/// removed.
fn receivers(group: &GroupReport, step: Option<&RunningStep>) -> Vec<Option<Member>> {
    // A copy can continue after its step was abandoned, and a member that was down for a long time
    // gets one without any step.
    let mut to: BTreeSet<Member> = group.newcomers().collect();
    to.extend(group.copied.iter().map(|(member, _)| *member));
    to.extend(step.into_iter().flat_map(|step| &step.to));
    if to.is_empty() && (step.is_some() || group.changing) {
        return vec![None];
    }
    // A member that already leads has completed its transfer.
    to.into_iter().filter(|to| *to != group.leader).map(Some).collect()
}

fn doing(group: &GroupReport, step: Option<&RunningStep>, to: Option<Member>) -> MovePhase {
    let Some(to) = to else { return MovePhase::Voters };
    if group.copied_to(to).is_some() {
        MovePhase::Copy
    } else if step.is_some_and(|step| step.handing.contains(&to)) {
        MovePhase::Leader
    } else if group.is_caught_up(to) {
        MovePhase::Voters
    } else {
        MovePhase::CatchUp
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::Term;

    use super::*;

    fn m(node: u32) -> Member {
        Member::new(node, 1)
    }

    /// Returns a group with node 1 as its only voter and node 2 as a learner.
    fn group(shard: u16) -> GroupReport {
        GroupReport {
            shard: ShardId(shard),
            leader: m(1),
            term: Term(1),
            voters: [m(1)].into(),
            learners: [m(2)].into(),
            changing: false,
            executing: false,
            last_index: Some(1_000),
            replicated: vec![(m(2), None)],
            copied: Vec::new(),
        }
    }

    fn seen(
        moves: &mut MoveTracker,
        group: &GroupReport,
        step: Option<RunningStep>,
        now_ms: u64,
    ) -> Vec<(MovePhase, Option<u64>, Option<u64>, u64)> {
        let view = View { groups: [(group.shard, group.clone())].into(), ..View::default() };
        let steps = step.into_iter().map(|step| (group.shard, step)).collect();
        let moves = moves.look(&view, &steps, now_ms);
        assert!(moves.iter().all(|one| one.from == "1.1" && one.to.as_deref() == Some("2.1")));
        let row = |one: MoveStatus| (one.doing, one.lacks, one.copied_bytes, one.since_ms);
        moves.into_iter().map(row).collect()
    }

    #[test]
    fn new_replica_is_tracked_from_copy_to_vote() {
        let (mut moves, mut group) = (MoveTracker::default(), group(3));
        let step = || Some(RunningStep { to: [m(2)].into(), handing: BTreeSet::new() });
        group.copied = vec![(m(2), 7_000)];
        let rows = seen(&mut moves, &group, step(), 50_000);
        assert_eq!(rows, [(MovePhase::Copy, None, Some(7_000), 50_000)]);

        // The step timed out, and for a moment no node reports leading the group.
        assert_eq!(moves.look(&View::default(), &BTreeMap::new(), 51_000), []);
        (group.copied, group.replicated) = (Vec::new(), vec![(m(2), Some(400))]);
        let rows = seen(&mut moves, &group, None, 52_000);
        assert_eq!(rows, [(MovePhase::CatchUp, Some(600), None, 50_000)]);

        group.replicated = vec![(m(2), Some(990))];
        let rows = seen(&mut moves, &group, step(), 53_000);
        assert_eq!(rows, [(MovePhase::Voters, Some(10), None, 50_000)]);

        // The transfer is a separate move.
        (group.voters, group.learners) = ([m(1), m(2)].into(), BTreeSet::new());
        let step = RunningStep { to: [m(2)].into(), handing: [m(1), m(2)].into() };
        let rows = seen(&mut moves, &group, Some(step), 54_000);
        assert_eq!(rows, [(MovePhase::Leader, Some(10), None, 54_000)]);
        assert_eq!(seen(&mut moves, &group, None, 55_000), []);
        let step = RunningStep { to: [m(1)].into(), handing: [m(1), m(2)].into() };
        assert_eq!(seen(&mut moves, &group, Some(step), 56_000), [], "the node already leads");
    }

    #[test]
    fn learner_of_shard_0_is_not_a_move() {
        assert_eq!(seen(&mut MoveTracker::default(), &group(0), None, 1), []);
        assert_eq!(seen(&mut MoveTracker::default(), &group(1), None, 1).len(), 1);
    }

    #[test]
    fn replica_removals_are_reported() {
        let mut group = group(3);
        (group.learners, group.changing) = (BTreeSet::new(), true);
        let view = View { groups: [(group.shard, group)].into(), ..View::default() };
        let moves = MoveTracker::default().look(&view, &BTreeMap::new(), 9);
        let rows: Vec<_> = moves.iter().map(|one| (one.shard, &one.to, one.doing)).collect();
        assert_eq!(rows, [(3, &None, MovePhase::Voters)]);
    }
}
