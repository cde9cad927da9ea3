//! Restoring a backup onto new machines, and checking the result.

use duractor::restore::RestoreTarget;
use duractor_backup::{BackupError, Catalog, Location, Target};

use super::{
    check::{Bounds, Contents},
    entities::{self, ERASED, Entry},
    load::Load,
    run::Run,
    store::Bucket,
    world::World,
};
use crate::scenarios::{
    deployment::{Deployment, RECOVERY},
    prelude::*,
};

const DIR: &str = "/data";
const FIRST: NodeId = NodeId(1);
/// The archiver moves a point forward by a millisecond if the previous one has the same time.
const ROUNDING_MS: u64 = 2;

/// The objects of a bucket at one moment, and what they are compared with.
pub(super) struct Backups<'a> {
    pub(super) run: &'a Arc<Run>,
    pub(super) bucket: Arc<Bucket>,
    pub(super) load: &'a Load,
    pub(super) original: &'a Contents,
    /// Whether an erasure has been archived.
    pub(super) has_erasure: bool,
}

/// Returns a location for a tool that runs beside the nodes.
pub(super) fn outside(bucket: &Arc<Bucket>) -> Location {
    bucket.location(SimEnv::new(0).env(), None)
}

/// Waits until a bucket can restore the present.
pub(super) async fn archived(world: &World, bucket: &Arc<Bucket>) -> Checked {
    let (run, location) = (&world.run, outside(bucket));
    let wanted = Timestamp(run.now().0 + run.plan.skew_ms + ROUNDING_MS);
    // A write spares the wait for an idle archiver's next heartbeat.
    let touch = |node: Arc<Node>| async move { entities::touch(&node).await };
    let attempt = async || {
        let catalog = location.catalog().await.map_err(|error| error.to_string())?;
        if catalog.newest() >= Some(wanted) {
            return Ok(());
        }
        world.on(FIRST, touch).await?;
        sleep(Duration::from_millis(run.plan.backup.interval_ms / 2)).await;
        Err(format!("{wanted:?} is not in {catalog:?}"))
    };
    world.eventually("a new restore point", attempt).await
}

/// Checks that a bucket has every object that it needs, and returns its catalog.
pub(super) async fn verify(bucket: &Arc<Bucket>) -> Checked<Catalog> {
    match outside(bucket).verify().run().await {
        Ok(verified) if verified.problems.is_empty() => Ok(verified.catalog),
        Ok(verified) => violated(format!("A: verify found {:?}", verified.problems)),
        Err(BackupError::Empty { .. }) => Ok(Catalog::default()),
        Err(error) => violated(format!("S: verify failed: {error}")),
    }
}

/// Draws a target. Also returns the times that its restore point must reach and must not exceed.
pub(super) fn draw(catalog: &Catalog, rng: &mut Rng) -> Option<(Target, Timestamp, Timestamp)> {
    let (range, full) = (rng.pick(&catalog.ranges)?, rng.pick(&catalog.fulls)?);
    // Later times have more data.
    let span = range.to.0 - range.from.0 + 1;
    let time = Timestamp(range.from.0 + rng.below(span).max(rng.below(span)));
    let known_points = catalog.fulls.iter().map(|full| full.time).filter(|full| *full <= time);
    Some(match rng.below(10) {
        0 => latest(catalog)?,
        1 => (Target::Backup(full.name.clone()), full.time, full.time),
        _ => (Target::Time(time), known_points.fold(range.from, Timestamp::max), time),
    })
}

pub(super) fn latest(catalog: &Catalog) -> Option<(Target, Timestamp, Timestamp)> {
    catalog.newest().map(|newest| (Target::Latest, newest, newest))
}

