//! Reading the location back, and repairing it.
//!
//! The newest objects are checked a few times a minute. The head and the erasures are rewritten from
//! memory, and the loss of the newest manifest ends the session, so that the location is claimed
//! again. All other objects are read in passes, on a budget. If the newest point needs an unreadable one, a new
//! full backup is taken. The points that need a lost object are then unlisted. Those that lack only
//! a key stay listed, and remain a problem, because the key may come back.

use std::{future::pending, time::Duration};

use duractor_journal::{Timestamp, encryption::Keyring};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until};

use super::{claim::HEARTBEAT, session::Session, status::Activity};
use crate::{
    error::{BackupError, Result},
    format::{
        manifest::{Full, Manifest, Mark, ObjectRef},
        names,
    },
    location::Location,
};

/// The number of manifests that are checked at a time, each with its objects.
const CONCURRENCY: usize = 4;
const KEY_CHECK: Duration = Duration::from_secs(1);
/// The longest time between two searches for erasure objects that are no longer needed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the pause after a check, which limits checking to a twentieth of the time.
fn pause_after(began: Instant) -> Duration {
    (20 * began.elapsed()).clamp(HEARTBEAT, Duration::from_secs(86_400))
}

/// Separates an object that cannot be read from a request that can be repeated.
fn finding<T>(read: Result<T>) -> Result<Result<T>> {
    match read {
        Err(error) if !error.is_unreadable() => Err(error),
        read => Ok(read),
    }
}

/// Checks that a manifest is still the one that was committed.
async fn check_in_place(location: &Location, known: &Manifest) -> Result<Result<()>> {
    let stored = finding(location.read_manifest(known.number).await)?;
    Ok(stored.and_then(|stored| {
        match (stored.writer, stored.receipt) == (known.writer, known.receipt) {
            true => Ok(()),
            false => Err(BackupError::unavailable("the location's contents were replaced")),
        }
    }))
}

impl Session {
    /// Fails if the manifest that the next one continues is gone.
    pub(super) async fn expect_tip(&self) -> Result<()> {
        let tip = self.work().tip.clone();
        let Some(tip) = tip.filter(|_| !planted!(UnreadHealth)) else { return Ok(()) };
        self.context.retry(Activity::Watch, || check_in_place(&self.context.location, &tip.0)).await
    }

    /// Checks and repairs the newest objects. Returns if the session cannot continue.
    pub(super) async fn keep_watching(&self) -> BackupError {
        if planted!(UnreadHealth) {
            return pending().await;
        }
        let usual = self.context.watch_interval();
        let wanted = Duration::from_millis(self.context.settings.read_back_interval_ms);
        let mut pause = usual;
        let mut swept = Instant::now();
        loop {
            sleep(pause).await;
            let began = Instant::now();
            // A write that timed out may have arrived after the last sweep.
            if began - swept >= wanted.min(SWEEP_INTERVAL) {
                swept = began;
                self.change(|work| work.sweep_erasures = true);
            }
            let checked = self.check_tip().await;
            // A request that hangs says nothing about the size of the objects.
            pause = if checked.is_ok() {
                pause_after(began).clamp(usual, 12 * HEARTBEAT)
            } else {
                HEARTBEAT
            };
            if let Some(Err(error)) = self.context.note(Activity::Watch, checked) {
                return error;
            }
        }
    }

    async fn check_tip(&self) -> Result<Result<()>> {
        let current = || self.work().tip.clone();
        let Some(tip) = current() else { return Ok(Ok(())) };
        let (manifest, erasures) = &*tip;
        let location = self.context.location.strict();
        if let Err(error) = check_in_place(&self.context.location, manifest).await? {
            // Retention may have removed a manifest that is no longer the newest.
            let is_newest = current().is_some_and(|now| now.0.number == manifest.number);
            return Ok(if is_newest { Err(error) } else { Ok(()) });
        }
        if let Err(error) = finding(location.check(&manifest.erasures).await)? {
            // The writer of a later manifest may have removed them to destroy a key.
            let newest = location.newest_after(manifest.number).await?.last().copied();
            if current().is_some_and(|now| {
                now.0.erasures == manifest.erasures && newest <= Some(now.0.number)
            }) {
                tracing::warn!(%error, "rewriting the backup location's erasures");
                let put = location.put_erasures(&manifest.erasures, erasures).await;
                self.change(|work| work.sweep_erasures = true);
                put?;
            }
        }
        if let Err(error) = finding(location.check(names::HEAD).await)? {
            tracing::warn!(%error, "rewriting the backup location's head");
            self.context.write_head().await;
        }
        Ok(Ok(()))
    }

    /// Reads all listed backups again and again, and starts over when the keys change.
    pub(super) async fn keep_reading_back(&self) {
        let keys = || self.context.location.keyring.as_ref().map(Keyring::key_ids);
        if planted!(UnreadHealth) {
            return;
        }
        loop {
            let known = keys();
            let changed = async {
                if known.is_none() {
                    return pending().await;
                }
                while keys() == known {
                    sleep(KEY_CHECK).await;
                }
            };
            tokio::select! {
                biased;
                () = changed => {}
                () = self.repeat_passes() => {}
            }
        }
    }

