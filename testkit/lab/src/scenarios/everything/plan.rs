//! What a seed decides before it starts: its features, its faults and its settings.

use duractor::{config::BackupSection, coordination::SessionOptions};
use duractor_journal::transport::Channel;
use duractor_testkit::__private::named_enum;

use super::names::Name;
use crate::scenarios::prelude::*;

named_enum! {
    /// A kind of fault that is injected at random during a load.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) enum Fault {
        Crash = "crash",
        /// All nodes stop at the end of a load.
        AllCrash = "all_nodes_crash",
        Restart = "restart",
        SlowDisk = "disk_slow",
        LostDisk = "disk_replaced",
        Skew = "skew",
        Partition = "partition",
        SlowLink = "slow_link",
        Freeze = "freeze",
        HandOver = "hand_over",
        StoreOutage = "store_outage",
        StoreError = "store_error",
        SitePartition = "partition_between_sites",
        SiteLoss = "loss_between_sites",
        DatabaseLoss = "database_connection_lost",
        DatabaseCut = "database_unreachable",
        DatabaseCrash = "database_crash",
        DatabaseFailover = "database_failover",
        Overload = "memory_exhausted",
        ClockStep = "clock_step",
        /// All nodes, or all but one, lose power. The presets for backups and sites have neither
        /// this fault nor the later ones.
        CrashMany = "crash_many",
        /// All nodes lose power right after an acknowledgement.
        CrashAtAck = "crash_at_ack",
        /// A node loses power several times, also while it recovers.
        CrashLoop = "crash_loop",
        /// A voter loses power right after its vote, and another candidate then asks for it.
        TwoVotes = "two_votes",
        /// A leader is cut off, and the other nodes briefly lose power.
        LeaderAlone = "leader_alone",
        /// Links are cut in one or both directions.
        Cut = "cut",
        /// One session breaks, or all sessions of a leader that is cut off.
        Break = "break",
        /// A link has a delay and little bandwidth.
        Congestion = "congestion",
        /// Raft's frames are lost or duplicated until the first load ends.
        FrameLoss = "frame_loss",
        /// A disk stalls many times.
        Stalls = "disk_stalls",
        /// A sync fails, which stops the node's log.
        FailSync = "fail_sync",
        /// A read model's database is down.
        SinkOutage = "sink_outage",
        /// A read model's database commits late, or commits and reports an error.
        SinkError = "sink_error",
    }
    pub(crate) fn name;
    const ALL: &[Self];
}

/// The number of nodes that stands for a standalone node. 1 is a cluster of one.
pub(crate) const STANDALONE: u32 = 0;
pub(crate) const HOUR_MS: u64 = 3_600_000;

/// The distribution from which a plan is drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preset {
    /// Any features and mistakes, with short loads. Half of the deployments are clusters.
    Everything,
    /// One cluster under a long load with frequent faults.
    Cluster,
    /// Backups of mostly clusters under a long load, and many restores.
    Backup,
    /// Two or three sites under a long load.
    Sites,
}

/// The parameters of a seed.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) features: BTreeSet<Name>,
    pub(crate) faults: BTreeSet<Fault>,
    /// The probability of a fault in each step.
    pub(crate) fault_rate: f64,
    /// The number of mistakes that the operator makes after the first load.
    pub(crate) mistakes: usize,
    /// The mistake that comes first, instead of a random one.
    pub(crate) first_mistake: Option<&'static str>,
    /// If a planted bug needs some [choices](Self::chooses), these are the only ones.
    pub(crate) choices: Option<&'static [&'static str]>,
    /// The least duration of each load.
    pub(crate) loads_ms: Vec<u64>,
    /// The numbers of nodes from which each deployment's is drawn. Nodes after the third join under
    /// load.
    pub(crate) sizes: &'static [u32],
    pub(crate) preset: Preset,
    /// The heartbeat interval, and the least and the greatest election timeout.
    pub(crate) timing_ms: [u64; 3],
    pub(crate) segment_bytes: u64,
    pub(crate) entity_keys: bool,
    pub(crate) snapshot_every: u64,
    pub(crate) keep_snapshots: usize,
    /// With a low value, an entity looks most request ids up in the journal.
    dedup_count: usize,
    /// The idle time after which an entity leaves memory, unless that is the default.
    idle_ms: Option<u64>,
    /// The number of entities of a kind that fit in memory, unless that is the default.
    active_limit: Option<usize>,
    /// The lease of locks and barriers.
    pub(crate) lease_ms: u64,
    /// The most by which a clock is wrong.
    pub(crate) skew_ms: u64,
    pub(crate) backup: BackupSection,
    /// Whether each backup spans six locations.
    pub(crate) is_redundant: bool,
    /// Whether workflows are replayed at every event, and not only when they recover.
    pub(crate) always_replays: bool,
}

