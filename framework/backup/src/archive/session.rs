//! The state of the leader while it writes to the location, and the work that continuous archiving
//! and full backups share.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use duractor::erasure::Erasure;
use duractor_journal::{Member, Position, backoff::Backoff};
use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    claim::{HEARTBEAT, Identity},
    context::Context,
    copy::CopyStep,
    status::Activity,
    sweep,
};
use crate::{
    capture::{
        calls::Calls,
        cut::{Cutter, Owners},
        reader::Task,
    },
    catalog::Catalog,
    error::{BackupError, Result},
    format::{
        erasures::Erasures,
        manifest::{Full, Head, Manifest, Mark, ObjectRef, Point},
    },
};

/// The number of cuts that may wait for the store. Beyond it, the oldest is dropped.
const MAX_WAITING_CUTS: usize = 8192;
/// The bounds of an object's uncompressed size, unless one snapshot is larger.
const MIN_STEP_BYTES: u64 = 16 << 10;
const MAX_STEP_BYTES: u64 = 4 << 20;
/// How often a failed cut is retried before the next interval. Each attempt may hold writes.
const CUT_RETRIES: u32 = 2;
/// The first time limit for a step. It doubles when it expires, because the link may be slow.
const STEP_TIMEOUT: Duration = Duration::from_secs(150);
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Cut {
    pub(super) point: Point,
    /// The cut includes everything that was committed before this.
    pub(super) began: Instant,
}

pub(super) struct Session {
    pub(super) context: Arc<Context>,
    pub(super) identity: Arc<Identity>,
    work: Mutex<Work>,
}

#[derive(Default)]
pub(super) struct Work {
    /// The newest manifest that this session wrote.
    pub(super) last: Option<Manifest>,
    /// The manifest that the next one continues, with its erasures.
    pub(super) tip: Option<Arc<(Manifest, Arc<Erasures>)>>,
    /// The arguments of [`Manifest::unlist`], for the next manifest.
    pub(super) unlist: Option<(Full, Option<Mark>)>,
    /// The cuts that are not archived yet, oldest first.
    pub(super) cuts: VecDeque<Cut>,
    owners: Owners,
    /// What copies have reported, for the next manifest.
    pub(super) erased: BTreeSet<Erasure>,
    pub(super) keys_used: bool,
    /// A cut that began before this may lack an erasure that has hidden events from the archive.
    pub(super) hidden_at: Option<Instant>,
    /// The directory of the full backup that no manifest lists yet.
    pub(super) running: Option<String>,
    /// That backup, once it is copied. Only a cut that begins afterwards can complete it.
    pub(super) copied: Option<(Full, Instant)>,
    pub(super) sweep_erasures: bool,
    pub(super) sweep_expired: bool,
    /// The rate limit allows the next step from this moment.
    throttled_until: Option<Instant>,
    /// The budget for reading back allows the next read from this moment.
    pub(super) next_read: Option<Instant>,
}

/// The result of a copy.
#[derive(Default)]
pub(super) struct Upload {
    pub(super) objects: Vec<ObjectRef>,
    pub(super) tasks: Vec<Task>,
}

impl Upload {
    /// Creates the tasks for the changes between two cuts. An empty `since` means the beginning.
    pub(super) fn between(since: &[Position], through: &Manifest) -> Self {
        let map = through.map_of(through.positions());
        let through = through.positions();
        Self { objects: Vec::new(), tasks: Task::between(&map, since, through) }
    }
}

impl Session {
    pub(super) fn new(context: Arc<Context>, identity: Arc<Identity>) -> Self {
        Self { context, identity, work: Mutex::default() }
    }

