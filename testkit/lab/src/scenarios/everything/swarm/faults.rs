//! The faults of a deployment's nodes and links.

use std::sync::atomic::Ordering::Relaxed;

use super::{super::plan::Fault, world::World};
use crate::scenarios::{
    faults::{self, Size, ms},
    planting::{Simulator, is_planted},
    prelude::*,
};

/// A deployment until it is next healed or halted, which also ends the faults with several steps.
pub(crate) struct Target {
    world: Arc<World>,
    heals: u64,
}

impl faults::Nodes for Target {
    fn size(&self) -> Size {
        let (world, [.., election_ms]) = (&self.world, self.world.run.plan.timing_ms);
        Size { nodes: world.ids().len() as u32, shards: world.shards(), election_ms }
    }

    fn net(&self) -> &SimNetwork {
        &self.world.machines().net
    }

    fn sim(&self, id: NodeId) -> Arc<SimEnv> {
        self.world.place(id).sim()
    }

    fn is_up(&self, id: NodeId) -> bool {
        self.world.place(id).is_up()
    }

    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        let leader = self.world.clusters().find(|it| it.groups().group(shard).role == Role::Leader);
        leader.map(|cluster| cluster.me().node)
    }

    fn is_ending(&self) -> bool {
        self.world.machines().heals.load(Relaxed) != self.heals || !self.world.is_released()
    }

    fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        self.world.log_step(mark, text);
    }

    fn start(self: &Arc<Self>, id: NodeId) -> BoxFuture<'static, ()> {
        if !self.is_ending() {
            self.world.start(id, false);
        }
        Box::pin(std::future::ready(()))
    }

    fn stop(&self, id: NodeId, how: Stop) {
        if !self.is_ending() {
            self.world.stop(id, how);
        }
    }
}

impl World {
    pub(crate) fn target(self: &Arc<Self>) -> Arc<Target> {
        Arc::new(Target { world: self.clone(), heals: self.machines().heals.load(Relaxed) })
    }

    /// Injects a fault, and records it. A node that stops or freezes is away for `away_ms`. Some
    /// faults choose their own nodes.
    pub(crate) fn inject(
        self: &Arc<Self>,
        fault: Fault,
        node: NodeId,
        away_ms: u64,
        rng: &mut Rng,
    ) {
        self.log_step(40, || format!("{}, with node {node}", fault.name()));
        self.fault(fault.name());
        let (target, sim, other) =
            (self.target(), self.place(node).sim(), self.other_than(node, rng));
        match fault {
            Fault::Crash => {
                self.stop(node, if rng.chance(0.3) { Stop::Killed } else { Stop::Crashed });
                self.restart_after(node, away_ms);
            }
            Fault::Restart => self.restart(node, away_ms),
            Fault::CrashMany => faults::crash_many(&target, node, rng),
            Fault::CrashAtAck => *self.crash_at_ack.lock() = Some(rng.fork()),
            Fault::CrashLoop => faults::crash_loop(&target, node, rng.fork()),
            Fault::TwoVotes => {
                let mut rng = rng.fork();
                tokio::spawn(async move { faults::two_votes(&target, &mut rng).await });
            }
            Fault::Freeze => self.freeze(node, away_ms),
            Fault::Overload => sim.exhaust_memory(ms(rng.below(400))),
            Fault::Skew => {
                let most = self.run.plan.skew_ms;
                self.set_skew(node, rng.below(2 * most + 1) as i64 - most as i64);
            }
            Fault::SlowDisk => sim.stall(ms(rng.below(300))),
            Fault::Stalls => faults::stall(&target, node, rng.fork()),
            Fault::FailSync => faults::fail_sync(&target, node, rng),
            Fault::LostDisk => {
                self.stop(node, Stop::Crashed);
                self.replace_disk(node);
                self.restart_after(node, away_ms);
            }
            Fault::Partition => {
                self.partition(node, rng.chance(0.6).then_some(other), rng.below(1_500));
            }
            Fault::Cut => faults::cut(&target, rng),
            Fault::LeaderAlone => faults::leader_alone(&target, rng),
            Fault::Break => faults::break_sessions(&target, rng),
            Fault::Congestion => {
                self.machines().net.slow(node, other, ms(rng.below(80)), rng.below(20_000));
            }
            Fault::HandOver => self.hand_over(self.any_shard(rng), node),
            _ => unreachable!("a feature injects {fault:?} itself"),
        }
    }

