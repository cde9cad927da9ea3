//! What a seed decides before it starts: its features, its faults and its settings.

use duractor::config::BackupSection;
use duractor_testkit::__private::named_enum;

use super::names::Name;
use crate::scenarios::prelude::*;

named_enum! {
    /// A kind of fault that is injected at random during a load.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) enum Fault {
        Crash = "crash",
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
    }
    pub(crate) fn name;
    const ALL: &[Self];
}

/// The number of nodes that stands for a standalone node. 1 is a cluster of one.
pub(crate) const STANDALONE: u32 = 0;

/// The distribution from which a plan is drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preset {
    /// Any features and mistakes, with short loads. Half of the deployments are clusters.
    Everything,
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
    /// The least duration of each load.
    pub(crate) loads_ms: Vec<u64>,
    /// The numbers of nodes from which each deployment's is drawn. A fourth node joins under load.
    pub(crate) sizes: &'static [u32],
    pub(crate) preset: Preset,
    pub(crate) segment_bytes: u64,
    pub(crate) entity_keys: bool,
    pub(crate) snapshot_every: u64,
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
            loads_ms: vec![2_000 + rng.below(2_500)],
            sizes: &[STANDALONE, 3],
            preset,
            segment_bytes: 16 << (10 + rng.below(3)),
            entity_keys: rng.chance(0.3),
            snapshot_every: 2 + rng.below(5),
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
            Preset::Backup => {
                plan.sizes = &[STANDALONE, 3, 3, 3, 4];
                plan.loads_ms.extend(plan.has(Name::Restores).then_some(300));
            }
            Preset::Sites => {}
        }
        if !plan.faults.contains(&Fault::Skew) {
            plan.skew_ms = 0;
        }
        plan
    }

    /// Turns a feature on, with those that it needs, and turns off those that it excludes.
    pub(crate) fn enable(&mut self, name: Name) {
        self.features.retain(|other| !name.excludes(*other));
        self.features.insert(name);
        self.features.extend((name == Name::Restores).then_some(Name::Backups));
    }

    pub(crate) fn has(&self, name: Name) -> bool {
        self.features.contains(&name)
    }

    /// Draws whether to make a mistake that is part of a feature's usual operations.
    pub(crate) fn makes(&self, mistake: &str, chance: f64, rng: &mut Rng) -> bool {
        (rng.chance(chance) && self.mistakes > 0) || self.first_mistake == Some(mistake)
    }

    /// Returns the settings of a kind that deletes the events behind its snapshots.
    pub(crate) fn settings(&self) -> EntitySettings {
        let settings = EntitySettings::default().entity_keys(self.entity_keys);
        settings.snapshot_every(self.snapshot_every).keep_snapshots(1).delete_events(true)
    }
}

/// Returns the probability that a feature is turned on. A later one may turn it off again.
fn chance_of(name: Name, preset: Preset) -> f64 {
    match (preset, name) {
        (Preset::Everything, Name::Sites | Name::Splits | Name::Postgres | Name::Restores) => 0.3,
        (Preset::Everything, Name::Encryption | Name::Tier | Name::Brokers) => 0.35,
        (Preset::Everything, Name::Witness) => 0.12,
        (Preset::Everything, Name::Releases) => 0.2,
        (Preset::Everything, _) => 0.5,
        (_, Name::Transactions | Name::Deliveries) => 1.0,
        (_, Name::Splits | Name::Encryption | Name::Activities | Name::Workflows) => 0.3,
        (_, Name::Erasure) | (Preset::Sites, Name::Backups) => 0.2,
        (Preset::Backup, Name::Backups) | (Preset::Sites, Name::Sites) => 1.0,
        (Preset::Backup, Name::Restores) => 0.15,
        _ => 0.0,
    }
}
