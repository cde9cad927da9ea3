//! Shard placement: which nodes store each shard, and which of them should lead it. Pure.
//!
//! Placement uses rendezvous hashing with bounded loads: a shard goes to the nodes with the highest
//! hash of shard and node, and no node gets more than its share. Shards are therefore spread
//! evenly, and most replicas stay in place when a node joins or leaves. A test pins the hash,
//! because changing it would make a new release move every replica.
//!
//! The same algorithm (`spread.rs`) selects zones first, then racks within each zone, then nodes
//! within each rack. A node's share is proportional to its weight within its rack. If no node has a
//! zone, a rack or a weight, there is one zone with one rack of equal nodes.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use duractor_journal::{NodeId, ShardId};
use xxhash_rust::xxh3::xxh3_64;

use super::spread::{Part, divide};
use crate::{
    cluster::model::properties::{Affinity, Properties},
    config::Version,
};

/// The desired placement of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The nodes that store the shard: as many as the replication factor, or all nodes if there are
    /// fewer.
    pub voters: BTreeSet<NodeId>,
    /// The voters that may lead the shard.
    pub candidates: BTreeSet<NodeId>,
    /// The candidate that should lead the shard.
    pub preferred: NodeId,
}

/// The attributes of a node that affect placement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    /// The node's properties.
    pub properties: Properties,
    /// Whether the node may lead: it is neither drained nor about to stop.
    pub leads: bool,
}

impl Default for Site {
    fn default() -> Self {
        Self { properties: Properties::default(), leads: true }
    }
}

/// The input to placement: the shards, the nodes and the constraints.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Placement {
    /// The nodes.
    pub sites: BTreeMap<NodeId, Site>,
    /// The number of shards.
    pub shards: u16,
    /// The number of nodes that store each shard.
    pub replication: u8,
    /// Whether to place shards round-robin, ignoring node properties. For tests.
    pub modulo: bool,
    /// Whether only a shard's replicas with the newest version may lead it.
    pub newest_leads: bool,
    /// The shards' affinities.
    pub affinity: BTreeMap<ShardId, Affinity>,
    /// The shards' preferred leaders.
    pub leaders: BTreeMap<ShardId, NodeId>,
}

/// Returns the placement of every shard on identical nodes, indexed by shard. Empty if there are no
/// nodes.
#[must_use]
pub fn place(nodes: &BTreeSet<NodeId>, shards: u16, replication: u8) -> Vec<Place> {
    let sites = nodes.iter().map(|node| (*node, Site::default())).collect();
    Placement { sites, shards, replication, ..Placement::default() }.places()
}

impl Placement {
    /// Returns the placement of every shard, indexed by shard. Empty if there are no nodes.
    #[must_use]
    pub fn places(&self) -> Vec<Place> {
        let copies = usize::from(self.replication.max(1)).min(self.sites.len());
        if copies == 0 {
            return Vec::new();
        }
        let voters = if self.modulo { self.round_robin(copies) } else { self.spread(copies) };
        let mut led: BTreeMap<NodeId, u64> = self.sites.keys().map(|node| (*node, 0)).collect();
        let mut places = Vec::with_capacity(voters.len());
        for (n, voters) in voters.into_iter().enumerate() {
            let shard = ShardId(n as u16);
            let candidates = self.candidates(shard, &voters);
            let choice =
                |node: &&NodeId| (self.weighted_leads(&led, **node), Reverse(hash(shard, **node)));
            let Some(preferred) = candidates.iter().min_by_key(choice).copied() else { continue };
            *led.entry(preferred).or_default() += 1;
            places.push(Place { voters, candidates, preferred });
        }
        self.even_out(&mut places, &mut led);
        // Apply preferences last, so that each moves only the leadership of its own shard.
        for (shard, node) in &self.leaders {
            if let Some(place) = places.get_mut(usize::from(shard.0))
                && place.candidates.contains(node)
            {
                place.preferred = *node;
            }
        }
        places
    }

    /// Returns a node's leaderships per weight if it led one more shard.
    fn weighted_leads(&self, led: &BTreeMap<NodeId, u64>, node: NodeId) -> u128 {
        let count = u128::from(led.get(&node).copied().unwrap_or(0)) + 1;
        (count << 32) / u128::from(self.weight(node))
    }

    fn weight(&self, node: NodeId) -> u64 {
        self.sites.get(&node).map_or(1, |site| u64::from(site.properties.weight.max(1)))
    }

    /// Moves preferred leaderships from more loaded to less loaded nodes while that improves the
    /// balance. The initial greedy pass cannot know which choices remain for later shards.
    fn even_out(&self, places: &mut [Place], led: &mut BTreeMap<NodeId, u64>) {
        let mut moved = true;
        while moved {
            moved = false;
            for place in places.iter_mut() {
                let choice = |node: &&NodeId| (self.weighted_leads(led, **node), **node);
                let Some(least) = place.candidates.iter().min_by_key(choice).copied() else {
                    continue;
                };
                let mut without = led.clone();
                without.entry(place.preferred).and_modify(|led| *led -= 1);
                if self.weighted_leads(led, least) >= self.weighted_leads(&without, place.preferred)
                {
                    continue;
                }
                *led = without;
                *led.entry(least).or_default() += 1;
                place.preferred = least;
                moved = true;
            }
        }
    }

