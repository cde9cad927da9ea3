//! Tests that the request ids of cluster level 10 keep opening: in a snapshot, in the index of a sealed
//! file, and with the events that only record an answer.

use std::path::Path;

use duractor::{CommandError, RequestId, TransactionError, prelude::*};

use super::waiters::unpack;

const REQUESTS: u64 = 400;

struct Stock;

#[derive(Event)]
struct Counted(u64);

#[entity(kind = "stock")]
impl Stock {
    fn apply(count: &mut u64, event: &Counted) {
        *count = event.0;
    }

    fn settings(&self) -> EntitySettings {
        // The fixture's timestamps are those of the day on which it was written.
        EntitySettings::default().snapshot_every(100).dedup_age(std::time::Duration::MAX)
    }

    #[command]
    fn put(count: &u64, items: u64) -> Effect<Self, u64> {
        Self::persist(Counted(count + items)).reply(|count| *count)
    }

    #[command]
    fn take(count: &u64, items: u64) -> Result<Effect<Self, ()>, String> {
        Ok(Self::persist(Counted(count.checked_sub(items).ok_or("too few")?)).no_reply())
    }
}

fn id(text: impl ToString) -> RequestId {
    RequestId::new(&text.to_string()).unwrap()
}

async fn start(root: &Path) -> Node {
    let mut config = duractor::config::Config::default();
    config.log.segment_bytes = super::app::SEGMENT_BYTES;
    Node::builder(root).storage(&config).register(Stock).start().await.unwrap()
}

/// Sends all requests, and checks their outcomes.
async fn send(node: &Node) {
    let [stock, unborn] = ["a", "b"].map(|key| node.entity::<Stock>(key).unwrap());
    for n in 1..=REQUESTS {
        assert_eq!(stock.put(1).request_id(id(n)).await.unwrap(), n);
    }
    for entity in [&stock, &unborn] {
        let taken = entity.take(1000).request_id(id("take")).await;
        assert!(matches!(taken, Err(CommandError::Rejected(_))), "{taken:?}");
    }
    let mut transaction = node.transaction().request_id(id("transaction"));
    transaction.ask(&stock, Take { items: 1000 });
    assert!(matches!(transaction.run().await, Err(TransactionError::Vetoed(_))));
}

pub(super) async fn write(root: &Path) {
    let node = start(root).await;
    send(&node).await;
    node.shutdown().await;
    super::assert_has_sealed_and_active_files(root);
}

#[tokio::test]
async fn stored_requests_keep_their_outcomes() {
    let root = unpack("requests.bin");
    let node = start(root.path()).await;
    assert_eq!(node.keys::<Stock>(None, 9).await.unwrap(), ["a"]);
    for key in ["a", "b"] {
        node.entity::<Stock>(key).unwrap().put(1000).await.unwrap();
    }
    send(&node).await;
    let other = node.entity::<Stock>("a").unwrap().put(2).request_id(id(100)).await;
    assert!(matches!(other, Err(AskError::RequestIdReused(_))), "{other:?}");
    node.shutdown().await;
}
