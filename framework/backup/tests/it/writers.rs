//! Which cluster may write to a location.

use std::sync::atomic::Ordering::SeqCst;

use duractor::{cluster::NodeQuery, config::Config, encryption::Keyring};
use duractor_backup::{Backup, BackupSetup, BackupStatus, Location};

use crate::{
    format::{golden, save},
    prelude::*,
    privacy::master_key,
};

/// Copies a running node, and lets the original write on. Returns the copy, which has restarted and
/// written past the original's positions, and the original's last point.
async fn rolled_back(site: &Site) -> (Node, Timestamp) {
    let node = site.node("original").await;
    let backup = site.back_up(&node);
    note::<KEPT>(&node, "0", "shared").await;
    backup.flush().await.unwrap();
    copy_dir(&site.path("original"), &site.path("copy"));
    let mut last = Timestamp(0);
    for _ in 0..4 {
        note::<KEPT>(&node, "undone", "undone").await;
        last = backup.flush().await.unwrap();
    }
    node.shutdown().await;

    let node = site.node("copy").await;
    for n in 0..96 {
        note::<KEPT>(&node, &(n % 12).to_string(), "live").await;
    }
    node.shutdown().await;
    (site.node("copy").await, last)
}

/// The copy knew the original's session, so it continued the chain, and a restore mixed both.
#[tokio::test]
async fn old_copy_of_a_running_node_writes_nothing_until_it_takes_over() {
    let site = Site::new();
    let (node, last) = rolled_back(&site).await;
    let before = site.store.objects().clone();
    let backup = site.back_up(&node);
    wait_for_problem(&backup, "take-over").await;
    assert!(*site.store.objects() == before);
    eventually(async || backup.take_over().await.unwrap().active).await;
    backup.flush().await.unwrap();
    node.shutdown().await;

    assert!(site.location().verify().run().await.unwrap().problems.is_empty());
    for (target, undone, live) in [(Target::Time(last), 4, 1), (Target::Latest, 0, 9)] {
        let node = site.restored(target, &format!("restored-{live}")).await;
        assert_eq!(note::<KEPT>(&node, "undone", "").await.len(), undone);
        assert_eq!(note::<KEPT>(&node, "0", "").await.len(), live);
        node.shutdown().await;
    }
}

fn record(site: &Site, dir: &str) -> Option<Vec<u8>> {
    fs::read(site.path(dir).join("log/BACKUP")).ok()
}

/// Backs up a node with one note, stops it, and copies its directory.
async fn copy_stopped(site: &Site) {
    let node = site.node("original").await;
    note::<PRIVATE>(&node, "a", "live").await;
    site.back_up(&node).create().await.unwrap();
    eventually(async || record(site, "original").is_some()).await;
    node.shutdown().await;
    copy_dir(&site.path("original"), &site.path("copy"));
}

/// The copy had every receipt, so it took the location, and its erasures reached the backups.
#[tokio::test]
async fn copy_of_a_stopped_node_leaves_its_backups_alone() {
    let site = Site::new();
    copy_stopped(&site).await;
    let before = site.store.objects().clone();
    let node = site.node("copy").await;
    let backup = site.back_up(&node);
    node.erase(&EntityId::new("private", "a").unwrap()).await.unwrap();
    wait_for_problem(&backup, "runs from a copy").await;
    node.shutdown().await;

    // Backups of its own do not make it the original.
    let node = site.node("copy").await;
    let own = Location::new("own", Site::new().remote(), None, Env::production());
    Backup::start(&node, own, &site.settings).create().await.unwrap();
    eventually(async || record(&site, "copy") != record(&site, "original")).await;
    node.shutdown().await;
    let node = site.node("copy").await;
    wait_for_problem(&site.back_up(&node), "runs from a copy").await;
    node.shutdown().await;
    assert!(*site.store.objects() == before);

    let node = site.node("original").await;
    site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;
    let node = site.restored(Target::Latest, "restored").await;
    assert_eq!(note::<PRIVATE>(&node, "a", "").await, ["live"]);
    node.shutdown().await;
}

