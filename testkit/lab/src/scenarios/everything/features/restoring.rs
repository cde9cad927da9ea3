//! Restoring a backup onto new machines, and checking the result.
//!
//! A restore must be an earlier state of one history that really existed. It has every write that
//! was acknowledged before its point and none that was requested after it, remembers request ids,
//! and keeps erased entities erased.

use duractor::restore::{RestoreTarget, Restorer};
use duractor_backup::{Backup, BackupError, BackupStatus, Catalog, Location, Target};

use super::super::prelude::*;

const DIR: &str = "/data";
/// The archiver moves a point forward by a millisecond if the previous one has the same time.
const ROUNDING_MS: u64 = 2;
/// How long the archiver may take to find damage. It reads for a twentieth of the time, and a pass
/// over dozens of full backups takes seconds.
const DETECTION: Duration = Duration::from_secs(90);

/// A target, with the times that its restore point must reach and must not exceed.
#[derive(Debug, Clone)]
pub(crate) struct Point {
    target: Target,
    least: Timestamp,
    most: Timestamp,
}

impl Point {
    pub(crate) fn latest(catalog: &Catalog) -> Option<Self> {
        catalog.newest().map(|newest| Self { target: Target::Latest, least: newest, most: newest })
    }

    pub(crate) fn full(catalog: &Catalog, index: usize) -> Option<Self> {
        let full = catalog.fulls.get(index)?;
        Some(Self { target: Target::Backup(full.name.clone()), least: full.time, most: full.time })
    }

    /// Returns the point for a time, if that is listed.
    pub(crate) fn at(catalog: &Catalog, time: Timestamp, run: &Run) -> Option<Self> {
        let range = catalog.ranges.iter().find(|it| (it.from..=it.to).contains(&time))?;
        let known = catalog.fulls.iter().map(|full| full.time).filter(|full| *full <= time);
        // A longer gap between two points ends a range.
        let recent = Timestamp(time.0 - 2 * run.plan.backup.interval_ms - 1_000);
        let least = known.fold(range.from.max(recent), Timestamp::max);
        Some(Self { target: Target::Time(time), least, most: time })
    }

    pub(crate) fn draw(catalog: &Catalog, run: &Run, rng: &mut Rng) -> Option<Self> {
        let range = rng.pick(&catalog.ranges)?;
        // Later times have more data.
        let span = range.to.0 - range.from.0 + 1;
        let time = Timestamp(range.from.0 + rng.below(span).max(rng.below(span)));
        match rng.below(10) {
            0 => Self::latest(catalog),
            1 => Self::full(catalog, rng.index(catalog.fulls.len())),
            _ => Self::at(catalog, time, run),
        }
    }
}

/// Returns a location for a tool that runs beside the nodes.
pub(crate) fn outside(bucket: &Arc<Bucket>) -> Location {
    bucket.for_tool(SimEnv::new(0).env())
}

/// Makes a call on the archiver of a deployment's next node.
pub(crate) async fn ask_archiver<T>(
    world: &World,
    call: impl AsyncFnOnce(Backup) -> Result<T, BackupError>,
) -> Result<T, String> {
    let (process, _) = world.process(world.next_node()).ok_or("the node is down")?;
    let backup = world.archivers.lock().get(&process.boot).cloned().ok_or("it has no archiver")?;
    world.ask_on(process.node, async |_| call(backup).await).await
}

pub(crate) fn is_healthy(status: &BackupStatus) -> bool {
    status.active && status.problems.is_empty() && !status.catalog.ranges.is_empty()
}

