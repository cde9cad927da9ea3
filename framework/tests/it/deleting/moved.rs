//! A deletion and a moving shard in a cluster of real nodes.

use super::*;

const MARKER: &str = "a-key-to-search-for";

async fn start(dir: &Path, ca: &DevCa, number: u32, seed: &str) -> Node {
    let settings = loopback_settings(&ca.node(number).unwrap(), 2, seed);
    let settings = settings.set("cluster.replication", "1").set("log.segment_bytes", "65536");
    let config = node_config(settings, number, &dir.join(number.to_string()));
    let builder = Node::clustered(config).bootstrap(number == 1);
    builder.register(Tally(EntitySettings::default().snapshot_every(1))).start().await.unwrap()
}

/// Returns whether any file below a directory contains the marker.
fn has_marker(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| has_marker(&entry.path())),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(MARKER),
    }
}

async fn until(what: &str, is_done: impl AsyncFn() -> bool) {
    for _ in 0..600 {
        if is_done().await {
            return;
        }
        sleep(SETTLE).await;
    }
    panic!("timed out waiting until {what}");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow; .ci/full runs it"]
    async fn shard_leaves_nothing_behind_and_returns_with_its_deletions() {
        let (dir, ca) = home_with_ca();
        let first = start(dir.path(), &ca, 1, "").await;
        let cluster = first.cluster().unwrap();
        let bind = async |node| {
            let affinity = Some(Affinity::Nodes(vec![NodeId(node)]));
            cluster.bind_shard(ShardId(1), affinity, "a test").await.unwrap();
        };
        let all = (0..).map(|n: u32| tally(&first, &format!("{MARKER}-{n}")));
        let mut in_shard = all.filter(|entity| entity.id().shard(2) == ShardId(1));
        let (kept, deleted) = (in_shard.next().unwrap(), in_shard.next().unwrap());
        kept.ask(Add(5)).await.unwrap();
        deleted.ask(Add(7)).await.unwrap();
        let close = async || deleted.ask(Close(0)).request_id(request("close")).await;
        assert_eq!(close().await.unwrap(), 7);
        assert!(has_marker(&dir.path().join("1")));

        let second = start(dir.path(), &ca, 2, cluster.address()).await;
        bind(2).await;
        for (from, back_to) in [("1", Some(1)), ("2", None)] {
            until("the files are clean", async || !has_marker(&dir.path().join(from))).await;
            until("the shard is served", async || kept.ask(Get {}).await.is_ok_and(|it| it == 5))
                .await;
            assert_eq!(close().await.unwrap(), 7, "a retry");
            assert_eq!(keys::<Tally>(&second).await, [kept.id().key()]);
            if let Some(node) = back_to {
                bind(node).await;
            }
        }
        assert!(second.inspect().delete(kept.id()).await.unwrap());
        assert_eq!(keys::<Tally>(&second).await, [""; 0]);
        assert_eq!(kept.ask(Get {}).stale().await.unwrap().reply, 0);
        second.shutdown().await;
        first.shutdown().await;
    }
}
