//! The worker that watches the store of tiered history and removes unused objects from it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use super::{
    segment::tier::{claims::Swept, link::unavailable},
    state::{open::check_removals, shared::LogContext},
};
use crate::{
    error::JournalError,
    origin::{Directory, Origin},
    tier::{CLEAN_UP, Tier, TierStatus, TierStore},
    wait::until,
};

/// How often the worker looks for work. It makes requests only if there is some.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause between two sweeps while there is something to remove.
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// The log's [`Tier`].
#[derive(Clone)]
pub(crate) struct LogTier(Arc<Inner>);

struct Inner {
    shared: Arc<LogContext>,
    /// The outcome of the last sweep.
    swept: Mutex<Result<Swept, JournalError>>,
    /// Whether the directory counted as a copy when the last sweep began.
    was_copy: AtomicBool,
    /// Whether all events have come back after tiering was turned off.
    has_left: AtomicBool,
}

impl LogTier {
    /// Returns `None` if the log has nothing to do with a store.
    pub(super) fn new(shared: &Arc<LogContext>) -> Option<Self> {
        let is_used = !shared.claims.url.is_empty() || tiered_bytes(shared).is_some();
        let (shared, swept) = (shared.clone(), Mutex::new(Ok(Swept::All)));
        is_used.then(|| {
            Self(Arc::new(Inner { shared, swept, was_copy: false.into(), has_left: false.into() }))
        })
    }

    pub(crate) fn is_in_use(&self) -> bool {
        !self.0.has_left.load(Relaxed)
    }

