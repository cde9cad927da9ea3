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

#[tokio::test]
async fn small_jobs_find_their_entities_beside_many_others() {
    let disk = CrashDisk::default();
    let env = Env { disk: Arc::new(disk.clone()), ..Env::production() };
    let mut config = Config::default();
    config.log.segment_bytes = 16 << 20;
    let builder = Node::builder("/data").env(env).storage(&config).shards(1);
    let builder = builder.snapshots(Arc::new(MemorySnapshots::default()));
    let node = builder.register(Player::default()).start().await.unwrap();
    let small = node.tenant("small".parse().unwrap());
    for key in ["a", "b", "c", "deleted"] {
        small.entity::<Player>(key).unwrap().ask(Score(vec![1])).await.unwrap();
    }
    small.entity::<Player>("deleted").unwrap().delete().await.unwrap();
    let reads_beside = async |others: std::ops::Range<u32>| {
        for keys in Vec::from_iter(others.map(|key| key.to_string())).chunks(50) {
            futures_util::future::join_all(keys.iter().map(|key| score(&node, key, &[1]))).await;
        }
        let before = disk.reads();
        let first = small.keys::<Player>(None, 2).await.unwrap();
        let rest = small.keys::<Player>(Some(&first[1]), 9).await.unwrap();
        let mut keys = [first, rest].concat();
        let states: Vec<_> = small.states::<Player>().try_collect().await.unwrap();
        assert_eq!(keys, Vec::from_iter(states.iter().map(|it| it.entity.local_key())));
        keys.sort();
        assert_eq!(keys, ["a", "b", "c"]);
        let (inspector, from) = (node.inspect(), duractor::inspect::Cursor::default);
        assert!(inspector.calls(from(), 9).await.next.is_none());
        assert!(inspector.abandoned(from(), 9).await.next.is_none());
        disk.reads() - before
    };
    let (few, many) = (reads_beside(0..2_100).await, reads_beside(2_100..6_300).await);
    assert!(many < few * 3 / 2, "{few} reads have become {many}");
    node.shutdown().await;
}
