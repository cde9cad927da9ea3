//! Erasure on one node.

use duractor::erasure::{EraseError, Erasure, record};
use duractor_journal::{AppendBatch, Journal, LogJournal, Seq, Timestamp};
use tempfile::TempDir;

use super::*;
use crate::prelude::*;

async fn start(
    dir: TempDir,
    more: &[(&str, &str)],
    add: impl FnOnce(NodeBuilder) -> NodeBuilder,
) -> Served {
    let config = config(&dir, &[SETTINGS, more].concat());
    let builder = Node::builder(&config.node.data_dir).shards(4).storage(&config);
    Served::start(dir, config, add(builder.register(People))).await
}

async fn open_log(dir: &TempDir) -> Arc<LogJournal> {
    LogJournal::open(config(dir, SETTINGS).log_config(), duractor::Env::production()).await.unwrap()
}

#[tokio::test]
async fn marker_is_in_no_file_after_an_erasure() {
    let directory = Directory::default();
    let served =
        start(tempfile::tempdir().unwrap(), &[], |it| it.projection(directory.clone())).await;
    plant(&served.node).await;
    until(async || directory.0.lock().unwrap().contains(KEY)).await;
    served.node.shutdown().await;
    let log = open_log(&served.dir).await;
    log.maintain().await.unwrap();
    log.shutdown().await;

    let served = start(served.dir, &[], |it| it.projection(directory.clone())).await;
    served.node.entity::<People>(KEY).unwrap().ask(Say(MARKER.into())).await.unwrap();
    let mut types: Vec<_> =
        traces(served.dir.path()).iter().map(|it| it.extension().unwrap().to_owned()).collect();
    types.sort();
    assert_eq!(types, ["log", "redb", "sealed"]);
    served.post(&format!("{ROUTE}/release"), json!({})).await;
    let erased = served.post(&format!("{ROUTE}/erase"), json!({ "reason": KEY })).await;
    assert_eq!(erased.body["id"], Erasure::of(&id(KEY), 4).to_string(), "{erased:?}");
    check(&served.node).await;
    let done = served.until(&format!("{ROUTE}/erasure"), |it| it["stage"] == "complete").await;
    assert_eq!(traces(served.dir.path()), [] as [PathBuf; 0]);
    assert_eq!(directory.0.lock().unwrap().len(), 2);
    assert_eq!(served.post(&format!("{ROUTE}/erase"), json!({})).await.body, done);
    for route in ["", "/state", "/events"] {
        let reply = served.get_as(Some(ROOT), &format!("{ROUTE}{route}")).await;
        assert!(reply.status == 404 && reply.body.to_string().contains("was erased"), "{reply:?}");
    }
    served.node.shutdown().await;

    let served = start(served.dir, &[], |it| it).await;
    check(&served.node).await;
    assert_eq!(served.get("/api/v1/erasures").await["total"], 0);
    served.node.shutdown().await;
    assert_eq!(traces(served.dir.path()), [] as [PathBuf; 0]);
}

#[tokio::test]
async fn node_completes_an_erasure_that_was_recorded_while_it_was_stopped() {
    let served = start(tempfile::tempdir().unwrap(), &[], |it| it).await;
    plant(&served.node).await;
    served.node.shutdown().await;
    let (log, erasure) = (open_log(&served.dir).await, Erasure::of(&id(KEY), 4));
    record(&*log, erasure, log.claim(erasure.shard).await.unwrap(), Timestamp(1)).await.unwrap();
    log.shutdown().await;

    let served = start(served.dir, &[], |it| it).await;
    timeout(PATIENCE, served.node.wait_erased(&id(KEY))).await.unwrap().unwrap().unwrap();
    assert_eq!(traces(served.dir.path()), [] as [PathBuf; 0]);
    check(&served.node).await;
    served.node.shutdown().await;
}

