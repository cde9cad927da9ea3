//! What is under way to the shards' replicas, and how far it is. Pure.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::{Member, ShardId};
use serde::{Deserialize, Serialize};

use crate::cluster::model::view::{GroupReport, View};

/// What is seen again within so many milliseconds is the same move: a step that takes long ends and is taken anew,
/// and meanwhile nothing is heard of its group for a moment.
const GAP_MS: u64 = 5_000;

/// What is done for a node that gets something of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Doing {
    /// A copy of the whole shard is sent to it.
    Copy,
    /// It gets the entries of the log that it lacks.
    CatchUp,
    /// It has nearly all of them: the voters are changed.
    Voters,
    /// The leadership is handed over to it.
    Leader,
}

/// A replica or a leadership that is on its way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MoveStatus {
    /// Of which shard.
    pub shard: u16,
    /// Who leads the shard, as `1.1`: it sends what the other lacks, or hands over.
    pub from: String,
    /// Who gets it; `None` where others only lose theirs.
    pub to: Option<String>,
    /// What is done now.
    pub doing: Doing,
    /// How many entries of the log `to` lacks. `None` where that is not known, as before its first copy is there.
    pub lacks: Option<u64>,
    /// How many bytes of the copy were sent, while one is.
    pub copied_bytes: Option<u64>,
    /// Since when it is under way, in milliseconds since 1970, as far as the present leader of shard 0 has seen.
    pub since_ms: u64,
}

/// A step that is being carried out.
#[derive(Debug, Clone)]
pub(crate) struct UnderWay {
    /// Who gets a replica, a vote or the leadership by it.
    pub(crate) to: BTreeSet<Member>,
    /// From whom and to whom the leadership goes, where it does.
    pub(crate) handing: BTreeSet<Member>,
}

/// Which shard, who gets something of it, and whether that is the leadership.
type What = (ShardId, Option<Member>, bool);

/// Remembers since when moves are under way.
#[derive(Debug, Default)]
pub(crate) struct Moves(BTreeMap<What, Seen>);

/// In milliseconds since 1970.
#[derive(Debug)]
struct Seen {
    first_ms: u64,
    last_ms: u64,
}

impl Moves {
    /// What is under way now.
    pub(crate) fn look(
        &mut self,
        view: &View,
        steps: &BTreeMap<ShardId, UnderWay>,
        now_ms: u64,
    ) -> Vec<MoveStatus> {
        self.0.retain(|_, seen| now_ms.saturating_sub(seen.last_ms) < GAP_MS);
        let mut moves = Vec::new();
        for group in view.groups.values() {
            let step = steps.get(&group.shard);
            for to in receivers(group, step) {
                let doing = doing(group, step, to);
                let what = (group.shard, to, doing == Doing::Leader);
                let first = Seen { first_ms: now_ms, last_ms: now_ms };
                let seen = self.0.entry(what).or_insert(first);
                seen.last_ms = now_ms;
                moves.push(MoveStatus {
                    shard: group.shard.0,
                    from: group.leader.to_string(),
                    to: to.map(|to| to.to_string()),
                    doing,
                    lacks: to.and_then(|to| group.lacks(to)),
                    copied_bytes: to.and_then(|to| group.copied_to(to)),
                    since_ms: seen.first_ms,
                });
            }
        }
        moves
    }
}

/// Who gets something of a shard; `None` where others only lose theirs.
fn receivers(group: &GroupReport, step: Option<&UnderWay>) -> Vec<Option<Member>> {
    // A copy may go on when its step was given up, and one that was down for long gets one without any.
    let mut to: BTreeSet<Member> = group.newcomers().collect();
    to.extend(group.copied.iter().map(|(member, _)| *member));
    to.extend(step.into_iter().flat_map(|step| &step.to));
    if to.is_empty() && (step.is_some() || group.changing) {
        return vec![None];
    }
    // Who leads already has been handed it.
    to.into_iter().filter(|to| *to != group.leader).map(Some).collect()
}

