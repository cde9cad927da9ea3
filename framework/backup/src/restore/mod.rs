//! Restoring a backup into a data directory or a database.

pub(crate) mod apply;
pub(crate) mod check;
pub(crate) mod plan;

use std::{path::PathBuf, sync::Arc, time::Duration};

use duractor::{
    BoxError,
    cluster::Lineage,
    config::Config,
    erasure::record_all,
    restore::{RestorePlan, RestoreTarget, Restorer},
};
use duractor_journal::{EntityId, Env, ShardId, Timestamp};
use futures_util::future::{BoxFuture, try_join, try_join_all};
use tokio::time::Instant;

pub use self::plan::Target;
use self::{
    apply::{batches, uncovered, write_deletions, write_events},
    plan::Plan,
};
use crate::{
    capture::history,
    error::{BackupError, show},
    location::Location,
};

/// The time between two records of a restore's progress.
const RECORD_PROGRESS_AFTER: Duration = Duration::from_secs(1);

/// The progress of a restore or a verification, in stored bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The bytes that are done.
    pub done: u64,
    /// The total.
    pub total: u64,
}

pub(crate) type OnProgress = Arc<dyn Fn(Progress) + Send + Sync>;

/// Where a restore writes.
pub(crate) enum Destination {
    Directory(PathBuf),
    Database(Box<Config>),
}

/// A restore that is ready to run. Created by [`Location::restore`].
#[derive(Clone)]
#[must_use = "nothing is restored until `run` is called"]
pub struct Restore {
    location: Location,
    target: Target,
    /// If this is `None`, the work is paused unless the restore continues its deployment.
    paused: Option<bool>,
    is_at_startup: bool,
    take_over: bool,
    segment_bytes: Option<u64>,
    on_progress: OnProgress,
}

/// The result of a restore.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Restored {
    /// The moment whose state was restored.
    pub point: Timestamp,
    /// The last time at which that state is known to have been current. It is later than `point` if
    /// the cluster was idle.
    pub current_until: Timestamp,
    /// The name of the full backup that the restore began with.
    pub backup: String,
    /// The number of shards.
    pub shards: u16,
    /// The lineage that the restored data starts.
    pub lineage: Lineage,
    /// The entities that will be quarantined, because the backup has no snapshot for their deleted
    /// events. The source cluster had already lost those snapshots.
    pub unrecoverable: Vec<EntityId>,
    /// The one of two mirrors that could not be read. If archiving continued in it alone, it has
    /// later restore points.
    pub unread_mirror: Option<String>,
}

impl Location {
    /// Prepares a restore from this location.
    pub fn restore(&self, target: Target) -> Restore {
        Restore {
            location: self.patient(),
            target,
            paused: None,
            is_at_startup: false,
            take_over: false,
            segment_bytes: None,
            on_progress: Arc::new(|_| {}),
        }
    }
}

impl Restore {
    /// Sets whether deliveries, reminders and schedules wait for
    /// [`Node::resume_work`](duractor::Node::resume_work). Otherwise, those that the source ran
    /// after the restore point run again as soon as the directory starts.
    ///
    /// They wait by default, except after a restore at startup that continues a deployment: one
    /// whose work was running, and which wrote its backups to this very location.
    pub fn paused(self, paused: bool) -> Self {
        Self { paused: Some(paused), ..self }
    }

    /// Sets whether the restored cluster continues this location's backups, provided that nothing
    /// else writes there after the restore. Otherwise it writes nothing there before
    /// [`Backup::take_over`](crate::Backup::take_over). A restore at startup always takes over.
    pub fn take_over(self, take_over: bool) -> Self {
        Self { take_over, ..self }
    }

    /// Sets the size of the log segments that the restore writes. Defaults to 64 MiB.
    pub fn segment_bytes(self, bytes: u64) -> Self {
        Self { segment_bytes: Some(bytes), ..self }
    }

    /// Sets a function that is called as the restore progresses.
    pub fn on_progress(self, on_progress: impl Fn(Progress) + Send + Sync + 'static) -> Self {
        Self { on_progress: Arc::new(on_progress), ..self }
    }