impl Plan {
    pub(crate) fn draw(preset: Preset, rng: &mut Rng) -> Self {
        // Draws from this generator do not shift the others.
        let mut derived = rng.clone().fork();
        let mut backup = BackupSection::default();
        backup.interval_ms = [100, 200, 400][rng.index(3)];
        backup.full_interval_ms = [0, 200, 500, 1_000][rng.index(4)];
        backup.keep_ms = [0, 1_000, 2_000, 60_000][rng.index(4)];
        backup.keep_count = 1 + rng.index(2);
        // The low limit splits copies into several steps.
        backup.bytes_per_s = [0, 128 << 10][rng.index(2)];
        (backup.read_back_interval_ms, backup.read_back_per_min) = (0, 60_000);
        let mut plan = Self {
            features: BTreeSet::from([Name::Nodes]),
            faults: Fault::ALL.iter().copied().collect(),
            fault_rate: [0.02, 0.05, 0.1][rng.index(3)],
            mistakes: 0,
            first_mistake: None,
            choices: None,
            loads_ms: vec![2_000 + rng.below(2_500)],
            sizes: &[STANDALONE, 3],
            preset,
            // Twice the defaults, because idle cluster activity dominates the cost of a run.
            timing_ms: [100, 300, 600],
            segment_bytes: 16 << (10 + rng.below(3)),
            entity_keys: rng.chance(0.3),
            snapshot_every: 2 + rng.below(5),
            keep_snapshots: [1, 1, 2, 3][derived.index(4)],
            dedup_count: [2, EntitySettings::default().dedup_count][derived.index(2)],
            idle_ms: rng.chance(0.2).then(|| 20 + rng.below(500)),
            active_limit: rng.chance(0.1).then(|| 1 + rng.index(2)),
            lease_ms: 300 + rng.below(1_700),
            skew_ms: [0, 0, 0, 20, 300][rng.index(5)],
            backup,
            is_redundant: false,
            always_replays: false,
        };
        for name in Name::optional() {
            if rng.chance(chance_of(name, preset)) {
                plan.enable(name);
            }
        }
        match preset {
            Preset::Everything => {
                plan.faults.retain(|_| rng.chance(0.5));
                plan.mistakes = [0, 1, 1, 2][rng.index(4)];
                plan.loads_ms = vec![500 + rng.below(1_000), 300 + rng.below(500)];
                plan.sizes = &[STANDALONE, STANDALONE, STANDALONE, 1, 3, 3, 3, 3];
                // Drills take many seconds, in which frequent full backups would only cost time.
                plan.backup.full_interval_ms *= 5;
            }
            Preset::Cluster => {
                plan.faults.retain(|_| rng.chance(0.4));
                plan.fault_rate *= 2.0;
                plan.sizes = &[3, 3, 3, 3, 3, 4, 4, 5];
                plan.skew_ms = HOUR_MS;
                let faster = [[30, 100, 200], [50, 150, 300]];
                plan.timing_ms = faster.get(rng.index(8)).copied().unwrap_or(plan.timing_ms);
            }
            Preset::Backup => {
                plan.faults.split_off(&Fault::CrashMany);
                plan.sizes = &[STANDALONE, 3, 3, 3, 4];
                plan.loads_ms.extend(plan.has(Name::Restores).then_some(300));
            }
            Preset::Sites => drop(plan.faults.split_off(&Fault::CrashMany)),
        }
        if !plan.faults.contains(&Fault::Skew) || plan.skew_ms == 0 {
            plan.faults.remove(&Fault::Skew);
            plan.skew_ms = 0;
        }
        plan
    }

