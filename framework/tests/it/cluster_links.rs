//! Tests with real nodes: file-backed journal groups over mutual TLS on loopback.
//!
//! A cluster is formed, grows, writes, loses a disk, stops and restarts.

use duractor_snapshot::{RedbSnapshots, SnapshotOptions};

use crate::common::*;

const TIMEOUT: Duration = secs(30);
const SHARDS: u16 = 3;

fn config(dir: &Path, ca: &DevCa, node: u32, seeds: &[String]) -> Config {
    let settings = loopback_settings(&ca.node(node).unwrap(), SHARDS, &seeds.join(","));
    node_config(settings, node, &dir.join(format!("node-{node}")))
}

/// Waits until a member that runs no entities is ready.
async fn ready(started: Result<Cluster, ClusterError>) -> Cluster {
    let cluster = started.unwrap();
    cluster.without_entities();
    cluster.wait_ready(TIMEOUT).await.unwrap();
    cluster
}

async fn until(what: &str, clusters: &[&Cluster], done: impl Fn() -> bool) {
    for _ in 0..3_000 {
        if done() {
            return;
        }
        sleep(millis(10)).await;
    }
    let statuses: Vec<_> = clusters.iter().map(|cluster| cluster.status()).collect();
    panic!("timed out waiting for {what}: {statuses:#?}");
}

/// Waits until every group has a leader that reports exactly these voters.
async fn settled(clusters: &[&Cluster], voters: &[Member]) {
    let wanted = voters.iter().copied().collect();
    let settled = |shard| {
        let led = |cluster: &&Cluster| cluster.groups().group(ShardId(shard)).role == Role::Leader;
        let leader = clusters.iter().find(|cluster| led(cluster));
        leader.is_some_and(|leader| leader.groups().group(ShardId(shard)).voters == wanted)
    };
    until("the groups to settle", clusters, || (0..SHARDS).all(settled)).await;
}

/// Appends an event on the node that leads the entity's shard.
async fn append(clusters: &[&Cluster], entity: &EntityId, seq: u64) {
    let shard = entity.shard(SHARDS);
    let (began, mut last) = (Instant::now(), None);
    while began.elapsed() < TIMEOUT {
        for cluster in clusters {
            let journal = cluster.journal();
            let epoch = match journal.claim(shard).await {
                Ok(epoch) => epoch,
                Err(error) => {
                    last = Some(error);
                    continue;
                }
            };
            let event = NewEvent::new("placed", 1, seq.to_string());
            match journal.append(batch(entity, epoch, Seq(seq - 1), event)).await {
                Ok(_) => return,
                Err(error) => last = Some(error),
            }
        }
        sleep(millis(20)).await;
    }
    panic!("append did not succeed on any node: {last:?}");
}

async fn replay(cluster: &Cluster, entity: &EntityId) -> Vec<String> {
    let pieces: Vec<_> = cluster.journal().replay(entity, ReplayRange::ALL).collect().await;
    let records = pieces.into_iter().collect::<Result<Vec<_>, JournalError>>().unwrap().concat();
    let text = |r: &EventRecord| String::from_utf8_lossy(&r.event.payload).into();
    records.iter().map(text).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_lifecycle() {
    let (home, ca) = home_with_ca();
    // The other nodes get a new port at each start.
    let third_listens = free_addresses(1).unwrap()[0].to_string();
    let start = async |node: u32, seeds: &[String]| {
        let mut config = config(home.path(), &ca, node, seeds);
        if node == 3 {
            config.net.listen.clone_from(&third_listens);
        }
        ready(Cluster::start(config, Env::production()).await).await
    };
    let first =
        ready(Cluster::bootstrap(config(home.path(), &ca, 1, &[]), Env::production()).await).await;
    let seed = [first.address().to_owned()];
    let rejected = Cluster::bootstrap(config(home.path(), &ca, 2, &seed), Env::production()).await;
    assert!(matches!(rejected, Err(ClusterError::ClusterExists { .. })));
    let second = start(2, &seed).await;
    let third = start(3, &seed).await;
    let m = Member::new;
    settled(&[&first, &second, &third], &[m(1, 1), m(2, 1), m(3, 1)]).await;

    let entities: Vec<_> =
        (0..6).map(|n| EntityId::new("order", &n.to_string()).unwrap()).collect();
    let all = [&first, &second, &third];
    for entity in &entities {
        for seq in 1..=5 {
            append(&all, entity, seq).await;
        }
    }

    // Node 2 comes back with an empty disk.
    second.shutdown().await;
    std::fs::remove_dir_all(home.path().join("node-2")).unwrap();
    let second = start(2, &seed).await;
    assert_eq!(second.me(), m(2, 2));
    let all = [&first, &second, &third];
    settled(&all, &[m(1, 1), m(2, 2), m(3, 1)]).await;
    for entity in &entities {
        append(&all, entity, 6).await;
        // A group briefly has no leader during a leadership transfer.
        let shard = entity.shard(SHARDS);
        let began = Instant::now();
        while let Err(error) = second.journal().barrier(shard).await {
            assert!(began.elapsed() < TIMEOUT, "{error}");
            sleep(millis(20)).await;
        }
        assert_eq!(replay(&second, entity).await, ["1", "2", "3", "4", "5", "6"]);
    }

    // Stop all nodes. The last two then find each other without the seed.
    for cluster in all {
        cluster.shutdown().await;
    }
    // Neither is ready until both have started.
    let (second, third) = tokio::join!(start(2, &seed), start(3, &seed));
    for entity in &entities {
        append(&[&second, &third], entity, 7).await;
    }
    // A quorum is two of three. The last node gets every leadership but cannot serve anything.
    second.step_down(TIMEOUT).await;
    second.shutdown().await;
    until("the node to report that it is not ready", &[&third], || !third.status().ready).await;
    assert!(third.wait_ready(millis(100)).await.is_err());
    third.shutdown().await;
}

async fn snapshots(config: &Config) -> Arc<RedbSnapshots> {
    let path = config.node.data_dir.join("snapshots.redb");
    RedbSnapshots::open(path, SnapshotOptions::default(), Env::production()).await.unwrap()
}

/// Forcing a new cluster from one node deletes the snapshots of events that are missing from its
/// log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_of_lost_events_are_deleted() {
    let (home, ca) = home_with_ca();
    let config = config(home.path(), &ca, 1, &[]);
    let cluster = ready(Cluster::bootstrap(config.clone(), Env::production()).await).await;
    let [kept, gone] = ["kept", "gone"].map(|key| EntityId::new("order", key).unwrap());
    for seq in 1..=3 {
        append(&[&cluster], &kept, seq).await;
    }
    cluster.shutdown().await;
    let store = snapshots(&config).await;
    let snapshot = |(entity, seq): (&EntityId, u64)| Snapshot {
        entity: entity.clone(),
        seq: Seq(seq),
        timestamp: Timestamp(0),
        schema_version: 0,
        state: vec![0].into(),
    };
    let all = [(&kept, 1), (&kept, 3), (&kept, 4), (&gone, 1)].map(snapshot);
    store.save(all.to_vec(), Retention::All).await.unwrap();
    store.shutdown().await;

    let lost = Cluster::force_new_cluster(config.clone(), Env::production(), "test/1").await;
    assert_eq!(lost.unwrap(), []);
    let store = snapshots(&config).await;
    let newest = store.load(&kept, Criteria::ALL).await.unwrap();
    assert_eq!(newest.map(|snapshot| snapshot.seq), Some(Seq(3)));
    assert_eq!(store.entities().unwrap(), std::slice::from_ref(&kept));
    store.shutdown().await;
    let audit = std::fs::read_to_string(config.node.data_dir.join("audit.log")).unwrap();
    assert!(audit.contains("snapshots of 2 entities dropped"), "{audit}");
    let cluster = ready(Cluster::start(config, Env::production()).await).await;
    append(&[&cluster], &kept, 4).await;
    cluster.shutdown().await;
}

