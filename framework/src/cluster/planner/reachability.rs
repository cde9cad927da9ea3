//! Reachability between members, and the choice of members for indirect probes. Pure.
//!
//! A node that one peer cannot reach may still be healthy: the link between the two may be broken,
//! possibly in only one direction. No node therefore declares another dead on its own. Members
//! periodically report the peers that they can reach to the leader of shard 0. If the leader cannot
//! reach a member, it also asks some others to probe it. As long as any of them gets a response,
//! the member's replicas are not reassigned.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::Member;
use serde::{Deserialize, Serialize};

use crate::cluster::model::{properties::MemberReport, state::ClusterState, view::View};

/// The number of members asked per round to probe an unreachable member. This is the default in
/// most implementations of SWIM (Das, Gupta and Motivala, 2002). Members are asked round-robin, so
/// all are asked within a few seconds.
pub(crate) const PROBE_HELPERS: usize = 3;

/// The health of one member, as observed by the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberHealth {
    /// The member, such as `2.1`.
    pub member: String,
    /// The reporting members that can reach it.
    pub reached_by: Vec<String>,
    /// The reporting members that cannot reach it.
    pub missed_by: Vec<String>,
    /// The log latency that the member reports, in milliseconds.
    pub log_delay_ms: u64,
    /// The reason why the member is barred from leading, if it is unhealthy.
    pub sick: Option<String>,
}

/// Returns all members that any reporting member can reach.
pub(crate) fn reached(about: &BTreeMap<Member, MemberReport>) -> BTreeSet<Member> {
    about.values().flat_map(|about| about.reaches.iter().copied()).collect()
}

/// Partitions the other reporting members into those that can reach a member and those that cannot.
pub(crate) fn seen(view: &View, member: Member) -> (Vec<Member>, Vec<Member>) {
    let others = view.about.keys().copied().filter(|other| *other != member);
    others.partition(|other| view.about[other].reaches.contains(&member))
}

/// The health of all joined members, as sent between nodes. It lists only the exceptions from full
/// reachability, whereas a list of [`MemberHealth`] names every pair of members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HealthSummary {
    /// Each joined member's node number, incarnation and log latency, which is `None` if it does
    /// not report.
    joined: Vec<(u32, u32, Option<u64>)>,
    /// The reporting members that are joining or leaving.
    others: BTreeSet<Member>,
    /// The members that no reporting member reaches.
    unreachable: BTreeSet<Member>,
    /// The remaining pairs in which the first member does not reach the second.
    broken: BTreeSet<(Member, Member)>,
    /// The unhealthy members, each with the reason.
    unhealthy: Vec<(Member, String)>,
}

impl HealthSummary {
    pub(crate) fn of(joined: impl Iterator<Item = Member>, view: &View) -> Self {
        let mut summary = Self { others: view.about.keys().copied().collect(), ..Self::default() };
        for member in joined {
            let delay = view.about.get(&member).map(|about| about.log_delay_ms);
            summary.joined.push((member.node.0, member.incarnation, delay));
            summary.others.remove(&member);
            summary.unhealthy.extend(view.sick.get(&member).map(|why| (member, why.clone())));
            let (reach, miss) = seen(view, member);
            if reach.is_empty() {
                summary.unreachable.insert(member);
            } else {
                summary.broken.extend(miss.into_iter().map(|by| (by, member)));
            }
        }
        summary
    }

    /// Returns the health of every joined member.
    pub(crate) fn expand(&self) -> Vec<MemberHealth> {
        let joined = self.joined.iter().map(|&(node, of, delay)| (Member::new(node, of), delay));
        let mut reporting = self.others.clone();
        reporting.extend(joined.clone().filter_map(|(member, delay)| delay.and(Some(member))));
        let text = |some: Vec<&Member>| some.iter().map(ToString::to_string).collect();
        let health = |(member, delay): (Member, Option<u64>)| {
            let (miss, reach) = reporting.iter().filter(|by| **by != member).partition(|by| {
                self.unreachable.contains(&member) || self.broken.contains(&(**by, member))
            });
            MemberHealth {
                member: member.to_string(),
                reached_by: text(reach),
                missed_by: text(miss),
                log_delay_ms: delay.unwrap_or(0),
                sick: self.unhealthy.iter().find(|it| it.0 == member).map(|it| it.1.clone()),
            }
        };
        joined.map(health).collect()
    }
}

