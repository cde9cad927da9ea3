//! What a seed is about: how many nodes, how they are set up, which troubles strike.

use std::time::Duration;

use duractor::EntitySettings;
use duractor_journal::transport::Channel;

use super::{Planted, extra::Extra, fault_kind::Trouble};
use crate::simulator::{disk::DiskFaults, network::NetConfig, rng::Rng};

/// What a seed is about.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) nodes: u32,
    pub(crate) shards: u16,
    pub(crate) segment_bytes: u64,
    /// Heartbeat, shortest and longest election.
    pub(crate) timing_ms: (u64, u64, u64),
    pub(crate) net: NetConfig,
    pub(crate) disk: DiskFaults,
    pub(crate) troubles: Vec<Trouble>,
    /// Between two troubles, on average.
    pub(crate) trouble_ms: u64,
    /// How long the load goes on.
    pub(crate) load_ms: u64,
    pub(crate) accounts: usize,
    pub(crate) clients: usize,
    pub(crate) singletons: usize,
    /// Locks, and as many semaphores.
    pub(crate) locks: usize,
    /// Clients of them.
    pub(crate) lockers: usize,
    /// A session's lease.
    pub(crate) lease_ms: u64,
    /// Between which transfers go.
    pub(crate) purses: usize,
    /// Clients that transfer.
    pub(crate) tellers: usize,
    /// Clients of entities that deliver, remind and are remembered.
    pub(crate) errands: usize,
    /// How much later a reminder is due, at most.
    pub(crate) remind_ms: u64,
    /// Between two calls of a client, at most.
    pub(crate) pause_ms: u64,
    /// Bytes of an event beside its number, at most.
    pub(crate) padding: u64,
    pub(crate) settings: EntitySettings,
    /// How long a node is away before others get its replicas.
    pub(crate) replace_after_ms: u64,
    /// How many groups may take in replicas at once.
    pub(crate) moves: u64,
    /// Zone, rack and weight of each node.
    pub(crate) sites: Vec<(String, String, u64)>,
    /// Whether a node is drained and stopped in quiet at the end.
    pub(crate) rehearsal: bool,
    /// Whether a client asks that is no node.
    pub(crate) guest: bool,
    /// What else there is in some seeds.
    pub(crate) extra: Extra,
}

impl Plan {
    /// The plan of a seed; of a bug that must be found, with what finds it.
    pub(crate) fn draw(rng: &mut Rng, planted: Option<Planted>) -> Self {
        let wanted = planted.map_or(&[][..], Planted::needs);
        // What finds a bug comes often then.
        let (part, rest_ms) = if wanted.is_empty() { (0.3, 400) } else { (0.1, 150) };
        let mut troubles: Vec<_> =
            Trouble::USUAL.into_iter().filter(|_| rng.chance(part)).collect();
        troubles.extend(wanted);
        if troubles.is_empty() {
            troubles.push(Trouble::Cut);
        }
        let nodes = [3, 3, 3, 4][rng.index(4)];
        Self {
            nodes,
            shards: 1 + rng.below(3) as u16,
            segment_bytes: (16 << 10) + 512 * rng.below(64),
            timing_ms: timing(rng),
            net: net(rng),
            disk: DiskFaults::default(),
            troubles,
            trouble_ms: 50 + rng.below(rest_ms),
            load_ms: 1_000 + rng.below(2_500),
            accounts: 1 + rng.index(4),
            clients: 1 + rng.index(4),
            singletons: 1 + rng.index(3),
            purses: 2 + rng.index(4),
            tellers: if planted.is_some_and(Planted::is_transfer) { 2 } else { rng.index(3) },
            pause_ms: 10 + rng.below(40),
            padding: if rng.chance(0.3) { 1_500 } else { 30 },
            settings: settings(rng),
            locks: 1 + rng.index(3),
            lockers: if wanted.is_empty() { rng.index(6) } else { 2 + rng.index(3) },
            lease_ms: 300 + rng.below(1_700),
            errands: if wanted.is_empty() { rng.index(3) } else { 1 + rng.index(2) },
            remind_ms: 200 + rng.below(3_000),
            replace_after_ms: if rng.chance(0.3) { 1_000 + rng.below(1_000) } else { 300_000 },
            moves: 1 + rng.below(3),
            sites: sites(rng, nodes),
            rehearsal: rng.chance(0.2) || planted == Some(Planted::StaleView),
            guest: false,
            extra: Extra::default(),
        }
    }