/// Forcing a new cluster changes nothing while the log is locked, so the node can still restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_cannot_be_forced_on_running_node() {
    let (home, ca) = home_with_ca();
    let config = config(home.path(), &ca, 1, &[]);
    let cluster = ready(Cluster::bootstrap(config.clone(), Env::production()).await).await;
    let rejected = Cluster::force_new_cluster(config.clone(), Env::production(), "test/1").await;
    let is_locked = matches!(&rejected, Err(ClusterError::Journal(JournalError::Locked { .. })));
    assert!(is_locked, "{rejected:?}");
    cluster.shutdown().await;
    let cluster = Cluster::start(config, Env::production()).await.unwrap();
    cluster.shutdown().await;
}

/// Certificate expiry is reported 30 days in advance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiring_certificate_is_reported_as_problem() {
    let (home, ca) = home_with_ca();
    // Development certificates expire at the end of the year 4095. This is ten days and one hour
    // earlier.
    let now = Timestamp((67_090_118_400 - 10 * 86_400 - 3_600) * 1_000);
    let env = env_with(Arc::new(ManualClock(AtomicU64::new(now.0))));
    let cluster = Cluster::bootstrap(config(home.path(), &ca, 1, &[]), env).await.unwrap();
    let what = "the certificate: it expires in 10 days".to_owned();
    let of_ca = "the certificate of the CA: it expires in 10 days".to_owned();
    let both = [what, of_ca];
    let is_reported = || both.iter().all(|what| cluster.status().problems.contains(what));
    until("the problems to be reported", &[&cluster], is_reported).await;
    cluster.shutdown().await;
}

#[test]
fn journal_outlasts_a_blocked_application_only_for_a_while() {
    let (dir, ca) = home_with_ca();
    let mut application = tokio::runtime::Builder::new_multi_thread();
    let application = application.worker_threads(1).enable_all().build().unwrap();
    let start = Cluster::bootstrap(config(dir.path(), &ca, 1, &[]), Env::production());
    let cluster = application.block_on(async { ready(start.await).await });
    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    let (begin, began) = std::sync::mpsc::channel();
    application.spawn(async move { (begin.send(()), blocked.recv()) });
    began.recv().unwrap();

    let outside = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    outside.block_on(async {
        let (entity, clusters) = (EntityId::new("note", "a").unwrap(), [&cluster]);
        let (began, mut seq) = (Instant::now(), 1);
        while tokio::time::timeout(secs(2), append(&clusters, &entity, seq)).await.is_ok() {
            assert!(began.elapsed() < TIMEOUT, "a node that stays blocked must stop responding");
            seq += 1;
        }
        assert!(seq > 1);
    });
    drop(unblock);
    application.block_on(cluster.shutdown());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_that_is_dropped_releases_its_port() {
    let (home, ca) = home_with_ca();
    let address = free_addresses(1).unwrap()[0];
    for ms in 0..12 {
        let mut config = config(&home.path().join(ms.to_string()), &ca, 1, &[]);
        config.net.listen = address.to_string();
        let start = Cluster::bootstrap(config, Env::production());
        if let Ok(Ok(cluster)) = tokio::time::timeout(millis(4 * ms), start).await {
            cluster.shutdown().await;
        }
        until("the port to be free", &[], || std::net::TcpListener::bind(address).is_ok()).await;
    }
}
