//! Tests of transactions: commands on several entities that are executed atomically.

use duractor::transaction::{Transaction, TransactionReplies};

use crate::common::{
    group::SHARDS,
    purse::{Look, Move, MoveAndRemind, MoveLater, Need, Purse, UNWRITABLE_AMOUNT},
    *,
};

async fn start(world: &World) -> Node {
    start_with(world, EntitySettings::default()).await
}

async fn start_with(world: &World, settings: EntitySettings) -> Node {
    world.builder().register(Purse { settings }).start().await.unwrap()
}

/// Returns `N` purses, all on one shard if `together`, otherwise each on a different shard.
fn purses<const N: usize>(node: &Node, together: bool) -> [EntityRef<Purse>; N] {
    let mut all = (0..).map(|key| node.entity::<Purse>(&format!("p{key}")).unwrap());
    let mut shards = Vec::new();
    std::array::from_fn(|_| {
        let fits = |shard: ShardId| shards.iter().all(|other| (*other == shard) == together);
        let purse = all.find(|purse| fits(purse.id().shard(SHARDS))).unwrap();
        shards.push(purse.id().shard(SHARDS));
        purse
    })
}

/// Returns two purses, after depositing `amount` in the first.
async fn funded_purses(node: &Node, together: bool, amount: i64) -> [EntityRef<Purse>; 2] {
    let [a, b] = purses(node, together);
    a.ask(Move { by: amount }).await.unwrap().unwrap();
    [a, b]
}

type Fixture = (World, Node, EntityRef<Purse>, EntityRef<Purse>);

/// Starts a node in a new world, with two [`funded_purses`].
async fn funded(together: bool, amount: i64) -> Fixture {
    let world = World::new();
    let node = start(&world).await;
    let [a, b] = funded_purses(&node, together, amount).await;
    (world, node, a, b)
}

/// Like [`funded`], but the second purse is in memory too.
async fn funded_and_active(together: bool, amount: i64) -> Fixture {
    let (world, node, a, b) = funded(together, amount).await;
    content(&b).await;
    (world, node, a, b)
}

fn transfer(
    node: &Node,
    from: &EntityRef<Purse>,
    to: &EntityRef<Purse>,
    amount: i64,
) -> Transaction {
    let mut transfer = node.transaction();
    transfer.ask(from, Move { by: -amount });
    transfer.ask(to, Move { by: amount });
    transfer
}

/// Starts a transaction whose writes wait until the journal is released.
async fn start_with_writes_held(
    world: &World,
    transaction: Transaction,
) -> JoinHandle<Result<TransactionReplies, TransactionError>> {
    world.journal.hold();
    let running = tokio::spawn(transaction.run());
    yield_times(100).await;
    running
}

