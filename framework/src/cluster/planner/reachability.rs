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

use crate::cluster::model::{
    properties::MemberReport,
    state::{ClusterState, Phase},
    view::View,
};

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

/// The former name of [`MemberHealth`].
#[deprecated(note = "renamed to `MemberHealth`")]
pub type Sight = MemberHealth;

/// Returns all members that any reporting member can reach.
pub(crate) fn reached(about: &BTreeMap<Member, MemberReport>) -> BTreeSet<Member> {
    about.values().flat_map(|about| about.reaches.iter().copied()).collect()
}

/// Partitions the other reporting members into those that can reach a member and those that cannot.
pub(crate) fn seen(view: &View, member: Member) -> (Vec<Member>, Vec<Member>) {
    let others = view.about.iter().filter(|(other, _)| **other != member);
    let (reach, miss): (Vec<_>, Vec<_>) =
        others.partition(|(_, about)| about.reaches.contains(&member));
    let names =
        |some: Vec<(&Member, &MemberReport)>| some.into_iter().map(|(other, _)| *other).collect();
    (names(reach), names(miss))
}

/// Returns the health of every joined member.
pub(crate) fn sights(state: &ClusterState, view: &View) -> Vec<MemberHealth> {
    let text = |some: Vec<Member>| some.iter().map(ToString::to_string).collect();
    let sight = |member: Member| {
        let (reach, miss) = seen(view, member);
        MemberHealth {
            member: member.to_string(),
            reached_by: text(reach),
            missed_by: text(miss),
            log_delay_ms: view.about.get(&member).map_or(0, |about| about.log_delay_ms),
            sick: view.sick.get(&member).cloned(),
        }
    };
    state.in_phase(&[Phase::Joined]).map(sight).collect()
}

/// Selects the members to ask, in the given round, to probe a member that `me` cannot reach. They
/// are chosen round-robin among the reachable members that support probes.
pub(crate) fn helpers(view: &View, me: Member, about: Member, round: usize) -> Vec<Member> {
    let able = |member: &Member| view.about.get(member).is_some_and(|about| about.probes);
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
    fn probe_helpers_are_chosen_round_robin() {
        let mut view = view(&[(1, &[]), (2, &[]), (3, &[]), (4, &[]), (5, &[]), (6, &[])]);
        let ask = |view: &View, round| helpers(view, m(1), m(6), round);
        assert_eq!(ask(&view, 0), [m(2), m(3), m(4)]);
        assert_eq!(ask(&view, 1), [m(5), m(2), m(3)]);
        let both: BTreeSet<_> = ask(&view, 0).into_iter().chain(ask(&view, 1)).collect();
        assert_eq!(both.len(), 4, "all members except the prober and the target");
        // Older releases do not support probes.
        for about in view.about.values_mut() {
            about.probes = false;
        }
        assert_eq!(ask(&view, 0), []);
    }
}
