//! Rebalancing dry runs: which shards would move, and why. Pure.

use std::{collections::BTreeSet, fmt};

use duractor_journal::{Member, NodeId, ShardId};
use serde::{Deserialize, Serialize};

use super::{desired::placement, placement::Place};
use crate::cluster::model::{
    error::{RejectReason, list},
    event::ClusterEvent,
    properties::DrainMode,
    state::{ClusterState, Phase},
    view::{GroupReport, View},
};

/// A hypothetical change for a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "if", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum WhatIf {
    /// No change: shows the moves that the current state requires.
    Nothing,
    /// A node is drained.
    Drain {
        /// The node to drain.
        node: NodeId,
        /// What the drain moves off the node.
        mode: DrainMode,
    },
    /// A drained node is resumed.
    Resume {
        /// The node to resume.
        node: NodeId,
    },
    /// A node leaves or is removed.
    Remove {
        /// The node to remove.
        node: NodeId,
    },
}

/// The part of a shard that moves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "what", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Change {
    /// The shard's replicas change.
    Replicas {
        /// The members that gain a replica, such as `2.1`.
        add: Vec<String>,
        /// The members that lose their replica.
        remove: Vec<String>,
    },
    /// The shard's leader changes.
    Leader {
        /// The current leader, such as `2.1`.
        from: String,
        /// The new leader.
        to: String,
    },
}

/// One planned move of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Move {
    /// The shard.
    pub shard: u16,
    /// The part of the shard that moves.
    #[serde(flatten)]
    pub change: Change,
    /// The reason for the move.
    pub reason: String,
}

/// The result of a rebalancing dry run. Its [`Display`](fmt::Display) output has one line per move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RebalancePlan {
    /// The revision of the cluster state that the plan is based on.
    pub revision: u64,
    /// The reason why only essential moves are currently executed, if rebalancing is held back.
    pub held_back: Option<String>,
    /// The moves, ordered by shard.
    pub moves: Vec<Move>,
    /// The shards without a reported leader, whose moves are unknown.
    pub unknown: Vec<u16>,
    /// The total number of shards.
    pub shards: u16,
}

/// Computes the moves that a hypothetical change would cause.
///
/// # Errors
///
/// Returns [`RejectReason::UnknownNode`] if the node is not a member.
pub fn forecast(
    state: &ClusterState,
    view: &View,
    what_if: WhatIf,
) -> Result<RebalancePlan, RejectReason> {
    let state = apply_what_if(state, what_if)?;
    let mut forecast = RebalancePlan {
        revision: state.revision,
        held_back: state.held_back(),
        shards: state.shards,
        ..RebalancePlan::default()
    };
    for (n, place) in placement(&state, view).places().iter().enumerate() {
        match view.groups.get(&ShardId(n as u16)) {
            Some(group) => forecast.moves.extend(moves((&state, view), group, place)),
            None => forecast.unknown.push(n as u16),
        }
    }
    Ok(forecast)
}

/// Returns the state after a hypothetical change.
fn apply_what_if(state: &ClusterState, what_if: WhatIf) -> Result<ClusterState, RejectReason> {
    let mut state = state.clone();
    let revision = state.revision;
    let event = |member| {
        let reason = "a dry run".to_owned();
        match what_if {
            WhatIf::Nothing | WhatIf::Resume { .. } => ClusterEvent::Resumed { member, reason },
            WhatIf::Remove { .. } => ClusterEvent::Removing { member, reason },
            WhatIf::Drain { mode, .. } => {
                let decommission = mode == DrainMode::Decommission;
                ClusterEvent::Draining { member, decommission, reason }
            }
        }
    };
    let node = match what_if {
        WhatIf::Nothing => return Ok(state),
        WhatIf::Drain { node, .. } | WhatIf::Resume { node } | WhatIf::Remove { node } => node,
    };
    let known = |member: &Member| state.phase_of(*member) != Some(Phase::Removed);
    let member = state.newest(node).filter(known).ok_or(RejectReason::UnknownNode { node })?;
    state.apply(&event(member), duractor_journal::Seq(revision), duractor_journal::Timestamp(0));
    Ok(state)
}

