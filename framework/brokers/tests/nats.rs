//! A short test against `nats-server`, which must be on `PATH`. `.ci/brokers` has the others.

use std::{process::Stdio, time::Duration};

use duractor::{
    BoxError,
    broker::{Broker, Message, Publisher, Source, publish},
    config::Loader,
    prelude::*,
    projection::ProjectionSpec,
    query::EventQuery,
};
use duractor_brokers::{
    Nats,
    async_nats::{self, jetstream},
};
use futures_util::StreamExt;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    time::timeout,
};

struct Counter;

#[derive(Event)]
struct Added {
    total: u64,
}

#[entity(kind = "counter")]
impl Counter {
    fn apply(count: &mut u64, event: &Added) {
        *count = event.total;
    }

    #[command]
    fn add(count: &u64, amount: u64) -> Effect<Self, ()> {
        Self::persist(Added { total: count + amount }).no_reply()
    }
}

async fn round_trip() -> Result<(), BoxError> {
    let dir = tempfile::tempdir()?;
    let mut server = Command::new("nats-server");
    server.args(["--jetstream", "--addr=127.0.0.1", "--port=-1", "--store_dir"]).arg(dir.path());
    let mut server = server.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut log = BufReader::new(server.stderr.take().ok_or("there is no log")?).lines();
    let address = loop {
        let line = log.next_line().await?.ok_or("the server has ended")?;
        if let Some((_, address)) = line.split_once("client connections on ") {
            break address.to_owned();
        }
    };
    let client = async_nats::connect(&address).await?;
    let streams = jetstream::new(client.clone());
    for name in ["in", "out"] {
        let (name, subjects) = (name.to_owned(), vec![format!("{name}.>")]);
        streams
            .create_stream(jetstream::stream::Config { name, subjects, ..Default::default() })
            .await?;
    }
    let mut events = client.subscribe("out.a%2Eb").await?;
    let nats = Nats::new(&Loader::new().set("nats.url", address).load()?.nats)?;

    // The second node continues where the first has stopped.
    for (total, dead_letters) in [(2, 1), (4, 2)] {
        for value in ["not JSON", r#"{"amount": 2}"#] {
            streams.publish("in.a%2Eb", value.into()).await?.await?;
        }
        let node = Node::builder(dir.path().join("node")).register(Counter);
        let node = node.source(Source::json::<Counter, Add>(nats.clone(), "in"));
        // It has the same attribute `id` for every event.
        let render = |_: &_| Ok(Some(Message::json(&0)?.key("audit").attribute("id", "same")));
        let audit = Publisher::<Added>::new(nats.clone(), "out", render);
        let node = node.project(ProjectionSpec::new("audit", EventQuery::of::<Counter>(), audit));
        let node = node.project(publish::<Counter>(nats.clone(), "out")).start().await?;
        let mut out = streams.get_stream("out").await?;
        while out.info().await?.state.messages < total {
            tokio::task::yield_now().await;
        }
        let event = events.next().await.ok_or("the subscription has ended")?;
        let expected = format!(r#"{{"total":{total}}}"#);
        assert_eq!((event.subject.as_str(), &*event.payload), ("out.a%2Eb", expected.as_bytes()));
        assert_eq!(node.sources().status("in").await?.dead_letters(), dead_letters);
        node.shutdown().await;
    }
    let plain = || jetstream::stream::Config { name: "lossy".to_owned(), ..Default::default() };
    let mut lossy = vec![
        (jetstream::stream::Config { max_messages_per_subject: 1, ..plain() }, "limit per subject"),
        (jetstream::stream::Config { allow_rollup: true, ..plain() }, "allows rollups"),
    ];
    if client.is_server_compatible(2, 11, 0) {
        lossy.push((jetstream::stream::Config { allow_message_ttl: true, ..plain() }, "a TTL"));
    }
    for (config, cause) in lossy {
        streams.create_stream(config).await?;
        let error = nats.partitions("lossy").await.err().ok_or(cause)?.to_string();
        assert!(error.contains(cause), "{error}");
        streams.delete_stream("lossy").await?;
    }
    Ok(server.kill().await?)
}

#[tokio::test]
async fn records_become_commands_and_their_events_are_published() -> Result<(), BoxError> {
    timeout(Duration::from_secs(60), round_trip()).await?
}
