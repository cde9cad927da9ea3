//! Tests that a source's position and dead letters, and the offsets that its receivers remember, keep
//! opening as cluster level 9 stores them.

use std::path::Path;

use duractor::{
    broker::{
        Bounds, Broker, BrokerError, BrokerFuture, Fetched, Message, Record, Route, Source,
        SourceStatus,
    },
    prelude::*,
};
use futures_util::{StreamExt, stream, stream::BoxStream};

use super::{until, waiters::unpack};

/// A topic with this many records, whose values are their offsets.
struct Topic(u64);

impl Broker for Topic {
    fn partitions<'a>(&'a self, _: &'a str) -> BrokerFuture<'a, u32> {
        Box::pin(async { Ok(1) })
    }

    fn bounds<'a>(&'a self, _: &'a str, _: u32) -> BrokerFuture<'a, Bounds> {
        Box::pin(async { Ok(Bounds { first: 0, end: self.0, topic_id: Some(7) }) })
    }

    fn read(&self, _: &str, _: u32, from: u64) -> BoxStream<'static, Result<Fetched, BrokerError>> {
        let records = (from..self.0).map(|offset| {
            let mut record = Record::default();
            (record.offset, record.value) = (offset, Some(offset.to_string().into()));
            Fetched::Record(record)
        });
        stream::iter(records.chain([Fetched::End(self.0)]).map(Ok)).chain(stream::pending()).boxed()
    }

    fn publish<'a>(&'a self, _: &'a str, _: Vec<Message>) -> BrokerFuture<'a, ()> {
        Box::pin(async { Err(BrokerError::Rejected("the topic is fixed".into())) })
    }
}

struct List;

#[derive(Event)]
struct Pushed(u64);

#[entity(kind = "list")]
impl List {
    fn apply(list: &mut Vec<u64>, event: &Pushed) {
        list.push(event.0);
    }

    #[command]
    fn push(_: &Vec<u64>, number: u64) -> Effect<Self, ()> {
        Self::persist(Pushed(number)).no_reply()
    }

    #[command]
    fn read(list: &Vec<u64>) -> Effect<Self, Vec<u64>> {
        Effect::reply(list.clone())
    }
}

/// Starts a node that has read a topic, and returns it with the source's status.
async fn start(root: &Path, name: &str, records: u64, rejects_odd: bool) -> (Node, SourceStatus) {
    let source = Source::new(Topic(records), "numbers", move |record| match record.offset {
        offset if rejects_odd && offset % 2 == 1 => Err("it is odd".into()),
        number => Ok(Some(Route::to::<List, _>("all", Push { number })?)),
    });
    let mut config = duractor::config::Config::default();
    config.log.segment_bytes = super::app::SEGMENT_BYTES;
    let node = Node::builder(root).storage(&config).register(List).source(source.name(name));
    let node = node.start().await.unwrap();
    let status = async || node.sources().status(name).await.unwrap();
    let has_read = async || status().await.partitions.iter().any(|it| it.position == records);
    until("the topic is read", has_read).await;
    let status = status().await;
    (node, status)
}

pub(super) async fn write(root: &Path) {
    let (node, _) = start(root, "numbers", 5, true).await;
    node.sources().discard("numbers", Some((0, 3))).await.unwrap();
    node.shutdown().await;
}

#[tokio::test]
async fn stored_source_continues_and_retries_its_dead_letter() {
    let root = unpack("sources.bin");
    let (node, status) = start(root.path(), "numbers", 6, false).await;
    assert_eq!(
        (status.dead_letters(), node.sources().retry("numbers", None).await.unwrap()),
        (1, 1)
    );
    let list = async || node.entity::<List>("all").unwrap().read().await.unwrap();
    until("the letter is retried", async || list().await.len() == 5).await;
    assert_eq!(list().await, [0, 2, 4, 5, 1]);
    node.shutdown().await;
}

#[tokio::test]
async fn list_of_the_sources_names_is_ignored() {
    let root = unpack("source-names.bin");
    let (node, status) = start(root.path(), "numbers", 5, false).await;
    assert!(!status.partitions[0].is_stopped, "{status:?}");
    node.shutdown().await;
}
