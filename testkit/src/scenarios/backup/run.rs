//! What the original nodes, their restored copies and the store share: the plan and the records.

use duractor::config::BackupSection;

use crate::scenarios::prelude::*;

/// The parameters of a seed.
#[derive(Debug)]
pub(super) struct Plan {
    /// One node is standalone. A fourth node joins under load, so that replicas move.
    pub(super) nodes: u32,
    pub(super) shards: u16,
    /// The seed of the shard splits, if there are any.
    pub(super) splits: Option<u64>,
    pub(super) segment_bytes: u64,
    pub(super) encrypted: bool,
    pub(super) entity_keys: bool,
    pub(super) erases: bool,
    pub(super) snapshot_every: u64,
    /// The most by which a clock is wrong.
    pub(super) skew_ms: u64,
    pub(super) load_ms: u64,
    /// The probability of a fault in each step.
    pub(super) fault_rate: f64,
    pub(super) backup: BackupSection,
}

impl Plan {
    fn draw(rng: &mut Rng, splits: Option<u64>) -> Self {
        let mut backup = BackupSection::default();
        backup.interval_ms = [100, 200, 400][rng.index(3)];
        backup.full_interval_ms = [0, 200, 500, 1_000][rng.index(4)];
        backup.keep_ms = [0, 1_000, 2_000, 60_000][rng.index(4)];
        backup.keep_count = 1 + rng.index(2);
        // The low limit splits copies into several steps.
        backup.bytes_per_s = [0, 128 << 10][rng.index(2)];
        Self {
            nodes: [1, 3, 3, 3, 4][rng.index(5)],
            shards: 2 + rng.below(3) as u16,
            splits,
            segment_bytes: 16 << (10 + rng.below(3)),
            encrypted: rng.chance(0.3),
            entity_keys: rng.chance(0.3),
            erases: rng.chance(0.2),
            snapshot_every: 2 + rng.below(5),
            skew_ms: [0, 0, 0, 20, 300][rng.index(5)],
            load_ms: 2_000 + rng.below(2_500),
            fault_rate: [0.02, 0.05, 0.1][rng.index(3)],
            backup,
        }
    }

    /// Returns the settings of a kind that deletes the events behind its snapshots.
    pub(super) fn settings(&self) -> EntitySettings {
        let settings = EntitySettings::default().entity_keys(self.entity_keys);
        let settings = settings.delivery_attempts(u32::MAX);
        settings.snapshot_every(self.snapshot_every).keep_snapshots(1).delete_events(true)
    }
}

pub(super) struct Run {
    pub(super) plan: Plan,
    pub(super) recorder: Recorder,
    key: [u8; 32],
}

impl Run {
    pub(super) fn new(rng: &mut Rng, splits: Option<u64>, trace: bool) -> Arc<Self> {
        let mut key = [0; 32];
        rng.fill(&mut key);
        let recorder = Recorder::new(trace).time_shift(8);
        Arc::new(Self { plan: Plan::draw(rng, splits), recorder, key })
    }

    /// Returns the time of a clock without skew.
    pub(super) fn now(&self) -> Timestamp {
        SIM_START.plus(self.recorder.elapsed())
    }

    /// Returns a new keyring for one process, if the plan has encryption.
    pub(super) fn keyring(&self, env: &Env) -> Option<Keyring> {
        let open = || Keyring::new(MasterKey::from_bytes(&self.key)?, env);
        let opened = self.plan.encrypted.then(open)?;
        opened
            .map_err(|error| self.recorder.violated(format!("S: the key is unusable: {error}")))
            .ok()
    }
}
