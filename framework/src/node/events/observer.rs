//! Deriving events from the differences between rounds of reports. Pure.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::{NodeId, ShardId, Term};

use super::{
    doubts::{Doubts, Subject},
    event::{ClusterHealth, NodeEventKind as Kind},
    report::{Cursor, Replica, Report},
};

/// The result of polling every member once.
pub(super) struct Round {
    /// The members, and whether each is reachable.
    pub(super) members: BTreeMap<NodeId, bool>,
    /// The reports of those that answered, including the observer.
    pub(super) reports: BTreeMap<NodeId, Report>,
}

/// An event that has no id yet.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) node: NodeId,
    pub(super) kind: Kind,
    /// The groups whose subscribers on this node receive it.
    pub(super) groups: BTreeSet<String>,
    /// Whether it only repeats the state, which subscribers outside those groups do not need.
    pub(super) is_repetition: bool,
}

impl Change {
    pub(super) fn new(node: NodeId, kind: Kind, groups: BTreeSet<String>) -> Self {
        Self { node, kind, groups, is_repetition: false }
    }
}

/// What a node has observed so far.
pub(super) struct Observer {
    me: NodeId,
    up: BTreeSet<NodeId>,
    /// The members that went down, and the groups that received that event on this node.
    down: BTreeMap<NodeId, BTreeSet<String>>,
    /// Each shard's last known leader, and its term.
    leaders: BTreeMap<ShardId, (Term, Option<NodeId>)>,
    /// The disks that have been full, and whether each still is.
    full_disks: BTreeMap<NodeId, bool>,
    cursors: BTreeMap<NodeId, Cursor>,
    health: ClusterHealth,
    /// Whether the previous round found another health than `health`.
    health_differed: bool,
    /// The doubts in each group that this node leads.
    doubts: BTreeMap<String, Doubts>,
}

impl Round {
    /// Returns the best view of each shard: that of the newest term, and preferably its leader's.
    fn shards(&self) -> BTreeMap<ShardId, &Replica> {
        let mut all = Vec::new();
        for (node, report) in &self.reports {
            all.extend(report.shards.iter().map(|replica| (*node, replica)));
        }
        all.sort_by_key(|(node, it)| (it.term, it.leader == Some(*node), it.leader.is_some()));
        all.into_iter().map(|(_, replica)| (replica.shard, replica)).collect()
    }

    fn up(&self) -> BTreeSet<NodeId> {
        let linked = self.members.iter().filter(|(_, up)| **up).map(|(node, _)| node);
        linked.chain(self.reports.keys()).copied().collect()
    }

    /// Returns the health, given the number of shards that must have been reported.
    fn health(&self, expected: usize) -> ClusterHealth {
        let (shards, up) = (self.shards(), self.up());
        let is_served = |Replica { leader, voters, .. }: &&Replica| {
            leader.is_some()
                && 2 * voters.iter().filter(|it| up.contains(it)).count() > voters.len()
        };
        if shards.len() < expected || !shards.values().all(is_served) {
            ClusterHealth::Unavailable
        } else if self.reports.values().any(|report| report.has_problems) {
            ClusterHealth::Degraded
        } else {
            ClusterHealth::Healthy
        }
    }

    /// Returns the groups in which `me` has subscribed the longest. A node that restarts therefore
    /// never takes a group over, and one that fails loses it in the round that finds the effects.
    fn groups_led_by(&self, me: NodeId) -> BTreeSet<String> {
        let oldest = |group: &String| {
            let all = self.reports.iter();
            all.filter_map(|(node, report)| Some((*report.groups.get(group)?, *node))).min()
        };
        let own = self.reports.get(&me).into_iter().flat_map(|report| report.groups.keys());
        own.filter(|group| oldest(group).is_some_and(|(_, node)| node == me)).cloned().collect()
    }
}

impl Observer {
    /// Starts from the observer's own view.
    pub(super) fn new(me: NodeId, own: &Round) -> Self {
        let leaders = own.shards().into_iter().map(|(shard, it)| (shard, (it.term, it.leader)));
        Self {
            me,
            up: own.up(),
            down: BTreeMap::new(),
            leaders: leaders.collect(),
            full_disks: BTreeMap::new(),
            cursors: BTreeMap::new(),
            health: own.health(0),
            health_differed: false,
            doubts: BTreeMap::new(),
        }
    }

    /// Returns how far a member's quarantines have been read.
    pub(super) fn cursor(&self, node: NodeId) -> Option<Cursor> {
        self.cursors.get(&node).copied()
    }