    /// Cuts the power of all nodes, if a fault has been waiting for this acknowledgement.
    pub(super) fn acknowledged(self: &Arc<Self>) {
        let pending = self.crash_at_ack.lock().take();
        if let Some(rng) = pending.filter(|_| !self.run.is_ending()) {
            faults::crash_at_ack(&self.target(), rng);
        }
    }

    pub(crate) fn set_skew(&self, node: NodeId, ms: i64) {
        self.run.ahead_ms.fetch_max(ms.max(0) as u64, Relaxed);
        self.place(node).sim().set_skew_ms(ms);
    }

    /// Separates a node from another one for a while, or from all others.
    pub(crate) fn partition(&self, node: NodeId, only: Option<NodeId>, for_ms: u64) {
        let others = only.map_or_else(|| self.ids(), |other| vec![other]);
        let others = others.into_iter().filter(|other| *other != node);
        let links: Vec<_> = others.flat_map(|other| [(node, other), (other, node)]).collect();
        let net = self.machines().net.clone();
        links.iter().for_each(|(from, to)| net.cut(*from, *to));
        let heals = self.machines().heals.clone();
        let before = heals.load(Relaxed);
        tokio::spawn(async move {
            sleep(ms(for_ms)).await;
            // Once this partition has been healed, the links may belong to a later one.
            if heals.load(Relaxed) == before {
                links.iter().for_each(|(from, to)| net.restore_link(*from, *to));
            }
        });
    }

    /// Asks all nodes to hand a shard over. Only its owner can.
    pub(crate) fn hand_over(self: &Arc<Self>, shard: ShardId, to: NodeId) {
        for process in self.processes().into_iter().filter(|process| process.node != to) {
            let Some(cluster) = process.up().cluster else { continue };
            let (world, groups) = (self.clone(), cluster.groups());
            let voter = groups.group(shard).voters.into_iter().find(|voter| voter.node == to);
            let hand_over = async move {
                match voter.filter(|_| is_planted(Simulator::HandOverUnstopped)) {
                    Some(voter) => groups.transfer_leadership(shard, voter).await.is_ok(),
                    None => cluster.hand_over(shard, to).await.is_ok(),
                }
            };
            tokio::spawn(async move {
                if world.call(&process, Duration::from_secs(5), hand_over).await == Some(true) {
                    world.count("shards_handed_over");
                }
            });
        }
    }

    /// Reports a log that has stopped after a failed sync, so that its process is restarted.
    pub(super) fn watch_log(self: &Arc<Self>, process: &Process, journal: &dyn Journal) {
        let (world, boot, stopped) = (Arc::downgrade(self), process.boot, journal.stopped());
        tokio::spawn(async move {
            let reason = stopped.await;
            // A graceful shutdown also closes the log.
            if let Some(world) = world.upgrade().filter(|_| !matches!(reason, JournalError::Closed))
                && let Some(process) = world.process_of(boot)
                && world.has_disk_fault(process.node)
            {
                world.disk_unusable(&process, format!("the log stopped: {reason}"));
            }
        });
    }

    /// Returns whether a sync of a node's disk has failed, or its bits were flipped.
    pub(crate) fn has_disk_fault(&self, id: NodeId) -> bool {
        let sim = self.place(id).sim();
        sim.disk().has_failed() || sim.disk().has_flipped_bits()
    }
}