#[tokio::test]
async fn encrypted_node_erases() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    std::fs::write(&key, "0123456789abcdef".repeat(4)).unwrap();
    let settings = [("encryption.key_file", key.to_str().unwrap())];
    let served = start(dir, &settings, |it| it).await;
    plant(&served.node).await;
    assert_eq!(traces(served.dir.path()), [] as [PathBuf; 0]);
    served.node.erase(&id(KEY)).await.unwrap();
    check(&served.node).await;
    timeout(PATIENCE, served.node.wait_erased(&id(KEY))).await.unwrap().unwrap().unwrap();
    served.node.shutdown().await;

    let served = start(served.dir, &settings, |it| it).await;
    check(&served.node).await;
    served.node.shutdown().await;
}

#[tokio::test]
async fn pending_deliveries_need_force_and_later_ones_are_abandoned() {
    let dir = tempfile::tempdir().unwrap();
    // An unknown event quarantines the receiver, so deliveries to it stay pending.
    let (log, entity) = (open_log(&dir).await, id("broken"));
    let (epoch, events) =
        (log.claim(entity.shard(4)).await.unwrap(), vec![NewEvent::new("?", 1, "")]);
    let (expected_seq, timestamp, request) = (Seq::ZERO, Timestamp(1), None);
    let batch = AppendBatch { entity, epoch, expected_seq, timestamp, request, events };
    log.append(batch).await.unwrap();
    log.shutdown().await;
    let served = start(dir, &[], |it| it).await;
    let [ann, bob] = ["ann", "bob"].map(|key| served.node.entity::<People>(key).unwrap());

    assert!(matches!(ann.erase().await, Err(EraseError::NotFound { .. })));
    let own = served.post("/api/v1/entities/duractor.agenda/0-0/erase", json!({})).await;
    assert_eq!(own.status, 409);
    ann.ask(Greet("broken".into())).await.unwrap();
    assert!(matches!(ann.erase().await, Err(EraseError::PendingDeliveries { count: 1, .. })));
    let forced = served.post("/api/v1/entities/person/ann/erase", json!({ "force": true })).await;
    assert_eq!(forced.status, 200, "{forced:?}");

    bob.ask(Greet("broken".into())).await.unwrap();
    served.node.erase(&id("broken")).await.unwrap();
    until(async || bob.pending_work().await.unwrap().dead == 1).await;
    assert_eq!(served.get("/api/v1/quarantine").await["total"], 0);
    served.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_splits_no_transaction() {
    let served = start(tempfile::tempdir().unwrap(), &[], |it| it).await;
    let [person, _, far] = people(&served.node);
    let transact = async {
        for committed in 0.. {
            let mut transaction = served.node.transaction();
            transaction.ask(&person, Say(MARKER.into()));
            transaction.ask(&far, Say("hello".into()));
            if transaction.run().await.is_err() {
                return committed;
            }
        }
        unreachable!()
    };
    let erase = async {
        until(async || far.ask(Count {}).await.unwrap() > 3).await;
        person.erase().await.unwrap();
        served.node.wait_erased(&id(KEY)).await.unwrap();
    };
    let (committed, ()) = timeout(PATIENCE, async { tokio::join!(transact, erase) }).await.unwrap();
    assert_eq!(far.ask(Count {}).await.unwrap(), committed);
    assert_eq!(traces(served.dir.path()), [] as [PathBuf; 0]);
    served.node.shutdown().await;
}

#[tokio::test]
async fn deleted_entity_can_be_erased() {
    let served = start(tempfile::tempdir().unwrap(), &[], |it| it).await;
    plant(&served.node).await;
    let person = served.node.entity::<People>(KEY).unwrap();
    assert!(person.delete().await.unwrap());
    person.erase().await.unwrap();
    assert!(matches!(person.delete().await, Err(AskError::Erased { .. })));
    timeout(PATIENCE, served.node.wait_erased(&id(KEY))).await.unwrap().unwrap();
    check(&served.node).await;
    served.node.shutdown().await;
    assert_eq!(traces(served.dir.path()), [] as [PathBuf; 0]);
}
