//! Continuous backup to a failing store.
//!
//! The store is copied amid the faults, which is what the loss of all nodes would leave, and after
//! healing. All copies must pass verification, and points of the last two are restored. A backup
//! that is reported as healthy restores the present, and a damaged one heals.

use super::{
    super::prelude::*,
    redundancy,
    restoring::{self, Archive, Point},
};

/// The number of steps between two copies of the store.
const STEPS_PER_COPY: u64 = 30;

pub(crate) struct Backups {
    run: Arc<Run>,
}

impl Backups {
    pub(crate) fn new(run: &Arc<Run>) -> Self {
        Self { run: run.clone() }
    }

    /// Restores some random points of a copy at the end of the seed.
    fn sample(&self, swarm: &Swarm, archive: Archive) {
        archive.check_later(swarm, |catalog, run, rng| match run.plan.preset {
            Preset::Backup => (0..2).map(|_| Point::draw(catalog, run, rng)).collect(),
            _ => vec![Point::draw(catalog, run, rng).filter(|_| rng.chance(0.3))],
        });
    }
}

impl Feature for Backups {
    fn deploy(&self, layout: &mut Layout, rng: &mut Rng) {
        layout.bucket = Some(Bucket::new(&self.run, rng));
        layout.config.insert("backup.url", "file:///simulated".into());
    }

    fn register(&self, world: &World, process: &Process, builder: NodeBuilder) -> NodeBuilder {
        let Some(bucket) = world.bucket().filter(|_| !world.has(Name::Sites)) else {
            return builder;
        };
        let location = bucket.for_tool(world.place(process.node).sim().env());
        builder.restore_if_empty(location.refuse_if_empty())
    }

    fn started(&self, world: &Arc<World>, process: &Arc<Process>, node: &Node) {
        if let Some(bucket) = world.bucket() {
            let location = bucket.for_node(process, node);
            let backup = duractor_backup::Backup::start(node, location, &self.run.plan.backup);
            world.archivers.lock().insert(process.boot, backup);
        }
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let run = &self.run;
            let fails = run.plan.faults.contains(&Fault::StoreError);
            let failure_rate = if fails { [0.0, 0.03, 0.15][rng.index(3)] } else { 0.0 };
            let buckets = || swarm.worlds().into_iter().filter_map(|world| world.bucket());
            let mut had_faults = false;
            let copy = |rng: &mut Rng| {
                let world = swarm.primary();
                world.bucket().map(|bucket| Archive::new(swarm, &world, bucket.copy(rng)))
            };
            let mut leader = swarm.primary().leader().map(|process| process.boot);
            let mut steps = 0_u64;
            while swarm.step().await {
                // An operator who waits for the store keeps the load running after its faults.
                let has_faults = swarm.has_faults();
                match (had_faults, has_faults) {
                    (false, true) => {
                        buckets().for_each(|it| it.behave([5, 30, 100][rng.index(3)], failure_rate))
                    }
                    (true, false) => buckets().for_each(|it| it.behave(2, 0.0)),
                    _ => {}
                }
                had_faults = has_faults;
                if !has_faults {
                    continue;
                }
                steps += 1;
                if let Some(archive) =
                    steps.is_multiple_of(STEPS_PER_COPY).then(|| copy(&mut rng)).flatten()
                {
                    archive.check_later(swarm, |_, _, _| Vec::new());
                }
                if let Some(bucket) = swarm.any_world(&mut rng).bucket()
                    && run.injects(Fault::StoreOutage, run.plan.fault_rate / 10.0, &mut rng)
                {
                    bucket.fail_for(Duration::from_millis(rng.below(2_000)));
                }
                if let Some(now) = swarm.primary().leader().filter(|it| Some(it.boot) != leader) {
                    leader = Some(now.boot);
                    run.recorder.count("archiver_failovers");
                }
            }
            if let Some(wreck) = copy(&mut rng) {
                run.recorder.count("copies_without_healing");
                if run.plan.preset == Preset::Backup && rng.chance(0.5) {
                    wreck.clone().check_later(swarm, |catalog, _, _| vec![Point::latest(catalog)]);
                }
                self.sample(swarm, wreck);
            }
            buckets().for_each(|bucket| bucket.behave(2, 0.0));
            Ok(())
        })
    }

    fn recover<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move { restoring::archived(swarm, true, &mut rng).await.map(drop) })
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        let world = swarm.primary();
        // A copy in a scratch layout could read neither tiered events nor a site's role.
        let is_alone = world.is_standalone() && !swarm.has(Name::Sites) && !swarm.has(Name::Tier);
        vec![
            mistake("location_emptied", true, damage(swarm, true, rng.clone())),
            mistake("backup_object_damaged", true, damage(swarm, false, rng.clone())),
            mistake("store_down_during_rewrite", true, rewrite_in_outage(swarm, rng.clone())),
            mistake("test_copy_with_backup_url", true, start_test_copy(swarm, rng.clone())),
            mistake("copy_with_backup_url", is_alone, start_copy(swarm, rng)),
            mistake("no_archiver", world.is_standalone(), omit_archiver(swarm)),
        ]
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            self.sample(swarm, Archive::check_healthy(swarm, &mut rng).await?);
            if self.run.plan.is_redundant && swarm.state().load == 0 {
                redundancy::lose_locations(swarm, rng).await?;
            }
            Ok(())
        })
    }
}