    /// Returns the voters that may lead a shard. Never empty: if none qualifies, all do.
    fn candidates(&self, shard: ShardId, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let site = |node: &NodeId| self.sites.get(node);
        let mut fit = voters.clone();
        let mut narrow = |wanted: &dyn Fn(&NodeId) -> bool| {
            let some: BTreeSet<NodeId> = fit.iter().copied().filter(|node| wanted(node)).collect();
            if !some.is_empty() {
                fit = some;
            }
            fit.clone()
        };
        let able = narrow(&|node| site(node).is_some_and(|site| site.leads));
        if self.newest_leads {
            let version = |node: &NodeId| -> Option<Version> { site(node)?.properties.version() };
            let newest = able.iter().map(version).max().flatten();
            narrow(&|node| version(node) == newest);
        } else {
            // An older release may be unable to read what a newer one writes, or to execute its commands.
            let rank = |node: &NodeId| site(node)?.properties.rank();
            let newest = able.iter().map(rank).max().flatten();
            narrow(&|node| rank(node) == newest);
        }
        match self.affinity.get(&shard) {
            Some(Affinity::Nodes(nodes)) => {
                let first = nodes.iter().find(|node| fit.contains(node)).copied();
                first.map_or(fit, |first| [first].into())
            }
            Some(affinity) => narrow(&|node| self.matches(affinity, *node)),
            None => fit,
        }
    }

    fn matches(&self, affinity: &Affinity, node: NodeId) -> bool {
        let Some(Site { properties, .. }) = self.sites.get(&node) else { return false };
        match affinity {
            Affinity::Nodes(nodes) => nodes.contains(&node),
            Affinity::Role(role) => properties.roles.contains(role),
            Affinity::Zone(zone) => properties.zone == *zone,
        }
    }

    fn round_robin(&self, copies: usize) -> Vec<BTreeSet<NodeId>> {
        let nodes: Vec<NodeId> = self.sites.keys().copied().collect();
        let of = |shard: usize| (0..copies).map(|n| nodes[(shard + n) % nodes.len()]).collect();
        (0..usize::from(self.shards)).map(of).collect()
    }

    /// Places the shards with an affinity first, then the others around them.
    fn spread(&self, copies: usize) -> Vec<BTreeSet<NodeId>> {
        let mut voters: Vec<BTreeSet<NodeId>> = vec![BTreeSet::new(); usize::from(self.shards)];
        let mut given: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (shard, affinity) in &self.affinity {
            let Some(voters) = voters.get_mut(usize::from(shard.0)) else { continue };
            *voters = self.with_affinity(*shard, affinity, copies);
            for node in voters.iter() {
                *given.entry(*node).or_default() += 1;
            }
        }
        let free = (0..self.shards).map(ShardId).filter(|s| !self.affinity.contains_key(s));
        let wants: Vec<(ShardId, usize)> = free.map(|shard| (shard, copies)).collect();
        let nodes: Vec<NodeId> = self.sites.keys().copied().collect();
        self.divide(&wants, &nodes, &given, &mut voters, Level::Zones);
        voters
    }

    /// Divides the shards' replicas among nodes: by zone, then by rack, then by node.
    fn divide(
        &self,
        wants: &[(ShardId, usize)],
        nodes: &[NodeId],
        given: &BTreeMap<NodeId, usize>,
        voters: &mut [BTreeSet<NodeId>],
        level: Level,
    ) {
        let name =
            |node: &NodeId| self.sites.get(node).map(|site| level.of(&site.properties, *node));
        let mut groups: BTreeMap<Name<'_>, Vec<NodeId>> = BTreeMap::new();
        for node in nodes {
            if let Some(name) = name(node) {
                groups.entry(name).or_default().push(*node);
            }
        }
        let part = |nodes: &Vec<NodeId>| Part {
            weight: nodes.iter().map(|node| self.weight(*node)).sum(),
            size: nodes.len(),
            given: nodes.iter().filter_map(|node| given.get(node)).sum(),
        };
        let parts: Vec<Part> = groups.values().map(part).collect();
        let names: Vec<Name<'_>> = groups.keys().copied().collect();
        let counts = divide(wants, &parts, |shard, n| match names[n] {
            Name::Node(node) => hash(shard, node),
            Name::Group(name) => hash_of_name(shard, name),
        });
        for (n, (name, nodes)) in groups.iter().enumerate() {
            let counted = wants.iter().zip(&counts).map(|((shard, _), counts)| (*shard, counts[n]));
            let wants: Vec<_> = counted.filter(|(_, want)| *want > 0).collect();
            match (name, level.next()) {
                (Name::Node(node), _) => {
                    for (shard, _) in wants {
                        voters[usize::from(shard.0)].insert(*node);
                    }
                }
                (Name::Group(_), next) => self.divide(&wants, nodes, given, voters, next),
            }
        }
    }

