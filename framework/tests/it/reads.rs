//! Tests of what stale reads return after a crash, and of the errors of reads.

use duractor_journal::{
    __private::Inline,
    disk::crash::{CrashDisk, Keep},
};

use crate::common::*;

#[derive(Clone, Serialize, Deserialize)]
struct Flag(bool);

impl Storable for Flag {
    const KIND: &'static str = "flag";
}

fn voters() -> BTreeSet<Member> {
    (1..=3).map(|n| Member::new(n, 1)).collect()
}

/// Starts one of three nodes that replicate one shard.
async fn start(network: &MemoryNetwork, n: u32, disk: &CrashDisk) -> (Arc<LogJournal>, Node) {
    let transport = network.start(Member::new(n, 1), &n.to_string());
    (1..n).for_each(|other| transport.reach(&other.to_string()));
    let env = Env { disk: Arc::new(disk.clone()), offload: Arc::new(Inline), ..Env::production() };
    let mut config = LogConfig::new("/log");
    (config.shards, config.segment_bytes) = (1, 64 << 10);
    let replication = Replication::new(transport.clone());
    let journal = LogJournal::open_replicated(config, env, replication).await.unwrap();
    let builder = World::new().builder().journal(journal.clone()).replicas(transport, |_| voters());
    (journal, builder.register(Counter).start().await.unwrap())
}

/// A stale read waits until the log has recorded its entries as applied.
#[tokio::test(start_paused = true)]
async fn stale_reads_do_not_go_back_after_a_power_loss() {
    let (network, disks) = (MemoryNetwork::new(), [(); 3].map(|()| CrashDisk::default()));
    let nodes = join_all((1..).zip(&disks).map(|(n, disk)| start(&network, n, disk))).await;
    nodes[0].0.initialize(ShardId(0), voters()).await.unwrap();
    let counter = |node: &Node, key| node.entity::<Counter>(key).unwrap();
    let read = async |node: &Node, key| counter(node, key).ask(Get {}).stale().await.unwrap().reply;
    sleep(SECOND).await;
    for key in ["other"].into_iter().chain(["a"; 10]) {
        counter(&nodes[0].1, key).ask(Add { by: 1 }).await.unwrap();
    }
    sleep(SECOND).await;
    for ((n, disk), (_, node)) in (1..).zip(&disks).zip(&nodes) {
        let syncs = disk.syncs();
        assert_eq!((read(node, "other").await, disk.syncs()), (1, syncs));
        assert_eq!((read(node, "a").await, read(node, "a").await), (10, 10));
        assert!(disk.syncs() <= syncs + 1, "only the first read of a new event writes");

        let cut_off = MemoryNetwork::new();
        let (journal, restarted) = start(&cut_off, n, &disk.copy(Keep::Nothing)).await;
        until_within(SECOND, "the replica", async || journal.has_replica(ShardId(0))).await;
        assert_eq!(read(&restarted, "a").await, 10);
    }
}

/// A failed read returns `Unavailable`, never an error that says that events may have been
/// committed.
#[tokio::test(start_paused = true)]
async fn failed_reads_have_no_effect() {
    let app = |node: NodeBuilder, _| node.register(Counter).store::<Flag>();
    let three = MockCluster::start(3, millis(200), app).await.led().await;
    three.views[1].leave();
    three.wires.lose();
    let node = &three.nodes[1];
    let (counter, store) = (node.entity::<Counter>("a").unwrap(), node.store::<Flag>().unwrap());
    assert_commit_status!(counter.history(Seq(1), 1).await, None);
    assert_commit_status!(counter.pending_work().await, None);
    assert_commit_status!(node.keys::<Counter>(None, 1).await, None);
    assert_commit_status!(store.get("a").await, None);
    assert_commit_status!(store.stale().get("a").await, None);
    assert_commit_status!(store.list("", None, 1).await, None);
    assert_commit_status!(store.update("a", |_| Flag(true)).await, None);
}