/// A record that could not be read counted as a missing one, and the copy then replaced it.
#[tokio::test]
async fn copy_with_an_unreadable_record_waits_for_a_take_over() {
    let site = Site::new();
    copy_stopped(&site).await;
    let (path, before) = (site.path("copy").join("log/BACKUP"), site.store.objects().clone());
    let node = site.node("copy").await;
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    wait_for_problem(&site.back_up(&node), "cannot read log/BACKUP").await;
    node.shutdown().await;

    fs::remove_dir(&path).unwrap();
    fs::write(&path, &record(&site, "original").unwrap()[1..]).unwrap();
    let node = site.node("copy").await;
    let backup = site.back_up(&node);
    wait_for_problem(&backup, "checksum does not match").await;
    assert!(*site.store.objects() == before);

    let damaged = record(&site, "copy");
    backup.take_over().await.unwrap();
    eventually(async || record(&site, "copy") != damaged).await;
    node.shutdown().await;
}

/// Stands in for the query of a node that cannot answer it yet.
#[derive(serde::Serialize, serde::Deserialize)]
struct AskOrigin;

impl NodeQuery for AskOrigin {
    const NAME: &'static str = "duractor.backup.origin";
    type Reply = Result<(), String>;
}

/// A leader without a record took its peer's silence for proof that the cluster was no copy.
#[tokio::test(flavor = "multi_thread")]
async fn leader_without_a_record_waits_for_a_starting_node() {
    let site = Site::new();
    let addresses = addresses(2);
    let dir = |name: &str, at: usize| format!("{name}/{at}");
    let start = async |name: &str, at: usize| {
        let config = member(&addresses, at, &site.path(dir(name, at))).set("cluster.shards", "1");
        Node::clustered(config.load().unwrap()).register(Notes::<KEPT>).start().await.unwrap()
    };
    let nodes: [Node; 2] = tokio::join!(start("original", 0), start("original", 1)).into();
    let [backup, _] = nodes.each_ref().map(|it| site.back_up(it));
    eventually(async || backup.create().await.is_ok()).await;
    eventually(async || (0..2).all(|at| record(&site, &dir("original", at)).is_some())).await;
    tokio::join!(nodes[0].shutdown(), nodes[1].shutdown());
    copy_dir(&site.path("original"), &site.path("copy"));
    let before = site.store.objects().clone();

    let nodes: [Node; 2] = tokio::join!(start("copy", 0), start("copy", 1)).into();
    eventually(async || nodes.iter().any(|it| it.leader().is_leader())).await;
    let at = usize::from(nodes[1].leader().is_leader());
    fs::remove_file(site.path(dir("copy", at)).join("log/BACKUP")).unwrap();
    let (asked, questions) = std::sync::mpsc::channel();
    nodes[1 - at].cluster().unwrap().answer(move |_: AskOrigin| {
        let _ = asked.send(());
        Box::pin(async { Err("it is starting".to_owned()) })
    });
    let backup = site.back_up(&nodes[at]);
    eventually(async || questions.try_recv().is_ok()).await;
    site.back_up(&nodes[1 - at]);
    let is_refused = |it: BackupStatus| it.problems.concat().contains("runs from a copy");
    eventually(async || backup.status().await.is_ok_and(is_refused)).await;
    tokio::join!(nodes[0].shutdown(), nodes[1].shutdown());
    assert!(*site.store.objects() == before);
}

