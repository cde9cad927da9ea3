//! The end of a run: after all faults are healed, every node must serve again, and all stored data
//! is read and compared.

use std::{sync::Arc, time::Duration};

use duractor::Seq;
use duractor_journal::NodeId;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{
    account::{Account, All},
    health::{REPLICATED_WITHIN, SERVES_WITHIN, await_available},
    transfers,
    world::World,
};
use crate::simulator::{machines::Site, network::Stop};

/// Restarts every node, and checks that all accounts are available afterwards and sometimes also
/// before.
pub(crate) async fn serve_again(world: &Arc<World>) {
    if world.fork_rng().chance(0.5) {
        await_available(world).await;
    }
    let mut rng = world.fork_rng();
    let ends = world.machines.nodes.keys().map(|id| (*id, rng.below(3))).collect::<Vec<_>>();
    // Graceful shutdowns go first and run concurrently: without a quorum, each takes its full
    // timeout.
    let graceful = ends.iter().filter(|(_, how)| *how == 2).map(|(id, _)| world.shut_down(*id));
    if timeout(REPLICATED_WITHIN, join_all(graceful)).await.is_err() {
        world.violated("V: a node never finished shutting down".to_owned());
    }
    for (id, how) in ends {
        match how {
            0 => world.stop(id, Stop::Crashed),
            1 => world.stop(id, Stop::Killed),
            _ => {}
        }
    }
    for id in world.machines.nodes.keys().copied() {
        world.start(id, false);
    }
    await_available(world).await;
}

/// Reads all data through every node and compares it with what clients observed. Returns the number
/// of calls checked.
pub(crate) async fn compare(world: &Arc<World>) -> Result<u64, String> {
    let mut checked = 0;
    for account in 0..world.plan.accounts {
        let mut first: Option<Vec<u64>> = None;
        for id in world.machines.nodes.keys().copied() {
            let (held, kept) = read(world, id, account).await?;
            if !held.ends_with(&kept) {
                return Err(format!(
                    "C: account {account} at node {id}: local events {kept:?} are not a suffix \
                     of {held:?}"
                ));
            }
            let first = first.get_or_insert_with(|| held.clone());
            if *first != held {
                return Err(format!("C: account {account} at node {id}: {held:?}, not {first:?}"));
            }
        }
        checked += world.notes().history.check(account, &first.unwrap_or_default())?;
    }
    checked += transfers::compare(world).await?;
    Ok(checked)
}

/// Returns whether a node is a voter in an account's group.
fn is_replica(world: &World, id: NodeId, account: usize) -> bool {
    let Some((process, host)) = world.process(id) else { return false };
    let (Some(cluster), Some(entity)) =
        (process.up().cluster, world.find::<Account>(&host, account))
    else {
        return false;
    };
    let voters = cluster.groups().group(cluster.shard_map().of(entity.id())).voters;
    voters.contains(&cluster.me())
}

/// Returns an account's operations as read through a node, and those in the node's own replica.
async fn read(world: &World, id: NodeId, account: usize) -> Result<(Vec<u64>, Vec<u64>), String> {
    let until = Instant::now() + SERVES_WITHIN;
    loop {
        let reason = match world.process(id) {
            None => "the node is not up".to_owned(),
            Some((_, host)) => {
                let Some(entity) = world.find::<Account>(&host, account) else {
                    return Ok(Default::default());
                };
                let held = entity.ask(All).timeout(Duration::from_secs(2)).await;
                let kept = entity.history(Seq(1), u64::MAX).await;
                match (held, kept) {
                    (Ok(held), Ok(kept)) => {
                        return Ok((held, kept.iter().map(|event| event.event.op).collect()));
                    }
                    // Not every node has a replica of every shard.
                    (Ok(held), Err(_)) if !is_replica(world, id, account) => {
                        return Ok((held, Vec::new()));
                    }
                    (Err(error), _) | (_, Err(error)) => error.to_string(),
                }
            }
        };
        if Instant::now() > until {
            return Err(format!("V: account {account} cannot be read at node {id}: {reason}"));
        }
        sleep(Duration::from_millis(20)).await;
    }
}
