//! The cluster state, folded from its events. Pure.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::{Member, NodeId, Seq, ShardId, Timestamp};
use serde::Serialize;

use super::{
    event::{ClusterEvent, LEVEL, OLDEST_LEVEL},
    properties::{Affinity, DrainMode, Properties},
};

/// The lifecycle phase of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The member is catching up with the cluster state.
    Joining,
    /// The member has joined and has its share of shards.
    Joined,
    /// The member is handing off its shards.
    Leaving,
    /// The member is lost, and is being removed from its groups.
    Removing,
    /// The node is no longer a member.
    Removed,
}

/// The recorded state of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MemberState {
    /// The member's address, as `HOST:PORT`.
    pub address: String,
    /// The member's lifecycle phase.
    pub phase: Phase,
    /// The random token from the member's join request.
    #[serde(skip)]
    pub token: u64,
    /// When the member entered this phase, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The reason why the member entered this phase.
    pub reason: String,
    /// The member's self-reported properties.
    pub properties: Properties,
    /// The highest event level that the member's release understands.
    pub level: u16,
    /// The member's drain, if it is drained.
    pub drain: Option<Drain>,
    /// When the member's replicas were reassigned because it was unreachable, in milliseconds since
    /// the Unix epoch. `None` if it is not absent.
    pub absent_since_ms: Option<u64>,
}

/// A member's drain, which lasts until the member is resumed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Drain {
    /// What the drain moves off the member.
    pub mode: DrainMode,
    /// When the drain started, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The reason given for the drain.
    pub reason: String,
    /// The revision of the cluster state that recorded the drain.
    pub revision: u64,
}

/// Cluster-wide settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Settings {
    /// The reason why rebalancing is paused, if it is.
    pub paused: Option<String>,
    /// Whether shards are placed round-robin, ignoring node properties.
    pub modulo: bool,
    /// Whether only a shard's replicas with the newest version lead it.
    pub newest_leads: bool,
    /// The shards' affinities.
    pub affinity: BTreeMap<ShardId, Affinity>,
    /// The shards' preferred leaders.
    pub leaders: BTreeMap<ShardId, LeaderPreference>,
}

/// The preferred leader of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct LeaderPreference {
    /// The preferred node.
    pub node: NodeId,
    /// Whether an operator set the preference, in which case load balancing does not change it.
    pub pinned: bool,
}

/// The cluster state, folded from its events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ClusterState {
    /// The sequence number of the last event applied.
    pub revision: u64,
    /// The cluster's id, or `None` before the cluster is formed.
    pub cluster_id: Option<u64>,
    /// The cluster's name.
    pub name: String,
    /// The number of shards.
    pub shards: u16,
    /// The number of nodes that store each event, which is 0 if a database stores them.
    pub replication: u8,
    /// The cluster-wide settings.
    pub settings: Settings,
    /// All current and former members.
    #[serde(serialize_with = "as_list")]
    pub members: BTreeMap<Member, MemberState>,
}

fn as_list<S: serde::Serializer>(
    members: &BTreeMap<Member, MemberState>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Row<'a> {
        member: String,
        #[serde(flatten)]
        state: &'a MemberState,
    }
    let rows = members.iter().map(|(member, state)| Row { member: member.to_string(), state });
    serializer.collect_seq(rows)
}