/// Waits until the primary's status is healthy and has a restore point for the present. Returns a
/// copy of its bucket. The operator takes the location over if that `is_expected` and the status
/// asks for it, or if the location has no readable manifest left.
pub(crate) async fn archived(
    swarm: &Swarm,
    is_expected: bool,
    rng: &mut Rng,
) -> Checked<Arc<Bucket>> {
    let (run, world) = (&swarm.run, swarm.primary());
    let wanted = Timestamp(run.now().0 + run.plan.skew_ms + ROUNDING_MS);
    let attempt = async || {
        let status = ask_archiver(&world, async |it| it.status().await).await?;
        if is_healthy(&status) && status.catalog.newest() >= Some(wanted) {
            return world.bucket().ok_or_else(|| "it has no bucket".to_owned());
        }
        let advice = if is_expected { "take-over" } else { "take-over` to discard" };
        if status.problems.iter().any(|it| it.contains(advice)) {
            ask_archiver(&world, async |it| it.take_over().await).await?;
            world.count("locations_taken_over");
        }
        // A write spares the wait for an idle archiver's next heartbeat.
        world.ask(entities::touch).await?;
        wait(run.plan.backup.interval_ms).await;
        Err(format!("{wanted:?} is not in {status:?}"))
    };
    Ok(world.eventually("a new restore point", attempt).await?.copy(rng))
}

/// Checks that a bucket has every object that it needs, and returns its catalog.
pub(crate) async fn verify(bucket: &Arc<Bucket>) -> Checked<Catalog> {
    match outside(bucket).verify().run().await {
        Ok(verified) if verified.problems.is_empty() => Ok(verified.catalog),
        Ok(verified) => violated(format!("A: verify found {:?}", verified.problems)),
        Err(BackupError::Empty { .. }) => Ok(Catalog::default()),
        Err(error) => violated(format!("S: verify failed: {error}")),
    }
}

/// A copy of a bucket, and what is known about it.
#[derive(Clone)]
pub(crate) struct Archive {
    pub(crate) bucket: Arc<Bucket>,
    /// The number of shards with which its cluster began.
    shards: u16,
    /// The diaries that no point may have.
    erased: BTreeSet<usize>,
    /// The history that its points must be from, if that is known.
    history: Option<usize>,
}

impl Archive {
    /// Describes a copy that was just taken of a deployment's bucket.
    pub(crate) fn new(swarm: &Swarm, world: &World, bucket: Arc<Bucket>) -> Self {
        Self { bucket, shards: world.shards(), erased: swarm.state().erased.clone(), history: None }
    }

    /// Requires the copy to have points, all from the current history.
    pub(crate) fn of_the_present(self, swarm: &Swarm) -> Self {
        Self { history: Some(swarm.forks()), ..self }
    }

    /// Checks that the primary's backup becomes healthy, and then restores the present.
    pub(crate) async fn check_healthy(swarm: &Swarm, rng: &mut Rng) -> Checked<Self> {
        let archive = Self::new(swarm, &swarm.primary(), archived(swarm, false, rng).await?);
        let present = archive.clone().of_the_present(swarm);
        present.check_later(swarm, |catalog, _, _| vec![Point::latest(catalog)]);
        Ok(archive)
    }

    /// Verifies the copy at the end of the seed, and restores and checks some of its points.
    pub(crate) fn check_later(
        self,
        swarm: &Swarm,
        select: impl FnOnce(&Catalog, &Run, &mut Rng) -> Vec<Option<Point>> + 'static,
    ) {
        let copied = swarm.run.recorder.elapsed();
        swarm.defer(move |swarm, mut rng| {
            let checked = async move {
                let catalog = verify(&self.bucket).await?;
                if self.history.is_some() && catalog.ranges.is_empty() {
                    return violated("S: a healthy backup has nothing to restore");
                }
                for point in select(&catalog, &swarm.run, &mut rng).into_iter().flatten() {
                    let checked = self.check(swarm, &point, &mut rng).await;
                    checked.map_err(|it| Violation(format!("{it}; after restoring {point:?}")))?;
                }
                Ok(())
            };
            let explain = move |it| Violation(format!("{it}; in the backup as of {copied:?}"));
            Box::pin(checked.map(move |checked| checked.map_err(explain)))
        });
    }

