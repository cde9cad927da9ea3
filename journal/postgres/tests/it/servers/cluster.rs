//! Complete nodes on one database, linked by an in-memory network.

use duractor::{
    EntityId, Env, RequestId,
    cluster::{ClusterError, DrainMode, RejectReason},
    config::BackupSection,
    prelude::*,
    query::EventQuery,
};
use duractor_backup::{Backup, Location, Target};
use duractor_journal::{Member, NodeId};
use futures_util::{TryStreamExt, future::join_all};

use super::{
    PostgresServer, count, eventually,
    proxy::{Fault, Proxy},
};
use crate::{Add, Added, Counter, Get, common::nodes::*};

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn data_outlives_all_nodes() {
    let server = PostgresServer::start().await;
    let site = Site::new(server.url());
    let nodes = site.start_three().await;
    count_to(&nodes[0], 1).await;
    let mut events = nodes[2].events_of(EventQuery::of::<Counter>()).live();
    let mut transaction = nodes[1].transaction();
    for key in 0..8 {
        let _ =
            transaction.ask(&nodes[1].entity::<Counter>(&key.to_string()).unwrap(), Add { by: 5 });
    }
    transaction.run().await.unwrap();
    for _ in 0..8 {
        assert!(matches!(events.try_next().await.unwrap().unwrap().event(), Some(Added(5))));
    }
    assert!(
        count(&server, "duractor.entities WHERE kind = 'compact' AND deleted_to > 0").await > 0
    );
    join_all(nodes.iter().map(stop)).await;

    // One node of four members needs no quorum.
    let node = site.start(7).await;
    count_to(&node, 2).await;
    assert_eq!(node.entity::<Counter>("7").unwrap().ask(Get).await.unwrap(), 5);
    for number in 1..=3 {
        node.cluster().unwrap().remove(NodeId(number), false, "a test").await.unwrap();
    }
    stop(&node).await;
    let files = site.dir.path().read_dir().unwrap().map(|it| it.unwrap().file_name());
    assert_eq!(Vec::from_iter(files.filter(|it| it != "program")), ["database"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn operators_drain_and_remove_nodes() {
    let server = PostgresServer::start().await;
    let site = Site::new(server.url());
    let mut nodes = site.start_three().await;
    let cluster = nodes[0].cluster().unwrap().clone();
    count_to(&nodes[0], 1).await;
    for number in [2, 3] {
        cluster.drain(NodeId(number), DrainMode::Leaderships, "a test").await.unwrap();
    }
    wait_owned(&nodes, &[6, 0, 0]).await;
    cluster.drain(NodeId(1), DrainMode::Leaderships, "the last").await.unwrap_err();
    count_to(&nodes[2], 2).await;
    cluster.resume(NodeId(2), "a test").await.unwrap();
    cluster.resume(NodeId(3), "a test").await.unwrap();
    wait_owned(&nodes, &[2, 2, 2]).await;

    nodes[2].cluster().unwrap().leave().await.unwrap();
    wait_owned(&nodes, &[3, 3, 0]).await;
    stop(&nodes[2]).await;
    nodes[2] = site.start(3).await;
    assert_eq!(nodes[2].cluster().unwrap().me(), Member::new(3, 2));
    wait_owned(&nodes, &[2, 2, 2]).await;
    count_to(&nodes[2], 3).await;
    let result = cluster.set_replication(3, "").await;
    assert!(
        matches!(result, Err(ClusterError::Refused(RejectReason::NeedsEmbeddedJournal { .. }))),
        "{result:?}"
    );
    join_all(nodes.iter().map(stop)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_node_that_reaches_only_the_database_gives_its_shards_away() {
    let server = PostgresServer::start().await;
    let site = Site::new(server.url());
    let nodes = site.start_three().await;
    let survived = |node: &Node| node.cluster().unwrap().status().failures_survived;
    eventually("all nodes count", async || (survived(&nodes[1]) == 2).then_some(())).await;
    for other in [2, 3] {
        site.network.cut(Member::new(1, 1), Member::new(other, 1));
    }
    wait_owned(&nodes, &[0, 3, 3]).await;
    assert!(nodes[0].readiness().is_err());
    eventually("two nodes count", async || (survived(&nodes[1]) == 1).then_some(())).await;
    count_to(&nodes[1], 1).await;
    site.network.restore_links();
    wait_owned(&nodes, &[2, 2, 2]).await;
    count_to(&nodes[0], 2).await;
    join_all(nodes.iter().map(stop)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn request_ids_resolve_lost_commits_and_the_node_survives_an_outage() {
    let mut server = PostgresServer::start().await;
    let proxy = Proxy::start_at(server.address, b"marked-request").await;
    let site = Site::new(server.url_at(proxy.address));
    let node = site.start(1).await;
    let counter = node.entity::<Counter>("a").unwrap();
    for (total, fault) in (1..).zip([Fault::LoseReply, Fault::LoseCommit, Fault::Delay]) {
        *proxy.fault.lock().unwrap() = Some(fault);
        let id = RequestId::new(&format!("marked-request-{total}")).unwrap();
        assert_eq!(counter.ask(Add { by: 1 }).request_id(id).await.unwrap(), total);
        assert!(proxy.fault.lock().unwrap().is_none());
        proxy.deliver_delayed().await;
    }
    count_to(&node, 1).await;
    server.kill();
    let cold = node.entity::<Counter>("cold").unwrap();
    let replies = join_all([&counter, &cold].map(async |it| it.ask(Get).await)).await;
    assert!(replies.iter().all(Result::is_err));
    let reason = eventually("the node is not ready", async || node.readiness().err()).await;
    assert!(reason.to_string().contains("database"), "{reason}");
    server.run().await;
    eventually("the node is ready", async || node.readiness().ok()).await;
    assert_eq!((counter.ask(Get).await.unwrap(), cold.ask(Get).await.unwrap()), (3, 0));
    count_to(&node, 2).await;
    stop(&node).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn an_encrypted_backup_restores_to_the_embedded_journal_without_erased_entities() {
    let (server, dir) = (PostgresServer::start().await, tempfile::tempdir().unwrap());
    let mut site = Site::new(server.url());
    site.config.encryption.key_file =
        server.write("keys", &(0..32).map(|n| format!("{:02x}", n * 7)).collect::<String>());
    let nodes = site.start_three().await;
    count_to(&nodes[0], 1).await;
    nodes[0].entity::<Compact>("ann").unwrap().ask(Add { by: 1 }).await.unwrap();
    let url = format!("file://{}/backups", dir.path().display());
    let location = Location::open(&url, nodes[0].keyring(), Env::production()).unwrap();
    let start = |node| Backup::start(node, location.clone(), &BackupSection::default());
    let backups: Vec<_> = nodes.iter().map(start).collect();
    backups[0].flush().await.unwrap();

    count_to(&nodes[1], 2).await;
    let ann = EntityId::new("compact", "ann").unwrap();
    nodes[1].erase(&ann).await.unwrap();
    nodes[1].wait_erased(&ann).await.unwrap();
    assert_eq!(count(&server, "duractor.snapshots WHERE key = 'ann'").await, 0);
    assert_eq!(count(&server, "duractor.events WHERE key = 'ann'").await, 0);
    let time = backups[0].flush().await.unwrap();
    join_all(nodes.iter().map(stop)).await;

    let restored = dir.path().join("restored");
    let keyless = Location::open(&url, None, Env::production()).unwrap();
    let error =
        keyless.restore(Target::Time(time)).run(dir.path().join("keyless")).await.err().unwrap();
    assert!(error.to_string().contains("key"), "{error}");
    location.restore(Target::Time(time)).run(&restored).await.unwrap();
    let builder = Node::builder(restored).encryption(nodes[0].keyring().unwrap());
    let node = builder.register(Counter).register(Compact).start().await.unwrap();
    count_to(&node, 3).await;
    node.entity::<Compact>("ann").unwrap().ask(Add { by: 1 }).await.unwrap_err();
    node.shutdown().await;
}