fn doing(group: &GroupReport, step: Option<&UnderWay>, to: Option<Member>) -> Doing {
    let Some(to) = to else { return Doing::Voters };
    if group.copied_to(to).is_some() {
        Doing::Copy
    } else if step.is_some_and(|step| step.handing.contains(&to)) {
        Doing::Leader
    } else if group.is_caught_up(to) {
        Doing::Voters
    } else {
        Doing::CatchUp
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::Term;

    use super::*;

    fn m(node: u32) -> Member {
        Member::new(node, 1)
    }

    /// A group that node 1 leads alone, and node 2 follows.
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
        moves: &mut Moves,
        group: &GroupReport,
        step: Option<UnderWay>,
        now_ms: u64,
    ) -> Vec<(Doing, Option<u64>, Option<u64>, u64)> {
        let view = View { groups: [(group.shard, group.clone())].into(), ..View::default() };
        let steps = step.into_iter().map(|step| (group.shard, step)).collect();
        let moves = moves.look(&view, &steps, now_ms);
        assert!(moves.iter().all(|one| one.from == "1.1" && one.to.as_deref() == Some("2.1")));
        let row = |one: MoveStatus| (one.doing, one.lacks, one.copied_bytes, one.since_ms);
        moves.into_iter().map(row).collect()
    }

    #[test]
    fn a_new_replica_is_followed_from_its_copy_to_its_vote() {
        let (mut moves, mut group) = (Moves::default(), group(3));
        let step = || Some(UnderWay { to: [m(2)].into(), handing: BTreeSet::new() });
        group.copied = vec![(m(2), 7_000)];
        let rows = seen(&mut moves, &group, step(), 50_000);
        assert_eq!(rows, [(Doing::Copy, None, Some(7_000), 50_000)]);

        // The step took too long and was given up, and for a moment nobody reports to lead the group.
        assert_eq!(moves.look(&View::default(), &BTreeMap::new(), 51_000), []);
        (group.copied, group.replicated) = (Vec::new(), vec![(m(2), Some(400))]);
        let rows = seen(&mut moves, &group, None, 52_000);
        assert_eq!(rows, [(Doing::CatchUp, Some(600), None, 50_000)]);

        group.replicated = vec![(m(2), Some(990))];
        let rows = seen(&mut moves, &group, step(), 53_000);
        assert_eq!(rows, [(Doing::Voters, Some(10), None, 50_000)]);

        // What comes next is another move.
        (group.voters, group.learners) = ([m(1), m(2)].into(), BTreeSet::new());
        let step = UnderWay { to: [m(2)].into(), handing: [m(1), m(2)].into() };
        let rows = seen(&mut moves, &group, Some(step), 54_000);
        assert_eq!(rows, [(Doing::Leader, Some(10), None, 54_000)]);
        assert_eq!(seen(&mut moves, &group, None, 55_000), []);
        let step = UnderWay { to: [m(1)].into(), handing: [m(1), m(2)].into() };
        assert_eq!(seen(&mut moves, &group, Some(step), 56_000), [], "it leads already");
    }

    #[test]
    fn who_only_follows_the_clusters_state_is_not_moved() {
        assert_eq!(seen(&mut Moves::default(), &group(0), None, 1), []);
        assert_eq!(seen(&mut Moves::default(), &group(1), None, 1).len(), 1);
    }

    #[test]
    fn replicas_that_only_go_are_told_as_well() {
        let mut group = group(3);
        (group.learners, group.changing) = (BTreeSet::new(), true);
        let view = View { groups: [(group.shard, group)].into(), ..View::default() };
        let moves = Moves::default().look(&view, &BTreeMap::new(), 9);
        let rows: Vec<_> = moves.iter().map(|one| (one.shard, &one.to, one.doing)).collect();
        assert_eq!(rows, [(3, &None, Doing::Voters)]);
    }
}