    /// Restores into a missing or empty directory, which then starts as a standalone node or as
    /// node 1 of a new cluster.
    ///
    /// If the restore fails or its future is dropped, running it again resumes it. With
    /// [`Target::Latest`], it then keeps the point that it began with.
    ///
    /// # Errors
    ///
    /// Nothing is written if the directory has data ([`BackupError::Restore`]), the target does not
    /// exist, or an object is missing or has the wrong size. Other damage is found while the
    /// objects are read. A read that the store fails is repeated for two minutes.
    pub fn run(self, dir: impl Into<PathBuf>) -> BoxFuture<'static, Result<Restored, BackupError>> {
        self.run_to(Destination::Directory(dir.into()))
    }

    /// Like [`run`](Self::run), into the database of a node's configuration, which must have its
    /// [backend](duractor::config::JournalSection::set_backend). All nodes can then start.
    ///
    /// # Errors
    ///
    /// Fails like `run`. Nothing is written if `journal.schema` has a cluster.
    pub fn run_in_database(
        self,
        config: &Config,
    ) -> BoxFuture<'static, Result<Restored, BackupError>> {
        self.run_to(Destination::Database(Box::new(config.clone())))
    }

    fn run_to(self, to: Destination) -> BoxFuture<'static, Result<Restored, BackupError>> {
        Box::pin(async move {
            let unread = async || self.location.redundant.as_ref()?.unread_mirror().await;
            // A mirror can fail or return while the restore reads.
            let unread_at_first = unread().await;
            let (plan, target, unrecoverable) = self.write_to(&to).await?;
            let unread_mirror = unread_at_first.or(unread().await);
            let point = plan.point.time;
            let shards = plan.map.count();
            let lineage = target.finish().await?;
            let Plan { current_until, full, .. } = plan;
            let backup = full.name;
            Ok(Restored {
                point,
                current_until,
                backup,
                shards,
                lineage,
                unrecoverable,
                unread_mirror,
            })
        })
    }

    /// Writes everything, and leaves the destination open.
    pub(crate) async fn write_to(
        &self,
        to: &Destination,
    ) -> Result<(Plan, RestoreTarget, Vec<EntityId>), BackupError> {
        let Location { env, keyring, .. } = &self.location;
        let begun = match to {
            Destination::Directory(dir) => RestoreTarget::unfinished(dir, env).await?,
            Destination::Database(config) => {
                RestoreTarget::unfinished_in_database(config, env).await?
            }
        };
        let begun = begun.as_deref().and_then(Plan::time_in);
        let plan = Plan::new(&self.location, &self.target, begun).await?;
        let mut wanted = RestorePlan::new(plan.source(), plan.map.initial(), plan.point.time);
        wanted.splits = plan.map.splits().to_vec();
        let listed = plan.catalog.all_ranges().map(|range| range.lineage).max().unwrap_or(0);
        wanted.after_lineage = listed.max(plan.catalog.writer.lineage);
        let is_copy = plan.catalog.location.is_some_and(|it| it != self.location.id());
        let continues = self.is_at_startup && !is_copy && !plan.catalog.work_paused;
        (wanted.latest, wanted.paused) = (plan.last_written, self.paused.unwrap_or(!continues));
        wanted.segment_bytes = self.segment_bytes.unwrap_or(wanted.segment_bytes);
        wanted.keyring = keyring.clone();
        let target = match to {
            Destination::Directory(dir) => RestoreTarget::open(dir, env.clone(), wanted).await?,
            Destination::Database(config) => {
                RestoreTarget::open_database(config, env.clone(), wanted).await?
            }
        };
        match self.fill(&plan, &target).await {
            Ok(unrecoverable) => Ok((plan, target, unrecoverable)),
            Err(error) => {
                target.abandon().await;
                Err(error)
            }
        }
    }

    async fn fill(
        &self,
        plan: &Plan,
        target: &RestoreTarget,
    ) -> Result<Vec<EntityId>, BackupError> {
        let mut steps = batches(plan.parts.iter().filter(|part| part.object.events > 0));
        let event_steps = steps.len();
        steps.extend(batches(plan.parts.iter().filter(|part| part.object.deletions > 0)));
        let size =
            |steps: &[Vec<plan::Part>]| steps.iter().flatten().map(|it| it.object.bytes).sum();
        let first = usize::try_from(target.progress()).unwrap_or(0).min(steps.len());
        let mut progress = Progress { done: size(&steps[..first]), total: size(&steps) };
        (self.on_progress)(progress);

        let read =
            |step: usize| plan.read(&self.location, steps.get(step).map_or(&[], |it| &it[..]));
        let mut batch = read(first).await?;
        let mut recorded = Instant::now();
        for step in first..steps.len() {
            progress.done += batch.bytes;
            let current = batch;
            let write = async {
                match step < event_steps {
                    true => write_events(target, current).await,
                    false => write_deletions(target, current).await,
                }
            };
            (batch, ()) = try_join(read(step + 1), write).await?;
            (self.on_progress)(progress);
            if recorded.elapsed() >= RECORD_PROGRESS_AFTER {
                target.set_progress(step as u64 + 1).await?;
                recorded = Instant::now();
            }
        }

        let journal = target.journal();
        let now = self.location.env.clock.now();
        let shards = plan.map.shards().map(|shard| {
            let erased = plan.erasures.erased.iter().copied();
            record_all(&*journal, shard, erased, target.epoch(shard), now)
        });
        try_join_all(shards.collect::<Vec<_>>()).await?;
        let inherited = self.take_over.then(|| plan.catalog.receipt_or_session());
        let source = (plan.catalog.writer.family, self.location.id());
        history::restart(&*journal, target.epoch(ShardId(0)), source, inherited, now).await?;
        uncovered(target).await
    }
}

/// Lets [`NodeBuilder::restore_if_empty`](duractor::NodeBuilder::restore_if_empty) run the restore.
impl Restorer for Restore {
    fn restore(&self, dir: PathBuf, env: Env) -> BoxFuture<'static, Result<bool, BoxError>> {
        self.at_startup(Destination::Directory(dir), env)
    }

    fn restore_database(
        &self,
        config: Config,
        env: Env,
    ) -> BoxFuture<'static, Result<bool, BoxError>> {
        self.at_startup(Destination::Database(Box::new(config)), env)
    }
}

impl Restore {
    fn at_startup(&self, to: Destination, env: Env) -> BoxFuture<'static, Result<bool, BoxError>> {
        let mut restore = Self { is_at_startup: true, take_over: true, ..self.clone() };
        restore.location.env = env;
        Box::pin(async move {
            let location = restore.location.clone();
            let Restored { point, unrecoverable, unread_mirror, .. } =
                match restore.run_to(to).await {
                    Err(BackupError::Empty { .. }) => {
                        location.expect_mounted().await?;
                        return Ok(false);
                    }
                    restored => restored?,
                };
            tracing::warn!(
                point = show(point),
                unrecoverable = unrecoverable.len(),
                "restored the backup; deliveries and reminders that ran after this point will run \
                 again"
            );
            if let Some(mirror) = unread_mirror {
                tracing::warn!(mirror, "a mirror could not be read, and may have later backups");
            }
            Ok(true)
        })
    }
}
