//! A flood of commands, and a node that stays slow.
//!
//! A command that is shed has no effect, and shedding ends with the flood. A slow node loses its
//! leaderships, and is healthy again afterwards.

use duractor::cluster::Cluster;

use super::super::prelude::*;

/// A flood has a command every two milliseconds, and outlasts their timeout.
const FLOOD_MS: u64 = 1_600;
/// The interval of its writes. The other commands are reads, which wait for those.
const WRITE_EVERY_MS: u64 = 100;
const DIARY: usize = 0;

pub(super) async fn drill(swarm: &Swarm, mut rng: Rng) -> Checked {
    let (world, plan) = (swarm.primary(), &swarm.run.plan);
    if plan.preset != Preset::Everything || world.has(Name::Postgres) {
        return Ok(());
    }
    if plan.faults.contains(&Fault::Overload) && rng.chance(0.2) {
        flood(swarm, &mut rng).await?;
    }
    if plan.faults.contains(&Fault::SlowDisk) && world.ids().len() == 3 && rng.chance(0.2) {
        slow_down(swarm, &mut rng).await?;
    }
    Ok(())
}

async fn flood(swarm: &Swarm, rng: &mut Rng) -> Checked {
    let world = swarm.primary();
    let caller = world.any_node(rng);
    for id in world.ids() {
        world.place(id).sim().stall(Duration::from_millis(FLOOD_MS));
    }
    let send = async |ms: u64, rng: Rng| {
        wait(ms).await;
        if !ms.is_multiple_of(WRITE_EVERY_MS) {
            let read = async |node: &Node| entities::read(node, DIARY, false).await;
            return drop(world.ask_on(caller, read).await);
        }
        Client::new(swarm, rng).add(DIARY, Entry::Wrote).await;
    };
    join_all((0..FLOOD_MS).step_by(2).map(|ms| send(ms, rng.fork()))).await;
    world.count("floods");
    swarm.write(&[DIARY], rng).await?;
    let read =
        async || world.ask_on(caller, async |it| entities::read(it, DIARY, false).await).await;
    world.eventually("a read after a flood", read).await?;
    world.until_whole().await?;
    swarm.check_present().await
}

async fn slow_down(swarm: &Swarm, rng: &mut Rng) -> Checked {
    let world = swarm.primary();
    let slow = world.leader().map_or(FIRST, |process| process.node);
    let has_unhealthy = |cluster: Cluster| {
        cluster.status().balance.is_some_and(|it| it.sights.iter().any(|it| it.sick.is_some()))
    };
    let leads = |cluster: Cluster| {
        cluster.me().node == slow && cluster.status().groups.iter().any(|it| it.role == "leader")
    };
    world.place(slow).sim().slow_down(Duration::from_millis(100));
    let is_relieved = async || {
        // The log's latency is measured only while it is written.
        let _ = world.ask(entities::touch).await;
        wait(500).await;
        let is_done = world.clusters().any(has_unhealthy) && !world.clusters().any(leads);
        is_done.then_some(()).ok_or_else(|| format!("node {slow} is healthy or leads"))
    };
    world.eventually("a slow node to lose its leaderships", is_relieved).await?;
    world.count("slow_nodes_relieved");
    swarm.write(&[0, 1, 2, 3], rng).await?;
    world.place(slow).sim().end_stall();
    let is_healthy = async || match world.clusters().any(has_unhealthy) {
        true => Err(format!("node {slow} is unhealthy")),
        false => Ok(()),
    };
    world.eventually("a slow node to recover", is_healthy).await?;
    world.until_whole().await?;
    swarm.check_present().await
}
