//! The worker that watches the store of tiered history and removes unused objects from it.

use std::{
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep_until, timeout};

use super::{
    segment::tier::link::unavailable,
    state::{open::check_removals, shared::LogContext},
};
use crate::{
    error::JournalError,
    tier::{GRACE, Tier, TierStatus, TierStore},
    wait::until,
};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause between two sweeps while there is something to remove.
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// The log's [`Tier`].
#[derive(Clone)]
pub(crate) struct LogTier(Arc<Inner>);

struct Inner {
    shared: Arc<LogContext>,
    sweeps_from: OnceLock<Instant>,
    /// Why unused objects remain.
    leftover: Mutex<Option<JournalError>>,
    /// Whether all events have come back after tiering was turned off.
    has_left: AtomicBool,
}

impl LogTier {
    /// Returns `None` if the log has nothing to do with a store.
    pub(super) fn new(shared: &Arc<LogContext>) -> Option<Self> {
        let is_used = !shared.claims.url.is_empty() || tiered_bytes(shared).is_some();
        let (sweeps_from, leftover, has_left) = Default::default();
        let shared = shared.clone();
        is_used.then(|| Self(Arc::new(Inner { shared, sweeps_from, leftover, has_left })))
    }

    pub(crate) fn is_in_use(&self) -> bool {
        !self.0.has_left.load(Relaxed)
    }

    async fn run(self) {
        let Inner { shared, sweeps_from, leftover, has_left } = &*self.0;
        let claims = &shared.claims;
        // An earlier process may have left objects.
        let mut is_dirty = true;
        let mut pause_until = Instant::now();
        while !shared.is_stopped() {
            if claims.probe(tiered_bytes(shared).is_some()).is_ok() {
                shared.work.notify_one();
                is_dirty |= claims.take_released();
                let began = Instant::now();
                let outcome = match sweeps_from.get() {
                    None => Some(claims.remove_old_claims().map(|_| {
                        sweeps_from.get_or_init(|| Instant::now() + GRACE);
                    })),
                    Some(from) if is_dirty && began >= pause_until.max(*from) => {
                        let swept = self.sweep(true);
                        // Listing a large store is slow and has a price.
                        pause_until = Instant::now() + MAX_PAUSE.min(100 * began.elapsed());
                        is_dirty = swept.is_err();
                        Some(swept)
                    }
                    Some(_) => None,
                };
                if let Some(outcome) = outcome {
                    // A file that is being replaced only postpones the sweep.
                    let problem =
                        outcome.err().filter(|it| matches!(it, JournalError::Tier { .. }));
                    *leftover.lock().unwrap_or_else(PoisonError::into_inner) = problem;
                }
                let is_off = shared.config.tier.url.is_empty();
                if is_off && !is_dirty && self.leave() {
                    tracing::info!("all tiered events are back on this node's disk");
                    return has_left.store(true, Relaxed);
                }
            }
            let stopped = until(&shared.ended, || shared.is_stopped().then_some(()));
            let _ = timeout(PROBE_INTERVAL, stopped).await;
        }
    }

    fn leave(&self) -> bool {
        let shared = &self.0.shared;
        // The last file may have been released since the last sweep.
        tiered_bytes(shared).is_none()
            && self.sweep(false).is_ok()
            && shared.claims.leave().unwrap_or(false)
    }

    fn sweep(&self, with_readers: bool) -> Result<(), JournalError> {
        let shared = &self.0.shared;
        let removed = || {
            shared.check_open()?;
            check_removals(&*shared.env.disk, shared.dir(), &shared.files, |_, sealed| sealed)
        };
        match shared.claims.sweep(with_readers, removed)? {
            None => Ok(()),
            Some(claim) => Err(unavailable(format_args!(
                "another copy of this node's directory keeps objects that this node no longer \
                 needs; if that copy no longer exists, delete {claim} in {}",
                shared.claims.url
            ))),
        }
    }

    /// Removes the objects of all replaced files, even if readers still use them.
    pub(super) async fn purge(&self) -> Result<(), JournalError> {
        if !self.is_in_use() {
            return Ok(());
        }
        let Inner { shared, sweeps_from, .. } = &*self.0;
        shared.claims.link.usable()?;
        sleep_until(
            *sweeps_from.get().ok_or_else(|| unavailable("the store has not been listed yet"))?,
        )
        .await;
        let tier = self.clone();
        shared.env.offload(move || tier.sweep(false)).await.unwrap_or(Err(JournalError::Closed))
    }
}

/// Returns the size of the log's objects, or `None` if no file is tiered.
fn tiered_bytes(shared: &LogContext) -> Option<u64> {
    let set = shared.files.now();
    set.sealed.iter().filter_map(|it| Some(it.objects.as_ref()?.bytes())).reduce(|a, b| a + b)
}

impl Tier for LogTier {
    fn status(&self) -> TierStatus {
        let Inner { shared, leftover, .. } = &*self.0;
        let link = &shared.claims.link;
        let store = link.store.get();
        let leftover = || leftover.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let failure = link.usable().err().or_else(leftover).map(|error| error.to_string());
        let mut problems = Vec::from_iter(failure);
        problems
            .extend(store.and_then(|it| it.problem()).map(|it| format!("tiered history: {it}")));
        let tier = &shared.config.tier;
        if tier.url.is_empty() && shared.full.rewriting.remaining().is_some() {
            problems.push("the disk has no space for the events in tiered history".to_owned());
        } else if !tier.url.is_empty() && shared.files.now().stored_bytes() > tier.local_bytes {
            problems.push("the log is larger than tier.local_bytes".to_owned());
        }
        TierStatus {
            url: shared.claims.url.clone(),
            prefix: link.prefix.clone(),
            is_attached: store.is_some(),
            bytes: tiered_bytes(shared).unwrap_or(0),
            uploaded_bytes: link.uploaded.load(Relaxed),
            downloaded_bytes: link.downloaded.load(Relaxed),
            problems,
        }
    }

    fn attach(&self, store: Arc<dyn TierStore>) {
        let shared = &self.0.shared;
        if shared.claims.link.store.set(store).is_ok() {
            shared.env.offload.worker("duractor-log-tier", Box::pin(self.clone().run()));
        }
    }
}
