//! The parameters of a seed: the number of nodes, their configuration and the faults to inject.

use duractor_journal::transport::Channel;

use super::{Planted, extra::Extra, fault_kind::Fault};
use crate::scenarios::prelude::*;

/// The parameters of a seed.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) nodes: u32,
    pub(crate) shards: u16,
    pub(crate) segment_bytes: u64,
    /// Heartbeat interval, and minimum and maximum election timeout.
    pub(crate) timing_ms: (u64, u64, u64),
    pub(crate) net: NetConfig,
    pub(crate) disk: DiskFaults,
    pub(crate) faults: Vec<Fault>,
    /// Mean time between faults.
    pub(crate) fault_interval_ms: u64,
    /// Duration of the load phase.
    pub(crate) load_ms: u64,
    pub(crate) accounts: usize,
    pub(crate) clients: usize,
    pub(crate) singletons: usize,
    /// Number of locks, and also of semaphores.
    pub(crate) locks: usize,
    /// Number of lock clients.
    pub(crate) lock_clients: usize,
    /// Lease duration of a session.
    pub(crate) lease_ms: u64,
    /// Number of purses used by transfers.
    pub(crate) purses: usize,
    /// Number of transfer clients.
    pub(crate) transfer_clients: usize,
    /// Number of clients for deliveries, reminders and remembered entities.
    pub(crate) deliveries: usize,
    /// Maximum reminder delay.
    pub(crate) remind_ms: u64,
    /// Maximum pause between a client's calls.
    pub(crate) pause_ms: u64,
    /// Maximum padding bytes per event.
    pub(crate) padding: u64,
    pub(crate) settings: EntitySettings,
    /// How long a node may be down before its replicas are reassigned.
    pub(crate) replace_after_ms: u64,
    /// Maximum number of groups that add replicas at once.
    pub(crate) moves: u64,
    /// Zone, rack and weight of each node.
    pub(crate) sites: Vec<(String, String, u64)>,
    /// Whether the run ends by draining and stopping a node without any faults.
    pub(crate) rehearsal: bool,
    /// Whether an external client sends commands.
    pub(crate) client_node: bool,
    /// Optional workloads.
    pub(crate) extra: Extra,
}

impl Plan {
    /// Draws a seed's plan. With a planted bug, includes the faults that expose it.
    pub(crate) fn draw(rng: &mut Rng, planted: Option<Planted>) -> Self {
        let wanted = planted.map_or(&[][..], Planted::needs);
        // With a planted bug, inject the exposing faults more often.
        let (part, rest_ms) = if wanted.is_empty() { (0.3, 400) } else { (0.1, 150) };
        let mut faults: Vec<_> =
            Fault::USUAL.iter().copied().filter(|_| rng.chance(part)).collect();
        faults.extend(wanted);
        if faults.is_empty() {
            faults.push(Fault::Cut);
        }
        let nodes = [3, 3, 3, 4][rng.index(4)];
        Self {
            nodes,
            shards: 1 + rng.below(3) as u16,
            segment_bytes: (16 << 10) + 512 * rng.below(64),
            timing_ms: timing(rng),
            net: net(rng),
            disk: DiskFaults::default(),
            faults,
            fault_interval_ms: 50 + rng.below(rest_ms),
            load_ms: 1_000 + rng.below(2_500),
            accounts: 1 + rng.index(4),
            clients: 1 + rng.index(4),
            singletons: 1 + rng.index(3),
            purses: 2 + rng.index(4),
            transfer_clients: if planted.is_some_and(Planted::is_transfer) {
                2
            } else {
                rng.index(3)
            },
            pause_ms: 10 + rng.below(40),
            padding: if rng.chance(0.3) { 1_500 } else { 30 },
            settings: settings(rng),
            locks: 1 + rng.index(3),
            lock_clients: if wanted.is_empty() { rng.index(6) } else { 2 + rng.index(3) },
            lease_ms: 300 + rng.below(1_700),
            deliveries: if wanted.is_empty() { rng.index(3) } else { 1 + rng.index(2) },
            remind_ms: 200 + rng.below(3_000),
            replace_after_ms: if rng.chance(0.3) { 1_000 + rng.below(1_000) } else { 300_000 },
            moves: 1 + rng.below(3),
            sites: sites(rng, nodes),
            rehearsal: rng.chance(0.2) || planted == Some(Planted::StaleView),
            client_node: false,
            extra: Extra::default(),
        }
    }

    /// Adds faults that stress the journal groups. They use a separate generator and two seeds in
    /// five are left unchanged, so that regression seeds keep their behavior.
    pub(crate) fn harden(&mut self, seed: u64) {
        if matches!(seed % 5, 1 | 3) {
            return;
        }
        let mut rng = Rng::new(!seed);
        self.faults.extend(Fault::HARD.iter().copied().filter(|_| rng.chance(0.4)));
        self.disk = DiskFaults::draw_kind(&mut rng);
        if rng.chance(0.4) {
            // The rest of a node relies on the transport's guarantees: no frame is duplicated, and
            // a lost response is reported as a link failure.
            self.net.channel = Some(Channel::Journal);
            self.net.loss = NetConfig::draw_rate(&mut rng);
            self.net.duplicate = NetConfig::draw_rate(&mut rng);
        }
    }
}

/// Usually picks twice the default timeouts, because with shorter ones idle groups dominate the
/// cost of a run.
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

/// Draws each node's zone, rack and weight. At least half of all clusters use one zone and rack.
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
        // Retries depend on the minimum age. A run is much shorter than that, but its clocks jump
        // by an hour.
        .dedup_count(2)
        .dedup_min_age(Duration::from_secs(86_400))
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
    fn every_fault_is_drawn() {
        let drawn: BTreeSet<_> = (0..200).flat_map(|seed| plans(seed).1.faults).collect();
        let all: BTreeSet<_> = Fault::ALL.iter().copied().collect();
        assert_eq!(drawn, all);
    }

    /// Regression seeds reproduce their bugs only as long as their runs stay unchanged.
    #[test]
    fn regression_seeds_are_not_hardened() {
        for seed in [711_236, 5_000_423, 2_000_158] {
            let (usual, hard) = plans(seed);
            assert_eq!(format!("{usual:?}"), format!("{hard:?}"), "seed {seed}");
        }
    }
}
