//! The planner, which computes the next steps that bring the groups in line with the cluster state.
//! Pure.
//!
//! The leader of shard 0 calls it repeatedly. It returns only steps that are safe to take now; a
//! step that must wait, or that was lost, is returned by a later call.

use std::collections::BTreeSet;

use duractor_journal::{Member, ShardId};

pub use super::safety_checks::check_removal;
use super::{auto_events::auto_events, desired::placement, placement::Place};
pub use crate::cluster::model::view::{GroupReport, View};
use crate::cluster::model::{
    event::ClusterEvent,
    state::{ClusterState, Phase},
};

/// The log latency from which a leader gives up its shards together. A transfer waits for several
/// of its writes.
const SLOW_LOG_MS: u64 = 100;

/// One planned action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Record an event.
    Record(ClusterEvent),
    /// Make a group's leader change the group's members.
    Members {
        /// The group.
        shard: ShardId,
        /// The group's leader.
        leader: Member,
        /// The new voters.
        voters: BTreeSet<Member>,
        /// The new learners.
        learners: BTreeSet<Member>,
    },
    /// Make a group's leader transfer its leadership.
    Transfer {
        /// The group.
        shard: ShardId,
        /// The current leader.
        leader: Member,
        /// The new leader.
        to: Member,
    },
}

/// Returns the steps to take now, if every member is to replicate shard 0.
#[must_use]
pub fn plan(state: &ClusterState, view: &View) -> Vec<Step> {
    plan_within(state, view, None, false)
}

/// Returns the steps to take now, with at most `bound` replicas of shard 0.
pub(crate) fn plan_within(
    state: &ClusterState,
    view: &View,
    bound: Option<usize>,
    has_witness: bool,
) -> Vec<Step> {
    let mut steps: Vec<Step> =
        auto_events(state, view, bound.is_some()).into_iter().map(Step::Record).collect();
    let places = placement(state, view).places();
    let held = state.held_back().is_some();
    // A copy continues after the step that waited for it has timed out.
    let copied =
        |group: &&GroupReport| group.is_copy_in_progress() && !view.busy.contains(&group.shard);
    let moves = view.busy.len() + view.groups.values().filter(copied).count();
    let mut planner =
        Planner { state, view, bound, held, has_witness, moves, handing: view.handing.clone() };
    let mut places: Vec<(ShardId, &Place)> = (0..).map(ShardId).zip(&places).collect();
    // Shards whose steps failed go last, oldest failure first, so that a few stuck shards cannot
    // block the rest.
    places.sort_by_key(|(shard, _)| (view.failed.get(shard).copied(), *shard));
    for (shard, place) in places {
        let Some(group) = view.groups.get(&shard) else { continue };
        if !view.busy.contains(&shard) && view.up.contains_key(&group.leader) {
            steps.extend(planner.step(group, place));
        }
    }
    steps
}

struct Planner<'a> {
    state: &'a ClusterState,
    view: &'a View,
    bound: Option<usize>,
    /// Whether rebalancing is suspended.
    held: bool,
    /// Whether a group with one voter is waiting for its second node to return.
    has_witness: bool,
    moves: usize,
    handing: BTreeSet<Member>,
}