#[tokio::test]
async fn moved_directory_needs_one_command_or_the_setting() {
    for remedy in ["confirm-move", "take-over", "setting"] {
        let mut site = Site::new();
        site.settings.detect_copies = remedy != "setting";
        copy_stopped(&site).await;
        let node = site.node("copy").await;
        let backup = site.back_up(&node);
        if site.settings.detect_copies {
            wait_for_problem(&backup, "runs from a copy").await;
        }
        match remedy {
            "confirm-move" => duractor_backup::confirm_move(&node, Some(&backup)).await.unwrap(),
            "take-over" => drop(backup.take_over().await.unwrap()),
            _ => {}
        }
        eventually(async || record(&site, "copy") != record(&site, "original")).await;
        node.shutdown().await;

        site.settings.detect_copies = true;
        let node = site.node("copy").await;
        let backup = site.back_up(&node);
        eventually(async || backup.status().await.unwrap().active).await;
        node.shutdown().await;
    }
}

/// A `mv` stopped the backups.
#[tokio::test]
async fn renamed_directory_continues_its_backups() {
    let site = Site::new();
    copy_stopped(&site).await;
    // The record of the previous release is enough, as long as the directory is where it was.
    fs::remove_file(site.path("original/log/ORIGIN")).unwrap();
    for (from, to) in [("original", "original"), ("original", "renamed"), ("renamed", "again")] {
        fs::rename(site.path(from), site.path(to)).unwrap();
        let node = site.node(to).await;
        let backup = site.back_up(&node);
        eventually(async || backup.status().await.unwrap().active).await;
        node.shutdown().await;
    }
}

/// A node that was started from the wrong directory served empty entities, and executed requests again.
#[tokio::test]
async fn empty_directory_is_refused_while_the_location_has_backups() {
    let site = Site::new();
    let start =
        |name| site.builder(name).restore_if_empty(site.location().refuse_if_empty()).start();
    let node = start("data").await.unwrap();
    note::<KEPT>(&node, "a", "live").await;
    site.back_up(&node).create().await.unwrap();
    node.shutdown().await;

    let error = start("wrong").await.err().expect("a refusal").to_string();
    assert!(error.contains("wrong has no data, but backup.url has backups"), "{error}");
    assert!(!site.path("wrong").exists());
    start("data").await.unwrap().shutdown().await;

    let restore = Arc::new(site.location().restore(Target::Latest));
    let builder = site.builder("restored").restore_if_empty(restore);
    let node = builder.restore_if_empty(site.location().refuse_if_empty()).start().await.unwrap();
    assert_eq!(note::<KEPT>(&node, "a", "").await, ["live"]);
    node.shutdown().await;
}

/// An empty site follows its primary, although its location may have backups.
#[test]
fn only_a_node_without_other_sites_checks_for_backups() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.backup.url = format!("file://{}", dir.path().display());
    let restorer = |config: &Config| BackupSetup::new(config).unwrap().restorer().unwrap();
    assert!(restorer(&config).unwrap().backup_check().is_some());
    config.backup.check_if_empty = false;
    assert!(restorer(&config).is_none());
    config.backup.check_if_empty = true;
    config.site.peers.push("other=https://other.test".parse().unwrap());
    assert!(restorer(&config).is_none());
    config.backup.restore_if_empty = true;
    assert!(restorer(&config).unwrap().backup_check().is_none());
}

#[tokio::test]
async fn empty_directory_is_refused_without_the_key_of_the_backups() {
    let mut site = Site::new();
    site.keyring = Some(Keyring::new(master_key(1), &Env::production()).unwrap());
    copy_stopped(&site).await;
    site.keyring = None;
    let builder = site.builder("empty").restore_if_empty(site.location().refuse_if_empty());
    let error = builder.start().await.err().expect("a refusal").to_string();
    assert!(error.contains("backup.url has backups"), "{error}");
}

#[cfg(feature = "planted")]
#[tokio::test]
async fn verify_finds_a_mixed_history() {
    use duractor_backup::planted::{Bug, plant};

    let mut site = Site::new();
    site.settings.detect_copies = false;
    let (node, _) = rolled_back(&site).await;
    plant(Some(Bug::UnprovenHistory));
    site.back_up(&node).flush().await.unwrap();
    plant(None);
    node.shutdown().await;
    let problems = site.location().verify().run().await.unwrap().problems;
    assert!(format!("{problems:?}").contains("mix two histories"), "{problems:?}");
}