    /// Returns what has changed since the previous round, in a cluster with this many shards.
    pub(super) fn observe(&mut self, round: &Round, shards: usize) -> Vec<Change> {
        let groups = round.groups_led_by(self.me);
        let mut changes = self.reachability(round, &groups);
        let mut add = |node, kind| changes.push(Change::new(node, kind, groups.clone()));
        for (shard, &Replica { term, leader, .. }) in round.shards() {
            let known = self.leaders.entry(shard).or_insert((term, leader));
            if let Some(node) = leader.filter(|_| term >= known.0) {
                if known.1 != leader {
                    add(node, Kind::LeaderChanged { shard, term, previous: known.1 });
                }
                *known = (term, leader);
            }
        }
        for (&node, report) in &round.reports {
            if report.disk_full != self.full_disks.get(&node).is_some_and(|is_full| *is_full) {
                self.full_disks.insert(node, report.disk_full);
                add(node, disk_state(report));
            }
            if report.missed > 0 {
                add(self.me, Kind::Missed { count: Some(report.missed) });
            }
            for entity in &report.quarantined {
                add(node, Kind::EntityQuarantined { entity: entity.clone() });
            }
            self.cursors.insert(node, report.cursor);
        }
        // A change must last for two rounds, because every handoff briefly leaves no leader.
        let health = round.health(shards);
        let previous = self.health;
        if health != previous && self.health_differed {
            self.health = health;
            add(self.me, Kind::HealthChanged { health, previous });
        }
        self.health_differed = health != self.health;
        self.cursors.retain(|node, _| round.members.contains_key(node));
        self.full_disks.retain(|node, _| round.members.contains_key(node));
        let mut previous = std::mem::take(&mut self.doubts);
        for group in groups {
            let mut doubts = previous.remove(&group).unwrap_or_default();
            self.raise(&mut doubts, &group, round, &changes);
            changes.iter().for_each(|change| doubts.record(change.node, &change.kind));
            if let Some(subjects) = doubts.end_round() {
                changes.extend(self.repeat(subjects, &group, round));
            }
            self.doubts.insert(group, doubts);
        }
        changes
    }

    /// Raises the doubts that follow from a round and its changes.
    fn raise(&self, doubts: &mut Doubts, group: &str, round: &Round, changes: &[Change]) {
        for change in changes {
            match change.kind {
                // If that node is only cut off, it reports the others as down.
                Kind::NodeDown => doubts.raise(self.up.iter().copied().map(Subject::Reachability)),
                Kind::NodeUp | Kind::HealthChanged { previous: ClusterHealth::Unavailable, .. } => {
                    doubts.raise([]);
                }
                _ => {}
            }
        }
        let members = || round.members.keys().copied();
        let mut is_stirred = doubts.forget_removed(&round.members);
        for (&node, report) in &round.reports {
            let Some(&since) = report.groups.get(group) else { continue };
            // This node's own events are in order. Its mark is new when it takes the group over.
            let is_me = node == self.me;
            let handled = report.handled.get(group).filter(|_| !is_me).copied().unwrap_or(0);
            if doubts.update(node, (since, handled)) {
                is_stirred = true;
                doubts.raise(members().filter(|it| is_me || *it == node).map(Subject::Disk));
            }
        }
        if is_stirred {
            doubts.raise(members().map(Subject::Reachability).chain([Subject::Health]));
            doubts.raise(self.full_disks.keys().copied().map(Subject::Disk));
        }
    }

    /// Returns the state of the subjects, and keeps only those whose state this node cannot give.
    fn repeat(&self, subjects: &mut BTreeSet<Subject>, group: &str, round: &Round) -> Vec<Change> {
        // During a partition, the side that serves must have the last word.
        let is_serving = self.health != ClusterHealth::Unavailable;
        subjects.extend(is_serving.then_some(Subject::Health));
        let state = |subject| match subject {
            Subject::Reachability(node) if !round.members.contains_key(&node) => None,
            Subject::Reachability(node) if self.up.contains(&node) => {
                is_serving.then_some((node, Kind::NodeUp))
            }
            Subject::Reachability(node) => Some((node, Kind::NodeDown)),
            Subject::Disk(node) => Some((node, disk_state(round.reports.get(&node)?))),
            Subject::Health => {
                Some((self.me, Kind::HealthChanged { health: self.health, previous: self.health }))
            }
        };
        let mut changes = Vec::new();
        subjects.retain(|subject| {
            let Some((node, kind)) = state(*subject) else { return true };
            changes.push(Change { node, kind, groups: [group.into()].into(), is_repetition: true });
            false
        });
        changes
    }