    async fn run(self) {
        let Inner { shared, has_left, .. } = &*self.0;
        let claims = &shared.claims;
        // An earlier process may have left objects.
        let mut is_dirty = true;
        let (mut pause_until, mut listed) = (Instant::now(), Instant::now());
        while !shared.is_stopped() {
            if claims.probe(tiered_bytes(shared).is_some()).is_ok() {
                shared.work.notify_one();
                // A purge may have left objects too.
                // Doubted objects are released with their claims.
                let is_done = |it: &Swept| matches!(it, Swept::All | Swept::Doubted(_));
                is_dirty |=
                    claims.take_released() || !self.0.swept.lock().as_ref().is_ok_and(is_done);
                let began = Instant::now();
                match claims.sweeps_from() {
                    None => *self.0.swept.lock() = claims.remove_old_claims().map(|_| Swept::All),
                    Some(from) if is_dirty && began >= pause_until.max(from) => {
                        let swept = self.sweep(true).ok();
                        is_dirty = !swept.as_ref().is_some_and(is_done);
                        // Listing a large store is slow and has a price.
                        if swept != Some(Swept::Postponed) {
                            pause_until = Instant::now() + MAX_PAUSE.min(100 * began.elapsed());
                        }
                    }
                    Some(_) if listed.elapsed() >= CLEAN_UP => {
                        listed = began;
                        // After a failure, the next listing finds the same claims.
                        let _ = claims.remove_old_claims();
                    }
                    Some(_) => {}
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
            && self.sweep(false).ok() == Some(Swept::All)
            && shared.claims.leave().unwrap_or(false)
    }

    fn sweep(&self, with_readers: bool) -> Result<Swept, JournalError> {
        let shared = &self.0.shared;
        let removed = || {
            shared.check_open()?;
            check_removals(&*shared.env.disk, shared.dir(), &shared.files, |_, sealed| sealed)
        };
        let is_copy = self.is_copy();
        let swept = shared.claims.sweep(with_readers, removed);
        // A file that is being replaced only postpones the sweep.
        let is_complete = swept.as_ref().is_ok_and(|it| *it != Swept::Postponed);
        if is_complete || matches!(swept, Err(JournalError::Tier { .. })) {
            self.0.swept.lock().clone_from(&swept);
            self.0.was_copy.store(is_copy, Relaxed);
        }
        swept
    }

    /// Removes the objects of all replaced files, even if they are kept or readers still use them.
    /// Fails while the location has others that may hold this log's events.
    pub(super) async fn purge(&self) -> Result<(), JournalError> {
        if !self.is_in_use() {
            return Ok(());
        }
        let shared = &self.0.shared;
        let store = shared.claims.link.usable()?;
        let mut swept = Swept::Postponed;
        while swept == Swept::Postponed {
            let from = shared.claims.sweeps_from();
            let from = from.ok_or_else(|| unavailable("the store has not been listed yet"))?;
            shared.purge.idle(sleep_until(from)).await;
            let tier = self.clone();
            let sweep = move || {
                tier.0.shared.claims.forget_kept()?;
                tier.sweep(false)
            };
            swept = shared.env.offload(sweep).await.unwrap_or(Err(JournalError::Closed))?;
        }
        if swept == Swept::All && !planted!(UnownedIgnored) {
            shared.purge.idle(store.survey()).await.map_err(unavailable)?;
        }
        if let Swept::Doubted(count) = swept {
            return Err(unavailable(format_args!(
                "{count} objects are kept for seven days after a reboot or a new mount, because a \
                 disk without a world-wide id may be a clone; they are then removed"
            )));
        }
        self.leftovers(Some(swept)).map_or(Ok(()), |it| Err(unavailable(it)))
    }

    fn is_copy(&self) -> bool {
        self.0.shared.claims.origin.origin().is_some_and(|it| it.0 == Origin::Copy)
    }

    /// Describes the objects that remain after a sweep until an operator removes them.
    fn leftovers(&self, swept: Option<Swept>) -> Option<String> {
        let claims = &self.0.shared.claims;
        let unowned = claims.link.store.get()?.unowned();
        let is_copy = self.is_copy();
        let what = match swept {
            Some(Swept::Held(count)) => format!(
                "{count} objects that this node no longer needs are kept, because another data \
                 directory may need them; this happens after a copy, an upgrade or the removal of \
                 tier.url{}",
                if is_copy {
                    "; if this directory was moved, run `duractor confirm-move`"
                } else {
                    ""
                }
            ),
            _ if unowned.is_empty() || planted!(UnownedIgnored) => return None,
            _ => format!(
                "no member owns the objects of the logs {}, as after a restore",
                unowned.join(", ")
            ),
        };
        Some(format!(
            "{what}; if no stopped node, such as the original of a test copy, still needs them, run \
             `duractor tier clean`"
        ))
    }
}

/// Returns the size of the log's objects, or `None` if no file is tiered.
fn tiered_bytes(shared: &LogContext) -> Option<u64> {
    let set = shared.files.now();
    set.sealed.iter().filter_map(|it| Some(it.objects.as_ref()?.bytes())).reduce(|a, b| a + b)
}

impl Tier for LogTier {
    fn status(&self) -> TierStatus {
        let shared = &self.0.shared;
        let link = &shared.claims.link;
        let store = link.store.get();
        let swept = self.0.swept.lock().clone();
        // After a move was confirmed, the next sweep frees what the last one has kept.
        let is_current = !self.0.was_copy.load(Relaxed) || self.is_copy();
        let leftovers = self.leftovers(swept.clone().ok().filter(|_| is_current));
        let has_leftovers = leftovers.is_some();
        let failure = link.usable().err().or(swept.err());
        let mut problems = Vec::from_iter(failure.map(|error| error.to_string()));
        let loss = shared.claims.loss().map(|it| format!("some events cannot be read: {it}"));
        let findings = loss.into_iter().chain(leftovers).chain(store.and_then(|it| it.problem()));
        problems.extend(findings.map(|it| format!("tiered history: {it}")));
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
            has_leftovers,
        }
    }

    fn attach(&self, store: Arc<dyn TierStore>) {
        let shared = &self.0.shared;
        if shared.claims.link.store.set(store).is_ok() {
            shared.env.offload.worker("duractor-log-tier", Box::pin(self.clone().run()));
        }
    }
}