/// Returns the cluster's members other than `me` and those `listed`. This converts between the
/// members that `me` reaches and those that it misses.
pub(crate) fn complement(state: &ClusterState, me: Member, listed: &[Member]) -> Vec<Member> {
    let listed: BTreeSet<_> = listed.iter().chain([&me]).collect();
    state.current().map(|(member, _)| *member).filter(|member| !listed.contains(member)).collect()
}

/// Selects the members to ask, in the given round, to probe a member that `me` cannot reach. They
/// are chosen round-robin among the reachable members that have reported.
pub(crate) fn helpers(view: &View, me: Member, about: Member, round: usize) -> Vec<Member> {
    let able = |member: &Member| view.about.contains_key(member);
    let fit = view.up.keys().copied().filter(|member| *member != me && *member != about);
    let fit: Vec<Member> = fit.filter(able).collect();
    let from = if fit.is_empty() { 0 } else { round * PROBE_HELPERS % fit.len() };
    fit.iter().cycle().skip(from).take(PROBE_HELPERS.min(fit.len())).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn m(node: u32) -> Member {
        Member::new(node, 1)
    }

    fn view(reaches: &[(u32, &[u32])]) -> View {
        let mut view = View::default();
        for (node, peers) in reaches {
            let reaches = peers.iter().map(|peer| m(*peer)).collect();
            view.about.insert(m(*node), MemberReport { reaches, ..MemberReport::for_tests() });
            view.up.insert(m(*node), 1_000);
        }
        view
    }

    #[test]
    fn member_missed_by_one_peer_is_still_reachable() {
        let view = view(&[(1, &[2]), (2, &[1, 3])]);
        assert_eq!(reached(&view.about), [m(1), m(2), m(3)].into());
        assert_eq!(seen(&view, m(3)), (vec![m(2)], vec![m(1)]));
        assert_eq!(seen(&view, m(1)), (vec![m(2)], vec![]), "a member does not report on itself");
    }

    #[test]
    fn summary_lists_only_exceptions_and_loses_nothing() {
        // Node 3 does not report, node 4 is dead, and node 5 is still joining.
        let mut view = view(&[(1, &[2, 5]), (2, &[1, 3, 5]), (5, &[1, 2, 3])]);
        view.sick.insert(m(2), "slow".into());
        view.about.get_mut(&m(2)).unwrap().log_delay_ms = 9;
        let summary = HealthSummary::of((1..=4).map(m), &view);
        assert_eq!(summary.broken, [(m(1), m(3))].into());
        let joined = serde_json::to_string(&summary.joined).unwrap();
        assert_eq!(joined, "[[1,1,0],[2,1,9],[3,1,null],[4,1,null]]");
        let line = |it: &MemberHealth| {
            let (reach, miss) = (it.reached_by.join(" "), it.missed_by.join(" "));
            format!("{} [{reach}] [{miss}] {} {:?}", it.member, it.log_delay_ms, it.sick)
        };
        let expected = [
            "1.1 [2.1 5.1] [] 0 None",
            "2.1 [1.1 5.1] [] 9 Some(\"slow\")",
            "3.1 [2.1 5.1] [1.1] 0 None",
            "4.1 [] [1.1 2.1 5.1] 0 None",
        ];
        assert_eq!(summary.expand().iter().map(line).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn probe_helpers_are_chosen_round_robin() {
        let mut view = view(&[(1, &[]), (2, &[]), (3, &[]), (4, &[]), (5, &[]), (6, &[])]);
        let ask = |view: &View, round| helpers(view, m(1), m(6), round);
        assert_eq!(ask(&view, 0), [m(2), m(3), m(4)]);
        assert_eq!(ask(&view, 1), [m(5), m(2), m(3)]);
        let both: BTreeSet<_> = ask(&view, 0).into_iter().chain(ask(&view, 1)).collect();
        assert_eq!(both.len(), 4, "all members except the prober and the target");
        view.about.clear();
        assert_eq!(ask(&view, 0), []);
    }
}
