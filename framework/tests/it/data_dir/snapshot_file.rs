//! A standalone node whose `snapshots.redb` is missing, older or another node's.

use duractor::planted::{Planted, plant};

use super::*;

const STORE: &str = "snapshots.redb";

/// Adds 1 to an account until its earlier events are deleted, and returns its total.
async fn add_until_deleted(node: &Node) -> i64 {
    let one = account(node, "one");
    let before = one.ask(Revision {}).await.unwrap();
    loop {
        let total = one.ask(Add { by: 1 }).await.unwrap();
        if node.journal().head(one.id()).await.unwrap().deleted_to > Seq(before) {
            return total;
        }
    }
}

/// Runs a node that deletes events. Returns its directory and the account's total.
async fn used_directory() -> (TempDir, i64) {
    let dir = tempfile::tempdir().unwrap();
    let node = standalone(dir.path()).start().await.unwrap();
    let total = add_until_deleted(&node).await;
    node.shutdown().await;
    (dir, total)
}

async fn total_in(dir: &Path) -> Result<i64, AskError> {
    let node = standalone(dir).start().await.unwrap();
    let total = account(&node, "one").ask(Get {}).await;
    node.shutdown().await;
    total
}

#[tokio::test]
async fn missing_store_is_refused_until_it_returns_or_its_loss_is_accepted() {
    let (home, total) = used_directory().await;
    let dir = home.path();
    let store = fs::read(dir.join(STORE)).unwrap();
    fs::remove_file(dir.join(STORE)).unwrap();
    // Earlier releases did not write this file.
    fs::remove_file(dir.join("snapshots-stamp")).unwrap();
    for _ in 0..2 {
        let error = assert_err!(
            standalone(dir).start().await,
            NodeError::Snapshots(SnapshotError::Outdated { .. })
        );
        assert_mentions(&error.to_string(), &["account/one", "accept-lost-snapshots"]);
    }
    fs::write(dir.join(STORE), store).unwrap();
    assert_eq!(total_in(dir).await.unwrap(), total);

    fs::remove_file(dir.join(STORE)).unwrap();
    fs::write(dir.join("accept-lost-snapshots"), "").unwrap();
    for _ in 0..2 {
        assert_err!(total_in(dir).await, AskError::Quarantined { .. });
        assert!(!dir.join("accept-lost-snapshots").exists());
    }
    assert_mentions(&fs::read_to_string(dir.join("audit.log")).unwrap(), &[STORE]);
}

#[tokio::test]
async fn missing_store_is_harmless_without_deletions() {
    let dir = tempfile::tempdir().unwrap();
    let node = standalone(dir.path()).start().await.unwrap();
    account(&node, "one").ask(Add { by: 7 }).await.unwrap();
    node.shutdown().await;
    fs::remove_file(dir.path().join(STORE)).unwrap();
    assert_eq!(total_in(dir.path()).await.unwrap(), 7);
}

#[tokio::test]
async fn older_store_is_refused() {
    let (home, _) = used_directory().await;
    let dir = home.path();
    let node = standalone(dir).start().await.unwrap();
    let copy = fs::read(dir.join(STORE)).unwrap();
    add_until_deleted(&node).await;
    node.shutdown().await;
    fs::write(dir.join(STORE), copy).unwrap();
    assert_err!(
        standalone(dir).start().await,
        NodeError::Snapshots(SnapshotError::Outdated { .. })
    );

    plant(Some(Planted::LostSnapshotsAccepted));
    assert_err!(total_in(dir).await, AskError::Quarantined { .. });
    plant(None);
}

/// Its snapshots would pass for those of this node's entities with the same keys.
#[tokio::test]
async fn store_of_another_log_is_refused() {
    let (mine, _) = used_directory().await;
    let (other, _) = used_directory().await;
    fs::copy(other.path().join(STORE), mine.path().join(STORE)).unwrap();
    fs::write(mine.path().join("accept-lost-snapshots"), "").unwrap();
    assert_err!(
        standalone(mine.path()).start().await,
        NodeError::Snapshots(SnapshotError::Foreign { .. })
    );
}

#[tokio::test]
async fn journal_that_the_application_opens_must_be_that_of_the_store() {
    let (home, total) = used_directory().await;
    let start_on = async |name| {
        let log = duractor_journal::LogConfig::new(home.path().join(name));
        let journal = duractor_journal::LogJournal::open(log, Env::production()).await.unwrap();
        standalone(home.path()).journal(journal).start().await
    };
    assert_err!(start_on("other").await, NodeError::Snapshots(SnapshotError::Foreign { .. }));
    let without_id = duractor_journal::MemoryJournal::new(1, Default::default());
    let without_id = standalone(home.path()).journal(without_id);
    assert_err!(without_id.start().await, NodeError::Snapshots(SnapshotError::Foreign { .. }));
    start_on("log").await.unwrap().shutdown().await;
    assert_eq!(total_in(home.path()).await.unwrap(), total);
}
