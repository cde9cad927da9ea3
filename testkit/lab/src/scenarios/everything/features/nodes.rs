//! The machines, which every seed has: the basic clients, the nodes' faults, and mistakes with
//! disks and data directories.
//!
//! A cluster survives as many failures as its status claims, and no intact disk loses an entry.

use futures_util::future::try_join3;

use super::super::prelude::*;

/// How long the status may take to notice a fault.
const STATUS_DELAY_MS: u64 = 5_000;
/// How long a network goes on losing frames after the other faults have ended.
const LOSS_LINGERS: Duration = Duration::from_secs(10);

/// The faults of any node, and those that need several. One listed twice is twice as likely.
const OF_NODE: &[Fault] = {
    use Fault::*;
    &[Crash, Crash, Restart, SlowDisk, Skew, Overload, CrashAtAck, CrashLoop, Stalls, FailSync]
};
const OF_CLUSTER: &[Fault] = {
    use Fault::*;
    &[
        Partition,
        Partition,
        Freeze,
        HandOver,
        HandOver,
        HandOver,
        LostDisk,
        CrashMany,
        TwoVotes,
        LeaderAlone,
        Cut,
        Break,
        Congestion,
    ]
};

pub(crate) struct Nodes;

impl Feature for Nodes {
    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let diaries = Client::new(swarm, rng.fork()).write_diaries();
        let draft = Client::new(swarm, rng.fork()).write_draft();
        Box::pin(
            async move { try_join3(diaries, draft, inject_faults(swarm, rng)).await.map(drop) },
        )
    }

    fn drill<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(super::pressure::drill(swarm, rng))
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        let world = swarm.primary();
        let has_replicas = world.ids().len() == 3 && !world.has(Name::Postgres);
        vec![
            mistake("disk_full", has_replicas, fill_disk(swarm, rng.clone())),
            mistake("old_replica", has_replicas, put_back_replica(swarm, rng.clone())),
            mistake("old_directory", world.is_standalone(), put_back_directory(swarm, rng)),
            mistake("snapshots_removed", world.is_standalone(), remove_snapshots(swarm)),
        ]
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let world = swarm.primary();
            // Some of the later mistakes do leave a directory unusable.
            if swarm.state().load == 0 {
                check_nothing_set_aside(&world)?;
            }
            if world.ids().len() < 3
                || swarm.run.plan.preset != Preset::Everything
                || rng.chance(0.8)
            {
                return Ok(());
            }
            let victim = world.any_node(&mut rng);
            check_claim(swarm, victim, &mut rng).await
        })
    }
}

async fn inject_faults(swarm: &Swarm, mut rng: Rng) -> Checked {
    let (run, world) = (&swarm.run, swarm.primary());
    if world.ids().len() > 1 && run.injects(Fault::SlowLink, 0.5, &mut rng) {
        // The leader's requests then reach the shards' owners at different moments.
        let leader = world.leader().map_or(FIRST, |process| process.node);
        let delay = Duration::from_millis(20 + rng.below(40));
        world.machines().net.slow(leader, world.other_than(leader, &mut rng), delay, 0);
    }
    let rate = run.plan.fault_rate / if swarm.has(Name::Sites) { 2.0 } else { 1.0 };
    let mut heals_at = Instant::now() + LOSS_LINGERS;
    while swarm.step().await {
        // An operator prolongs the load, with time limits that assume that the faults end.
        if run.plan.faults.contains(&Fault::FrameLoss) && Instant::now() >= heals_at {
            swarm.worlds().iter().for_each(|world| world.machines().net.heal());
        }
        if swarm.has_faults() || Instant::now() >= heals_at {
            heals_at = Instant::now() + LOSS_LINGERS;
        }
        if swarm.has_faults() && rng.chance(rate) {
            let world = swarm.any_world(&mut rng);
            check_no_lost_entries(&world)?;
            inject(&world, &mut rng);
        }
    }
    let chance = if run.plan.preset == Preset::Cluster { 1.0 } else { 0.15 };
    if run.injects(Fault::AllCrash, chance, &mut rng) {
        let world = swarm.primary();
        let (graceful, abrupt): (Vec<_>, _) =
            world.ids().into_iter().partition(|_| rng.chance(0.3));
        join_all(graceful.into_iter().map(|id| world.shut_down(id))).await;
        for id in abrupt {
            world.stop(id, if rng.chance(0.3) { Stop::Killed } else { Stop::Crashed });
        }
    }
    Ok(())
}

/// Injects one of the seed's kinds of faults.
fn inject(world: &Arc<World>, rng: &mut Rng) {
    // The leader runs the archiver and the sites' tasks, so it gets more of the faults.
    let leader = world.leader().filter(|_| rng.chance(0.4));
    let node = leader.map_or_else(|| world.any_node(rng), |process| process.node);
    let of_cluster = if world.ids().len() > 1 { OF_CLUSTER } else { &[] };
    let mut kinds = [OF_NODE, of_cluster].concat();
    kinds.retain(|kind| world.run.plan.faults.contains(kind));
    // One of two nodes does not continue if it also restarts before it has taken over.
    let can_lose_disk = || {
        !world.has(Name::Witness) && !world.is_changing.load(Ordering::Relaxed) && world.is_whole()
    };
    match rng.pick(&kinds) {
        Some(Fault::LostDisk) if !can_lose_disk() => {}
        Some(fault) => world.inject(*fault, node, downtime_ms(rng), rng),
        None => {}
    }
}