    /// Turns a feature on, with those that it needs, and turns off those that it excludes.
    pub(crate) fn enable(&mut self, name: Name) {
        self.features.retain(|other| !name.excludes(*other));
        self.features.insert(name);
        self.features.extend((name == Name::Restores).then_some(Name::Backups));
        self.features.extend((name == Name::Sites).then_some(Name::Reminders));
    }

    pub(crate) fn has(&self, name: Name) -> bool {
        self.features.contains(&name)
    }

    /// Draws whether to make a mistake that is part of a feature's usual operations.
    pub(crate) fn makes(&self, mistake: &str, chance: f64, rng: &mut Rng) -> bool {
        (rng.chance(chance) && self.mistakes > 0) || self.first_mistake == Some(mistake)
    }

    /// Draws whether a feature uses one of its variants.
    pub(crate) fn chooses(&self, variant: &str, chance: f64, rng: &mut Rng) -> bool {
        self.choices.map_or_else(|| rng.chance(chance), |needed| needed.contains(&variant))
    }

    /// Returns the settings of a kind that deletes the events behind its snapshots.
    pub(crate) fn settings(&self) -> EntitySettings {
        let mut settings = EntitySettings::default().entity_keys(self.entity_keys);
        if let Some(ms) = self.idle_ms {
            settings = settings.idle_timeout(Duration::from_millis(ms));
        }
        if let Some(limit) = self.active_limit {
            settings = settings.active_limit(limit);
        }
        let settings = settings.snapshot_every(self.snapshot_every).dedup_count(self.dedup_count);
        settings.keep_snapshots(self.keep_snapshots).delete_events(true)
    }

    pub(crate) fn session(&self) -> SessionOptions {
        SessionOptions::default().ttl(Duration::from_millis(self.lease_ms))
    }

    /// Draws the network of a deployment.
    pub(crate) fn network(&self, rng: &mut Rng) -> NetConfig {
        let mut net = NetConfig::default();
        if self.faults.contains(&Fault::Congestion) {
            net.delay_us = (0, [0, 500, 2_000, 8_000][rng.index(4)]);
            net.jitter_us = [0, 300, 5_000][rng.index(3)];
            net.window_bytes = if rng.chance(0.3) { 16 << 10 } else { net.window_bytes };
        }
        if self.chooses("instant_network", 0.05, rng) {
            (net.delay_us, net.jitter_us) = ((0, 0), 0);
        }
        if self.faults.contains(&Fault::FrameLoss) && rng.chance(0.5) {
            // The rest of a node relies on the transport's guarantees: no frame is duplicated, and
            // a lost response is reported as a link failure.
            net.channel = Some(Channel::Journal);
            (net.loss, net.duplicate) = (NetConfig::draw_rate(rng), NetConfig::draw_rate(rng));
        }
        net
    }
}

/// Returns the probability that a feature is turned on. A later one may turn it off again.
fn chance_of(name: Name, preset: Preset) -> f64 {
    use Name::*;
    match (preset, name) {
        (Preset::Everything, Sites | Splits | Postgres | Restores | Clients | Maintenance) => 0.3,
        (Preset::Everything, Encryption | Tier | Brokers) => 0.35,
        (Preset::Everything, Locks | Barriers | Singletons | Leader | Schedules | Queries) => 0.25,
        (Preset::Everything, Bootstrap) => 0.3,
        (Preset::Everything, Witness) => 0.12,
        (Preset::Everything, Releases) => 0.2,
        (Preset::Everything, _) => 0.5,
        (Preset::Cluster, Clients | Singletons | Maintenance | Locks | Reminders) => 0.7,
        (Preset::Cluster, Transactions | Deliveries | Barriers | Leader | Schedules) => 0.4,
        (Preset::Cluster, ReadModels | Queries | Splits | Bootstrap) => 0.3,
        (Preset::Cluster, _) => 0.0,
        (_, Transactions | Deliveries) => 1.0,
        (_, Splits | Encryption | Activities | Workflows) => 0.3,
        (_, Erasure) | (Preset::Sites, Backups) => 0.2,
        (Preset::Backup, Backups) | (Preset::Sites, Sites) => 1.0,
        (Preset::Backup, Restores) => 0.15,
        _ => 0.0,
    }
}
