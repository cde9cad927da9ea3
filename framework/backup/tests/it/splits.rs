//! Backups of a cluster whose shards are split.

use duractor::{link::dev::DevCa, storage::ShardId};

use crate::{
    format::{golden, save},
    prelude::*,
};

const TEXTS: [&str; 4] = ["1", "2", "3", "4"];

fn keys() -> impl Iterator<Item = String> {
    (0..8).map(|key: u8| key.to_string())
}

async fn cluster(site: &Site) -> Node {
    let files = DevCa::create(site.path("ca"), "test").unwrap().node(1).unwrap();
    let text = |path: &Path| path.display().to_string();
    let config = Loader::new()
        .set("node.number", "1")
        .set("node.data_dir", text(&site.path("source")))
        .set("cluster.name", "test")
        .set("cluster.shards", "1")
        .set("log.segment_bytes", "65536")
        .set("net.listen", "127.0.0.1:0")
        .set("tls.ca", text(&files.ca))
        .set("tls.cert", text(&files.certificate))
        .set("tls.key", text(&files.key));
    let builder = Node::clustered(config.load().unwrap()).bootstrap(true);
    let builder = builder.register(Notes::<KEPT>).register(Notes::<DELETING>);
    let node = builder.register(Notes::<PRIVATE>).start().await.unwrap();
    node.cluster().unwrap().wait_ready(Duration::from_secs(60)).await.unwrap();
    node
}

/// Restores a point, which must have the first `rounds` texts of each entity.
async fn check(site: &Site, target: Target, rounds: usize) {
    let node = site.restored(target, &format!("restored-{rounds}")).await;
    for key in keys() {
        assert_eq!(note::<KEPT>(&node, &key, "").await, TEXTS[..rounds]);
        assert_eq!(note::<DELETING>(&node, &key, "").await, TEXTS[..rounds]);
        match key.as_str() < "4" {
            true => assert_erased::<PRIVATE>(&node, &key).await,
            false => assert_eq!(note::<PRIVATE>(&node, &key, "").await, TEXTS[..rounds]),
        }
    }
    node.shutdown().await;
}

#[tokio::test]
async fn format_1_with_splits_restores() {
    check(&golden("format-1-splits").await, Target::Latest, TEXTS.len()).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn points_before_and_after_splits_restore() {
        let site = Site::new();
        let node = cluster(&site).await;
        let (backup, mut points) = (site.back_up(&node), Vec::new());
        for (round, text) in TEXTS.into_iter().enumerate() {
            for key in keys() {
                note::<KEPT>(&node, &key, text).await;
                note::<DELETING>(&node, &key, text).await;
                if round == 0 || key.as_str() >= "4" {
                    note::<PRIVATE>(&node, &key, text).await;
                }
                if round == 1 && key.as_str() < "4" {
                    node.erase(&EntityId::new("private", &key).unwrap()).await.unwrap();
                }
            }
            points.push(backup.flush().await.unwrap());
            if let Some(shard) = [0, 1, 0].get(round) {
                node.cluster().unwrap().split(ShardId(*shard), "a test").await.unwrap();
            }
        }
        node.shutdown().await;
        if std::env::var_os("DURACTOR_WRITE_GOLDEN").is_some() {
            save(&site);
        }
        assert!(site.location().verify().run().await.unwrap().problems.is_empty());
        for (rounds, point) in (1..).zip(points) {
            check(&site, Target::Time(point), rounds).await;
        }
    }
}