    /// Adds what is hard on the journal's groups. It is drawn by a generator of its own, and two of
    /// five seeds have nothing of it: those that found something once go on as they did.
    pub(crate) fn harden(&mut self, seed: u64) {
        if matches!(seed % 5, 1 | 3) {
            return;
        }
        let mut rng = Rng::new(!seed);
        self.troubles.extend(Trouble::HARD.into_iter().filter(|_| rng.chance(0.4)));
        self.disk = DiskFaults::draw_kind(&mut rng);
        if rng.chance(0.4) {
            // The rest of a node counts on what the transport promises: nothing comes twice, and who
            // waits for a lost answer hears that the link is down.
            self.net.channel = Some(Channel::Journal);
            self.net.loss = NetConfig::draw_part(&mut rng);
            self.net.duplicate = NetConfig::draw_part(&mut rng);
        }
    }
}

/// Mostly twice the default: with shorter ones, much of what a run costs is the work of idle groups.
fn timing(rng: &mut Rng) -> (u64, u64, u64) {
    match rng.below(8) {
        0 => (30, 100, 200),
        1 => (50, 150, 300),
        _ => (100, 300, 600),
    }
}

fn net(rng: &mut Rng) -> NetConfig {
    NetConfig {
        delay_us: (0, [0, 500, 2_000, 8_000][rng.index(4)]),
        jitter_us: [0, 300, 5_000][rng.index(3)],
        window_bytes: if rng.chance(0.2) { 16 << 10 } else { 4 << 20 },
        ..NetConfig::default()
    }
}

/// Half of all clusters are all in one place.
fn sites(rng: &mut Rng, nodes: u32) -> Vec<(String, String, u64)> {
    let zones = if rng.chance(0.5) { 1 } else { 1 + rng.below(3) };
    let one = |rng: &mut Rng| {
        let (zone, rack) = (rng.below(zones), rng.below(zones));
        let weight = if zones > 1 { [50, 100, 100, 300][rng.index(4)] } else { 100 };
        (format!("zone-{zone}"), format!("rack-{rack}"), weight)
    };
    (0..nodes).map(|_| one(rng)).collect()
}

fn settings(rng: &mut Rng) -> EntitySettings {
    let mut settings = EntitySettings::default()
        // A run is shorter than that, but its clocks jump by an hour.
        .dedup_count(100_000)
        .dedup_age(Duration::from_secs(86_400))
        .ask_timeout(Duration::from_millis(300 + rng.below(1_700)))
        .delete_events(rng.chance(0.5));
    if rng.chance(0.7) {
        settings = settings.snapshot_every(3 + rng.below(40)).keep_snapshots(1 + rng.index(3));
    }
    if rng.chance(0.4) {
        settings = settings.idle_timeout(Duration::from_millis(20 + rng.below(500)));
    }
    if rng.chance(0.2) {
        settings = settings.active_limit(1 + rng.index(2));
    }
    settings
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plans(seed: u64) -> (Plan, Plan) {
        let usual = Plan::draw(&mut Rng::new(seed), None);
        let mut hard = usual.clone();
        hard.harden(seed);
        (usual, hard)
    }

    #[test]
    fn every_trouble_is_drawn() {
        let drawn: BTreeSet<_> = (0..200).flat_map(|seed| plans(seed).1.troubles).collect();
        let all: BTreeSet<_> = Trouble::USUAL.into_iter().chain(Trouble::HARD).collect();
        assert_eq!(drawn, all);
    }

    /// Seeds of tests that show what was wrong once: they show it as long as their runs do not change.
    #[test]
    fn seeds_of_regressions_are_not_hardened() {
        for seed in [711_236, 5_000_423, 2_000_158] {
            let (usual, hard) = plans(seed);
            assert_eq!(format!("{usual:?}"), format!("{hard:?}"), "seed {seed}");
        }
    }
}
