//! Metadata and trace contexts on commands, events and deliveries.

use duractor::{Metadata, TraceContext};

use crate::common::*;

/// The correlation id that the handler saw.
#[derive(Debug, PartialEq, Event)]
struct Saw(Option<String>);

commands! {
    struct Write -> ();
    /// Writes, delivers `Write` to another entity, and writes again on the outcome.
    struct Pass(String) -> ();
}

outcomes! {
    struct Written(Outcome<Write>) -> ();
}

struct Log;
/// The receiver of deliveries, which a node can leave unregistered.
struct Sink;

impl EventSourced for Log {
    const KIND: &'static str = "log";
    type State = ();
    type Event = Saw;
    type Commands = (Write, Pass, Written);

    fn apply((): &mut (), _: &Saw) {}
}

impl EventSourced for Sink {
    const KIND: &'static str = "sink";
    type State = ();
    type Event = Saw;
    type Commands = (Write,);

    fn apply((): &mut (), _: &Saw) {}
}

fn saw(cx: &Context) -> Saw {
    Saw(cx.metadata().get("correlation_id").map(str::to_owned))
}

handler!(Log, Write, |(), _, cx| Self::persist(saw(cx)).no_reply());
handler!(Sink, Write, |(), _, cx| Self::persist(saw(cx)).no_reply());

handler!(Log, Pass, |(), Pass(to), cx| {
    Self::persist(saw(cx)).deliver_then::<Sink, _, Written>(to, Write).no_reply()
});

handler!(Log, Written, |(), _, cx| Self::persist(saw(cx)).no_reply());

fn correlated(id: &str) -> Metadata {
    let trace = TraceContext::new(0xa1, 0xb2, true).unwrap().with_state("v=1");
    Metadata::new().with("correlation_id", id).unwrap().with_trace(trace)
}

/// Waits for `count` events and returns their metadata, which their handlers must have seen too.
async fn stored<E: EventSourced<Event = Saw>>(
    node: &Node,
    key: &str,
    count: usize,
) -> Vec<Metadata> {
    let read = async {
        loop {
            let entity = node.entity::<E>(key).unwrap();
            let events = entity.history_with_metadata(Seq(1), 100).await.unwrap();
            if events.len() >= count {
                return events;
            }
            sleep(millis(50)).await;
        }
    };
    let events = timeout(secs(600), read).await.unwrap();
    for (recorded, metadata) in &events {
        assert_eq!(recorded.event.0.as_deref(), metadata.get("correlation_id"));
    }
    events.into_iter().map(|(_, metadata)| metadata).collect()
}

fn shard<E: EventSourced>(key: &str) -> ShardId {
    EntityId::new(E::KIND, key).unwrap().shard(4)
}

/// Returns a key whose shard is, or is not, that of the log `a`.
fn key<E: EventSourced>(same_shard: bool) -> String {
    let mut keys = (0..).map(|n: u32| n.to_string());
    keys.find(|key| (shard::<E>(key) == shard::<Log>("a")) == same_shard).unwrap()
}

#[tokio::test(start_paused = true)]
async fn metadata_crosses_nodes_with_commands_deliveries_and_history() {
    let app = |node: NodeBuilder, _| node.register(Log).register(Sink);
    let three = MockCluster::start(3, Duration::ZERO, app).await;
    let to = key::<Sink>(false);
    three.elect_now(Some(0));
    three.move_shard(shard::<Sink>(&to), 1);
    three.views[2].leave();
    let (outside, metadata) = (&three.nodes[2], correlated("c"));
    let log = outside.entity::<Log>("a").unwrap();
    log.ask(Pass(to.clone())).metadata(metadata.clone()).await.unwrap();
    assert_eq!(stored::<Sink>(outside, &to, 1).await, [correlated("c")]);
    stored::<Log>(outside, "a", 2).await;
    // The entity must not carry one command's metadata over to the next.
    log.ask(Write).await.unwrap();
    let expected = [metadata.clone(), metadata, Metadata::new()];
    assert_eq!(stored::<Log>(outside, "a", 3).await, expected);
}

#[tokio::test(start_paused = true)]
async fn delivery_keeps_its_metadata_across_a_restart() {
    let world = World::new();
    let node = world.builder().register(Log).start().await.unwrap();
    let log = node.entity::<Log>("a").unwrap();
    log.ask(Pass("b".into())).metadata(correlated("c")).await.unwrap();
    log.ask(Pass("b".into())).await.unwrap();
    node.kill().await;
    let node = world.builder().register(Log).register(Sink).start().await.unwrap();
    assert_eq!(stored::<Sink>(&node, "b", 2).await, [correlated("c"), Metadata::new()]);
}

#[tokio::test(start_paused = true)]
async fn transactions_store_metadata_on_every_participant() {
    for same_shard in [true, false] {
        let node = World::new().builder().register(Log).start().await.unwrap();
        let keys = ["a".to_owned(), key::<Log>(same_shard)];
        let mut transaction = node.transaction().metadata(correlated("t"));
        for key in &keys {
            transaction.ask(&node.entity::<Log>(key).unwrap(), Write);
        }
        transaction.run().await.unwrap();
        for key in &keys {
            assert_eq!(stored::<Log>(&node, key, 1).await, [correlated("t")]);
        }
    }
}

struct Forward(mpsc::UnboundedSender<Metadata>);

impl Projection for Forward {
    const NAME: &'static str = "forward";
    type Entity = Log;

    async fn project(&self, chunk: Chunk<Saw>, worker: &Singleton) -> Result<(), BoxError> {
        for event in &chunk.events {
            self.0.send(worker.event_metadata(event.position))?;
        }
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn projections_read_each_events_metadata() {
    let (sender, mut projected) = mpsc::unbounded_channel();
    let builder = World::new().builder().register(Log).projection(Forward(sender));
    let node = builder.start().await.unwrap();
    let sent = [correlated("1"), Metadata::new(), correlated("3")];
    for metadata in &sent {
        node.entity::<Log>("a").unwrap().ask(Write).metadata(metadata.clone()).await.unwrap();
    }
    for metadata in sent {
        assert_eq!(timeout(secs(60), projected.recv()).await, Ok(Some(metadata)));
    }
}
