//! What all deployments and outside systems of a seed share: the plan, the records and the keys.

use std::sync::atomic::Ordering::Relaxed;

use duractor::encryption::{EncryptionError, KeyProvider};

use super::{
    entities::{ASK_TIMEOUT, Outside},
    names::{Name, Pair},
    plan::{Fault, Plan},
};
use crate::scenarios::prelude::*;

pub(crate) struct Run {
    pub(crate) plan: Plan,
    pub(crate) recorder: Recorder,
    pub(crate) keys: KeyFile,
    pub(crate) outside: Outside,
    /// The furthest that any clock has been ahead.
    pub(crate) ahead_ms: AtomicU64,
    /// Whether a node's log has been corrupted.
    pub(crate) has_damage: AtomicBool,
    is_ending: AtomicBool,
    /// The features that were seen to act on each entity.
    acted: Mutex<BTreeMap<EntityId, BTreeSet<Name>>>,
}

/// The operator's master keys, the current one first. There are none without encryption.
#[derive(Clone, Default)]
pub(crate) struct KeyFile(pub(crate) Arc<Mutex<Vec<MasterKey>>>);

impl KeyProvider for KeyFile {
    fn keys(&self) -> Result<Vec<MasterKey>, EncryptionError> {
        Ok(self.0.lock().clone())
    }

    fn is_polled(&self) -> bool {
        true
    }
}

impl Run {
    pub(crate) fn new(plan: Plan, trace: bool) -> Arc<Self> {
        let recorder = Recorder::new(trace).time_shift(8);
        recorder.log_step(90, || format!("{plan:?}"));
        Arc::new(Self {
            plan,
            recorder,
            keys: KeyFile::default(),
            outside: Arc::default(),
            ahead_ms: AtomicU64::new(0),
            has_damage: AtomicBool::new(false),
            is_ending: AtomicBool::new(true),
            acted: Mutex::default(),
        })
    }

    /// Returns the time of a clock without skew.
    pub(crate) fn now(&self) -> Timestamp {
        SIM_START.plus(self.recorder.elapsed())
    }

    /// Returns whether the clients must stop, or no load runs.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending.load(Relaxed)
    }

    pub(crate) fn set_ending(&self, is_ending: bool) {
        self.is_ending.store(is_ending, Relaxed);
    }

    /// Awaits a call that has a timeout of its own. Ends the seed if the call overruns it.
    pub(crate) async fn in_time<T>(&self, limit: Duration, call: impl Future<Output = T>) -> T {
        let Ok(result) = timeout(limit, call).await else {
            self.recorder.violated(format!("V: a call has no result after {limit:?}"));
            return std::future::pending().await;
        };
        result
    }

    /// Awaits a command to a diary, which must end in time, and fail only as a fault explains.
    pub(crate) async fn checked<T>(
        &self,
        ask: impl Future<Output = Result<T, AskError>>,
    ) -> Result<T, AskError> {
        let limit = ASK_TIMEOUT + Duration::from_secs(2);
        self.in_time(limit, ask).await.inspect_err(|error| self.check_error(error))
    }

    /// Ends the seed unless its faults and features explain an error.
    pub(crate) fn check_error(&self, error: &AskError) {
        let is_expected = match error {
            AskError::Quarantined { .. } | AskError::Journal(JournalError::Corrupt(_)) => {
                self.has_damage.load(Relaxed)
            }
            AskError::Standby { .. } => self.plan.has(Name::Sites),
            AskError::Erased { .. } => self.plan.has(Name::Erasure),
            // Any of the above, as text.
            AskError::Remote { .. } => true,
            error => error.is_transient(),
        };
        if !is_expected {
            self.recorder.violated(format!("S: a node returned an unexpected error: {error}"));
        }
    }

    /// Returns a new keyring for one process, if there are keys.
    pub(crate) fn keyring(&self, env: &Env) -> Option<Keyring> {
        Keyring::new(self.keys.clone(), env).ok()
    }

    /// Returns a keyring for a check, if there are keys.
    pub(crate) fn tool_keyring(&self) -> Option<Keyring> {
        self.keyring(&SimEnv::new(0).env())
    }

    /// Draws whether to inject a fault, which the seed must have, and records it if so.
    pub(crate) fn injects(&self, fault: Fault, chance: f64, rng: &mut Rng) -> bool {
        let injects = rng.chance(chance) && self.plan.faults.contains(&fault);
        if injects {
            self.recorder.log_step(41, || fault.name().to_owned());
            self.recorder.fault(fault.name());
        }
        injects
    }

    /// Records that a check has seen a feature's effect on some entities.
    pub(crate) fn acted(&self, feature: Name, entities: impl IntoIterator<Item = EntityId>) {
        for entity in entities {
            self.acted.lock().entry(entity).or_default().insert(feature);
        }
    }

    /// Returns the records, with the pairs of features that acted on one entity.
    pub(crate) fn report(&self, is_cluster: bool) -> Report {
        let mut report = self.recorder.report();
        let acted = self.acted.lock();
        for pair in Pair::all() {
            if acted.values().any(|names| pair.features.iter().all(|name| names.contains(name))) {
                report.count(pair.counter());
                if is_cluster {
                    report.count(pair.cluster_counter());
                }
            }
        }
        report
    }
}