    async fn repeat_passes(&self) {
        let context = &self.context;
        // A store that keeps losing objects must not cause one full backup after another.
        let mut backoff = Duration::from_millis(250);
        loop {
            let last = context.until(|| self.work().last.clone().filter(Manifest::has_full)).await;
            let began = Instant::now();
            if self.pass(&last).await {
                sleep(backoff).await;
                backoff = (4 * backoff).min(Duration::from_secs(3600));
            } else {
                backoff = Duration::from_millis(250);
                let now = context.now();
                context.state().status.read_back = Some(now);
                let interval = Duration::from_millis(context.settings.read_back_interval_ms);
                // A problem must not outlast its cause for long.
                let is_healthy = context.state().problems.reported().is_empty();
                let pause = match context.settings.read_back_per_min {
                    0 => pause_after(began),
                    _ => HEARTBEAT,
                };
                sleep(if is_healthy { pause.max(interval) } else { pause }).await;
            }
        }
    }

    /// Reads each full backup with its changes, newest first. Returns whether it repaired anything.
    async fn pass(&self, last: &Manifest) -> bool {
        let context = &self.context;
        let location = context.location.strict();
        let fulls: Vec<_> = last.all_fulls().cloned().collect();
        // One object of each backup shows a missing key long before the pass gets there.
        for full in &fulls {
            let index = Full::index(&full.dir);
            let read = self.read(|| location.check(&index)).await;
            if read.as_ref().is_err_and(|error| !error.is_loss()) {
                context.note(Activity::Damage, read);
            }
        }
        let mut is_whole = true;
        let mut has_repaired = false;
        for full in fulls.iter().rev() {
            let Some((error, _)) = self.find_damage(&location, full).await else { continue };
            let is_loss = error.is_loss();
            context.note::<()>(Activity::Damage, Err(error));
            is_whole = false;
            let is_newest =
                || self.work().last.as_ref().and_then(|it| it.fulls.last()) == Some(full);
            if is_newest() {
                let wanted = Some(Timestamp(full.first.time.0 + 1));
                context.change(|state| state.full_wanted = state.full_wanted.max(wanted));
                context.until(|| (!is_newest()).then_some(())).await;
                has_repaired = true;
            }
            has_repaired |= is_loss;
            // Unlisting deletes objects, so the loss must be seen twice.
            if is_loss
                && let Some((error, intact)) = self.find_damage(&location, full).await
                && error.is_loss()
            {
                tracing::error!(%error, "unlisting the restore points that need a lost object");
                self.change(|work| work.unlist = Some((full.clone(), intact)));
                context.change(|state| state.cut_wanted = true);
                context.until(|| self.work().unlist.is_none().then_some(())).await;
            }
        }
        if is_whole {
            context.note(Activity::Damage, Ok(()));
        }
        has_repaired
    }

    /// Returns the first unreadable object that a full backup's points need, and the last point
    /// before it.
    async fn find_damage(
        &self,
        location: &Location,
        full: &Full,
    ) -> Option<(BackupError, Option<Mark>)> {
        let listed =
            || self.work().last.clone().filter(|last| last.all_fulls().any(|it| it == full));
        let last = listed()?;
        let mut intact = None;
        let checked: Result<()> = async {
            let erasures = last.erasures_of(full.chain);
            if erasures != last.erasures {
                self.read(|| location.check(erasures)).await?;
            }
            let index = Full::index(&full.dir);
            let objects: Vec<ObjectRef> = self.read(|| location.read_json(&index)).await?;
            self.check_objects(location, &objects).await?;
            let manifests = stream::iter(last.needed_with(full));
            let mut manifests =
                manifests.map(|n| self.check_manifest(location, n)).buffered(CONCURRENCY);
            while let Some(manifest) = manifests.try_next().await? {
                if manifest.restorable && manifest.number >= full.first.manifest {
                    intact = Some(Mark { manifest: manifest.number, time: manifest.time() });
                }
            }
            Ok(())
        }
        .await;
        // Retention may have removed the backup meanwhile.
        listed().and(checked.err()).map(|error| (error, intact))
    }

    async fn check_manifest(&self, location: &Location, number: u64) -> Result<Manifest> {
        let manifest = self.read(|| location.read_manifest(number)).await?;
        self.check_objects(location, &manifest.objects).await?;
        Ok(manifest)
    }

    async fn check_objects(&self, location: &Location, objects: &[ObjectRef]) -> Result<()> {
        let rate = self.context.settings.bytes_per_s / CONCURRENCY as u64;
        for object in objects {
            self.read(|| location.check(&object.name)).await?;
            if rate > 0 {
                sleep(Duration::from_secs_f64(object.bytes as f64 / rate as f64)).await;
            }
        }
        Ok(())
    }

    /// Waits until the budget allows a read, and repeats it until the store responds.
    async fn read<T, F>(&self, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let per_min = self.context.settings.read_back_per_min;
        if let Some(cost) = 60_000_000_000_u64.checked_div(per_min).map(Duration::from_nanos) {
            let at = {
                let next = &mut self.work().next_read;
                let at = next.map_or(Instant::now(), |next| next.max(Instant::now()));
                *next = Some(at + cost);
                at
            };
            sleep_until(at).await;
        }
        self.context.retry(Activity::Read, || attempt().map(finding)).await
    }
}