impl ClusterState {
    /// Applies the next event, which has the given sequence number and timestamp.
    pub fn apply(&mut self, event: &ClusterEvent, seq: Seq, at: Timestamp) {
        use ClusterEvent as E;
        self.revision = seq.0;
        match event {
            E::Formed { cluster_id, name, shards, replication, member, address, reason } => {
                self.cluster_id = Some(*cluster_id);
                self.name.clone_from(name);
                (self.shards, self.replication) = (*shards, *replication);
                self.put(*member, address, 0, Phase::Joined, reason, at);
            }
            E::Joining { member, address, token, reason } => {
                self.put(*member, address, *token, Phase::Joining, reason, at);
            }
            E::Joined { member, reason } => self.phase(*member, Phase::Joined, reason, at),
            E::Moved { member, address, .. } => {
                self.update(*member, |state| state.address.clone_from(address))
            }
            E::Leaving { member, reason } => self.phase(*member, Phase::Leaving, reason, at),
            E::Removing { member, reason } => self.phase(*member, Phase::Removing, reason, at),
            E::Removed { member, reason } => self.phase(*member, Phase::Removed, reason, at),
            E::Recovered { cluster_id, member, address, reason } => {
                self.cluster_id = Some(*cluster_id);
                let others: Vec<_> = self.members.keys().copied().collect();
                for other in others {
                    self.phase(other, Phase::Removed, reason, at);
                }
                self.put(*member, address, 0, Phase::Joined, reason, at);
            }
            E::Described { member, roles, zone, rack, version, weight, level, .. } => {
                self.update(*member, |state| {
                    state.level = *level;
                    state.properties = Properties {
                        roles: roles.iter().cloned().collect(),
                        zone: zone.clone(),
                        rack: rack.clone(),
                        version: version.clone(),
                        weight: *weight,
                    };
                });
            }
            E::Draining { member, decommission, reason } => {
                self.update(*member, |state| {
                    let mode = match decommission {
                        true => DrainMode::Decommission,
                        false => DrainMode::Leaderships,
                    };
                    let reason = reason.clone();
                    state.drain = Some(Drain { mode, since_ms: at.0, reason, revision: seq.0 });
                });
            }
            E::Resumed { member, .. } => self.update(*member, |state| state.drain = None),
            E::Absent { member, .. } => {
                self.update(*member, |state| state.absent_since_ms = Some(at.0))
            }
            E::Returned { member, .. } => {
                self.update(*member, |state| state.absent_since_ms = None)
            }
            E::Paused { reason } => self.settings.paused = Some(reason.clone()),
            E::Unpaused { .. } => self.settings.paused = None,
            E::PlacementChosen { modulo, .. } => self.settings.modulo = *modulo,
            E::NewestPreferred { on, .. } => self.settings.newest_leads = *on,
            E::Bound { shard, nodes, role, zone, .. } => {
                let affinity = match (nodes.is_empty(), role.is_empty(), zone.is_empty()) {
                    (false, _, _) => Some(Affinity::Nodes(nodes.clone())),
                    (_, false, _) => Some(Affinity::Role(role.clone())),
                    (_, _, false) => Some(Affinity::Zone(zone.clone())),
                    _ => None,
                };
                self.settings.affinity.remove(shard);
                self.settings.affinity.extend(affinity.map(|affinity| (*shard, affinity)));
            }
            E::LeaderPreferred { shard, node, pinned, .. } => {
                let request = node.map(|node| (*shard, LeaderPreference { node, pinned: *pinned }));
                self.settings.leaders.remove(shard);
                self.settings.leaders.extend(request);
            }
            E::ReplicationChanged { factor, .. } => self.replication = *factor,
            E::SplitStarted { .. } => {}
            E::ShardSplit { split } => {
                let affinity = self.settings.affinity.get(&split.parent).cloned();
                self.settings.affinity.extend(affinity.map(|it| (ShardId(self.shards), it)));
                self.shards += 1;
            }
        }
    }

    /// Returns whether a database stores the data, so that shards have no replicas or quorums.
    pub(crate) fn has_shared_storage(&self) -> bool {
        self.cluster_id.is_some() && self.replication == 0
    }

    /// Returns the highest level that every member supports. The record of `me` may be outdated, so
    /// this release's level counts instead.
    pub(crate) fn common_level(&self, me: Member) -> u16 {
        let levels =
            self.current().map(|(member, it)| if *member == me { LEVEL } else { it.level });
        levels.min().unwrap_or(0).max(OLDEST_LEVEL)
    }

    fn put(
        &mut self,
        member: Member,
        address: &str,
        token: u64,
        phase: Phase,
        reason: &str,
        at: Timestamp,
    ) {
        // A drained node that gets a new disk stays drained until it is resumed.
        let before = self.newest(member.node).and_then(|newest| self.members.get(&newest));
        let drain = before.filter(|before| before.phase != Phase::Removed);
        let drain = drain.and_then(|before| before.drain.clone());
        let state = MemberState {
            address: address.to_owned(),
            phase,
            token,
            since_ms: at.0,
            reason: reason.to_owned(),
            properties: Properties::default(),
            level: 1,
            drain,
            absent_since_ms: None,
        };
        self.members.insert(member, state);
    }

