//! Tests that commands are routed to their entity from any node of a cluster.

use duractor::entities::{PendingWork, Stale};

use crate::common::*;

/// Starts three connected nodes that share one journal, initially without a leader.
async fn start_with(settings: EntitySettings) -> MockCluster {
    let app = |node: NodeBuilder, _| node.register(Account { settings: settings.clone() });
    MockCluster::start(3, millis(5), app).await
}

async fn start() -> MockCluster {
    start_with(EntitySettings::default()).await
}

/// Starts the nodes and elects the first.
async fn led() -> MockCluster {
    start().await.led().await
}

fn add(three: &MockCluster, node: usize, by: i64) -> JoinHandle<Result<i64, AskError>> {
    spawn_ask(account(&three.nodes[node], "a").ask(Add { by }))
}

#[tokio::test(start_paused = true)]
async fn every_node_accepts_commands_for_every_entity() {
    let three = led().await;
    for (node, total) in [(0, 1), (1, 2), (2, 3)] {
        assert_eq!(add(&three, node, 1).await.unwrap().unwrap(), total);
    }
    assert_eq!(total(&three.nodes[2], "a").await, 3);
    assert_eq!(active::<Account>(&three.nodes[1]), 0, "the entity runs on its shard's leader");
    account(&three.nodes[1], "a").tell(Add { by: 4 }).unwrap();
    sleep(millis(5)).await;
    assert_eq!(total(&three.nodes[0], "a").await, 7);
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn remote_errors_are_returned_unchanged() {
    let three = led().await;
    let remote = account(&three.nodes[1], "a");
    let result = remote.ask(Add { by: 1 }).expected_revision(seq(5)).await;
    assert_err!(result, AskError::RevisionMismatch { expected: Seq(5), actual: Seq(0) });
    remote.ask(Add { by: 1 }).request_id(request("r")).await.unwrap();
    let error = remote.ask(AddMany { each: vec![1] }).request_id(request("r")).await.unwrap_err();
    assert!(matches!(error, AskError::RequestIdReused(_)), "{error}");
    assert_err!(remote.ask(Panic {}).await, AskError::Crashed { .. });
    assert_err!(remote.ask(NotTaken).await, AskError::UnknownCommand { .. });
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn commands_follow_the_shard_when_it_moves() {
    let three = led().await;
    assert_eq!(add(&three, 2, 1).await.unwrap().unwrap(), 1);
    for (leader, total) in [(1, 2), (2, 3), (0, 4)] {
        three.elect(leader).await;
        assert_eq!(add(&three, 1, 1).await.unwrap().unwrap(), total);
    }
    three.finish().await;
}

/// A node that was cut off from the journal still routes to the old leader, which redirects it.
#[tokio::test(start_paused = true)]
async fn node_with_stale_leader_is_redirected() {
    let three = led().await;
    assert_eq!(add(&three, 2, 1).await.unwrap().unwrap(), 1);
    three.views[2].cut();
    three.elect(1).await;
    assert_eq!(add(&three, 2, 1).await.unwrap().unwrap(), 2);
    assert_eq!(active::<Account>(&three.nodes[1]), 1);
    three.views[2].heal();
    three.finish().await;
}

/// A node checks who owns the shard before it decodes a command.
#[tokio::test(start_paused = true)]
async fn older_node_redirects_unknown_command_to_owner() {
    let three = start().await;
    // This node does not know the account kind yet.
    let older = View::new(&three.group, 4);
    let builder = older.builder().replicas(three.wires.end(older.me), |_| [].into());
    let node = builder.start().await.unwrap();
    let all: Vec<_> = three.views.iter().chain([&older]).collect();
    three.group.elect(Some(&older), &all);
    sleep(millis(5)).await;
    three.views[2].cut();
    three.group.elect(Some(&three.views[1]), &all);
    sleep(millis(5)).await;
    assert_eq!(add(&three, 2, 1).await.unwrap().unwrap(), 1);
    three.views[2].heal();
    finish(node).await;
    three.finish().await;
}

/// No node is tried twice before all have been tried once.
#[tokio::test(start_paused = true)]
async fn leader_is_found_despite_peers_that_believe_in_dead_leader() {
    let three = start().await;
    let dead = View::new(&three.group, 9);
    three.views.iter().for_each(|view| three.wires.cut(view.me, dead.me));
    three.group.elect(Some(&dead), &three.views.iter().collect::<Vec<_>>());
    three.group.elect(Some(&three.views[2]), &[&three.views[2]]);
    sleep(millis(5)).await;
    for (node, total) in [(0, 1), (1, 2), (2, 3)] {
        assert_eq!(add(&three, node, 1).await.unwrap().unwrap(), total);
    }
    three.finish().await;
}

/// A stale read runs on any node, uses the local replica without contacting the leader, and must be
/// read-only.
#[tokio::test(start_paused = true)]
async fn replica_serves_stale_reads() {
    let three = led().await;
    assert_eq!(add(&three, 0, 2).await.unwrap().unwrap(), 2);
    let remote = account(&three.nodes[1], "a");
    three.cut(0, 1);
    three.views[1].cut();
    let Stale { reply, revision } = remote.ask(Get {}).stale().await.unwrap();
    assert_eq!((reply, revision), (2, seq(1)));
    let error = assert_err!(remote.ask(Add { by: 1 }).stale().await, AskError::NotARead { .. });
    assert_eq!(error.commit_status(), CommitStatus::None);
    assert_err!(remote.ask(Panic {}).stale().await, AskError::Crashed { .. });
    // The replica state follows the log, reading only new events.
    assert_eq!(add(&three, 0, 3).await.unwrap().unwrap(), 5);
    let Stale { reply, revision } = remote.ask(Get {}).stale().await.unwrap();
    assert_eq!((reply, revision), (5, seq(2)));
    assert_eq!(active::<Account>(&three.nodes[1]), 0, "no entity is active on this node");
    // If the shard moves here, the entity continues from that state.
    three.views[1].heal();
    three.wires.heal();
    three.elect(1).await;
    assert_eq!(add(&three, 1, 1).await.unwrap().unwrap(), 6);
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn lease_reads_need_no_confirmation() {
    let three = led().await;
    assert_eq!(add(&three, 0, 2).await.unwrap().unwrap(), 2);
    let confirms = || three.views[0].confirms.load(SeqCst);
    let before = confirms();
    for node in &three.nodes {
        assert_eq!(account(node, "a").ask(Get {}).lease_read().await.unwrap(), 2);
    }
    assert_eq!(confirms(), before);
    assert_eq!(total(&three.nodes[2], "a").await, 2);
    assert_eq!(confirms(), before + 1);
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn commands_wait_for_leader_until_their_deadline() {
    let three = start().await;
    let waiting = add(&three, 2, 1);
    sleep(secs(1)).await;
    assert!(!waiting.is_finished());
    three.elect(0).await;
    assert_eq!(waiting.await.unwrap().unwrap(), 1);

    three.elect_now(None);
    let begun = Instant::now();
    let ask = account(&three.nodes[1], "a").ask(Add { by: 1 }).timeout(secs(2));
    let error = ask.await.unwrap_err();
    assert!(begun.elapsed() <= secs(2));
    assert!(matches!(error, AskError::NotOwner { leader: None, .. }), "{error}");
    assert_eq!(error.commit_status(), CommitStatus::None);
    three.elect(0).await;
    three.finish().await;
}

/// A reply to another node counts as late if its caller's deadline has passed.
#[tokio::test(start_paused = true)]
async fn late_replies_are_counted_for_local_and_remote_callers() {
    let three = led().await;
    let dead_lettered = || three.nodes[0].command_stats().dead_lettered;
    let before = dead_lettered();
    for node in 0..3 {
        add(&three, node, 1).await.unwrap().unwrap();
    }
    assert_eq!(dead_lettered(), before);
    three.group.memory.hold();
    for node in &three.nodes {
        let add = account(node, "a").ask(Add { by: 1 }).timeout(secs(1));
        add.await.unwrap_err();
    }
    three.group.memory.release();
    sleep(millis(5)).await;
    assert_eq!(dead_lettered(), before + 3);
    three.finish().await;
}

/// Queries about an entity, such as for its history or quarantine, are routed like commands.
#[tokio::test(start_paused = true)]
async fn operator_queries_work_from_any_node() {
    let three = led().await;
    let (owner, remote) = (account(&three.nodes[0], "a"), account(&three.nodes[2], "a"));
    three.views[2].leave();
    // Enough events that the history is read in several pages.
    let many = AddMany { each: vec![1; 600] };
    remote.ask(many).request_id(request("r")).await.unwrap().unwrap();
    assert_eq!(remote.ask(Add { by: 1 }).await.unwrap(), 601);
    for max in [1_000, 300] {
        let here = owner.history(seq(2), max).await.unwrap();
        let there = remote.history(seq(2), max).await.unwrap();
        assert_eq!(there.len() as u64, max.min(600));
        for (here, there) in here.iter().zip(&there) {
            assert_eq!((here.seq, here.timestamp), (there.seq, there.timestamp));
            assert_eq!(here.request_id, there.request_id);
        }
    }
    assert_eq!(remote.pending_work().await.unwrap(), PendingWork::default());

    let remote = account(&three.nodes[2], "b");
    three.group.memory.fail_reads(1, corruption());
    assert!(matches!(remote.ask(Get {}).await, Err(AskError::Quarantined { .. })));
    assert!(remote.clear_quarantine().await.unwrap());
    assert!(!remote.clear_quarantine().await.unwrap());
    assert_eq!(remote.ask(Get {}).await.unwrap(), 0);
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn any_node_lists_entities() {
    let three = led().await;
    let keys = ["a", "b", "c"];
    for key in keys {
        account(&three.nodes[0], key).ask(Add { by: 1 }).await.unwrap();
    }
    three.views[2].leave();
    for leader in [1, 0] {
        three.elect(leader).await;
        for node in &three.nodes {
            let mut found = node.keys::<Account>(None, 9).await.unwrap();
            found.sort();
            assert_eq!(found, keys);
        }
    }
    three.finish().await;
}

/// Adds 5 through the third node, with a request ID. The write commits without being acknowledged.
async fn unacknowledged_add(three: &MockCluster) -> JoinHandle<Result<i64, AskError>> {
    three.views[0].mute_writes();
    let ask = spawn_ask(account(&three.nodes[2], "a").ask(Add { by: 5 }).request_id(request("r")));
    sleep(millis(50)).await;
    ask
}

/// A write whose reply was lost is not repeated, because the retry carries the request ID.
#[tokio::test(start_paused = true)]
async fn retry_with_request_id_takes_effect_once() {
    let three = led().await;
    let ask = unacknowledged_add(&three).await;
    three.elect(1).await;
    assert_eq!(ask.await.unwrap().unwrap(), 5);
    assert_eq!(total(&three.nodes[2], "a").await, 5);
    assert_eq!(account(&three.nodes[2], "a").ask(Revision {}).await.unwrap(), 1);
    three.finish().await;
}

/// An entity remembers a request that wrote no events for as long as it is in memory.
#[tokio::test(start_paused = true)]
async fn retry_of_eventless_command_sets_timers_once() {
    let three = led().await;
    let remote = account(&three.nodes[2], "a");
    for _ in 0..2 {
        let later = AddLater { name: "x".into(), after_ms: 10, by: 5 };
        remote.ask(later).request_id(request("r")).await.unwrap();
        sleep(millis(50)).await;
    }
    assert_eq!(remote.ask(Get {}).await.unwrap(), 5);
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn lost_reply_without_request_id_has_unknown_outcome() {
    let three = led().await;
    three.views[0].mute_writes();
    let ask = add(&three, 2, 5);
    sleep(millis(50)).await;
    three.elect(1).await;
    assert_commit_status!(ask.await.unwrap(), Unknown);
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn request_id_does_not_enable_retries_without_deduplication() {
    let three = start_with(EntitySettings::default().dedup_count(0)).await.led().await;
    let ask = unacknowledged_add(&three).await;
    three.elect(1).await;
    assert_commit_status!(ask.await.unwrap(), Unknown);
    assert_eq!(total(&three.nodes[2], "a").await, 5);
    three.finish().await;
}

/// A shutdown error must not claim that a command had no effect if an earlier attempt may have
/// committed.
#[tokio::test(start_paused = true)]
async fn shutdown_does_not_hide_unknown_outcome() {
    let three = led().await;
    let ask = unacknowledged_add(&three).await;
    let leaving = three.nodes[2].clone();
    let leaving = tokio::spawn(async move { leaving.shutdown().await });
    three.elect(1).await;
    assert_commit_status!(ask.await.unwrap(), Unknown);
    leaving.await.unwrap();
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn third_node_relays_commands_around_broken_link() {
    let three = led().await;
    three.cut(0, 2);
    let remote = account(&three.nodes[2], "a");
    for total in 1..=3 {
        let add = remote.ask(Add { by: 1 }).request_id(request(&total.to_string()));
        assert_eq!(add.await.unwrap(), total);
    }
    let error = remote.ask(Add { by: 1 }).expected_revision(seq(7)).await.unwrap_err();
    assert!(matches!(error, AskError::RevisionMismatch { .. }), "{error}");
    assert_eq!(active::<Account>(&three.nodes[1]), 0, "the entity runs on its shard's leader");
    three.wires.heal();
    three.finish().await;
}

/// An unreachable leader is not a final error, because there may soon be a new one.
#[tokio::test(start_paused = true)]
async fn command_waits_while_leader_is_unreachable() {
    let three = led().await;

    three.cut(0, 1);
    three.cut(0, 2);
    let waiting = add(&three, 2, 1);
    sleep(millis(300)).await;
    assert!(!waiting.is_finished());
    three.wires.heal();
    assert_eq!(waiting.await.unwrap().unwrap(), 1);
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn command_waits_for_successor_of_shut_down_leader() {
    let three = led().await;
    assert_eq!(add(&three, 2, 1).await.unwrap().unwrap(), 1);
    three.nodes[0].shutdown().await;
    let waiting = add(&three, 2, 1);
    sleep(millis(300)).await;
    three.elect(1).await;
    assert_eq!(waiting.await.unwrap().unwrap(), 2);
    three.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn fire_and_forget_commands_keep_their_order() {
    let three = led().await;
    let one = account(&three.nodes[1], "a");
    let telling = async move { (1..=3).for_each(|by| one.tell(Add { by }).unwrap()) };
    tokio::spawn(telling).await.unwrap();
    let owner = account(&three.nodes[0], "a");
    while owner.ask(Get {}).await.unwrap() < 6 {}
    let history = owner.history(seq(1), 10).await.unwrap();
    let added = history.iter().map(|recorded| match recorded.event {
        Moved::Added { by } => by,
        _ => 0,
    });
    assert_eq!(added.collect::<Vec<_>>(), [1, 2, 3]);
    three.finish().await;
}

/// A node that is still opening its snapshot store replies that it is not running entities yet.
#[tokio::test(start_paused = true)]
async fn node_listens_before_snapshot_store_is_open() {
    let (group, wires) = (Group::new(), Wires::new());
    let view = View::new(&group, 1);
    let file = tempfile::NamedTempFile::new().unwrap();
    let builder = Node::builder(file.path()).journal(view.clone());
    let started = builder.replicas(wires.end(view.me), |_| [].into()).start().await;
    assert!(started.is_err(), "the snapshot store cannot be opened under a regular file");
    assert!(wires.is_listening(view.me, Channel::Entities));
}

#[tokio::test(start_paused = true)]
async fn new_owner_remembers_requests_beyond_dedup_count() {
    let three =
        start_with(EntitySettings::default().dedup_count(2).snapshot_every(4)).await.led().await;
    let one = account(&three.nodes[2], "a");
    let add = |n: i64| one.ask(Add { by: 1 }).request_id(request(&format!("r{n}")));
    for n in 1..=10 {
        assert_eq!(add(n).await.unwrap(), n);
    }
    three.elect(1).await;
    assert_eq!(add(1).await.unwrap(), 1);
    assert_eq!(one.ask(Get {}).await.unwrap(), 10);
    three.finish().await;
}