async fn content(purse: &EntityRef<Purse>) -> i64 {
    purse.ask(Look {}).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn all_commands_execute_and_each_replies() {
    for together in [true, false] {
        let world = World::new();
        let node = start(&world).await;
        let [a, b, c] = &purses(&node, together);
        a.ask(Move { by: 10 }).await.unwrap().unwrap();
        let mut transaction = node.transaction();
        let (of_a, of_b) =
            (transaction.ask(a, Move { by: -4 }), transaction.ask(b, Move { by: 4 }));
        let of_c = transaction.ask(c, Look {});
        let done = transaction.run().await.unwrap();
        assert_eq!(done.reply(&of_a).unwrap(), Ok(6));
        assert_eq!(done.reply(&of_b).unwrap(), Ok(4));
        assert_eq!(done.reply(&of_c).unwrap(), 0);
        assert_eq!((content(a).await, content(b).await, content(c).await), (6, 4, 0));
        node.kill().await;

        // After a restart, the committed state is there and the entities accept commands.
        let node = start(&world).await;
        let [a, b, c] = &purses(&node, together);
        assert_eq!((content(a).await, content(b).await, content(c).await), (6, 4, 0));
        transfer(&node, a, c, 6).run().await.unwrap();
        assert_eq!((content(a).await, content(b).await, content(c).await), (0, 4, 6));
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn single_shard_transaction_is_one_log_entry() {
    let (world, node, ref a, ref b) = funded_and_active(true, 10).await;
    let running = start_with_writes_held(&world, transfer(&node, a, b, 4)).await;
    assert_eq!(world.journal.held(), 1, "both entities share one write");
    world.journal.release();
    running.await.unwrap().unwrap();
    assert_eq!((content(a).await, content(b).await), (6, 4));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn veto_aborts_all_and_reports_entity_and_reply() {
    for together in [true, false] {
        let node = start(&World::new()).await;
        let [a, b] = &purses(&node, together);
        b.ask(Move { by: 3 }).await.unwrap().unwrap();
        let error = transfer(&node, b, a, 5).run().await.unwrap_err();
        assert_eq!(error.commit_status(), CommitStatus::None);
        let TransactionError::Vetoed(veto) = error else { panic!("{error}") };
        assert_eq!(veto.entity(), b.id());
        assert_eq!(veto.reply::<Move>(), Some(Err(3)));
        assert!(veto.reply::<Look>().is_none(), "the reply belongs to a different command");
        assert_eq!((content(a).await, content(b).await), (0, 3));
        // Outside a transaction, the command gets the same reply.
        assert_eq!(b.ask(Move { by: -5 }).await.unwrap(), Err(3));
        finish(node).await;
    }
}

/// No caller sees one purse before the transfer and the other after it. Reads and commands wait
/// until the transaction is decided.
#[tokio::test(start_paused = true)]
async fn partial_transaction_is_never_visible() {
    for together in [true, false] {
        let (world, node, ref a, ref b) = funded_and_active(together, 10).await;
        let running = start_with_writes_held(&world, transfer(&node, a, b, 4)).await;
        let (look_a, look_b) = (a.clone(), b.clone());
        let look = tokio::spawn(async move { (content(&look_a).await, content(&look_b).await) });
        let (add_b, late) = (b.clone(), b.clone());
        let add = tokio::spawn(async move { add_b.ask(Move { by: 1 }).await });
        let late = tokio::spawn(async move { late.ask(Look {}).timeout(SECOND / 100).await });
        assert_err!(late.await.unwrap(), AskError::Timeout { .. });
        assert!(!look.is_finished() && !add.is_finished());
        world.journal.release();
        running.await.unwrap().unwrap();
        assert_eq!(look.await.unwrap().0, 6);
        assert_eq!(add.await.unwrap().unwrap(), Ok(5));
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn conflicting_transactions_do_not_wait_for_each_other() {
    for together in [true, false] {
        let (world, node, ref a, ref b) = funded_and_active(together, 10).await;
        let first = start_with_writes_held(&world, transfer(&node, a, b, 4)).await;
        let second = transfer(&node, b, a, 1).without_retries().timeout(SECOND).run();
        let second = tokio::spawn(second);
        let third = tokio::spawn(transfer(&node, b, a, 1).run());
        sleep(SECOND / 10).await;
        world.journal.release();
        let error = assert_err!(second.await.unwrap(), TransactionError::Conflict { .. });
        assert_eq!(error.commit_status(), CommitStatus::None);
        first.await.unwrap().unwrap();
        third.await.unwrap().unwrap();
        assert_eq!((content(a).await, content(b).await), (7, 3));
        finish(node).await;
    }
}

/// An entity refuses to prepare events that the journal would reject, such as those with a tag that
/// is too long.
#[tokio::test(start_paused = true)]
async fn unwritable_events_are_not_prepared() {
    for together in [true, false] {
        let (_world, node, ref a, ref b) = funded(together, 1_000).await;
        assert_commit_status!(transfer(&node, a, b, UNWRITABLE_AMOUNT).run().await, None);
        transfer(&node, a, b, 400).run().await.unwrap();
        assert_eq!((content(a).await, content(b).await), (600, 400));
        finish(node).await;
    }
}

/// An entity locked by an earlier attempt of the same transaction reports that attempt, which may
/// still commit.
#[tokio::test(start_paused = true)]
async fn retry_that_meets_first_attempt_has_unknown_outcome() {
    for together in [true, false] {
        let (world, node, ref a, ref b) = funded_and_active(together, 10).await;
        let first =
            start_with_writes_held(&world, transfer(&node, a, b, 4).request_id(request("t"))).await;
        let second = transfer(&node, a, b, 4).request_id(request("t")).without_retries();
        assert_commit_status!(second.timeout(SECOND / 20).run().await, Unknown);
        world.journal.release();
        first.await.unwrap().unwrap();
        assert_eq!((content(a).await, content(b).await), (6, 4));
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_can_be_unlimited() {
    let node = start(&World::new()).await;
    let [a, b] = &purses(&node, false);
    a.ask(Move { by: 10 }).timeout(Duration::MAX).await.unwrap().unwrap();
    transfer(&node, a, b, 4).timeout(Duration::MAX).run().await.unwrap();
    assert_eq!((content(a).await, content(b).await), (6, 4));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_transfers_preserve_the_total() {
    for together in [true, false] {
        let node = start(&World::new()).await;
        let all = purses::<3>(&node, together);
        for purse in &all {
            purse.ask(Move { by: 100 }).await.unwrap().unwrap();
        }
        let mut running = Vec::new();
        for n in 0..30 {
            let transfer = transfer(&node, &all[n % 3], &all[(n + 1 + n / 15) % 3], 1);
            running.push(tokio::spawn(transfer.timeout(60 * SECOND).run()));
        }
        for _ in 0..5 {
            let mut looks = node.transaction().timeout(60 * SECOND);
            let tickets: Vec<_> = all.iter().map(|purse| looks.ask(purse, Look {})).collect();
            let done = looks.run().await.unwrap();
            let total: i64 = tickets.iter().map(|ticket| done.reply(ticket).unwrap()).sum();
            assert_eq!(total, 300, "a partial transaction was visible");
        }
        all_succeed(running).await;
        let mut total = 0;
        for purse in &all {
            total += content(purse).await;
        }
        assert_eq!(total, 300);
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn retry_returns_original_replies() {
    for together in [true, false] {
        let (world, node, _, ref b) = funded(together, 5).await;
        let run = async |node: &Node, id: RequestId| {
            let [a, b] = &purses(node, together);
            let mut transfer = node.transaction().request_id(id);
            let of_a = transfer.ask(a, Move { by: -4 });
            let of_b = transfer.ask(b, Move { by: 4 });
            let done = transfer.run().await?;
            Ok::<_, TransactionError>((done.reply(&of_a).unwrap(), done.reply(&of_b).unwrap()))
        };
        assert_eq!(run(&node, request("t")).await.unwrap(), (Ok(1), Ok(4)));
        b.ask(Move { by: 1 }).await.unwrap().unwrap();
        let replies = run(&node, request("t")).await.unwrap();
        assert_eq!(replies, (Ok(1), Ok(4)), "a duplicate gets the original replies");
        node.kill().await;
        let node = start(&world).await;
        assert_eq!(run(&node, request("t")).await.unwrap(), (Ok(1), Ok(4)));
        // A veto is final for its id.
        assert_err!(run(&node, request("u")).await, TransactionError::Vetoed(_));
        let [a, b] = &funded_purses(&node, together, 9).await;
        assert_err!(run(&node, request("u")).await, TransactionError::Vetoed(_));
        assert_eq!(run(&node, request("v")).await.unwrap(), (Ok(6), Ok(9)));
        assert_eq!((content(a).await, content(b).await), (6, 9));
        finish(node).await;
    }
}

/// A cross-shard transaction that reuses a request ID for other entities counts as a different
/// transaction.
#[tokio::test(start_paused = true)]
async fn request_id_can_be_reused_for_other_entities() {
    for together in [true, false] {
        let node = start(&World::new()).await;
        let [a, b, c, d] = &purses(&node, together);
        for (from, to) in [(a, b), (c, d)] {
            from.ask(Move { by: 5 }).await.unwrap().unwrap();
            transfer(&node, from, to, 4).request_id(request("t")).run().await.unwrap();
            assert_eq!((content(from).await, content(to).await), (1, 4));
        }
        // With its commands in another order it is the same transaction, and each command gets its
        // own reply.
        let mut again = node.transaction().request_id(request("t"));
        let of_b = again.ask(b, Move { by: 4 });
        let of_a = again.ask(a, Move { by: -4 });
        let done = again.run().await.unwrap();
        assert_eq!((done.reply(&of_a).unwrap(), done.reply(&of_b).unwrap()), (Ok(1), Ok(4)));
        assert_eq!((content(a).await, content(b).await), (1, 4));
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn coordinators_are_passivated_quickly() {
    use metrics_util::debugging::{DebugValue, DebuggingRecorder};
    let recorder = DebuggingRecorder::new();
    let metric_source = recorder.snapshotter();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let active = || {
        metric_source.snapshot().into_vec().into_iter().find_map(|(key, _, _, value)| {
            let is_kind = |label: &metrics::Label| label.value() == "duractor.transaction";
            match value {
                DebugValue::Gauge(n) if key.key().labels().any(is_kind) => Some(n.into_inner()),
                _ => None,
            }
        })
    };
    let (_world, node, ref a, ref b) = funded(false, 100).await;
    for n in 0..100 {
        transfer(&node, a, b, 1).request_id(request(&n.to_string())).run().await.unwrap();
    }
    sleep(2 * SECOND).await;
    assert!(active().is_some_and(|active| active >= 1.0));
    sleep(10 * SECOND).await;
    assert!(active().is_some_and(|active| active < 1.0));
    finish(node).await;
}

/// A transaction committed, its reply was lost, and the caller retried with the same ID. If a
/// read-only participant vetoed the retry, the caller would conclude that nothing was executed and
/// pay twice. An entity that remembers the request therefore takes precedence.
#[tokio::test(start_paused = true)]
async fn read_only_participant_cannot_veto_committed_transaction() {
    let node = start(&World::new()).await;
    let [a, b] = &purses(&node, true);
    b.ask(Move { by: 5 }).await.unwrap().unwrap();
    let run = async || {
        let mut buy = node.transaction().request_id(request("t"));
        let of_a = buy.ask(a, Move { by: 1 });
        let of_b = buy.ask(b, Need { at_least: 5 });
        let done = buy.run().await?;
        Ok::<_, TransactionError>((done.reply(&of_a).unwrap(), done.reply(&of_b).ok()))
    };
    assert_eq!(run().await.unwrap(), (Ok(1), Some(true)));
    b.ask(Move { by: -5 }).await.unwrap().unwrap();
    assert_eq!(run().await.unwrap(), (Ok(1), None), "the retry succeeds despite the veto");
    assert_eq!(content(a).await, 1);
    finish(node).await;
}

/// On a single shard, a retry gets the original replies however many requests have followed.
#[tokio::test(start_paused = true)]
async fn entities_find_an_old_transaction_in_the_journal() {
    let node = start_with(&World::new(), EntitySettings::default().dedup_count(1)).await;
    let [a, b] = &funded_purses(&node, true, 5).await;
    for round in 0..3 {
        for purse in [a, b] {
            purse
                .ask(Move { by: 1 })
                .request_id(request(&round.to_string()))
                .await
                .unwrap()
                .unwrap();
        }
        let mut transfer = node.transaction().request_id(request("t"));
        let (of_a, of_b) = (transfer.ask(a, Move { by: -4 }), transfer.ask(b, Move { by: 4 }));
        let done = transfer.run().await.unwrap();
        assert_eq!((done.reply(&of_a).ok(), done.reply(&of_b).ok()), (Some(Ok(2)), Some(Ok(5))));
    }
    assert_eq!((content(a).await, content(b).await), (4, 7));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_transactions_are_rejected() {
    for together in [true, false] {
        let node = start(&World::new()).await;
        let [a, b] = &purses(&node, together);
        let mut transaction = node.transaction();
        transaction.ask(a, Move { by: 1 });
        transaction.ask(b, MoveLater { by: 1 });
        let error = transaction.run().await.unwrap_err();
        let TransactionError::Failed { entity, error } = error else { panic!("{error}") };
        assert!(error.to_string().contains("timers"), "{error}");
        assert_eq!(&entity, b.id());
        assert_err!(node.transaction().run().await, TransactionError::Invalid { .. });
        let mut twice = node.transaction();
        twice.ask(a, Move { by: 1 });
        twice.ask(a, Look {});
        assert_err!(twice.run().await, TransactionError::Invalid { .. });
        assert_eq!((content(a).await, content(b).await), (0, 0));
        // A panic in a handler aborts the transaction, and the entity continues.
        let mut transaction = node.transaction();
        transaction.ask(a, Move { by: 1 });
        transaction.ask(b, Panic {});
        assert_err!(transaction.run().await, TransactionError::Failed { .. });
        assert_eq!((content(a).await, content(b).await), (0, 0));
        finish(node).await;
    }
}

/// A command that its entity does not accept is rejected before any entity is contacted, so the
/// outcome is certain.
#[tokio::test(start_paused = true)]
async fn unaccepted_command_is_rejected_immediately() {
    let world = World::new();
    let node = world.start().await;
    let mut transaction = node.transaction().request_id(request("t"));
    transaction.ask(&account(&node, "one"), NotTaken);
    let error = transaction.run().await.unwrap_err();
    let TransactionError::Failed { error, .. } = error else { panic!("{error}") };
    assert!(matches!(error, AskError::UnknownCommand { .. }), "{error}");
    finish(node).await;
}

/// An earlier batch of one entity is rejected while the transaction is in progress. The transaction
/// either writes nothing or is retried against the committed state.
#[tokio::test(start_paused = true)]
async fn rejected_earlier_batch_aborts_the_attempt() {
    for together in [true, false] {
        let (world, node, ref a, ref b) = funded_and_active(together, 3).await;
        world.journal.hold();
        world.journal.fail_appends(1, disk_full());
        let add_a = a.clone();
        let add = tokio::spawn(async move { add_a.ask(Move { by: 10 }).await });
        yield_times(100).await;
        // The transfer is covered only with the extra ten, which are never committed.
        let running = start_with_writes_held(&world, transfer(&node, a, b, 5)).await;
        world.journal.release();
        assert_eq!(add.await.unwrap().unwrap_err().commit_status(), CommitStatus::None);
        assert_err!(running.await.unwrap(), TransactionError::Vetoed(_));
        assert_eq!((content(a).await, content(b).await), (3, 0));
        finish(node).await;
    }
}

/// A transaction must not read a state whose batch still waits for the wakeup index, because that
/// batch may be rejected.
#[tokio::test(start_paused = true)]
async fn state_waiting_for_wakeup_index_is_not_read() {
    let (world, node, ref a, ref b) = funded_and_active(true, 3).await;
    world.journal.hold();
    // This fails the write to the wakeup index.
    world.journal.fail_appends(1, disk_full());
    let add_a = a.clone();
    let add = tokio::spawn(async move { add_a.ask(MoveAndRemind { by: 10 }).await });
    sleep(SECOND / 10).await;
    let mut transaction = node.transaction();
    transaction.ask(a, Need { at_least: 13 });
    transaction.ask(b, Move { by: 1 });
    let running = tokio::spawn(transaction.run());
    sleep(SECOND / 10).await;
    world.journal.release();
    assert_eq!(add.await.unwrap().unwrap_err().commit_status(), CommitStatus::None);
    assert_err!(running.await.unwrap(), TransactionError::Vetoed(_));
    assert_eq!((content(a).await, content(b).await), (3, 0));
    finish(node).await;
}

/// A transaction that lacks disk space is aborted, and its entities keep running.
#[tokio::test(start_paused = true)]
async fn transaction_aborts_on_full_disk() {
    for together in [true, false] {
        let (world, node, ref a, ref b) = funded(together, 3).await;
        assert_eq!(content(b).await, 0);
        world.journal.set_full(true);
        let begun = Instant::now();
        assert_err!(transfer(&node, a, b, 1).run().await, TransactionError::Failed { .. });
        assert_eq!((content(a).await, content(b).await), (3, 0));
        assert!(begun.elapsed() < SECOND / 20, "no command waited for a restart");
        world.journal.set_full(false);
        transfer(&node, a, b, 1).run().await.unwrap();
        assert_eq!((content(a).await, content(b).await), (2, 1));
        finish(node).await;
    }
}

/// Kills the node at each step of a two-shard transaction. The result must be all or nothing, and
/// no entity may stay locked.
#[tokio::test(start_paused = true)]
async fn crash_at_any_step_is_atomic() {
    let (mut done, mut undone) = (0, 0);
    for steps in 0..40 {
        for snapshots in [None, Some(1)] {
            let world = World::new();
            let mut settings = EntitySettings::default();
            if let Some(every) = snapshots {
                settings = settings.snapshot_every(every).delete_events(true).keep_snapshots(1);
            }
            let node = start_with(&world, settings.clone()).await;
            let [a, b] = &funded_purses(&node, false, 10).await;
            b.ask(Move { by: 1 }).await.unwrap().unwrap();
            let running = tokio::spawn(transfer(&node, a, b, 4).run());
            yield_times(steps).await;
            node.kill().await;
            let acknowledged = timeout(60 * SECOND, running).await.unwrap();
            let node = start_with(&world, settings).await;
            let [a, b] = &purses(&node, false);
            let found = (content(a).await, content(b).await);
            let sure = acknowledged.is_ok_and(|result| result.is_ok());
            match found {
                (6, 5) => done += 1,
                (10, 1) if !sure => undone += 1,
                found => panic!(
                    "partial or lost transaction: {found:?} after {steps} steps, acknowledged: \
                     {sure}"
                ),
            }
            // The entities are unlocked.
            transfer(&node, a, b, 1).timeout(SECOND).run().await.unwrap();
            finish(node).await;
        }
    }
    assert!(done > 0 && undone > 0, "both outcomes should occur: {done}, {undone}");
}

/// Starts three nodes that share one journal, and elects the first.
async fn three_nodes() -> MockCluster {
    let app = |node: NodeBuilder, _| node.register(Purse::default());
    MockCluster::start(3, millis(5), app).await.led().await
}

#[tokio::test(start_paused = true)]
async fn any_node_runs_a_transaction() {
    for together in [true, false] {
        let three = three_nodes().await;
        for (n, node) in three.nodes.iter().enumerate() {
            let [a, b] = &funded_purses(node, together, 10).await;
            transfer(node, a, b, 4).run().await.unwrap();
            let n = n as i64 + 1;
            assert_eq!((content(a).await, content(b).await), (6 * n, 4 * n));
            assert_err!(transfer(node, b, a, 100).run().await, TransactionError::Vetoed(_));
        }
        three.finish().await;
    }
}

/// Each attempt is limited to a few seconds, so prepared entities are unlocked soon after the
/// caller's node dies.
#[tokio::test(start_paused = true)]
async fn long_timeout_does_not_keep_entities_locked_without_driver() {
    let three = three_nodes().await;
    let driver = &three.nodes[2];
    let [a, b] = &funded_purses(driver, false, 10).await;
    three.group.memory.hold();
    let running = tokio::spawn(transfer(driver, a, b, 4).timeout(60 * SECOND).run());
    sleep(SECOND / 10).await;
    // The driver has sent the prepare requests and is then cut off.
    for other in &three.views[..2] {
        three.wires.cut(three.views[2].me, other.me);
    }
    three.group.memory.release();
    let [near_a, near_b] = &purses(&three.nodes[0], false);
    for (purse, holds) in [(near_a, 10), (near_b, 0)] {
        assert_eq!(purse.ask(Look {}).timeout(10 * SECOND).await.unwrap(), holds);
    }
    three.wires.heal();
    running.await.unwrap().unwrap();
    assert_eq!((content(a).await, content(b).await), (6, 4), "the transaction was retried");
    three.finish().await;
}

/// Each attempt is limited to a few seconds, so a participant that waits to restart does not keep
/// the others locked.
#[tokio::test(start_paused = true)]
async fn long_timeout_does_not_keep_entities_locked_for_unready_participant() {
    let (world, minute) = (World::new(), 60 * SECOND);
    let node = start_with(&world, EntitySettings::default().restart_backoff(minute, minute)).await;
    let [a, b] = &funded_purses(&node, true, 10).await;
    // The recovery after the panic fails, so the entity waits for its restart.
    world.journal.fail_reads(1, JournalError::Read { path: "x".into(), message: "planted".into() });
    b.ask(Panic {}).await.unwrap_err();
    let running = tokio::spawn(transfer(&node, a, b, 4).timeout(3 * minute).run());
    sleep(10 * SECOND).await;
    assert_eq!(a.ask(Look {}).timeout(10 * SECOND).await.unwrap(), 10);
    running.await.unwrap().unwrap();
    assert_eq!((content(a).await, content(b).await), (6, 4));
    finish(node).await;
}

/// A node that is shutting down sends the decision to each participant once.
#[tokio::test(start_paused = true)]
async fn driver_shutdown_leaves_no_entity_locked() {
    let three = three_nodes().await;
    let driver = &three.nodes[2];
    let [a, b] = &funded_purses(driver, false, 10).await;
    content(b).await;
    three.group.memory.hold();
    let running = tokio::spawn(transfer(driver, a, b, 4).request_id(request("t")).run());
    sleep(SECOND / 10).await;
    driver.shutdown().await;
    three.group.memory.release();
    let [near_a, near_b] = &purses(&three.nodes[0], false);
    for (purse, holds) in [(near_a, 6), (near_b, 4)] {
        assert_eq!(purse.ask(Look {}).timeout(SECOND).await.unwrap(), holds);
    }
    running.await.unwrap().unwrap();
    three.finish().await;
}

/// If a retry is rejected and the query about earlier attempts fails, the outcome is unknown.
#[tokio::test(start_paused = true)]
async fn rejection_is_certain_only_if_no_earlier_attempt_committed() {
    let three = three_nodes().await;
    let node = &three.nodes[0];
    let [a, b] = &funded_purses(node, false, 10).await;
    content(b).await;
    three.group.memory.hold();
    let run = transfer(node, b, a, 1).request_id(request("t")).without_retries();
    let running = tokio::spawn(run.timeout(SECOND).run());
    sleep(SECOND / 10).await;
    // One entity has vetoed. Let the other's write through, and block all reads.
    three.views[0].cut();
    three.group.memory.release();
    assert_commit_status!(running.await.unwrap(), Unknown);
    three.views[0].heal();
    let again = transfer(node, b, a, 1).request_id(request("t")).run().await.unwrap_err();
    assert!(matches!(again, TransactionError::Vetoed(_)), "{again}");
    assert_eq!((content(a).await, content(b).await), (10, 0));
    three.finish().await;
}

/// Leadership moves at every point of a transaction. With a request ID, it is executed exactly
/// once.
#[tokio::test(start_paused = true)]
async fn leadership_change_during_transaction() {
    for together in [true, false] {
        for moment in 0..20 {
            let three = three_nodes().await;
            let node = &three.nodes[2];
            let [a, b] = &funded_purses(node, together, 10).await;
            content(b).await;
            let run = transfer(node, a, b, 4).request_id(request("t")).timeout(30 * SECOND).run();
            let running = tokio::spawn(run);
            yield_times(moment * 3).await;
            three.elect(1).await;
            let done = running.await.unwrap();
            assert!(done.is_ok(), "{together} {moment}: {:?}", done.err());
            assert_eq!((content(a).await, content(b).await), (6, 4), "{together} {moment}");
            let head = three.group.memory.head(a.id()).await.unwrap().last_seq;
            assert!(head >= seq(2));
            three.finish().await;
        }
    }
}

/// A later attempt that finds no leader must not hide that an earlier attempt may have committed.
#[tokio::test(start_paused = true)]
async fn unknown_outcome_of_earlier_attempt_is_reported() {
    let three = three_nodes().await;
    let node = &three.nodes[2];
    let [a, b] = &funded_purses(node, true, 10).await;
    let (shard, reason) = (a.id().shard(SHARDS), "planted".to_owned());
    three.views[0].fail_writes(Some(JournalError::OutcomeUnknown { shard, reason }));
    let run = transfer(node, a, b, 4).request_id(request("t")).timeout(SECOND).run();
    let running = tokio::spawn(run);
    sleep(SECOND / 10).await;
    three.elect_now(None);
    assert_commit_status!(running.await.unwrap(), Unknown);
    three.finish().await;
}

/// On a single shard, only the entities know whether a request was executed.
#[tokio::test(start_paused = true)]
async fn run_that_reaches_no_entity_has_unknown_outcome() {
    let three = three_nodes().await;
    let node = &three.nodes[2];
    let [a, b] = &funded_purses(node, true, 10).await;
    let run = || transfer(node, a, b, 4).request_id(request("t")).timeout(SECOND).run();
    run().await.unwrap();
    three.elect_now(None);
    assert_commit_status!(run().await, Unknown);
    three.elect(0).await;
    run().await.unwrap();
    assert_eq!((content(a).await, content(b).await), (6, 4));
    three.finish().await;
}

/// Like the previous test, but the read-only participant vetoes while the writing one is busy.
#[tokio::test(start_paused = true)]
async fn veto_is_not_final_if_another_entity_may_remember_the_request() {
    let world = World::new();
    let node = start_with(&world, EntitySettings::default().mailbox(1)).await;
    let [a, b] = &funded_purses(&node, true, 5).await;
    let run = || {
        let mut buy = node.transaction().request_id(request("t")).timeout(SECOND);
        buy.ask(a, Need { at_least: 5 });
        buy.ask(b, Move { by: 1 });
        buy.run()
    };
    run().await.unwrap();
    a.ask(Move { by: -5 }).await.unwrap().unwrap();
    sleep(SECOND / 10).await;
    let busy = b.clone();
    world.journal.hold();
    let busy = tokio::spawn(async move { busy.ask(Move { by: 1 }).await });
    sleep(SECOND / 10).await;
    assert_commit_status!(run().await, Unknown);
    world.journal.release();
    assert_eq!(busy.await.unwrap().unwrap(), Ok(2));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn transaction_is_not_retried_unless_all_entities_deduplicate() {
    let world = World::new();
    let settings = EntitySettings::default().dedup_count(0);
    let builder = world.builder().register(Purse { settings });
    let node = builder.register(Account::default()).start().await.unwrap();
    let purse = node.entity::<Purse>("p").unwrap();
    let shard = purse.id().shard(SHARDS);
    let mut accounts = (0..).map(|n| account(&node, &format!("a{n}")));
    let beside = accounts.find(|account| account.id().shard(SHARDS) == shard).unwrap();
    let reason = "planted".to_owned();
    world.journal.lose_acks(1, JournalError::OutcomeUnknown { shard, reason });
    let mut transaction = node.transaction().request_id(request("t"));
    transaction.ask(&purse, Move { by: 4 });
    transaction.ask(&beside, Get {});
    assert_commit_status!(transaction.run().await, Unknown);
    assert_eq!(content(&purse).await, 4);
    finish(node).await;
}

/// A transaction runs on the node's runtime, not on its caller's.
#[test]
fn paused_or_dropped_caller_runtime_leaves_no_entity_locked() {
    use tokio::runtime::Builder;
    for ends in [false, true] {
        let own = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let callers = Builder::new_current_thread().enable_all().build().unwrap();
        let world = World::new();
        let (node, both) = own.block_on(async {
            let node = start(&world).await;
            let both = purses::<2>(&node, true);
            both[0].ask(Move { by: 10 }).await.unwrap().unwrap();
            content(&both[1]).await;
            (node, both)
        });
        world.journal.hold();
        let moving = transfer(&node, &both[0], &both[1], 4).timeout(SECOND / 5);
        assert_commit_status!(callers.block_on(moving.run()), Unknown);
        let _callers = (!ends).then_some(callers);
        own.block_on(async {
            let early = both[0].clone();
            let early = tokio::spawn(async move { early.ask(Look {}).await });
            sleep(SECOND / 2).await;
            world.journal.release();
            assert_eq!(early.await.unwrap().unwrap(), 6);
            assert_eq!((content(&both[0]).await, content(&both[1]).await), (6, 4));
            finish(node).await;
        });
    }
}

#[tokio::test(start_paused = true)]
async fn failure_names_the_participant_that_failed() {
    let three = three_nodes().await;
    for node in &three.nodes[..2] {
        let [a, b] = &purses(node, true);
        for (sound, broken) in [(a, b), (b, a)] {
            let mut transaction = node.transaction();
            transaction.ask(sound, Move { by: 1 });
            transaction.ask(broken, Panic {});
            assert_err!(
                transaction.run().await,
                TransactionError::Failed { entity, error: AskError::Crashed { entity: of, .. } }
                    if entity == broken.id() && of == entity
            );
        }
    }
    three.finish().await;
}

/// The error names the entity that the journal names, or else the first participant that writes.
#[tokio::test(start_paused = true)]
async fn failed_append_names_its_participant() {
    let three = three_nodes().await;
    for node in &three.nodes[..2] {
        let [reader, a, b] = &purses(node, true);
        let (entity, none) = (b.id().clone(), seq(0));
        let errors = [
            (b, JournalError::InvalidBatch { entity: entity.clone(), reason: "planted".into() }),
            (b, JournalError::TooLarge { entity: entity.clone(), what: "x", bytes: 2, limit: 1 }),
            (b, JournalError::WrongExpectedSeq { entity, expected: none, actual: seq(1) }),
            (a, disk_full()),
        ];
        for (culprit, error) in errors {
            three.group.memory.fail_appends(1, error);
            let mut transaction = node.transaction().without_retries();
            transaction.ask(reader, Look {});
            transaction.ask(a, Move { by: 1 });
            transaction.ask(b, Move { by: 1 });
            assert_err!(
                transaction.run().await,
                TransactionError::Failed { entity, .. } if entity == culprit.id()
            );
        }
    }
    three.finish().await;
}

/// Returns the coordinators that a journal lists, and the names of the events that they still have.
async fn coordinators(journal: &MemoryJournal) -> (Vec<EntityId>, Vec<Arc<str>>) {
    let (mut ids, mut names) = (Vec::new(), Vec::new());
    for shard in 0..SHARDS {
        ids.extend(journal.entities(ShardId(shard), None, 10_000).await.unwrap());
    }
    ids.retain(|id| id.kind() == "duractor.transaction");
    for id in &ids {
        let records: Vec<_> = journal.replay(id, ReplayRange::ALL).try_concat().await.unwrap();
        names.extend(records.into_iter().map(|record| record.event.name));
    }
    (ids, names)
}

/// Transactions without a request ID share coordinators, which forget a decision once every
/// participant has it.
#[tokio::test(start_paused = true)]
async fn finished_transactions_leave_nothing_behind() {
    let (world, node, ref a, ref b) = funded(false, 1_000).await;
    for count in [54, 486] {
        for _ in 0..count {
            transfer(&node, a, b, 1).run().await.unwrap();
        }
        sleep(SECOND / 10).await;
        let (ids, events) = coordinators(&world.journal).await;
        assert_eq!(ids.len(), 1);
        assert!(events.len() < 600, "{} events", events.len());
    }
    let coordinator = &coordinators(&world.journal).await.0[0];
    let snapshot = world.snapshots.load(coordinator, Criteria::ALL).await.unwrap().unwrap();
    assert!(snapshot.state.len() < 200, "{} bytes", snapshot.state.len());

    // Without its snapshots, the coordinator is quarantined, and another takes over.
    node.kill().await;
    world.snapshots.delete(coordinator, Criteria::ALL).await.unwrap();
    let node = start(&world).await;
    let [a, b] = &purses(&node, false);
    transfer(&node, a, b, 1).run().await.unwrap();
    assert_eq!((content(a).await, content(b).await), (459, 541));
    finish(node).await;
}

/// Starts three nodes. The second runs the second of three purses, which are on different shards.
async fn spread_purses(clock: &Arc<WallClock>) -> (MockCluster, [EntityRef<Purse>; 3]) {
    let app = |node: NodeBuilder, _| node.env(env_with(clock.clone())).register(Purse::default());
    let three = MockCluster::start(3, millis(5), app).await.led().await;
    let [a, b, c] = purses(&three.nodes[0], false);
    three.move_shard(b.id().shard(SHARDS), 1);
    a.ask(Move { by: 10 }).await.unwrap().unwrap();
    transfer(&three.nodes[0], &a, &b, 1).run().await.unwrap();
    sleep(SECOND / 10).await;
    (three, [a, b, c])
}

fn outage() -> Option<JournalError> {
    Some(JournalError::Unavailable { shard: ShardId(0), reason: "planted".into() })
}

#[tokio::test(start_paused = true)]
async fn commit_is_kept_until_the_last_participant_has_it() {
    let clock = WallClock::starting_at(1_000_000);
    let (three, [ref a, ref b, ref c]) = spread_purses(&clock).await;
    let node = &three.nodes[0];
    let later = async || {
        clock.ahead_ms.fetch_add(3_600_000, SeqCst);
        transfer(node, a, c, 1).run().await.unwrap();
        sleep(11 * SECOND).await;
        let (_, events) = coordinators(&three.group.memory).await;
        let count = |name: &str| events.iter().filter(|it| &***it == name).count();
        count("opened") - count("closed")
    };
    three.views[0].fail_writes(outage());
    let running = tokio::spawn(transfer(node, a, b, 4).run());
    sleep(SECOND / 10).await;
    // The second purse has written its preparation, but cannot write the decision.
    three.views[1].fail_writes(outage());
    three.views[0].fail_writes(None);
    running.await.unwrap().unwrap();
    assert_eq!([later().await, later().await], [1, 1]);
    three.views[1].fail_writes(None);
    assert_eq!(b.ask(Look {}).timeout(30 * SECOND).await.unwrap(), 5);
    assert_eq!(later().await, 0, "a later transaction completes what its driver gave up");
    three.finish().await;
}

/// The driver's clock is an hour ahead for the first attempt, so the retry must not rely on it.
#[tokio::test(start_paused = true)]
async fn attempt_that_a_participant_gave_up_never_commits() {
    let clock = WallClock::starting_at(1_000_000);
    let (three, [ref a, ref b, _]) = spread_purses(&clock).await;
    clock.ahead_ms.store(3_600_000, SeqCst);
    three.views[1].fail_writes(outage());
    let running = tokio::spawn(transfer(&three.nodes[1], a, b, 4).timeout(60 * SECOND).run());
    sleep(SECOND / 10).await;
    // Both purses prepare, but the driver no longer reaches the coordinator.
    three.cut(0, 1);
    three.cut(1, 2);
    three.views[1].fail_writes(None);
    clock.ahead_ms.store(0, SeqCst);
    assert_eq!(a.ask(Look {}).timeout(10 * SECOND).await.unwrap(), 9);
    three.wires.heal();
    running.await.unwrap().unwrap();
    assert_eq!((content(a).await, content(b).await), (5, 5));
    three.finish().await;
}