    pub(super) fn work(&self) -> MutexGuard<'_, Work> {
        self.work.lock()
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut Work)) {
        let mut work = self.work();
        change(&mut work);
        let news = work.last.as_ref().map(|last| {
            let range = last.ranges.last().filter(|range| range.last.manifest == last.number);
            let confirmed = range.map_or(last.time(), |range| range.last.time);
            (Catalog::of(last), Head { manifest: last.number, confirmed, ..Head::default() })
        });
        drop(work);
        self.context.change(|state| {
            if let Some((catalog, head)) = news {
                state.status.catalog = catalog;
                state.head = Some(head);
            }
        });
    }

    /// Takes a cut in each interval, whether or not the store is available.
    pub(super) async fn keep_cutting(&self) {
        let context = &self.context;
        let interval = self.context.settings.interval_ms.max(1);
        let mut cutter = Cutter::new(context.holder.clone());
        let mut retries = CUT_RETRIES;
        let mut last = Vec::new();
        loop {
            context.state().cut_wanted = false;
            let began = Instant::now();
            let probed = cutter.probe().await;
            self.work().owners.clone_from(&cutter.owners);
            let (was_probed, cut) = match probed {
                Ok(positions) => (true, cutter.cut(positions, began).await),
                Err(error) => (false, Err(error)),
            };
            match context.note(Activity::Cut, cut) {
                Some(mut point) => {
                    // Each manifest's receipt must not cause another manifest.
                    match self.identity.history.is_unchanged(&last, &point.positions).await {
                        true => point.positions.clone_from(&last),
                        false => last.clone_from(&point.positions),
                    }
                    retries = CUT_RETRIES;
                    self.change(|work| work.push(Cut { point, began }));
                }
                None if was_probed && retries == 0 => {}
                None => {
                    retries -= u32::from(was_probed);
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            // Cut just before each multiple of the interval, so that a restore to a whole second
            // finds a point that is only milliseconds earlier.
            let left = interval - (context.now().0 + interval.min(1000) / 50) % interval;
            let left = if left <= interval / 10 { left + interval } else { left };
            tokio::select! {
                biased;
                () = context.until(|| context.state().cut_wanted.then_some(())) => {}
                () = sleep(Duration::from_millis(left)) => {}
            }
        }
    }

    /// Runs an upload's tasks on the shards' owners, retrying until all are done.
    pub(super) async fn upload(
        &self,
        upload: &mut Upload,
        (prefix, erasures): (&str, &str),
        activity: Activity,
        mut on_step: impl FnMut(&Upload),
    ) {
        let context = &self.context;
        let rate = self.context.settings.bytes_per_s;
        let max_bytes = if rate == 0 { MAX_STEP_BYTES } else { rate / 8 };
        let max_bytes = max_bytes.clamp(MIN_STEP_BYTES, MAX_STEP_BYTES) as usize;
        let mut backoff = Backoff { delay: RETRY_DELAY, max: 10 * RETRY_DELAY };
        let mut limit = Backoff { delay: STEP_TIMEOUT, max: 32 * STEP_TIMEOUT };
        while !upload.tasks.iter().all(Task::is_done) {
            let throttled_until = self.work().throttled_until;
            if let Some(until) = throttled_until.filter(|until| *until > Instant::now()) {
                sleep_until(until).await;
            }
            let began = Instant::now();
            Task::follow_splits(&mut upload.tasks, &context.node.journal().shard_map().get());
            let mut steps = Vec::new();
            let mut outcome = Ok(());
            {
                let work = self.work();
                let mut nodes: BTreeMap<Member, Vec<Task>> = BTreeMap::new();
                for task in upload.tasks.iter().filter(|task| !task.is_done()) {
                    let Some(owner) = work.owners.get(&task.shard) else {
                        let reason = format!("{} has no owner yet", task.shard);
                        outcome = Err(BackupError::unavailable(reason));
                        continue;
                    };
                    nodes.entry(*owner).or_default().push(task.clone());
                }
                let erasures = work.last.as_ref().map_or(erasures, |last| &last.erasures);
                for (member, tasks) in nodes {
                    let prefix = prefix.to_owned();
                    let erasures = erasures.to_owned();
                    // The recovery point depends on the archive, so only a full backup pauses.
                    let is_paced = matches!(activity, Activity::Full);
                    let step = CopyStep { prefix, erasures, tasks, max_bytes, is_paced };
                    steps.push(context.ask(member, step, limit.delay));
                }
            }

            for step in join_all(steps).await {
                let Ok(copied) = step.map_err(|error| outcome = Err(error)) else { continue };
                if let (Some(store), Some(object)) = (&context.location.redundant, &copied.object) {
                    store.note_lacking(&object.name, copied.lacking);
                    context.changed.notify_waiters();
                }
                let mut work = self.work();
                // A full backup also reports erasures that were archived long ago. A new one
                // destroys its key in the next manifest, whose cut may precede it.
                let is_new =
                    work.tip.as_ref().is_none_or(|it| !copied.erased.is_subset(&it.1.erased));
                if copied.hides_events && (is_new || matches!(activity, Activity::Archive)) {
                    work.hidden_at = Some(Instant::now());
                }
                work.erased.extend(copied.erased);
                work.keys_used |= copied.keys_used;
                if rate > 0 {
                    let cost = Duration::from_secs_f64(copied.bytes as f64 / rate as f64);
                    work.throttled_until =
                        Some(began.max(work.throttled_until.unwrap_or(began)) + cost);
                }
                upload.objects.extend(copied.object);
                for task in copied.tasks {
                    if let Some(known) = upload.tasks.get_mut(usize::from(task.shard.0)) {
                        *known = task;
                    }
                }
            }
            if began.elapsed() >= limit.delay {
                limit.advance();
            }
            on_step(upload);
            if context.note(activity, outcome).is_none() {
                sleep(backoff.advance()).await;
            }
        }
    }

    /// Shows that this cluster is running, and returns once another one has taken over. `opened`
    /// is the number of the newest manifest when the session began.
    ///
    /// An upload cannot be relied on to notice: it retries indefinitely if the other writer has removed
    /// the erasures that it names.
    pub(super) async fn keep_beating(&self, opened: u64) -> BackupError {
        let number = || self.work().last.as_ref().map_or(opened, |last| last.number);
        let began = Instant::now();
        let mut due = began;
        loop {
            let before = number();
            sleep(HEARTBEAT).await;
            if number() == before {
                let next = self.context.location.read_manifest(before + 1).await;
                if next.is_ok_and(|next| next.writer != self.identity.writer) {
                    return BackupError::unavailable("another writer has continued the backups");
                }
            }
            if Instant::now() >= due {
                // A cluster that has only just started is replaced sooner.
                let beats = (began.elapsed().as_secs() / 60).clamp(1, 60) as u32;
                let interval = (beats * HEARTBEAT).min(Head::MAX_INTERVAL);
                due = Instant::now() + interval - HEARTBEAT / 2;
                self.context.state().head_interval = interval;
                self.context.write_head().await;
            }
        }
    }

    /// Removes objects whenever a manifest has made some unnecessary.
    pub(super) async fn keep_sweeping(&self) {
        let context = &self.context;
        loop {
            let due = || {
                let mut work = self.work();
                let expired = std::mem::take(&mut work.sweep_expired);
                (std::mem::take(&mut work.sweep_erasures) || expired).then_some(expired)
            };
            let expired = context.until(due).await;
            context.retry(Activity::Sweep, || self.sweep(expired)).await;
        }
    }

    async fn sweep(&self, expired: bool) -> Result<()> {
        let location = &self.context.location;
        let (last, running) = {
            let work = self.work();
            (work.last.clone(), work.running.clone())
        };
        let Some(last) = last else { return Ok(()) };
        // A leader that was paused for long can recreate a manifest that retention has removed.
        let newest = location.newest_after(last.number).await?.last().copied();
        if newest > self.work().last.as_ref().map(|last| last.number) {
            return Err(BackupError::unavailable("the location has a newer manifest"));
        }
        sweep::erasures(location, &last).await?;
        if expired {
            sweep::expired(location, &last, running.as_deref()).await?;
        }
        Ok(())
    }
}

impl Work {
    fn push(&mut self, cut: Cut) {
        if self.cuts.len() >= MAX_WAITING_CUTS {
            self.cuts.pop_front();
        }
        self.cuts.push_back(cut);
    }

    /// Takes up to `max` of the oldest cuts. They end before a gap, which must end their range.
    pub(super) fn take_cuts(&mut self, max: usize, max_gap: Duration) -> Option<Vec<Cut>> {
        let mut cuts = vec![self.cuts.pop_front()?];
        while cuts.len() < max {
            let time = cuts[cuts.len() - 1].point.time;
            if self.cuts.front().is_none_or(|next| next.point.time.since(time) > max_gap) {
                break;
            }
            cuts.extend(self.cuts.pop_front());
        }
        Some(cuts)
    }
}
