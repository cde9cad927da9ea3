//! Taking full backups.
//!
//! A full backup copies all events up to one manifest, and then the snapshots that cover deleted
//! events. Entities keep changing and deleting events meanwhile, so the copy alone is not a
//! consistent state. Together with the changes that were archived since that manifest, it restores
//! any cut that begins after the copy has ended.

use std::time::Duration;

use duractor_journal::Timestamp;
use tokio::time::{Instant, timeout};

use super::{
    session::{Session, Upload},
    status::{Activity, FullProgress},
};
use crate::format::{
    manifest::{Full, Manifest, Mark},
    names,
};

/// How often the schedule is compared with the clock.
const SCHEDULE_CHECK: Duration = Duration::from_secs(1);

impl Session {
    pub(super) async fn keep_taking_fulls(&self) {
        let context = &self.context;
        loop {
            let due = timeout(SCHEDULE_CHECK, context.until(|| self.begin_full()));
            let Ok((after, dir)) = due.await else { continue };
            self.copy_full(&after, dir).await;
            context.change(|state| state.cut_wanted = true);
            context.until(|| self.work().running.is_none().then_some(())).await;
            context.change(|state| state.status.running = None);
        }
    }

    /// If a full backup is due, returns the manifest that it starts from and its directory.
    fn begin_full(&self) -> Option<(Manifest, String)> {
        let context = &self.context;
        let every = self.context.settings.full_interval_ms;
        let wanted = context.state().full_wanted;
        let mut work = self.work();
        let last = work.last.as_ref()?;
        let newest = last.fulls.last().filter(|full| full.chain == last.chain);
        let is_due = newest.map(|full| full.first.time).is_none_or(|time| {
            let is_old = every > 0 && context.now().since(time) >= Duration::from_millis(every);
            is_old || wanted > Some(time)
        });
        let after = is_due.then(|| last.clone())?;
        let dir = names::unique(&names::prefix(names::FULL, after.number), context.random());
        work.running = Some(dir.clone());
        Some((after, dir))
    }

    async fn copy_full(&self, after: &Manifest, dir: String) {
        let context = &self.context;
        let location = &self.context.location;
        tracing::info!(location = location.name(), "taking a full backup");
        let progress = |upload: &Upload| FullProgress {
            shards_done: upload.tasks.iter().filter(|task| task.is_done()).count() as u16,
            shards: upload.tasks.len() as u16,
            events: upload.objects.iter().map(|object| object.events).sum(),
            bytes: upload.objects.iter().map(|object| object.bytes).sum(),
        };
        let report = |upload: &Upload| context.state().status.running = Some(progress(upload));
        let mut upload = Upload::between(&[], after);
        report(&upload);
        let prefix = format!("{dir}/data");
        self.upload(&mut upload, (&prefix, &after.erasures), Activity::Full, report).await;
        let index = Full::index(&dir);
        context.retry(Activity::Full, || location.put_json(&index, &upload.objects)).await;
        let FullProgress { events, bytes, .. } = progress(&upload);
        // The manifest that completes the backup sets these two.
        let name = String::new();
        let first = Mark { manifest: 0, time: Timestamp(0) };
        let cut = Some(after.time());
        let full =
            Full { name, dir, chain: after.chain, after: after.number, cut, first, bytes, events };
        self.change(|work| work.copied = Some((full, Instant::now())));
    }
}
