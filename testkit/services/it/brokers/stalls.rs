//! A source that makes no progress while records wait names the cause within ten seconds.

use futures_util::{FutureExt, StreamExt, stream, stream::BoxStream};

use super::*;

/// Waits ten seconds, and returns the only partition's lag and the cause that the status gives.
async fn after_ten_seconds(world: &World) -> (u64, String) {
    world.advance(secs(10)).await;
    let status = sources(world).status(IN).await.unwrap();
    let PartitionStatus { lag, error, stuck, .. } = status.partitions[0].clone();
    (lag, status.error.or(error).or(stuck.map(|it| it.1)).unwrap_or_default())
}

#[test]
fn open_transaction_is_named_and_the_records_behind_it_are_lag() {
    on_one_node(async |world| {
        send(&world, "a", 0..2);
        caught_up(&world).await;
        world.broker().hold_back(IN, 0, Some(2));
        send(&world, "a", 2..7);
        let (lag, cause) = after_ten_seconds(&world).await;
        assert_eq!(lag, 5);
        assert_mentions(&cause, &["open transaction", "offset 2"]);
        world.broker().hold_back(IN, 0, None);
        assert_eq!(after_ten_seconds(&world).await, (0, String::new()));
        assert_list(&world, "a", 0..7).await;
    });
}

/// A broker that gives its bounds, and whose readers get what `read` returns.
struct Unreadable(duractor_testkit::sim::SimBroker, fn() -> Option<BrokerError>);

impl Broker for Unreadable {
    fn partitions<'a>(&'a self, topic: &'a str) -> BrokerFuture<'a, u32> {
        self.0.partitions(topic)
    }

    fn bounds<'a>(&'a self, topic: &'a str, partition: u32) -> BrokerFuture<'a, Bounds> {
        self.0.bounds(topic, partition)
    }

    fn read(&self, _: &str, _: u32, _: u64) -> BoxStream<'static, Result<Fetched, BrokerError>> {
        let late = tokio::time::sleep(secs(3)).into_stream().zip(stream::iter((self.1)()));
        late.map(|it| Err(it.1)).chain(stream::pending()).boxed()
    }

    fn publish<'a>(&'a self, topic: &'a str, messages: Vec<Message>) -> BrokerFuture<'a, ()> {
        self.0.publish(topic, messages)
    }
}

#[test]
fn reader_that_keeps_failing_or_gets_nothing_is_named_at_all_times() {
    let denied: fn() -> _ = || Some(BrokerError::Denied("no right".into()));
    for (read, text) in [(denied, "no right"), (|| None, "does not send the records")] {
        let broker = move |world: &World| Unreadable(one_partition(world).broker(), read);
        let sim = sim_of(move |world| Source::json::<List, Push>(broker(world), IN));
        passes(sim.nodes(1), 1, async |world: World| {
            world.broker().set_fault_rate(0.0);
            send(&world, "a", 0..3);
            for _ in 0..7 {
                let (lag, cause) = after_ten_seconds(&world).await;
                assert!(lag == 3 && cause.contains(text), "{lag} {cause}");
            }
        });
    }
}

#[test]
fn partition_without_a_reader_is_named() {
    let source = |world: &World| json(one_partition(world)).readers(1);
    passes(sim_of(source).shards(6), 1, async |world: World| {
        caught_up(&world).await;
        let mut causes = Vec::new();
        // In turn, only one node has the source. Its worker belongs to one shard's leader.
        for only in 0..3 {
            let starts = std::sync::atomic::AtomicU32::new(0);
            let app = move |node: NodeBuilder, world: &World| {
                let has_source = starts.fetch_add(1, std::sync::atomic::Ordering::SeqCst) == only;
                has_source
                    .then(|| source(world))
                    .into_iter()
                    .fold(node.register(List), NodeBuilder::source)
            };
            world.upgrade(app).await;
            for wait in [0, 10] {
                world.advance(secs(wait)).await;
                for node in (1..=3).filter_map(|node| world.node(node)) {
                    let status = node.sources().status(IN).await;
                    causes.extend(status.ok().and_then(|it| it.partitions[0].error.clone()));
                }
            }
        }
        assert!(causes.iter().any(|it| it.contains("no node reads")), "{causes:?}");
    });
}
