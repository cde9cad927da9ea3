//! Helpers for the tests with PostgreSQL and with the simulated database.

pub(crate) mod keys;
pub(crate) mod nodes;
#[macro_use]
pub(crate) mod store;

use std::time::Duration;

use duractor::config::{Loader, backend::SharedStorage};
use duractor_journal::{
    AppendBatch, EntityId, JournalError, NewEvent, ReplayRange, Seq, ShardId, Term, Timestamp,
};
use futures_util::TryStreamExt;
use tokio::time::{Instant, sleep};

pub(crate) const SHARD: ShardId = ShardId(0);

/// Returns the settings of a node with one shard, whose lease does not expire during a test.
pub(crate) fn loader(url: &str) -> Loader {
    Loader::new()
        .set("journal.url", url)
        .set("journal.lease_ms", "600000")
        .set("cluster.name", "shop")
        .set("cluster.shards", "1")
        .set("net.listen", "127.0.0.1:0")
        .set("net.insecure", "true")
}

pub(crate) async fn claim(storage: &SharedStorage) -> Term {
    eventually("the shard is claimed", async || storage.journal.claim(SHARD).await.ok()).await
}

pub(crate) fn entity() -> EntityId {
    EntityId::new("order", "'); DROP $s.--").unwrap()
}

pub(crate) fn batch(epoch: Term, after: u64) -> AppendBatch {
    let (events, timestamp) = (vec![NewEvent::new("noted", 1, vec![1, 2, 3])], Timestamp(7));
    let expected_seq = Seq(after);
    AppendBatch { entity: entity(), epoch, expected_seq, timestamp, request: None, events }
}

pub(crate) async fn seqs(storage: &SharedStorage) -> Result<Vec<u64>, JournalError> {
    let records = storage.journal.replay(&entity(), ReplayRange::ALL).try_concat().await?;
    Ok(records.iter().map(|record| record.seq.0).collect())
}

/// Polls until `check` returns a value.
pub(crate) async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(45);
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(20)).await;
    }
}