impl Planner<'_> {
    /// Returns the step that one group needs, if any.
    fn step(&mut self, group: &GroupReport, place: &Place) -> Option<Step> {
        let sharing = self.state.sharing();
        let desired: BTreeSet<Member> =
            place.voters.iter().filter_map(|node| sharing.get(node).copied()).collect();
        let target = self.target(group, &desired, place.voters.len());
        let drained = |member: &Member| self.state.drained(*member).is_some();
        let able = |member: &Member| self.view.can_lead(self.state, group, *member);
        // If all target voters are drained, one of them has to lead anyway.
        let has_undrained = !target.iter().all(drained);
        // Shards stall on a leader whose entities are not running, so move them even if rebalancing
        // is suspended.
        let up_ms = self.view.up.get(&group.leader).copied().unwrap_or(0);
        let stalled = self.view.is_stopping(group.leader) && up_ms >= self.view.settle_ms;
        let unhealthy = stalled || self.view.sick.contains_key(&group.leader);
        if self.state.has_shared_storage() {
            let must_go = unhealthy || drained(&group.leader) || !self.state.keeps(group.leader);
            return self.move_to_preferred(group, place, must_go);
        }
        if (unhealthy || drained(&group.leader) && has_undrained) && group.voters.iter().any(able) {
            let to = self.successor(group, &group.voters, place)?;
            return self.evacuate(group, to);
        }
        if !target.contains(&group.leader) {
            // Transfer leadership before removing the leader, so that the group always has one.
            // Avoid a drained successor, which would give it back.
            if (!has_undrained || target.iter().any(able))
                && let Some(to) = self.successor(group, &target, place)
            {
                return self.evacuate(group, to);
            }
            let mut both = target.clone();
            both.insert(group.leader);
            return self.members(group, both);
        }
        let settled = !group.changing
            && target == group.voters
            && self.learners(group, &target) == group.learners;
        if !settled {
            return self.members(group, target);
        }
        self.move_to_preferred(group, place, false)
    }

    /// Plans a transfer to the preferred leader. Unless the transfer is urgent, it waits until that
    /// member has settled and rebalancing is allowed.
    fn move_to_preferred(
        &mut self,
        group: &GroupReport,
        place: &Place,
        is_urgent: bool,
    ) -> Option<Step> {
        let preferred = self.state.sharing().get(&place.preferred).copied()?;
        let long_up = self.view.up.get(&preferred).is_some_and(|ms| *ms >= self.view.settle_ms);
        let fit = preferred != group.leader
            && (is_urgent || long_up && !self.held)
            && self.view.can_lead(self.state, group, preferred);
        if fit { self.transfer(group, preferred) } else { None }
    }

    /// Returns the voters that the group should have now: the desired members that are reachable or
    /// already vote, topped up with current voters. A replica is therefore removed only after its
    /// replacement has been added.
    fn target(
        &self,
        group: &GroupReport,
        desired: &BTreeSet<Member>,
        copies: usize,
    ) -> BTreeSet<Member> {
        let up = |member: &Member| self.view.up.contains_key(member);
        let stays = |member: &Member| self.state.keeps(*member);
        // While rebalancing is suspended, still finish changes in progress and remove members that
        // must go. A node that a witness has excluded gets its votes back too.
        let is_alone = self.has_witness && group.voters.len() == 1;
        if self.held && !is_alone && !group.changing && group.voters.iter().all(stays) {
            return group.voters.clone();
        }
        // As the second of two voters, it would stop all writes.
        let is_unfit = |member: &Member| {
            is_alone
                && self.view.about.get(member).is_some_and(|it| !super::redundancy::can_write(it))
        };
        let mut target: BTreeSet<Member> = desired
            .iter()
            .copied()
            .filter(|member| group.voters.contains(member) || (up(member) && !is_unfit(member)))
            .collect();
        let mut rest: Vec<Member> = group.voters.difference(desired).copied().collect();
        rest.sort_by_key(|member| (!up(member), !stays(member), *member));
        let missing = copies.saturating_sub(target.len());
        target.extend(rest.into_iter().take(missing));
        target
    }

    /// Returns the learners that the group should have.
    ///
    /// In shard 0, the non-voting members are learners, up to the bound on its replicas. A
    /// member that is leaving, or is up while being removed, stays a learner until no other group
    /// contains it. In other shards, the learners are the members that were about to be promoted
    /// when rebalancing was suspended, or that a witness has excluded; dropping them would mean
    /// copying everything again later.
    fn learners(&self, group: &GroupReport, voters: &BTreeSet<Member>) -> BTreeSet<Member> {
        if group.shard != ShardId(0) {
            let is_alone = self.has_witness && voters.len() == 1;
            let waits = |member: &Member| {
                (self.held || is_alone) && self.state.keeps(*member) && !voters.contains(member)
            };
            return group.newcomers().filter(waits).collect();
        }
        // An unreported group may still depend on the member, or even be led by it, and a member
        // that knows no cluster leader gets no orders.
        let elsewhere = |member: &Member| {
            let mut others =
                (1..self.state.shards).map(|shard| self.view.groups.get(&ShardId(shard)));
            others.any(|group| group.is_none_or(|group| group.has(*member)))
        };
        let follows = |member: &Member| match self.state.phase_of(*member) {
            Some(Phase::Joining | Phase::Joined) => {
                self.view.up.contains_key(member) || group.learners.contains(member)
            }
            Some(Phase::Leaving) => elsewhere(member),
            Some(Phase::Removing) => self.view.up.contains_key(member) && elsewhere(member),
            _ => false,
        };
        let members = self.state.members.keys().copied();
        let mut learners: Vec<_> =
            members.filter(|it| !voters.contains(it) && follows(it)).collect();
        // Prefer the members that stay, and then those that need no copy.
        learners.sort_by_key(|member| (!self.state.keeps(*member), !group.has(*member)));
        let room = self.bound.map_or(usize::MAX, |bound| bound.saturating_sub(voters.len()));
        learners.into_iter().take(room).collect()
    }

    /// Selects the successor of an outgoing leader: among the eligible voters, the preferred
    /// leader, or else the one that leads the fewest shards.
    fn successor(
        &self,
        group: &GroupReport,
        among: &BTreeSet<Member>,
        place: &Place,
    ) -> Option<Member> {
        let fit = |member: &&Member| {
            **member != group.leader
                && group.voters.contains(member)
                && self.view.up.contains_key(member)
                && group.is_caught_up(**member)
        };
        let led = |member: &Member| {
            self.view.groups.values().filter(|group| group.leader == *member).count()
        };
        let best = among.iter().filter(fit).min_by_key(|member| {
            let able = self.view.can_lead(self.state, group, **member);
            (!able, member.node != place.preferred, led(member), **member)
        });
        best.copied()
    }

    /// Plans a transfer away from a leader that must give up the shard.
    ///
    /// Transfers normally take turns, so that few shards pause at once. The shards of an impaired
    /// leader are stalling already and each transfer is slow, so they all move together.
    fn evacuate(&mut self, group: &GroupReport, to: Member) -> Option<Step> {
        let (shard, leader) = (group.shard, group.leader);
        let about = self.view.about.get(&leader);
        let impaired = self.view.sick.contains_key(&leader)
            || about.is_some_and(|about| about.disk_full || about.log_delay_ms >= SLOW_LOG_MS);
        if !impaired {
            return self.transfer(group, to);
        }
        self.handing.extend([leader, to]);
        // The leader may be transferring the shard already, such as for an earlier cluster leader.
        (!group.executing).then_some(Step::Transfer { shard, leader, to })
    }

    /// Plans a leadership transfer, unless either node is involved in another.
    fn transfer(&mut self, group: &GroupReport, to: Member) -> Option<Step> {
        if self.handing.contains(&group.leader) || self.handing.contains(&to) {
            return None;
        }
        self.handing.extend([group.leader, to]);
        Some(Step::Transfer { shard: group.shard, leader: group.leader, to })
    }

    fn members(&mut self, group: &GroupReport, voters: BTreeSet<Member>) -> Option<Step> {
        let learners = self.learners(group, &voters);
        // A change that a deposed leader left unfinished looks complete, and only the planner
        // completes it.
        if voters == group.voters && learners == group.learners && !group.changing {
            return None;
        }
        // The new voters need a live quorum. If one node leaves while another is down, wait until
        // the latter is back.
        let live = voters.iter().filter(|voter| self.view.up.contains_key(voter)).count();
        if voters != group.voters && live * 2 <= voters.len() {
            return None;
        }
        if !voters.is_subset(&group.voters) && !group.is_copy_in_progress() {
            if self.moves >= self.view.moves {
                return None;
            }
            self.moves += 1;
        }
        Some(Step::Members { shard: group.shard, leader: group.leader, voters, learners })
    }
}
