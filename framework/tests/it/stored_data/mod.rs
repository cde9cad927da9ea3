//! Tests that data directories written by a released version still open with everything in them.
//!
//! `README.md` in this directory describes the fixture.

mod app;
mod archive;
mod asks;
mod coordinators;
mod growing;
mod old_peers;
mod pairs;
mod requests;
mod sources;
mod split;
mod trees;
mod turns;
mod waiters;
mod work;
mod writer;

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use duractor::{AskError, Node, Seq, cluster::Cluster, coordination::CoordinationError};
use futures_util::future::join_all;
use tempfile::TempDir;
use tokio::{
    sync::mpsc::UnboundedReceiver,
    time::{sleep, timeout},
};

use self::app::{
    Account, Activity, App, CountApplied, Counter, DELIVERED_INCREMENT, DEPOSITS, Deposit,
    Deposited, FUTURE_AT, INCREMENTS, Increment, Mode, OPENED_AT, REMINDER_CENTS, TIMEOUT,
    WRITTEN_AT, digest, request_id,
};

struct Release {
    fixture: &'static [u8],
    /// The events of the durable-state counter that this release did not delete.
    kept_states: &'static [Seq],
    /// Whether the first and the last request id are bound to digests, which needs cluster level 8.
    has_digests: bool,
}

const B8B50E1: Release =
    Release { fixture: include_bytes!("b8b50e1.bin"), kept_states: &[], has_digests: false };
const LAST_STATE: &[Seq] = &[Seq(INCREMENTS)];
const BEFORE_LAST: Release = Release { fixture: include_bytes!("98f1b5a0.bin"), ..LAST };
const LAST: Release =
    Release { fixture: include_bytes!("32276f8a.bin"), kept_states: LAST_STATE, has_digests: true };
const RELEASES: [Release; 5] = [
    B8B50E1,
    Release { fixture: include_bytes!("9d77486b.bin"), kept_states: LAST_STATE, ..B8B50E1 },
    Release { fixture: include_bytes!("8e684baf.bin"), kept_states: LAST_STATE, ..B8B50E1 },
    BEFORE_LAST,
    LAST,
];

#[tokio::test]
async fn released_standalone_directory_opens() {
    for release in &RELEASES {
        check_standalone(release).await;
    }
}

#[tokio::test]
async fn released_cluster_directories_open() {
    for release in &RELEASES {
        check_cluster(release).await;
    }
}

async fn check_standalone(release: &Release) {
    let root = unpack_fixture(release);
    let dir = root.path().join("standalone");
    assert_has_sealed_and_active_files(&dir);
    let (app, mut activity) = App::new(Mode::Read);
    let node = app.node(&dir).start().await.unwrap();
    check_contents(std::slice::from_ref(&node), &mut activity, release).await;
    node.shutdown().await;
    assert_eq!(
        fs::read(dir.join("log/META")).unwrap()[8],
        3,
        "the first release could open the log"
    );
}

async fn check_cluster(release: &Release) {
    let root = unpack_fixture(release);
    let (app, mut activity) = App::new(Mode::Read);
    let start = async |number| {
        let dir = member_dir(root.path(), number);
        assert_has_sealed_and_active_files(&dir);
        let cluster = Cluster::start_with(app.member(&dir, number)).await.unwrap();
        cluster.wait_ready(TIMEOUT).await.unwrap();
        // A node that discarded its directory would rejoin as a new incarnation.
        assert_eq!(cluster.me().incarnation, 1);
        app.node(&dir).cluster(&cluster).start().await.unwrap()
    };
    let nodes = join_all((1..=3).map(start)).await;
    let groups = nodes[0].cluster().unwrap().status().groups;
    assert!(groups.iter().all(|group| group.voters.len() == 3), "{groups:?}");
    check_contents(&nodes, &mut activity, release).await;
    shut_down(&nodes).await;
}

async fn check_contents(
    nodes: &[Node],
    activity: &mut UnboundedReceiver<Activity>,
    release: &Release,
) {
    // This comes first, because the work must resume without a command to wake its entity.
    timeout(TIMEOUT, check_background_work(activity))
        .await
        .expect("the overdue reminder, the pending delivery or the projection did not resume");
    for node in nodes {
        check_events(node).await;
    }
    check_account(&nodes[0]).await;
    check_digests(&nodes[0], release).await;
    check_counters(&nodes[0], release).await;
    check_lock(&nodes[0]).await;
}

/// Waits until the delivery has arrived and the overdue reminder's deposit has been projected.
async fn check_background_work(activity: &mut UnboundedReceiver<Activity>) {
    let (mut delivered, mut reminded) = (false, false);
    while !(delivered && reminded) {
        match activity.recv().await.unwrap() {
            Activity::Delivered => delivered = true,
            Activity::Projected { cents, timestamp } => {
                assert!(timestamp >= OPENED_AT, "the projection did not resume at its cursor");
                assert_eq!(cents, REMINDER_CENTS);
                reminded = true;
            }
        }
    }
}