#[tokio::test]
async fn receipts_are_trimmed_and_an_idle_node_writes_none() {
    let site = Site::new();
    let node = site.node("source").await;
    let entity = duractor::__private::backup_sessions_entity(3).unwrap();
    let head = async |node: &Node| node.journal().head(&entity).await.unwrap();
    let backup = site.back_up(&node);
    while head(&node).await.deleted_to == Seq(0) {
        note::<DELETING>(&node, "a", "text").await;
        backup.flush().await.unwrap();
    }
    note::<KEPT>(&node, "b", "last").await;
    backup.flush().await.unwrap();
    node.shutdown().await;

    let node = site.node("source").await;
    let backup = site.back_up(&node);
    backup.flush().await.unwrap();
    let is_idle = async || {
        let before = head(&node).await;
        for _ in 0..3 {
            backup.flush().await.unwrap();
        }
        head(&node).await == before
    };
    eventually(is_idle).await;
    node.shutdown().await;
    let verified = site.location().verify().deep(site.path("deep")).run().await.unwrap();
    assert!(verified.problems.is_empty() && verified.catalog.fulls.len() == 1, "{verified:?}");
}

/// A test copy took the location of a stopped cluster, and its erasure removed a live entity from
/// that cluster's later backups.
#[tokio::test]
async fn restored_copy_needs_permission_and_its_erasures_stay_in_its_lineage() {
    let site = Site::new();
    let id = [EntityId::new("private", "a").unwrap()];
    let node = site.node("production").await;
    note::<PRIVATE>(&node, "a", "live").await;
    let first = site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;

    site.restore(Target::Latest, "test").await.unwrap();
    let before = site.store.objects().clone();
    let node = site.node("test").await;
    let backup = site.back_up(&node);
    node.erase(&id[0]).await.unwrap();
    wait_for_problem(&backup, "take-over").await;
    assert!(backup.check_erased(&id).await.is_err() && *site.store.objects() == before);
    eventually(async || backup.take_over().await.unwrap().active).await;
    let second = backup.flush().await.unwrap();
    let error = backup.check_erased(&id).await.unwrap_err();
    assert!(error.to_string().contains("duractor backup erase"), "{error}");
    node.shutdown().await;
    if std::env::var_os("DURACTOR_WRITE_GOLDEN").is_some() {
        save(&site);
    }

    let node = site.node("production").await;
    let backup = site.back_up(&node);
    eventually(async || backup.take_over().await.unwrap().active).await;
    backup.flush().await.unwrap();
    for (name, target) in [("first", Target::Time(first)), ("third", Target::Latest)] {
        let node = site.restored(target, name).await;
        assert_eq!(note::<PRIVATE>(&node, "a", "").await, ["live"]);
        node.shutdown().await;
    }
    node.erase(&id[0]).await.unwrap();
    backup.flush().await.unwrap();
    assert!(backup.check_erased(&id).await.is_err());
    assert_eq!(site.location().repeat_erasures().await.unwrap(), 1);
    eventually(async || backup.check_erased(&id).await.is_ok()).await;
    note::<KEPT>(&node, "b", "later").await;
    backup.flush().await.unwrap();
    node.shutdown().await;
    assert!(site.location().verify().run().await.unwrap().problems.is_empty());
    for time in [first, second] {
        let node = site.restored(Target::Time(time), &time.0.to_string()).await;
        assert_erased::<PRIVATE>(&node, "a").await;
        node.shutdown().await;
    }
}