    fn reachability(&mut self, round: &Round, groups: &BTreeSet<String>) -> Vec<Change> {
        let up = round.up();
        let mut changes = Vec::new();
        for &node in self.up.difference(&up).filter(|node| round.members.contains_key(node)) {
            self.down.insert(node, groups.clone());
            changes.push(Change::new(node, Kind::NodeDown, groups.clone()));
        }
        for &node in up.difference(&self.up) {
            // After a partition, each side reports the end of the outages that it has reported.
            let groups = &self.down.remove(&node).unwrap_or_default() | groups;
            changes.push(Change::new(node, Kind::NodeUp, groups));
        }
        self.down.retain(|node, _| round.members.contains_key(node));
        self.up = up;
        changes
    }
}

fn disk_state(report: &Report) -> Kind {
    if report.disk_full { Kind::DiskFull } else { Kind::DiskRecovered }
}

#[cfg(test)]
mod tests {
    use super::{ClusterHealth::*, *};

    /// A round of three members and one shard. Each node subscribed to `g` at the given time.
    fn round(up: &[(u32, u64)], term: u64, leader: Option<u32>) -> Round {
        let all = [1, 2, 3].map(NodeId);
        let report = |&(node, since): &(u32, u64)| {
            let (shard, term, leader) = (ShardId(0), Term(term), leader.map(NodeId));
            let shards = vec![Replica { shard, term, leader, voters: all.into() }];
            let (has_problems, groups) = (up.len() < 3, [("g".to_owned(), since)].into());
            (NodeId(node), Report { shards, has_problems, groups, ..Report::default() })
        };
        Round {
            members: all.map(|node| (node, false)).into(),
            reports: up.iter().map(report).collect(),
        }
    }

    const ALL: [(u32, u64); 3] = [(1, 10), (2, 20), (3, 30)];

    /// Returns each change's node and kind, and whether the group receives it on this node.
    fn observe(observer: &mut Observer, round: &Round) -> Vec<(u32, Kind, bool)> {
        let changes = observer.observe(round, 1).into_iter();
        changes.map(|it| (it.node.0, it.kind, it.groups.contains("g"))).collect()
    }

    fn observer(me: u32) -> Observer {
        Observer::new(NodeId(me), &round(&ALL, 1, Some(1)))
    }

    fn took_over(term: u64) -> Kind {
        Kind::LeaderChanged { shard: ShardId(0), term: Term(term), previous: Some(NodeId(1)) }
    }

    #[test]
    fn successor_reports_a_failure_and_keeps_the_group() {
        for (me, leads) in [(2, true), (3, false)] {
            let (mut observer, failed) = (observer(me), round(&ALL[1..], 2, Some(3)));
            let expected = [(1, Kind::NodeDown, leads), (3, took_over(2), leads)];
            assert_eq!(observe(&mut observer, &failed), expected);
            let degraded = Kind::HealthChanged { health: Degraded, previous: Healthy };
            assert_eq!(observe(&mut observer, &failed), [(me, degraded, leads)]);
            let restarted = round(&[(1, 40), ALL[1], ALL[2]], 2, Some(3));
            assert_eq!(observe(&mut observer, &restarted), [(1, Kind::NodeUp, leads)]);
            let healthy = Kind::HealthChanged { health: Healthy, previous: Degraded };
            assert_eq!(observe(&mut observer, &restarted), [(me, healthy, leads)]);
        }
    }

    #[test]
    fn isolated_node_reports_the_lost_quorum_and_the_end_of_the_partition() {
        let (mut observer, alone) = (observer(3), round(&ALL[2..], 1, Some(1)));
        let both = |kind: Kind| [(1, kind.clone(), true), (2, kind, true)];
        assert_eq!(observe(&mut observer, &alone), both(Kind::NodeDown));
        let unavailable = Kind::HealthChanged { health: Unavailable, previous: Healthy };
        assert_eq!(observe(&mut observer, &alone), [(3, unavailable, true)]);
        assert_eq!(observe(&mut observer, &round(&ALL, 1, Some(1))), both(Kind::NodeUp));
    }

    #[test]
    fn handoff_is_one_event_and_stale_views_are_none() {
        let mut observer = observer(1);
        assert_eq!(observe(&mut observer, &round(&ALL, 2, None)), []);
        assert_eq!(observe(&mut observer, &round(&ALL, 2, Some(2))), [(2, took_over(2), true)]);
        assert_eq!(observe(&mut observer, &round(&ALL, 1, Some(1))), []);
        assert_eq!(observe(&mut observer, &round(&ALL, 3, Some(2))), []);
    }

    #[test]
    fn removed_member_is_not_down() {
        let mut without = round(&ALL[..2], 1, Some(1));
        without.members.remove(&NodeId(3));
        assert_eq!(observe(&mut observer(1), &without), []);
    }
}
