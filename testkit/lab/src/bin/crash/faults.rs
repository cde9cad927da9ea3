//! Fault injection for clusters of real processes.

use duractor_lab::process::{Cut, Proxy};
use serde::de::DeserializeOwned;

use crate::{prelude::*, transfer_order::Order};

/// Timeout for a replaced node to become a voter in all groups.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(30);

/// The fault injected in one trial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    /// SIGKILL and restart.
    Kill { name: &'static str, nodes: Vec<u32> },
    /// SIGSTOP and SIGCONT.
    Freeze { name: &'static str, nodes: Vec<u32> },
    /// A node loses its disk and returns as its next incarnation.
    Replace { node: u32 },
    /// A node is drained, stopped gracefully, restarted and resumed. For complete nodes only.
    Drain { node: u32 },
    /// Traffic is blocked in the given directions, each a pair of sender and receiver.
    Cut { name: &'static str, directions: Vec<(u32, u32)>, how: Cut },
}

impl Fault {
    /// Chooses a random fault.
    pub(crate) fn choose(nodes: u32, leader: u32, rng: &mut Rng) -> Self {
        let all: Vec<u32> = (1..=nodes).collect();
        let majority = nodes as usize / 2 + 1;
        let mut shuffled = all.clone();
        shuffle(&mut shuffled, rng);
        let (one, two) = (shuffled[0], shuffled[1]);
        let some = shuffled[..majority].to_vec();
        let how = if rng.chance(0.5) { Cut::Stall } else { Cut::Reset };
        let both = |a, b| [(a, b), (b, a)];
        let others = |node| shuffled.iter().copied().filter(move |other| *other != node);
        match rng.below(11) {
            0 => Fault::Kill { name: "kill_one", nodes: vec![one] },
            1 => Fault::Kill { name: "kill_leader", nodes: vec![leader] },
            2 => Fault::Kill { name: "kill_majority", nodes: some },
            3 => Fault::Kill { name: "kill_all", nodes: all },
            4 => Fault::Freeze { name: "freeze_one", nodes: vec![one] },
            5 => Fault::Freeze { name: "freeze_leader", nodes: vec![leader] },
            6 => Fault::Freeze { name: "freeze_majority", nodes: some },
            7 => Fault::Replace { node: one },
            8 => Fault::Cut { name: "cut_pair", directions: both(one, two).to_vec(), how },
            9 => {
                let directions = others(leader).flat_map(|other| both(leader, other)).collect();
                Fault::Cut { name: "cut_off_leader", directions, how }
            }
            _ => {
                let to_it = rng.chance(0.5);
                let way = |other| if to_it { (other, one) } else { (one, other) };
                let directions = others(one).map(way).collect();
                Fault::Cut { name: "cut_one_way", directions, how: Cut::Stall }
            }
        }
    }

    /// Chooses a random fault for complete nodes, whose disks are never wiped.
    pub(crate) fn choose_whole(nodes: u32, leader: u32, rng: &mut Rng) -> Self {
        match Self::choose(nodes, leader, rng) {
            Fault::Replace { node } => Fault::Drain { node },
            Fault::Cut { .. } if rng.chance(0.3) => Fault::Drain { node: leader },
            fault => fault,
        }
    }

    /// Returns the name used in reports.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Fault::Kill { name, .. } | Fault::Freeze { name, .. } | Fault::Cut { name, .. } => name,
            Fault::Replace { .. } => "replace",
            Fault::Drain { .. } => "drain",
        }
    }

    /// Injects the fault, waits, and reverts it. Returns once all nodes are running and all
    /// connections work.
    pub(crate) async fn inject(&self, cluster: &Cluster, rng: &mut Rng) -> Result {
        let part = rng.below(1_000_000) as f64 / 1e6;
        let duration = Duration::from_secs_f64(1.2 * part * part);
        match self {
            Fault::Kill { nodes, .. } => {
                cluster.kill(nodes).await?;
                sleep(duration).await;
                start(cluster, nodes).await?;
                // Sometimes kill them again while they are still recovering.
                if rng.chance(0.25) {
                    sleep(Duration::from_millis(rng.below(30))).await;
                    cluster.kill(nodes).await?;
                    start(cluster, nodes).await?;
                }
            }
            Fault::Freeze { nodes, .. } => {
                for node in nodes {
                    cluster.running(*node)?.freeze()?;
                }
                sleep(duration).await;
                for node in nodes {
                    cluster.running(*node)?.thaw()?;
                }
            }
            Fault::Replace { node } => {
                cluster.wipe(*node).await?;
                cluster.adopt(ADOPT_TIMEOUT).await?;
            }
            Fault::Drain { node } => drain(cluster, *node).await?,
            Fault::Cut { directions, how, .. } => {
                let proxy = cluster.proxy().ok_or("the cluster has no proxy to cut connections")?;
                directions.iter().for_each(|(from, to)| proxy.cut(*from, *to, *how));
                sleep(duration).await;
                Proxy::heal(proxy);
            }
        }
        Ok(())
    }
}

/// Drains, restarts and resumes a node, as an operator would for maintenance.
async fn drain(cluster: &Cluster, node: u32) -> Result {
    let other =
        cluster.nodes().find(|other| *other != node).ok_or("the cluster has only one node")?;
    let end = Instant::now() + ADOPT_TIMEOUT;
    // If another replica lags briefly, the node is drained but not yet safe to stop.
    while !at::<bool>(cluster, other, Order::Drain { node }).await? {
        if Instant::now() > end {
            return Err(format!("node {node} was drained but never became safe to stop").into());
        }
        sleep(Duration::from_millis(20)).await;
    }
    cluster.stop(node).await?;
    cluster.restart(node).await?;
    at(cluster, other, Order::Resume { node }).await
}

/// Sends a request to a node, retrying because the cluster may be busy with another change.
async fn at<T: DeserializeOwned>(cluster: &Cluster, node: u32, order: Order) -> Result<T> {
    let order = serde_json::to_value(super::order::Order::Transfers(order))?;
    let (child, request) = (cluster.running(node)?, Request::Own(order));
    Ok(poll(ADOPT_TIMEOUT, async || child.call::<T>(&request, ADOPT_TIMEOUT).await).await?)
}

async fn start(cluster: &Cluster, nodes: &[u32]) -> Result {
    let started = nodes.iter().map(|node| cluster.restart(*node));
    futures_util::future::try_join_all(started).await?;
    Ok(())
}

fn shuffle<T>(items: &mut [T], rng: &mut Rng) {
    for i in (1..items.len()).rev() {
        items.swap(i, rng.index(i + 1));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_fault_is_chosen_and_valid() {
        let mut rng = Rng::new(1);
        let faults: Vec<_> = (0..500).map(|_| Fault::choose(3, 2, &mut rng)).collect();
        let names: BTreeSet<_> = faults.iter().map(Fault::name).collect();
        assert_eq!(names.len(), 11, "{names:?}");
        let whole: BTreeSet<_> =
            (0..500).map(|_| Fault::choose_whole(3, 2, &mut rng).name()).collect();
        assert!(whole.contains("drain") && whole.len() == 11, "{whole:?}");
        for fault in faults {
            match fault {
                Fault::Kill { name: "kill_leader", nodes } => assert_eq!(nodes, [2]),
                Fault::Kill { name: "kill_majority", nodes } => assert_eq!(nodes.len(), 2),
                Fault::Cut { directions, .. } => {
                    assert!(!directions.is_empty() && directions.iter().all(|(a, b)| a != b));
                }
                _ => {}
            }
        }
    }
}