    /// Selects the nodes for a shard with an affinity: matching nodes first, spread over zones and
    /// racks, and then others if there are too few.
    fn with_affinity(
        &self,
        shard: ShardId,
        affinity: &Affinity,
        copies: usize,
    ) -> BTreeSet<NodeId> {
        let mut chosen: BTreeSet<NodeId> = BTreeSet::new();
        let alike = |chosen: &BTreeSet<NodeId>, node: NodeId, with_rack: bool| {
            let Some(site) = self.sites.get(&node) else { return 0 };
            let place = |other: &&NodeId| {
                self.sites.get(other).is_some_and(|other| {
                    other.properties.zone == site.properties.zone
                        && (!with_rack || other.properties.rack == site.properties.rack)
                })
            };
            chosen.iter().filter(place).count()
        };
        while chosen.len() < copies {
            let left = self.sites.keys().copied().filter(|node| !chosen.contains(node));
            let next = left.min_by_key(|node| {
                let zone = alike(&chosen, *node, false);
                let rack = alike(&chosen, *node, true);
                (!self.matches(affinity, *node), zone, rack, Reverse(hash(shard, *node)), *node)
            });
            let Some(next) = next else { break };
            chosen.insert(next);
        }
        chosen
    }
}

/// The level of the topology at which nodes are grouped.
#[derive(Debug, Clone, Copy)]
enum Level {
    Zones,
    Racks,
    Nodes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Name<'a> {
    Group(&'a str),
    Node(NodeId),
}

impl Level {
    fn of(self, properties: &Properties, node: NodeId) -> Name<'_> {
        match self {
            Level::Zones => Name::Group(&properties.zone),
            Level::Racks => Name::Group(&properties.rack),
            Level::Nodes => Name::Node(node),
        }
    }

    fn next(self) -> Self {
        match self {
            Level::Zones => Level::Racks,
            Level::Racks | Level::Nodes => Level::Nodes,
        }
    }
}

fn hash(shard: ShardId, node: NodeId) -> u64 {
    let mut bytes = [0; 6];
    bytes[..2].copy_from_slice(&shard.0.to_le_bytes());
    bytes[2..].copy_from_slice(&node.0.to_le_bytes());
    xxh3_64(&bytes)
}

fn hash_of_name(shard: ShardId, name: &str) -> u64 {
    let bytes: Vec<u8> = shard.0.to_le_bytes().into_iter().chain(name.bytes()).collect();
    xxh3_64(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: u32) -> BTreeSet<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    fn spread(counts: impl Iterator<Item = usize>) -> usize {
        let counts: Vec<_> = counts.collect();
        counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0)
    }

    #[test]
    fn replicas_and_leaders_are_spread() {
        for count in 1..=12 {
            for shards in [1, 2, 3, 12, 64, 256] {
                for replication in [1, 2, 3, 5] {
                    let nodes = nodes(count);
                    let places = place(&nodes, shards, replication);
                    assert_eq!(places.len(), usize::from(shards));
                    let copies = usize::from(replication).min(nodes.len());
                    assert!(places.iter().all(|p| p.voters.len() == copies));
                    assert!(places.iter().all(|p| p.voters.contains(&p.preferred)));
                    let kept = |node| places.iter().filter(|p| p.voters.contains(node)).count();
                    let led =
                        |node: &NodeId| places.iter().filter(|p| p.preferred == *node).count();
                    let what = format!("{count} nodes, {shards} shards, {replication} copies");
                    assert!(spread(nodes.iter().map(kept)) <= 1, "{what}: replicas");
                    assert!(spread(nodes.iter().map(led)) <= 2, "{what}: leaders");
                }
            }
        }
    }

    #[test]
    fn few_replicas_move_when_a_node_joins() {
        for count in 3..=9 {
            let (before, after) = (place(&nodes(count), 64, 3), place(&nodes(count + 1), 64, 3));
            let moved: usize = before
                .iter()
                .zip(&after)
                .map(|(b, a)| a.voters.difference(&b.voters).count())
                .sum();
            // The new node's share must move. The load bound can double that.
            let share = 64 * 3 / (count as usize + 1);
            assert!(moved <= 2 * share, "{count} nodes: {moved} moved, the share is {share}");
        }
    }

    #[test]
    fn placement_matches_golden_values() {
        let voters = |place: &Place| place.voters.iter().map(|node| node.0).collect::<Vec<_>>();
        let rows: Vec<_> =
            place(&nodes(5), 6, 3).iter().map(|p| (voters(p), p.preferred.0)).collect();
        assert_eq!(rows, GOLDEN.map(|(voters, preferred)| (voters.to_vec(), preferred)));
    }

    const GOLDEN: [([u32; 3], u32); 6] = [
        ([1, 3, 5], 3),
        ([2, 4, 5], 4),
        ([1, 3, 4], 1),
        ([1, 2, 5], 2),
        ([3, 4, 5], 5),
        ([2, 3, 4], 2),
    ];

    #[test]
    fn placement_without_nodes_is_empty() {
        assert!(place(&BTreeSet::new(), 12, 3).is_empty());
    }
}