    fn phase(&mut self, member: Member, phase: Phase, reason: &str, at: Timestamp) {
        self.update(member, |state| {
            (state.phase, state.since_ms) = (phase, at.0);
            reason.clone_into(&mut state.reason);
        });
    }

    fn update(&mut self, member: Member, change: impl FnOnce(&mut MemberState)) {
        if let Some(state) = self.members.get_mut(&member) {
            change(state);
        }
    }

    /// Returns the members that have not been removed, in order.
    pub(crate) fn current(&self) -> impl Iterator<Item = (&Member, &MemberState)> {
        self.members.iter().filter(|(_, state)| state.phase != Phase::Removed)
    }

    /// Returns a member's phase, or `None` if it was never a member.
    #[must_use]
    pub fn phase_of(&self, member: Member) -> Option<Phase> {
        self.members.get(&member).map(|state| state.phase)
    }

    /// Returns the members in any of these phases, in order.
    pub fn in_phase<'a>(&'a self, phases: &'a [Phase]) -> impl Iterator<Item = Member> + 'a {
        let within = self.members.iter().filter(|(_, state)| phases.contains(&state.phase));
        within.map(|(member, _)| *member)
    }

    /// Returns the members that have not been removed, with their addresses.
    #[must_use]
    pub fn present(&self) -> BTreeMap<Member, String> {
        self.current().map(|(member, state)| (*member, state.address.clone())).collect()
    }

    /// Returns whether the members report different values of `node.version`. Absent members are
    /// ignored, because they may never return.
    #[must_use]
    pub fn is_mixed(&self) -> bool {
        let counted = self.current().filter(|(_, state)| state.absent_since_ms.is_none());
        let mut versions = counted.map(|(_, state)| &state.properties.version);
        versions.next().is_some_and(|first| versions.any(|version| version != first))
    }

    /// Returns a node's newest incarnation, even if it was removed.
    #[must_use]
    pub fn newest(&self, node: NodeId) -> Option<Member> {
        self.members.keys().copied().rfind(|member| member.node == node)
    }

    /// Returns the joined nodes, each with its current incarnation.
    #[must_use]
    pub fn sharing(&self) -> BTreeMap<NodeId, Member> {
        self.in_phase(&[Phase::Joined]).map(|member| (member.node, member)).collect()
    }

    /// Returns the joined members, and the joining members that will regain their previous
    /// incarnation's share. Including the latter means that replacing a disk moves no other
    /// replicas.
    pub(crate) fn placed(&self) -> impl Iterator<Item = Member> + '_ {
        let replaces = |member: &Member| member.incarnation > 1;
        let back = self.in_phase(&[Phase::Joining]).filter(replaces);
        self.in_phase(&[Phase::Joined]).chain(back)
    }

    /// Returns the nodes on which replicas are placed: those that have a share and are neither
    /// absent nor decommissioned.
    #[must_use]
    pub fn placed_nodes(&self) -> BTreeSet<NodeId> {
        self.placed().filter(|member| !self.gives_away(*member)).map(|member| member.node).collect()
    }

    /// Returns whether a member is absent or decommissioned, so that its replicas move, or have
    /// moved, to other nodes.
    #[must_use]
    pub fn gives_away(&self, member: Member) -> bool {
        self.members.get(&member).is_some_and(|state| {
            state.absent_since_ms.is_some() || self.drained(member) == Some(DrainMode::Decommission)
        })
    }

    /// Returns a member's drain mode, or `None` if it is not drained.
    #[must_use]
    pub fn drained(&self, member: Member) -> Option<DrainMode> {
        self.members.get(&member)?.drain.as_ref().map(|drain| drain.mode)
    }

    /// Returns whether a member has joined and keeps its replicas.
    #[must_use]
    pub fn keeps(&self, member: Member) -> bool {
        self.phase_of(member) == Some(Phase::Joined) && !self.gives_away(member)
    }

    /// Returns why rebalancing is suspended, if it is: it was paused, or a member is in
    /// maintenance.
    #[must_use]
    pub fn held_back(&self) -> Option<String> {
        if let Some(reason) = &self.settings.paused {
            return Some(reason.clone());
        }
        let away = |member: &Member| self.drained(*member) == Some(DrainMode::Leaderships);
        let member = self.in_phase(&[Phase::Joined, Phase::Joining]).find(away)?;
        Some(format!("node {} is in maintenance", member.node.0))
    }
}
