//! Queries, watches and exports share one budget, and a consumer that stalls loses no event.

use duractor::{
    export::Selection,
    monitoring::Value,
    query::{Change, EventQuery, QueryError},
};
use futures_util::{Stream, StreamExt, TryStreamExt};

use crate::common::*;

const BUDGET: usize = 64 << 20;

struct Album;

#[derive(Event)]
struct Added {
    number: u64,
    photo: bytes::Bytes,
}

#[entity(kind = "album")]
impl Album {
    fn apply(count: &mut u64, _: &Added) {
        *count += 1;
    }

    #[command]
    fn add(count: &u64, photos: u64, bytes: usize) -> Effect<Self, ()> {
        let added = |number| Added { number, photo: vec![7; bytes].into() };
        Self::persist_all((*count..count + photos).map(added).collect()).no_reply()
    }
}

fn sim(nodes: u32) -> Sim {
    Sim::new(|node, _: &World| node.register(Album).memory_limit(8 * BUDGET as u64))
        .nodes(nodes)
        .shards(4)
}

async fn fill(node: &Node, albums: usize, photos: u64, bytes: usize) {
    for key in 0..albums {
        node.entity::<Album>(&key.to_string()).unwrap().add(photos, bytes).await.unwrap();
    }
}

fn held(node: &Node) -> usize {
    let is_streams = |labels: &[(&str, String)]| labels.iter().any(|it| it.1 == "streams");
    let series = node.metrics().into_iter().find(|it| is_streams(&it.labels));
    let Value::Gauge(bytes) = series.unwrap().value else { panic!("it is a gauge") };
    bytes as usize
}

/// A consumer that checks that each album's events arrive once and in order.
struct Consumer<S>(S, BTreeMap<duractor::EntityId, u64>);

impl<S: Stream<Item = Result<Change<Added>, QueryError>> + Unpin> Consumer<S> {
    /// Takes up to `most` events, and returns how many it has taken in all.
    async fn take(&mut self, most: usize) -> u64 {
        let mut changes = (&mut self.0).take(most);
        while let Some(change) = changes.try_next().await.unwrap() {
            let next = self.1.entry(change.entity.clone()).or_default();
            assert_eq!(change.event().unwrap().number, std::mem::replace(next, *next + 1));
        }
        self.1.values().sum()
    }
}

#[test]
fn stalled_consumers_hold_nothing_and_continue_where_they_were() {
    // The last node has no replica of some shards.
    for nodes in [1, 4] {
        passes(sim(nodes), 1, async |world: World| {
            let node = world.node(nodes).unwrap();
            fill(&node, 12, 100, 1_000).await;
            let mut query = Consumer(node.events_of(EventQuery::of::<Album>()), BTreeMap::new());
            let mut watch = Consumer(node.entity::<Album>("0").unwrap().watch(), BTreeMap::new());
            for _ in 0..3 {
                query.take(250).await;
                watch.take(7).await;
                assert!(held(&node) > 100_000, "{}", held(&node));
                fill(&node, 12, 1, 10).await;
                world.advance(secs(7)).await;
                assert_eq!(held(&node), 0);
            }
            assert_eq!(query.take(usize::MAX).await, 1_200, "it ends where it would have");
            assert_eq!(watch.take(82).await, 103);
        });
    }
}

#[test]
fn many_consumers_stay_within_the_budget_and_all_finish() {
    passes(sim(1), 1, async |world: World| {
        let node = world.node(1).unwrap();
        fill(&node, 8, 3, 100_000).await;
        let (mut queries, mut watches, mut most) = (Vec::new(), Vec::new(), 0);
        for _ in 0..100 {
            queries.push(Consumer(node.events_of(EventQuery::of::<Album>()), BTreeMap::new()));
            watches.push(Consumer(node.entity::<Album>("0").unwrap().watch(), BTreeMap::new()));
        }
        for (query, watch) in queries.iter_mut().zip(&mut watches) {
            query.take(1).await;
            watch.take(1).await;
            most = most.max(held(&node));
        }
        assert!((BUDGET / 2..=BUDGET).contains(&most), "{most}");
        for (mut query, mut watch) in queries.into_iter().zip(watches) {
            assert_eq!((query.take(usize::MAX).await, watch.take(2).await), (24, 3));
        }
        world.advance(millis(1)).await;
        assert_eq!(held(&node), 0);
    });
}

#[test]
fn stalled_exports_give_way_to_a_new_one_and_end_with_an_error() {
    passes(sim(1).shards(1), 1, async |world: World| {
        let node = world.node(1).unwrap();
        fill(&node, 1, 8, 100_000).await;
        let export =
            async || node.export(Selection::default().kind("album").key("0")).await.unwrap();
        let whole: Vec<_> = export().await.try_collect().await.unwrap();
        let mut stalled = Vec::new();
        for _ in 0..24 {
            let mut chunks = export().await;
            assert_eq!((&mut chunks).take(2).count().await, 2);
            assert!(held(&node) < BUDGET * 2 / 3, "{}", held(&node));
            stalled.push(chunks);
        }
        let last = stalled.pop().unwrap().try_collect::<Vec<_>>().await.unwrap();
        assert_eq!(last, whole[2..]);
        let error = stalled.swap_remove(0).try_collect::<Vec<_>>().await.unwrap_err();
        assert_mentions(&error.to_string(), &["has stalled"]);
    });
}