/// Invariant A: a disk keeps what it has acknowledged unless it is corrupted. The leader repairs
/// such a loss, so no other check may reveal it.
fn check_no_lost_entries(world: &World) -> Checked {
    let is_sound = |member: &&Member| {
        world.cluster(member.node).is_some_and(|cluster| cluster.me() == **member)
            && !world.place(member.node).sim().disk().has_flipped_bits()
    };
    for cluster in world.clusters() {
        for shard in cluster.shard_map().shards() {
            if let Some(member) = cluster.groups().group(shard).forgetful.iter().find(is_sound) {
                return violated(format!("A: {member} has lost acknowledged entries of {shard}"));
            }
        }
    }
    Ok(())
}

/// A node that considers its log damaged rejoins as a new member, which would hide a false alarm.
fn check_nothing_set_aside(world: &World) -> Checked {
    for id in world.ids() {
        let disk = world.place(id).sim().disk().clone();
        let has_set_aside = disk.files().iter().any(|it| it.0.starts_with("/data.damaged-1"));
        if has_set_aside && !disk.has_flipped_bits() {
            return violated(format!("S: node {id} has set an intact log aside"));
        }
    }
    Ok(())
}

/// Kills a node if any node's status says that the cluster survives that, and expects writes to
/// every shard.
async fn check_claim(swarm: &Swarm, victim: NodeId, rng: &mut Rng) -> Checked {
    let world = swarm.primary();
    if world.clusters().all(|cluster| cluster.status().failures_survived == 0) {
        world.count("claims_of_no_failure");
        return Ok(());
    }
    world.stop(victim, Stop::Crashed);
    let writes = async {
        for number in 0..32 {
            world.retry("a write", async |node| entities::fill(node, number).await).await?;
        }
        Checked::Ok(())
    };
    let Ok(written) = timeout(Duration::from_secs(15), writes).await else {
        return violated("S: writes stopped after a failure that the status claimed to survive");
    };
    written?;
    world.count("claims_confirmed");
    world.heal();
    world.until_whole().await?;
    swarm.write(&[0], rng).await
}

async fn fill_disk(swarm: &Swarm, mut rng: Rng) -> Checked {
    let world = swarm.primary();
    let full = world.any_node(&mut rng);
    let other = world.other_than(full, &mut rng);
    // A log that has freed some space can write again, so that space is taken away too.
    for _ in 0..8 {
        fill(&world, full, other).await;
        wait(STATUS_DELAY_MS).await;
        if is_full(&world, full) {
            break;
        }
    }
    check_claim(swarm, other, &mut rng).await?;
    world.heal();
    world.until_whole().await
}

fn is_full(world: &World, id: NodeId) -> bool {
    let shortage = world.process(id).and_then(|(_, node)| node.journal().shortage(ShardId(0)));
    shortage.is_some_and(|it| it.is_disk_full())
}

/// Takes a disk's free space away, and writes on another node until the log has noticed.
pub(super) async fn fill(world: &World, full: NodeId, other: NodeId) {
    let disk = world.place(full).sim().disk().clone();
    disk.set_capacity(Some(disk.used_bytes()));
    for number in 0..200 {
        if is_full(world, full) {
            world.count("disks_filled");
            break;
        }
        // Writes to the full node's own shards fail until it has given them up.
        let _ = world.ask_on(other, async |node| entities::fill(node, number).await).await;
    }
}

/// Takes back one of the two replicas that have some writes, and leaves it with the third.
async fn put_back_replica(swarm: &Swarm, mut rng: Rng) -> Checked {
    let world = swarm.primary();
    let [witness, copied, behind] = [0, 1, 2].map(|n| NodeId(1 + n));
    let copy = world.place(copied).sim().disk().fork(0);
    // A copy can be recognized only once the log has changed for a few seconds.
    for number in 0..8 {
        world.retry("a write", async |node| entities::fill(node, number).await).await?;
        wait(500).await;
    }
    world.stop(behind, Stop::Crashed);
    swarm.write(&[0, 1, 2, 3, 4, 5], &mut rng).await?;
    world.halt();
    world.place(copied).put_back(&copy);
    let steps = async {
        world.start(copied, false);
        world.start(behind, false);
        wait(2_000).await;
        world.start(witness, false);
        world.resume().await?;
        swarm.check_present().await
    };
    world.supervised(steps).await
}

/// Takes a standalone node back to a copy that was made while it ran. The node cannot know, but
/// its backups, standbys and read models must not mix the two histories.
async fn put_back_directory(swarm: &Swarm, mut rng: Rng) -> Checked {
    let world = swarm.primary();
    let copy = world.place(FIRST).sim().disk().fork(0);
    let copied = swarm.run.now();
    wait(1).await;
    // The restart's own log entries take the positions of only one or two undone writes.
    let undone = [0, 3, 6].repeat(1 + rng.index(4));
    swarm.write(&undone, &mut rng).await?;
    // The outside systems receive the writes.
    wait(1_500).await;
    world.halt();
    world.place(FIRST).put_back(&copy);
    if let Some(bucket) = world.bucket().filter(|_| rng.chance(0.7)) {
        // The log then grows past the backup before the archiver compares the two.
        bucket.fail_for(Duration::from_secs(1));
    }
    world.resume().await?;
    swarm.fork(&world, Bounds { acked_before: copied, begun_by: copied }).await?;
    swarm.recover(&mut rng).await
}

/// A node whose snapshots replace deleted events must not start without them.
async fn remove_snapshots(swarm: &Swarm) -> Checked {
    let world = swarm.primary();
    world.halt();
    let sim = world.place(FIRST).sim();
    let intact = sim.disk().fork(0);
    sim.env().disk.remove(Path::new("/data/snapshots.redb"))?;
    if world.try_start().await?.is_some() {
        world.halt();
        world.place(FIRST).put_back(&intact);
    }
    world.resume().await?;
    swarm.check_present().await
}