impl Backups<'_> {
    /// Restores a target, starts the result, and checks it.
    pub(super) async fn check(
        &self,
        (target, least, most): (Target, Timestamp, Timestamp),
        rng: &mut Rng,
    ) -> Checked {
        let run = self.run;
        let nodes = if rng.chance(0.08) { 3 } else { 1 };
        let continued = (nodes == 1 && rng.chance(0.05)).then(|| self.bucket.copy(rng));
        let (world, paused) = (World::new(run, nodes, continued.clone(), rng), rng.chance(0.5));
        run.recorder
            .log_step(80, || format!("restoring {target:?} onto {nodes} nodes; paused: {paused}"));
        let checked = async {
            let point = restore(&world, &self.bucket, (&target, paused), rng).await?;
            if point > Some(most) {
                return violated(format!("A: the restore point is {point:?}"));
            }
            let margin = run.plan.skew_ms + ROUNDING_MS;
            let bounds = Bounds {
                acked_before: Timestamp(point.unwrap_or(least).max(least).0 - margin),
                begun_by: Timestamp(point.unwrap_or(most).0 + margin),
            };
            let contents = self.check_copy(&world, paused, bounds, rng).await?;
            match &continued {
                Some(bucket) => check_continued(&world, bucket, &contents, rng).await,
                None => Ok(()),
            }
        };
        let checked = checked.await;
        world.finish().await;
        run.recorder.count(match target {
            Target::Time(_) => "restores_to_a_time",
            Target::Backup(_) => "restores_of_a_named_backup",
            _ => "restores_of_the_latest_point",
        });
        checked.map_err(|Violation(what)| Violation(format!("{what}; after restoring {target:?}")))
    }

    async fn check_copy(
        &self,
        world: &Arc<World>,
        paused: bool,
        bounds: Bounds,
        rng: &mut Rng,
    ) -> Checked<Contents> {
        world.ids().into_iter().for_each(|id| world.start(id, false));
        world.until_whole().await?;
        let mut node = FIRST;
        if !world.is_standalone() {
            self.run.recorder.count("restored_clusters");
            // The nodes that joined must have received everything.
            world.stop(if rng.chance(0.7) { FIRST } else { NodeId(3) }, Stop::Crashed);
            node = NodeId(2);
        }
        if paused {
            Contents::read(world, node).await?.check_prefix_of(self.original, true)?;
            let resume = |node: Arc<Node>| async move { node.resume_work().await };
            world.eventually("the work to resume", async || world.on(node, resume).await).await?;
        }
        let contents = Contents::settled(world, node).await?;
        contents.check_prefix_of(self.original, false)?;
        let present = contents.check_writes(&self.load.writes(), bounds)?;
        self.run.recorder.update(|report| report.checked += present);

        if let Some(Entry::Wrote(last)) = contents.draft.last().copied() {
            let repeat = move |node: Arc<Node>| async move {
                entities::write_draft(&node, last).await?;
                entities::read_draft(&node).await
            };
            let draft =
                world.eventually("the draft", async || world.on(node, repeat).await).await?;
            if draft != contents.draft {
                return violated(format!("A: request {last} was executed again"));
            }
        }
        if self.has_erasure {
            let read = |node: Arc<Node>| async move {
                match entities::read(&node, ERASED).await {
                    Err(AskError::Erased { .. }) => Ok(None),
                    found => found.map(Some),
                }
            };
            let found = world.eventually("the erased diary", async || world.on(node, read).await);
            if let Some(entries) = found.await? {
                return violated(format!("A: the erased diary is back, with {entries:?}"));
            }
            self.run.recorder.count("erasures_kept");
        }
        Ok(contents)
    }
}

/// Checks that a restored node continues the backups, and that those restore its own state.
async fn check_continued(
    world: &Arc<World>,
    bucket: &Arc<Bucket>,
    contents: &Contents,
    rng: &mut Rng,
) -> Checked {
    // It first waits to see whether the original still runs.
    sleep(Duration::from_secs(10)).await;
    archived(world, bucket).await?;
    let (bucket, again) = (bucket.copy(rng), World::new(&world.run, 1, None, rng));
    let found = async {
        verify(&bucket).await?;
        restore(&again, &bucket, (&Target::Latest, false), rng).await?;
        again.start(FIRST, false);
        Contents::read(&again, FIRST).await
    };
    let found = found.await;
    again.finish().await;
    if found? != *contents {
        return violated("A: the backup of a restored node differs from that node");
    }
    world.count("backups_continued");
    Ok(())
}

/// Restores onto the first machine, resuming after power losses and failures of the store. Returns
/// the restore point, unless the power failed just as the restore finished.
async fn restore(
    world: &World,
    bucket: &Arc<Bucket>,
    (target, paused): (&Target, bool),
    rng: &mut Rng,
) -> Checked<Option<Timestamp>> {
    let (run, sim) = (&world.run, world.place(FIRST).sim());
    let mut has_crashed = false;
    loop {
        let (crashes, fails) = (rng.chance(0.2), rng.chance(0.1));
        if crashes {
            let most = 8 << rng.below(5);
            sim.disk().crash_at(1 + rng.below(most));
        }
        // A slow restore records its progress.
        bucket.behave(if crashes || fails { 1_500 } else { 2 }, if fails { 0.03 } else { 0.0 });
        let restore = bucket.location(sim.env(), None).restore(target.clone()).paused(paused);
        let restore = restore.segment_bytes(run.plan.segment_bytes).run(DIR);
        let Ok(outcome) = timeout(10 * RECOVERY, restore).await else {
            return violated("V: the restore does not end");
        };
        let is_down = sim.disk().is_down();
        bucket.behave(2, 0.0);
        sim.disk().heal();
        sim.crash();
        run.recorder.log_step(81, || format!("the restore ended: {outcome:?}"));
        match outcome {
            Ok(restored) if restored.unrecoverable.is_empty() => return Ok(Some(restored.point)),
            Ok(restored) => {
                return violated(format!("A: {:?} cannot be recovered", restored.unrecoverable));
            }
            Err(_) if is_down => has_crashed = true,
            Err(BackupError::Store { .. }) if fails => {}
            Err(error) => {
                let unfinished = RestoreTarget::unfinished(Path::new(DIR), &sim.env()).await;
                return match (error, unfinished) {
                    (BackupError::Restore(_), Ok(None)) if has_crashed => Ok(None),
                    (error, _) => violated(format!("S: the restore failed: {error}")),
                };
            }
        }
        run.recorder.fault("restore_interrupted");
    }
}
