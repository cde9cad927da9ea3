//! The read cache.

use duractor::monitoring::Value;

use super::*;

#[tokio::test(start_paused = true)]
async fn cache_serves_preloaded_keys_until_they_change() {
    let three = three_nodes().await;
    let writer = three.store(0);
    writer.save_many([("a/1", note("1")), ("a/2", note("2")), ("b", note("3"))]).await;
    let cached = three.store(1).cached(CacheOptions::default().preload("a/")).await.unwrap();
    let counts = || cached.cache_stats().map(|it| (it.hits, it.misses, it.entries)).unwrap();
    sleep(secs(10)).await;
    assert_eq!(text(&cached, "a/1").await.unwrap(), "1");
    assert_eq!(counts(), (1, 2, 2));

    assert_eq!(text(&cached, "new").await, None);
    writer.save("new", note("4")).await.unwrap();
    writer.save("a/1", note("5")).await.unwrap();
    writer.delete("a/2").await.unwrap();
    settle().await;
    assert_eq!(text(&cached, "new").await.unwrap(), "4");
    assert_eq!((text(&cached, "a/1").await, text(&cached, "a/2").await), (Some("5".into()), None));
    let metrics = three.nodes[1].metrics();
    let metric = metrics.iter().find(|it| it.name == "duractor_store_cache_invalidations_total");
    assert!(matches!(metric.unwrap().value, Value::Counter(3)));

    // This write returns before the stream can have it.
    three.group.memory.hold();
    cached.save("a/1", note("own")).ack(Ack::Leader).await.unwrap();
    let (read, ()) = join(text(&cached, "a/1"), async { three.group.memory.release() }).await;
    assert_eq!(read.unwrap(), "own");
}

#[tokio::test(start_paused = true)]
async fn partitioned_cache_stops_serving_at_its_bound() {
    let three = three_nodes().await;
    three.views[1].leave();
    let (writer, bound) = (three.store(0), secs(3));
    writer.save("a", note("old")).await.unwrap();
    let cached = three.store(1).cached(CacheOptions::default().max_staleness(bound)).await.unwrap();
    assert_eq!(text(&cached, "a").await.unwrap(), "old");
    sleep(2 * bound).await;

    three.wires.lose();
    writer.save("a", note("new")).await.unwrap();
    assert_eq!(text(&cached, "a").await.unwrap(), "old");
    sleep(bound).await;
    assert!(cached.get("a").await.unwrap_err().is_transient());

    three.wires.heal();
    sleep(secs(30)).await;
    assert_eq!(text(&cached, "a").await.unwrap(), "new");
    sleep(2 * bound).await;
    let hits = cached.cache_stats().unwrap().hits;
    text(&cached, "a").await;
    assert_eq!(cached.cache_stats().unwrap().hits, hits + 1, "the cache is confirmed again");
}

/// Only stale reads use the cache entries that stale reads fill.
#[tokio::test(start_paused = true)]
async fn stale_read_does_not_hide_own_write() {
    let three = three_nodes().await;
    let cached = three.store(1).cached(CacheOptions::default()).await.unwrap();
    cached.save("a", note("old")).await.unwrap();
    three.group.memory.hold();
    cached.save("a", note("own")).ack(Ack::Leader).await.unwrap();
    for _ in 0..2 {
        assert_eq!(text(&cached.stale(), "a").await.unwrap(), "old");
    }
    assert_eq!(cached.cache_stats().unwrap().hits, 1, "stale reads are cached too");
    let (read, ()) = join(text(&cached, "a"), async { three.group.memory.release() }).await;
    assert_eq!(read.unwrap(), "own");
}

#[tokio::test(start_paused = true)]
async fn cache_stays_confirmed_beside_other_writes() {
    let three = three_nodes().await;
    three.views[2].leave();
    let options = CacheOptions::default().max_staleness(millis(300));
    for node in [1, 2] {
        let cached = three.store(node).cached(options.clone()).await.unwrap();
        for _ in 0..100 {
            account(&three.nodes[0], "other").ask(Add { by: 1 }).await.unwrap();
            text(&cached, "a").await;
            sleep(millis(13)).await;
        }
        assert_eq!(cached.cache_stats().unwrap().misses, 1);
    }
}