    async fn check(&self, swarm: &Swarm, point: &Point, rng: &mut Rng) -> Checked {
        let run = &swarm.run;
        let is_cluster = rng.chance(if run.plan.preset == Preset::Backup { 0.08 } else { 0.01 });
        let nodes = if is_cluster { 3 } else { STANDALONE };
        let world =
            swarm.add_world(Layout { nodes, shards: self.shards, ..swarm.scratch_layout() }, rng);
        let is_paused = rng.chance(0.5);
        let bounds = restore(&world, &self.bucket, point, is_paused, true, rng).await?;
        world.resume().await?;
        if is_cluster {
            run.recorder.count("restored_clusters");
            // The nodes that joined must have received everything.
            world.stop(if rng.chance(0.7) { FIRST } else { NodeId(3) }, Stop::Crashed);
        }
        if is_paused {
            let found = swarm.read(&world).await?;
            swarm.in_some_history(self.history, |it| found.check_prefix_of(&it.contents, true))?;
            world.retry("the work to resume", async |node| node.resume_work().await).await?;
        }
        let found = swarm.settled(&world).await?;
        let next = swarm.in_some_history(self.history, |it| it.fork_at(&found, bounds))?;
        run.recorder.update(|report| report.checked += next.writes.len() as u64);
        if let Some(Entry::Wrote(last)) = found.draft.last().copied() {
            let repeat = async |node: &Node| {
                entities::write_draft(node, last).await?;
                entities::read_draft(node).await
            };
            if world.retry("the draft", repeat).await? != found.draft {
                return violated(format!("A: request {last} was executed again"));
            }
        }
        let has_entries = |diary: &&usize| found.diaries[**diary].iter().any(|it| !it.is_empty());
        if let Some(diary) = self.erased.iter().find(has_entries) {
            return violated(format!("A: the erased diary {diary} is back"));
        }
        sometimes!(!self.erased.is_empty(), "erasures_kept");
        run.acted(Name::Backups, found.written());
        run.acted(Name::Backups, self.erased.iter().copied().map(entities::id_of));
        run.recorder.count(match point.target {
            Target::Time(_) => "restores_to_a_time",
            Target::Backup(_) => "restores_of_a_named_backup",
            _ => "restores_of_the_latest_point",
        });
        world.finish().await;
        Ok(())
    }
}

/// Restores onto the first machine or into the database, and returns what the result must contain.
/// If it `has_faults`, the restore must outlast failures of the store, and is resumed after power
/// losses.
pub(crate) async fn restore(
    world: &World,
    bucket: &Arc<Bucket>,
    Point { target, least, most }: &Point,
    is_paused: bool,
    has_faults: bool,
    rng: &mut Rng,
) -> Checked<Bounds> {
    let (run, sim) = (&world.run, world.place(FIRST).sim());
    world.log_step(80, || format!("restoring {target:?}; paused: {is_paused}"));
    let mut has_crashed = false;
    let point = loop {
        let crashes = has_faults && rng.chance(0.2);
        let fails = has_faults && rng.chance(0.1);
        if crashes {
            let most = 8 << rng.below(5);
            sim.disk().crash_at(1 + rng.below(most));
        }
        // A slow restore records its progress.
        bucket.behave(if crashes || fails { 1_500 } else { 2 }, if fails { 0.03 } else { 0.0 });
        let outage = (has_faults && rng.chance(0.1)).then(|| rng.below(30));
        let outage = async {
            if let Some(after_ms) = outage {
                wait(after_ms).await;
                bucket.fail_for(Duration::from_secs(5));
                run.recorder.fault("store_outage_during_restore");
            }
        };
        let restore = bucket.for_tool(sim.env()).restore(target.clone()).paused(is_paused);
        let restore = match world.has(Name::Postgres) {
            true => restore.run_in_database(&world.tool_config()?),
            false => restore.segment_bytes(run.plan.segment_bytes).run(DIR),
        };
        let restore = timeout(10 * RECOVERY, restore);
        let (Ok(outcome), ()) = futures_util::future::join(restore, outage).await else {
            return violated("V: the restore does not end");
        };
        let is_down = sim.disk().is_down();
        bucket.behave(2, 0.0);
        sim.disk().heal();
        sim.crash();
        world.log_step(81, || format!("the restore ended: {outcome:?}"));
        match outcome {
            Ok(restored) if restored.unrecoverable.is_empty() => break Some(restored.point),
            Ok(restored) => {
                return violated(format!("A: {:?} cannot be recovered", restored.unrecoverable));
            }
            Err(_) if is_down => has_crashed = true,
            Err(error) => match RestoreTarget::unfinished(Path::new(DIR), &sim.env()).await {
                // The power failed just as the restore finished.
                Ok(None) if has_crashed && matches!(error, BackupError::Restore(_)) => break None,
                _ => return violated(format!("S: the restore failed: {error}")),
            },
        }
        run.recorder.fault("restore_interrupted");
    };
    if point > Some(*most) {
        return violated(format!("A: the restore point is {point:?}"));
    }
    let margin = run.plan.skew_ms + ROUNDING_MS;
    Ok(Bounds {
        acked_before: Timestamp(point.unwrap_or(*least).max(*least).0 - margin),
        begun_by: Timestamp(point.unwrap_or(*most).0 + margin),
    })
}

