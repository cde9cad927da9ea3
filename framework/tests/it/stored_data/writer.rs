//! The generator of the fixtures. See `README.md` in this directory.

use std::{fs, path::Path, time::Duration};

use duractor::{
    Node, Seq,
    cluster::{Cluster, event::LEVEL},
    coordination::{Guard, SessionOptions},
};
use duractor_journal::{LogConfig, LogJournal};
use tokio::time::{sleep, timeout};

use super::{
    app::{
        Account, App, Counter, DEPOSITS, Deposit, INCREMENTS, Increment, Mode, SEGMENT_BYTES,
        SHARDS, StartWork, TIMEOUT, digest, request_id,
    },
    archive, asks, assert_has_sealed_and_active_files, coordinators, member_dir, pairs, requests,
    shut_down, sources, trees, turns, until, waiters, work,
};

#[tokio::test]
#[ignore = "writes new fixtures to files whose paths begin with DURACTOR_FIXTURE"]
async fn write_fixture() {
    let Ok(prefix) = std::env::var("DURACTOR_FIXTURE") else {
        return eprintln!("DURACTOR_FIXTURE is not set; no fixture was written");
    };
    let write_both = async |root: &Path| {
        write_standalone(&root.join("standalone")).await;
        write_cluster(root).await;
    };
    save(format!("{prefix}.bin"), write_both).await;
    save(format!("{prefix}-work.bin"), work::write).await;
    save(format!("{prefix}-mirror.bin"), pairs::write_mirror).await;
    save(format!("{prefix}-witness.bin"), pairs::write_witness).await;
    save(format!("{prefix}-coordinators.bin"), coordinators::write).await;
    save(format!("{prefix}-waiters.bin"), waiters::write).await;
    save(format!("{prefix}-metadata.bin"), waiters::write_metadata).await;
    save(format!("{prefix}-trees.bin"), trees::write).await;
    save(format!("{prefix}-sources.bin"), sources::write).await;
    save(format!("{prefix}-requests.bin"), requests::write).await;
    save(format!("{prefix}-asks.bin"), asks::write).await;
    save(format!("{prefix}-turns.bin"), turns::write).await;
}

/// Writes a fixture, unless its file has contents already.
async fn save(file: String, write: impl AsyncFnOnce(&Path)) {
    if fs::metadata(&file).is_ok_and(|it| it.len() > 0) {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    timeout(2 * TIMEOUT, write(root.path())).await.unwrap();
    fs::write(file, archive::pack(root.path())).unwrap();
}

async fn write_standalone(dir: &Path) {
    let (app, _activity) = App::new(Mode::Write);
    let mut config = LogConfig::new(dir.join("log"));
    config.shards = SHARDS;
    config.segment_bytes = SEGMENT_BYTES;
    config.unsealed_segments = 1;
    let journal = LogJournal::open(config, app.env.clone()).await.unwrap();
    let node = app.node(dir).journal(journal).start().await.unwrap();
    let _guard = populate(&node).await;
    node.shutdown().await;
    assert_has_sealed_and_active_files(dir);
}

async fn write_cluster(root: &Path) {
    let (app, _activity) = App::new(Mode::Write);
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let dir = member_dir(root, number);
        let member = app.member(&dir, number);
        let cluster = match number {
            1 => Cluster::bootstrap_with(member).await.unwrap(),
            _ => Cluster::start_with(member).await.unwrap(),
        };
        cluster.wait_ready(TIMEOUT).await.unwrap();
        nodes.push(app.node(&dir).cluster(&cluster).start().await.unwrap());
    }
    let cluster = nodes[0].cluster().unwrap();
    while cluster.status().groups.iter().any(|group| group.voters.len() < 3) {
        sleep(Duration::from_millis(50)).await;
    }
    let has_level = |node: &Node| node.check_level(LEVEL).is_ok();
    until("the nodes know their level", async || nodes.iter().all(has_level)).await;
    let _guard = populate(&nodes[0]).await;
    shut_down(&nodes).await;
    for number in 1..=3 {
        assert_has_sealed_and_active_files(&member_dir(root, number));
    }
}

/// Writes the fixture's contents. The caller must keep the guard until the node has shut down.
async fn populate(node: &Node) -> Guard {
    let counter = node.entity::<Counter>("visits").unwrap();
    for n in 1..=INCREMENTS {
        counter.ask(Increment(1)).request_id(request_id(n)).await.unwrap();
    }
    // Only the newest state stays in the journal.
    while counter.history(Seq(1), INCREMENTS).await.unwrap().len() > 1 {
        sleep(Duration::from_millis(50)).await;
    }

    let account = node.entity::<Account>("alice").unwrap();
    for n in 1..=DEPOSITS {
        let ask = account.ask(Deposit(n)).request_id(request_id(n));
        let ask = if [1, DEPOSITS].contains(&n) { ask.metadata(digest(n)) } else { ask };
        ask.await.unwrap();
    }
    account.ask(StartWork).with_generated_request_id().await.unwrap();

    let options = SessionOptions::default().ttl(Duration::from_secs(3_600)).label("writer");
    let guard = node.open_session(options).lock("report").unwrap().acquire().await.unwrap();

    // Projection cursors are saved after a second, and segments are sealed in the background.
    sleep(Duration::from_secs(3)).await;
    guard
}
