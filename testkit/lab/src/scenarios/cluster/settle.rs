//! The end of a run: after all faults are healed, every node must serve again, and all stored data
//! is read and compared.

use super::{
    account::{Account, All},
    health::{REPLICATED_WITHIN, SERVES_WITHIN, await_available, retry},
    transfers,
    world::World,
};
use crate::scenarios::prelude::*;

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
    let Some(entity) = world.find::<Account>(&host, account) else { return false };
    let Some(cluster) = process.up().cluster else { return false };
    let voters = cluster.groups().group(cluster.shard_map().of(entity.id())).voters;
    voters.contains(&cluster.me())
}

/// Returns an account's operations as read through a node, and those in the node's own replica.
async fn read(world: &World, id: NodeId, account: usize) -> Result<(Vec<u64>, Vec<u64>), String> {
    let attempt = async || {
        let Some((_, host)) = world.process(id) else { return Err("the node is not up".into()) };
        let Some(entity) = world.find::<Account>(&host, account) else {
            return Ok(Default::default());
        };
        let held = entity.ask(All).timeout(Duration::from_secs(2)).await;
        match (held, entity.history(Seq(1), u64::MAX).await) {
            (Ok(held), Ok(kept)) => Ok((held, kept.iter().map(|event| event.event.op).collect())),
            // Not every node has a replica of every shard.
            (Ok(held), Err(_)) if !is_replica(world, id, account) => Ok((held, Vec::new())),
            (Err(error), _) | (_, Err(error)) => Err(error.to_string()),
        }
    };
    let read = retry(Instant::now() + SERVES_WITHIN, 20, attempt).await;
    read.map_err(|reason| format!("V: account {account} cannot be read at node {id}: {reason}"))
}