/// Does on the first machine what `backup.restore_if_empty` does.
pub(crate) async fn restore_at_startup(world: &World) -> Checked {
    let (Some(bucket), sim) = (world.bucket(), world.place(FIRST).sim()) else { return Ok(()) };
    let restore = bucket.for_tool(sim.env()).restore(Target::Latest);
    let restore = restore.segment_bytes(world.run.plan.segment_bytes);
    match Restorer::restore(&restore, DIR.into(), sim.env()).await {
        Ok(true) => sim.crash(),
        other => return violated(format!("A: the restore at startup gave {other:?}")),
    }
    Ok(())
}

/// Replaces a deployment with a restore of its backup, which has the usual settings. Returns the
/// new one before it has started.
pub(crate) async fn replace(
    swarm: &Swarm,
    old: &World,
    select: impl FnOnce(&Catalog, &mut Rng) -> Option<Point>,
    is_paused: bool,
    rng: &mut Rng,
) -> Checked<Option<(Arc<World>, Bounds)>> {
    let layout = old.layout().clone();
    let Some(bucket) = layout.bucket.clone() else { return Ok(None) };
    if verify(&bucket.copy(rng)).await?.ranges.is_empty() {
        return Ok(None);
    }
    old.finish().await;
    // A write of the old archiver can still arrive, so the same copy is listed and restored.
    let copy = bucket.copy(rng);
    let Some(point) = select(&verify(&copy).await?, rng) else {
        return violated("A: the backup has lost its last restore point");
    };
    let world = swarm.add_world(layout, rng);
    let bounds = restore(&world, &copy, &point, is_paused, false, rng).await?;
    Ok(Some((world, bounds)))
}

/// Waits until the primary's status admits that its backup does not restore, or the backup does.
pub(crate) async fn until_truthful(swarm: &Swarm, rng: &mut Rng) -> Checked {
    let world = swarm.primary();
    let Some(bucket) = world.bucket() else { return Ok(()) };
    let began = Instant::now();
    loop {
        let status = ask_archiver(&world, async |it| it.status().await).await;
        if !status.is_ok_and(|status| is_healthy(&status)) {
            world.count("backup_problems_reported");
            return Ok(());
        }
        let Err(Violation(why)) = restorable(&bucket.copy(rng)).await else { return Ok(()) };
        if began.elapsed() > DETECTION {
            return violated(format!("S: the backup is reported as healthy, but: {why}"));
        }
        sleep(Duration::from_secs(2).max(began.elapsed() / 3)).await;
    }
}

/// Waits until the primary's backup is intact again, and checks that it restores the present.
pub(crate) async fn until_healed(swarm: &Swarm, rng: &mut Rng) -> Checked {
    let until = Instant::now() + RECOVERY;
    while let Err(why) = restorable(&archived(swarm, false, rng).await?).await {
        if Instant::now() > until {
            return violated(format!("V: the backup does not heal: {why}"));
        }
        wait(2_000).await;
    }
    Archive::check_healthy(swarm, rng).await.map(drop)
}

async fn restorable(bucket: &Arc<Bucket>) -> Checked {
    if verify(bucket).await?.ranges.is_empty() { violated("it is empty") } else { Ok(()) }
}
