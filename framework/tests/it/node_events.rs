//! The last event about each subject that a group of subscribers passes on ends up true.

use duractor::{
    NodeEventKind as Kind,
    monitoring::{
        ClusterHealth::{self, Degraded, Healthy, Unavailable},
        NodeEvent,
    },
};

use crate::{cluster_world::*, common::*};

/// The recipient of the events of all nodes, like a webhook.
#[derive(Clone, Default)]
struct Receiver {
    events: Arc<Mutex<Vec<NodeEvent>>>,
    /// The node whose requests hang, or 0.
    blocked: Arc<AtomicU64>,
}

/// The health, the nodes that are down, and those whose disk is full.
type Picture = (ClusterHealth, Vec<u32>, Vec<u32>);

impl Receiver {
    fn attach(&self, node: &Node) -> JoinHandle<()> {
        let (this, mut events) = (self.clone(), node.events_in_group("hook"));
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                while this.blocked.load(SeqCst) == u64::from(event.id.observer().0) {
                    sleep(SECOND).await;
                }
                this.events.lock().unwrap().push(event);
            }
        })
    }

    /// Returns what the last events say after some time.
    async fn after(&self, seconds: u64) -> Picture {
        sleep(secs(seconds)).await;
        let (mut last, mut down, mut full) = (Healthy, BTreeSet::new(), BTreeSet::new());
        for NodeEvent { node, kind, .. } in self.events.lock().unwrap().iter() {
            match kind {
                Kind::HealthChanged { health, .. } => last = *health,
                Kind::NodeDown => _ = down.insert(node.0),
                Kind::NodeUp => _ = down.remove(&node.0),
                Kind::DiskFull => _ = full.insert(node.0),
                Kind::DiskRecovered => _ = full.remove(&node.0),
                _ => {}
            }
        }
        (last, Vec::from_iter(down), Vec::from_iter(full))
    }

    /// Checks that the last events report no fault, and that no more follow.
    async fn assert_all_clear(&self) {
        let picture = self.after(10).await;
        let events = self.events.lock().unwrap().clone();
        assert_eq!(picture, (Healthy, vec![], vec![]), "{events:#?}");
        self.after(10).await;
        assert_eq!(self.events.lock().unwrap()[events.len()..], []);
    }
}

/// Three nodes that post to one receiver. Node 1 has subscribed the longest.
struct Rig {
    place: Place,
    env: Env,
    receiver: Receiver,
    nodes: BTreeMap<u32, (Node, JoinHandle<()>)>,
}

impl Rig {
    async fn start() -> Self {
        let (place, clusters) = new_cluster(1, 3).await;
        let env = env_with(WallClock::starting_at(1));
        let mut rig = Self { place, env, receiver: Receiver::default(), nodes: BTreeMap::new() };
        for cluster in &clusters {
            rig.run(cluster).await;
        }
        sleep(secs(7)).await;
        rig
    }

    async fn run(&mut self, cluster: &Cluster) {
        let node = self.place.entities(cluster).env(self.env.clone()).start().await.unwrap();
        let posting = self.receiver.attach(&node);
        self.nodes.insert(cluster.me().node.0, (node, posting));
    }

    fn isolate(&self, node: u32) {
        for other in (1..=3).filter(|other| *other != node) {
            self.place.network.cut(Member::new(node, 1), Member::new(other, 1));
        }
    }

    async fn kill(&mut self, node: u32) {
        let (node, posting) = self.nodes.remove(&node).unwrap();
        posting.abort();
        node.kill().await;
        node.cluster().unwrap().shutdown().await;
    }
}

/// A node that takes over a group repeats the state, which replaces the events that its predecessor
/// did not post.
#[tokio::test(start_paused = true)]
async fn successor_replaces_the_unposted_events() {
    let mut rig = Rig::start().await;
    let full = |members: &[Member]| {
        *rig.place.world.full.lock().unwrap() = members.iter().copied().collect();
    };
    full(&[Member::new(3, 1)]);
    assert_eq!(rig.receiver.after(3).await, (Degraded, vec![], vec![3]));
    rig.receiver.blocked.store(1, SeqCst);
    full(&[]);
    sleep(secs(3)).await;
    rig.kill(1).await;
    assert_eq!(rig.receiver.after(10).await, (Degraded, vec![1], vec![]));
    let events = rig.receiver.events.lock().unwrap();
    assert_eq!(events.iter().filter(|it| it.kind == Kind::NodeDown).count(), 1);
}

/// A group's first subscriber receives the state, so a fault that a restart cures does not stay the
/// last event.
#[tokio::test(start_paused = true)]
async fn restart_ends_the_reported_faults() {
    let (dir, receiver) = (tempfile::tempdir().unwrap(), Receiver::default());
    for is_full in [true, false] {
        let journal = MemoryJournal::new(1, Limits::default());
        let node = Node::builder(dir.path()).journal(journal.clone()).start().await.unwrap();
        let mut changes = node.events();
        receiver.attach(&node);
        journal.set_full(is_full);
        if is_full {
            assert_eq!(receiver.after(10).await, (Degraded, vec![], vec![1]));
        } else {
            receiver.assert_all_clear().await;
            assert_eq!(changes.recv().now_or_never(), None, "only groups get repetitions");
        }
        node.shutdown().await;
    }
}

mod slow {
    use super::*;

    /// The state is repeated when a subscriber leaves or joins, which ends the outages that an
    /// isolated node reported.
    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn events_of_an_isolated_node_are_corrected_after_its_death() {
        for isolated in [1, 3] {
            let mut rig = Rig::start().await;
            rig.receiver.blocked.store(isolated.into(), SeqCst);
            rig.isolate(isolated);
            sleep(secs(2)).await;
            rig.receiver.blocked.store(0, SeqCst);
            assert_eq!(rig.receiver.after(2).await.0, Unavailable);
            sleep(secs(6)).await;
            rig.kill(isolated).await;
            assert_eq!(rig.receiver.after(1).await, (Degraded, vec![isolated], vec![]));
            rig.place.network.restore_links();
            let restarted = rig.place.start(isolated).await.unwrap();
            rig.run(&restarted).await;
            rig.receiver.assert_all_clear().await;
        }
    }

    /// The node that keeps the group repeats the state after another node has passed on events,
    /// which may be outdated.
    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn late_events_of_a_partition_are_corrected() {
        for (isolated, blocked) in [(3, 3), (1, 2)] {
            let rig = Rig::start().await;
            rig.receiver.blocked.store(blocked, SeqCst);
            rig.isolate(isolated);
            sleep(secs(10)).await;
            rig.place.network.restore_links();
            sleep(secs(10)).await;
            rig.receiver.blocked.store(0, SeqCst);
            rig.receiver.assert_all_clear().await;
        }
    }
}