fn moves((state, view): (&ClusterState, &View), group: &GroupReport, place: &Place) -> Vec<Move> {
    let sharing = state.sharing();
    let wanted: BTreeSet<Member> =
        place.voters.iter().filter_map(|node| sharing.get(node).copied()).collect();
    let shard = group.shard.0;
    let text = |members: Vec<&Member>| members.iter().map(ToString::to_string).collect();
    let add: Vec<&Member> = wanted.difference(&group.voters).collect();
    let removed: Vec<&Member> = group.voters.difference(&wanted).collect();
    let mut moves = Vec::new();
    if !state.has_shared_storage() && (!add.is_empty() || !removed.is_empty()) {
        let mut reasons: Vec<String> =
            removed.iter().filter_map(|m| removal_reason(state, **m)).collect();
        if reasons.is_empty() {
            reasons.push("the nodes' shares have changed".to_owned());
        }
        let change = Change::Replicas { add: text(add), remove: text(removed) };
        moves.push(Move { shard, change, reason: reasons.join("; ") });
    }
    if let Some(to) = sharing.get(&place.preferred).filter(|to| **to != group.leader) {
        let unhealthy = view.sick.get(&group.leader);
        let unhealthy = unhealthy.map(|why| format!("{} is unhealthy: {why}", group.leader));
        let why = || leader_reason(state, group.leader, *to, group.shard, &wanted);
        let reason = unhealthy.unwrap_or_else(why);
        let change = Change::Leader { from: group.leader.to_string(), to: to.to_string() };
        moves.push(Move { shard, change, reason });
    }
    moves
}

/// Returns why a member loses its replicas, unless the reason is rebalancing.
fn removal_reason(state: &ClusterState, member: Member) -> Option<String> {
    let known = state.members.get(&member)?;
    match known.phase {
        Phase::Leaving => Some(format!("{member} is leaving: {}", known.reason)),
        Phase::Removing | Phase::Removed => Some(format!("{member} is removed: {}", known.reason)),
        _ if known.absent_since_ms.is_some() => {
            Some(format!("{member} has been absent for too long"))
        }
        _ => {
            let drain = known.drain.as_ref().filter(|d| d.mode == DrainMode::Decommission)?;
            Some(format!("{member} is decommissioned: {}", drain.reason))
        }
    }
}

fn leader_reason(
    state: &ClusterState,
    from: Member,
    to: Member,
    shard: ShardId,
    wanted: &BTreeSet<Member>,
) -> String {
    if let Some(drain) = state.members.get(&from).and_then(|known| known.drain.as_ref()) {
        return format!("{from} is drained: {}", drain.reason);
    }
    if !wanted.contains(&from) {
        return format!("{from} no longer keeps a replica");
    }
    if let Some(request) =
        state.settings.leaders.get(&shard).filter(|request| request.node == to.node)
    {
        return match request.pinned {
            true => format!("{to} is the pinned leader"),
            false => "load is balanced across the nodes".to_owned(),
        };
    }
    if state.settings.affinity.contains_key(&shard) {
        return "the shard has an affinity".to_owned();
    }
    "leaderships are spread evenly".to_owned()
}

impl fmt::Display for RebalancePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shards: BTreeSet<u16> = self.moves.iter().map(|one| one.shard).collect();
        writeln!(f, "revision {}: {} of {} shards move", self.revision, shards.len(), self.shards)?;
        if let Some(reason) = &self.held_back {
            writeln!(f, "only essential moves are executed: {reason}")?;
        }
        for one in &self.moves {
            let shard = ShardId(one.shard);
            match &one.change {
                Change::Replicas { add, remove } => {
                    let add = add.iter().map(|member| format!("+{member}"));
                    let all: Vec<_> =
                        add.chain(remove.iter().map(|member| format!("-{member}"))).collect();
                    writeln!(f, "{shard}: replicas {} ({})", all.join(" "), one.reason)?;
                }
                Change::Leader { from, to } => {
                    writeln!(f, "{shard}: leader {from} to {to} ({})", one.reason)?;
                }
            }
        }
        if !self.unknown.is_empty() {
            let unknown: Vec<_> = self.unknown.iter().copied().map(ShardId).collect();
            writeln!(f, "no node reports leading {}", list(&unknown))?;
        }
        Ok(())
    }
}
