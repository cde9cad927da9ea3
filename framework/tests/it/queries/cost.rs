//! What a search reads from the disk.

use duractor::inspect::Search;
use duractor_journal::disk::crash::CrashDisk;

use super::*;

#[tokio::test]
async fn search_for_a_key_does_not_read_other_entities() {
    let disk = CrashDisk::default();
    let env = Env { disk: Arc::new(disk.clone()), ..Env::production() };
    let mut config = Config::default();
    config.log.segment_bytes = 16 << 20;
    let builder = Node::builder("/data").env(env).storage(&config).shards(1);
    let builder = builder.snapshots(Arc::new(MemorySnapshots::default()));
    let node = builder.register(Player::default()).start().await.unwrap();
    score(&node, "wanted", &[1]).await;
    let reads = async || {
        let mut search = Search::default();
        (search.key, search.limit) = (Some("wanted".into()), 10);
        let before = disk.reads();
        assert_eq!(node.inspect().search(&search).await.unwrap().events.len(), 1);
        disk.reads() - before
    };
    let alone = reads().await;
    for other in 0..300 {
        score(&node, &other.to_string(), &[1; 100]).await;
    }
    assert_eq!(reads().await, alone);
    node.shutdown().await;
}