/// Removes all objects, or flips a bit in one, which is often the erasures.
async fn damage(swarm: &Swarm, removes_all: bool, mut rng: Rng) -> Checked {
    let Some(bucket) = swarm.primary().bucket() else { return Ok(()) };
    let mut of_full = None;
    if removes_all {
        bucket.objects().clear();
    } else {
        let mut objects = bucket.objects();
        let prefix = ["erasures/", "erasures/", "full/", ""][rng.index(4)];
        let names: Vec<_> = objects.keys().filter(|it| it.starts_with(prefix)).cloned().collect();
        let Some(name) = rng.pick(&names) else { return Ok(()) };
        let mut contents = objects[name].to_vec();
        let at = rng.index(contents.len());
        contents[at] ^= 1 << rng.below(8);
        objects.insert(name.clone(), contents.into());
        swarm.run.recorder.log_step(82, || format!("byte {at} of {name} is damaged"));
        of_full = name.starts_with("full/").then(|| name.clone());
    }
    // An object of an unfinished full backup matters only once that is complete.
    let until = Instant::now() + Duration::from_secs(10);
    while of_full.as_ref().is_some_and(|name| bucket.objects().contains_key(name))
        && !swarm.run.plan.is_redundant
        && Instant::now() < until
        && restoring::verify(&bucket.copy(&mut rng)).await.is_ok()
    {
        wait(500).await;
    }
    restoring::until_truthful(swarm, &mut rng).await?;
    restoring::until_healed(swarm, &mut rng).await
}

/// Lets the log drop deleted events while the store is down. A time of the outage must then be
/// unlisted, or restore what was written by then.
async fn rewrite_in_outage(swarm: &Swarm, mut rng: Rng) -> Checked {
    let world = swarm.primary();
    let Some(bucket) = world.bucket() else { return Ok(()) };
    bucket.fail_for(Duration::from_secs(3_600));
    swarm.write(&[1, 4, 1, 4, 1, 4, 1, 4], &mut rng).await?;
    wait(2_500).await;
    let time = swarm.run.now();
    for number in 0..swarm.run.plan.segment_bytes as usize / 500 {
        world.retry("a write", async |node| entities::fill(node, number).await).await?;
    }
    wait(500).await;
    bucket.behave(2, 0.0);
    let archive = Archive::check_healthy(swarm, &mut rng).await?;
    archive.check_later(swarm, move |catalog, run, _| vec![Point::at(catalog, time, run)]);
    Ok(())
}

/// Starts a copy with production's location while production is down, and erases a diary there.
/// Production must then carry on without an operator, and its backups must have the diary.
async fn start_test_copy(swarm: &Swarm, mut rng: Rng) -> Checked {
    let (world, diary) = (swarm.primary(), rng.index(2));
    let archive = restoring::archived(swarm, false, &mut rng).await?;
    let Some(point) = Point::latest(&restoring::verify(&archive).await?) else { return Ok(()) };
    world.halt();
    let mut layout = Layout { bucket: world.bucket(), ..swarm.scratch_layout() };
    layout.features.insert(Name::Backups);
    let copy = swarm.add_world(layout, &mut rng);
    restoring::restore(&copy, &archive, &point, false, false, &mut rng).await?;
    copy.resume().await?;
    // By then, a real successor would have taken the location.
    wait(14_000).await;
    let id = entities::id_of(diary);
    copy.retry("an erasure in the copy", async |node| node.erase(&id).await).await?;
    wait(2_000).await;
    copy.finish().await;
    world.resume().await?;
    let create = async || restoring::ask_archiver(&world, async |it| it.create().await).await;
    world.eventually("a full backup", create).await?;
    Archive::check_healthy(swarm, &mut rng).await.map(drop)
}

/// Stops a standalone node, and starts an empty directory and then a copy with its location. Both must
/// leave the backups alone, and the original must carry on without an operator.
async fn start_copy(swarm: &Swarm, mut rng: Rng) -> Checked {
    let world = swarm.primary();
    restoring::archived(swarm, false, &mut rng).await?;
    world.halt();
    let mut layout = Layout { bucket: world.bucket(), ..swarm.scratch_layout() };
    layout.features.insert(Name::Backups);
    layout.shards = world.layout().shards;
    let copy = swarm.add_world(layout, &mut rng);
    if !copy.try_start().await?.is_some_and(|it| it.contains("backup.url has backups")) {
        return violated("S: an empty node is not refused for its location's backups");
    }
    copy.halt();
    let disk = world.place(FIRST).sim().disk().clone();
    let copied = if rng.chance(0.5) { disk.clone_volume() } else { disk.copy_files() };
    copy.place(FIRST).put_back(&copied);
    copy.resume().await?;
    wait(3_000).await;
    let status = async || restoring::ask_archiver(&copy, async |it| it.status().await).await;
    if copy.eventually("the copy's status", status).await?.active {
        return violated("S: a copy of a stopped node continues its backups");
    }
    copy.finish().await;
    world.resume().await?;
    Archive::check_healthy(swarm, &mut rng).await.map(drop)
}

async fn omit_archiver(swarm: &Swarm) -> Checked {
    let world = swarm.primary();
    let bucket = world.bucket();
    if world
        .is_ready_while(|omits| world.layout().bucket = bucket.clone().filter(|_| !omits))
        .await?
    {
        return violated("S: a node with backup.url is ready without an archiver");
    }
    Ok(())
}