/// Reads the events from the node's own sealed files and segments.
async fn check_events(node: &Node) {
    let account = node.entity::<Account>("alice").unwrap();
    let history = account.history(Seq(1), DEPOSITS).await.unwrap();
    assert_eq!(history.len() as u64, DEPOSITS);
    for (n, recorded) in (1..).zip(history) {
        assert_eq!((recorded.seq, recorded.request_id), (Seq(n), Some(request_id(n))));
        assert_eq!(recorded.event, Deposited::new(n));
        assert!((WRITTEN_AT..OPENED_AT).contains(&recorded.timestamp));
    }
}

async fn check_account(node: &Node) {
    let account = node.entity::<Account>("alice").unwrap();
    let applied = account.ask(CountApplied).with_generated_request_id().await.unwrap();
    assert!(applied < DEPOSITS, "the account did not recover from its snapshot");

    // The first request id is in the snapshot, and the last one is in the events after it.
    let balance_after = |n| n * (n + 1) / 2;
    for n in [1, DEPOSITS] {
        let reply = account.ask(Deposit(n)).request_id(request_id(n)).await.unwrap();
        assert_eq!(reply, balance_after(n), "request {n} was not recognized as a duplicate");
    }
    let balance = account.ask(Deposit(1)).with_generated_request_id().await.unwrap();
    assert_eq!(balance, balance_after(DEPOSITS) + REMINDER_CENTS + 1);

    let pending = account.pending_work().await.unwrap();
    let reminders: Vec<_> = pending.reminders.iter().map(|it| (it.name.as_str(), it.due)).collect();
    assert_eq!((reminders, pending.dead), (vec![("future", FUTURE_AT)], 0));
}

/// Repeats a request from the snapshot and one from the events, with their own digests and another.
async fn check_digests(node: &Node, release: &Release) {
    let account = node.entity::<Account>("alice").unwrap();
    for n in [1, DEPOSITS] {
        let ask = |cents| account.ask(Deposit(cents)).request_id(request_id(n));
        assert_eq!(ask(n).metadata(digest(n)).await.unwrap(), n * (n + 1) / 2);
        let other = ask(0).metadata(digest(0)).await;
        let is_refused = matches!(other, Err(AskError::RequestIdReused(_)));
        assert_eq!(is_refused, release.has_digests, "request {n}: {other:?}");
    }
}

async fn check_counters(node: &Node, release: &Release) {
    // Only the snapshot holds this counter's first request id.
    let visits = node.entity::<Counter>("visits").unwrap();
    let kept: Vec<_> = visits.history(Seq(1), 9).await.unwrap().iter().map(|it| it.seq).collect();
    assert_eq!(kept, release.kept_states, "deleted events came back");
    assert_eq!(visits.ask(Increment(1)).request_id(request_id(1)).await.unwrap(), 1);
    assert_eq!(visits.ask(Increment(1)).with_generated_request_id().await.unwrap(), INCREMENTS + 1);

    let receiver = node.entity::<Counter>("receiver").unwrap();
    assert_eq!(
        receiver.ask(Increment(1)).with_generated_request_id().await.unwrap(),
        DELIVERED_INCREMENT + 1
    );
}

/// Checks that the writer's session still holds the lock. Its lease restarts with the node.
async fn check_lock(node: &Node) {
    let lock = node.lock("report").unwrap();
    let holder = lock.holder().await.unwrap().expect("the lock is not held");
    assert_eq!((holder.label.as_str(), holder.token), ("writer", 1));
    let attempt = lock.try_acquire(Duration::ZERO).await;
    assert!(matches!(attempt, Err(CoordinationError::Timeout { .. })), "the lock was acquired");
}

fn unpack_fixture(release: &Release) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    archive::unpack(release.fixture, root.path());
    root
}

fn member_dir(root: &Path, number: u32) -> PathBuf {
    root.join(format!("node-{number}"))
}

fn assert_has_sealed_and_active_files(dir: &Path) {
    let files: Vec<_> =
        fs::read_dir(dir.join("log")).unwrap().map(|it| it.unwrap().path()).collect();
    for extension in ["sealed", "log"] {
        let found = files.iter().any(|file| file.extension().is_some_and(|it| it == extension));
        assert!(found, "no .{extension} file among {files:?}");
    }
}

/// Polls until a condition holds.
async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let poll = async {
        while !holds().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, poll).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

/// Shuts down all nodes before their cluster members, so that a quorum lasts until the end.
async fn shut_down(nodes: &[Node]) {
    join_all(nodes.iter().map(Node::shutdown)).await;
    join_all(nodes.iter().filter_map(Node::cluster).map(Cluster::shutdown)).await;
}