#[tokio::test]
async fn format_2_restores_each_lineage_with_its_own_erasures() {
    let site = golden("format-2").await;
    let first = site.location().catalog().await.unwrap().fulls.remove(0);
    let node = site.restored(Target::Backup(first.name), "first").await;
    assert_eq!(note::<PRIVATE>(&node, "a", "").await, ["live"]);
    node.shutdown().await;
    let node = site.restored(Target::Latest, "second").await;
    assert_erased::<PRIVATE>(&node, "a").await;
    node.shutdown().await;
}

#[tokio::test]
async fn location_of_an_earlier_release_is_continued_after_a_restore_at_startup() {
    let site = golden("format-1").await;
    let restore = site.location().restore(Target::Latest).segment_bytes(SEGMENT_BYTES);
    let node = site.builder("new").restore_if_empty(Arc::new(restore)).start().await.unwrap();
    note::<KEPT>(&node, "a", "4").await;
    site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;
    assert!(site.location().verify().run().await.unwrap().problems.is_empty());
    let node = site.restored(Target::Latest, "restored").await;
    assert_eq!(note::<KEPT>(&node, "a", "").await, ["1", "2", "3", "4"]);
    node.shutdown().await;
}

#[tokio::test]
async fn unrelated_cluster_writes_nothing() {
    let site = Site::new();
    let node = site.node("first").await;
    note::<KEPT>(&node, "a", "first").await;
    site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;
    let before = site.store.objects().clone();

    let node = site.node("second").await;
    let backup = site.back_up(&node);
    backup.take_over().await.unwrap();
    wait_for_problem(&backup, "unrelated").await;
    node.shutdown().await;
    assert!(*site.store.objects() == before);
}

#[tokio::test]
async fn restored_cluster_continues_the_backups_of_a_stopped_one() {
    let mut site = Site::new();
    let clock = site.stepped_clock();
    let node = site.node("old").await;
    let backup = site.back_up(&node);
    note::<KEPT>(&node, "a", "good").await;
    let good = backup.flush().await.unwrap();
    note::<KEPT>(&node, "a", "bad").await;
    let bad = backup.flush().await.unwrap();
    node.shutdown().await;

    let restore = site.location().restore(Target::Time(good)).segment_bytes(SEGMENT_BYTES);
    restore.take_over(true).run(site.path("new")).await.unwrap();
    // The earlier writer then seems to have been silent.
    clock.ahead_ms.store(60_000, SeqCst);
    let node = site.node("new").await;
    note::<KEPT>(&node, "a", "better").await;
    site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;
    clock.ahead_ms.store(0, SeqCst);

    for (target, last) in [(Target::Time(bad), "bad"), (Target::Latest, "better")] {
        let node = site.restored(target, last).await;
        assert_eq!(note::<KEPT>(&node, "a", "").await, ["good", last]);
        node.shutdown().await;
    }
    assert!(site.location().verify().run().await.unwrap().problems.is_empty());
    let node = site.node("old").await;
    wait_for_problem(&site.back_up(&node), "same origin").await;
    node.shutdown().await;
}

#[tokio::test]
async fn running_cluster_is_displaced_only_by_an_operator() {
    let site = Site::new();
    let production = site.node("production").await;
    let original = site.back_up(&production);
    original.flush().await.unwrap();
    let laptop = site.restored(Target::Latest, "laptop").await;
    let copy = site.back_up(&laptop);
    note::<KEPT>(&production, "a", "1").await;
    original.flush().await.unwrap();
    assert!(!copy.status().await.unwrap().active);

    eventually(async || copy.take_over().await.unwrap().active).await;
    note::<KEPT>(&production, "a", "2").await;
    wait_for_problem(&original, "same origin").await;
    note::<KEPT>(&laptop, "a", "laptop").await;
    copy.flush().await.unwrap();
    production.shutdown().await;
    laptop.shutdown().await;
    let node = site.restored(Target::Latest, "restored").await;
    assert_eq!(note::<KEPT>(&node, "a", "").await, ["laptop"]);
    node.shutdown().await;
}
