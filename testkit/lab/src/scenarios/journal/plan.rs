//! A seed's configuration: the number of nodes, the log and network settings, and the faults to
//! inject. Each seed enables only some kinds of fault, so that no kind is crowded out by the
//! others.

use duractor_journal::Timing;

use super::{Planted, fault_kind::Fault};
use crate::scenarios::prelude::*;

/// A seed's configuration.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) nodes: u32,
    /// Voters per shard.
    pub(crate) voters: u32,
    pub(crate) log: LogConfig,
    pub(crate) timing: Timing,
    pub(crate) net: NetConfig,
    pub(crate) disk: DiskFaults,
    pub(crate) faults: Vec<Fault>,
    /// Mean time between faults.
    pub(crate) fault_interval_ms: u64,
    /// Duration of the load phase.
    pub(crate) load_ms: u64,
    /// Number of entities that all clients write to. `single_entities` have one writer each.
    pub(crate) shared_entities: usize,
    pub(crate) single_entities: usize,
    pub(crate) clients: usize,
    pub(crate) readers: usize,
    /// Maximum pause between a client's calls.
    pub(crate) pause_ms: u64,
    /// Maximum payload size of an event, excluding its stamp.
    pub(crate) event_bytes: u64,
}

impl Plan {
    /// Generates a seed's plan. With a planted bug, includes the faults that expose it.
    pub(crate) fn draw(rng: &mut Rng, planted: Option<Planted>) -> Self {
        let wanted = planted.map_or(&[][..], Planted::needs);
        let nodes = [3, 3, 3, 3, 4, 5][rng.index(6)];
        let mut faults: Vec<_> = Fault::ALL.into_iter().filter(|_| rng.chance(0.3)).collect();
        faults.retain(|fault| wanted.is_empty() || !fault.is_membership_fault());
        faults.extend(wanted);
        faults.sort_unstable();
        if wanted.is_empty() {
            faults.dedup();
        }
        if faults.is_empty() {
            faults.push(Fault::Cut);
        }
        let eager = planted.is_some_and(Planted::needs_reads) || wanted.contains(&Fault::Break);
        let heavy = rng.chance(0.4) || planted.is_some_and(Planted::needs_bytes);
        let lull_ms = if faults.contains(&Fault::Lull) { 1_500 } else { 0 };
        Self {
            nodes,
            voters: if rng.chance(0.1) { nodes } else { 3 },
            log: log(rng),
            timing: timing(rng),
            net: net(rng),
            disk: DiskFaults::draw_kind(rng),
            faults,
            fault_interval_ms: 30 + rng.below(250),
            load_ms: lull_ms + 1_200 + rng.below(1_800),
            shared_entities: 1 + rng.index(4),
            single_entities: 1 + rng.index(3),
            clients: 1 + rng.index(3),
            readers: if eager { 4 } else { 1 + rng.index(2) },
            pause_ms: if eager { 5 } else { 5 + rng.below(30) },
            event_bytes: if heavy { 600 + rng.below(2_500) } else { 60 },
        }
    }
}

fn log(rng: &mut Rng) -> LogConfig {
    let mut log = LogConfig::new(LOG);
    log.shards = 1 + rng.below(3) as u16;
    log.segment_bytes = (16 << 10) + 512 * rng.below(64);
    log.merged_bytes = log.segment_bytes * (1 + rng.below(8));
    log.fan_in = 2 + rng.index(3);
    log.compact_at_percent = 1 + rng.below(60) as u8;
    log.cached_heads = rng.index(100);
    log.unsealed_segments = 1 + rng.index(4);
    log.idle_mark_ms = Some([5, 100, 100][rng.index(3)]);
    log
}

fn timing(rng: &mut Rng) -> Timing {
    match rng.below(4) {
        0 => Timing { heartbeat_ms: 30, election_min_ms: 100, election_max_ms: 200 },
        1 => Timing { heartbeat_ms: 100, election_min_ms: 300, election_max_ms: 600 },
        _ => Timing::default(),
    }
}

fn net(rng: &mut Rng) -> NetConfig {
    let most = [0, 500, 2_000, 8_000][rng.index(4)];
    let raw = rng.chance(0.25);
    let part = |rng: &mut Rng| if raw { NetConfig::draw_rate(rng) } else { 0.0 };
    NetConfig {
        delay_us: (0, most),
        jitter_us: [0, 300, 5_000][rng.index(3)],
        window_bytes: if rng.chance(0.2) { 16 << 10 } else { 4 << 20 },
        loss: part(rng),
        duplicate: part(rng),
        ..NetConfig::default()
    }
}
