//! Tests of locks and semaphores: acquisition order, lease duration, and the effect of shard moves.

use duractor::coordination::Session;
use tokio::runtime::Builder;

use crate::common::*;

const TTL: Duration = secs(3);
const NOW: Duration = Duration::ZERO;

type Arrival = Result<u64, CoordinationError>;

fn session(node: &Node, label: &str) -> Session {
    node.open_session(SessionOptions::default().ttl(TTL).label(label))
}

async fn take(session: &Session, wait: Duration) -> Result<Guard, CoordinationError> {
    session.lock("a").unwrap().try_acquire(wait).await
}

fn spawn_take(session: Session, wait: Duration) -> JoinHandle<Result<Guard, CoordinationError>> {
    tokio::spawn(async move { take(&session, wait).await })
}

fn spawn_arrive(session: &Session, parties: u32, wait: Duration) -> JoinHandle<Arrival> {
    let barrier = session.barrier("b", parties).unwrap();
    tokio::spawn(async move { barrier.wait(wait).await })
}

async fn single_node() -> Node {
    View::leading().builder().start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn lock_is_exclusive_and_tokens_increase() {
    let node = single_node().await;
    let (one, two) = (session(&node, "one"), session(&node, "two"));
    let first = take(&one, secs(1)).await.unwrap();
    assert!(first.is_held());
    assert!(matches!(take(&two, NOW).await, Err(CoordinationError::Timeout { .. })));
    let lock = two.lock("a").unwrap();
    let holder = lock.holder().await.unwrap().unwrap();
    assert_eq!((holder.session, &*holder.label, holder.token), (one.id(), "one", first.token()));
    // The lock is held for as long as its session lives.
    sleep(TTL * 5).await;
    assert!(first.is_held());
    let token = first.token();
    first.release().await.unwrap();
    assert_eq!(lock.holder().await.unwrap(), None);
    let second = take(&two, NOW).await.unwrap();
    assert!(second.token() > token);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn waiters_acquire_in_order_and_cancelled_waiters_are_skipped() {
    let node = single_node().await;
    let sessions: Vec<_> = (0..4).map(|n| session(&node, &n.to_string())).collect();
    let held = take(&sessions[0], NOW).await.unwrap();
    let mut waiting = Vec::new();
    for session in &sessions[1..] {
        waiting.push(spawn_take(session.clone(), secs(60)));
        sleep(millis(50)).await;
    }
    let lock = sessions[0].lock("a").unwrap();
    assert_eq!(lock.waiting().await.unwrap(), 3);
    // The first waiter is cancelled.
    waiting.remove(0).abort();
    sleep(millis(50)).await;
    assert_eq!(lock.waiting().await.unwrap(), 2);
    drop(held);
    let second = waiting.remove(0).await.unwrap().unwrap();
    assert_eq!(lock.holder().await.unwrap().unwrap().label, "2");
    drop(second);
    let third = waiting.remove(0).await.unwrap().unwrap();
    assert_eq!(lock.holder().await.unwrap().unwrap().label, "3");
    third.release().await.unwrap();
    assert_eq!(lock.holder().await.unwrap(), None);
    node.shutdown().await;
}

/// A waiter's repeated requests must not accumulate until the holder's lease is next checked.
#[tokio::test(start_paused = true)]
async fn waiting_for_a_long_lease_does_not_fail() {
    let node = single_node().await;
    let options = SessionOptions::default().ttl(secs(3_600));
    let sessions: Vec<_> = (0..30).map(|_| node.open_session(options.clone())).collect();
    let held = take(&sessions[0], NOW).await.unwrap();
    let mut waiting = Vec::new();
    for session in &sessions[1..] {
        waiting.push(spawn_take(session.clone(), Duration::MAX));
    }
    sleep(secs(800)).await;
    assert!(waiting.iter().all(|waiting| !waiting.is_finished()));
    held.release().await.unwrap();
    for waiting in waiting {
        drop(waiting.await.unwrap().unwrap());
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn ended_session_releases_its_locks() {
    let node = single_node().await;
    let (one, two) = (session(&node, "one"), session(&node, "two"));
    let held = take(&one, NOW).await.unwrap();
    let waiting = spawn_take(two.clone(), secs(60));
    sleep(millis(100)).await;
    let ended = Instant::now();
    one.end().await;
    assert!(!held.is_held());
    held.lost().await;
    let second = waiting.await.unwrap().unwrap();
    assert!(ended.elapsed() < millis(500), "the waiter is notified without polling");
    assert!(second.token() > held.token());
    assert!(matches!(take(&one, NOW).await, Err(CoordinationError::SessionEnded)));
    assert!(matches!(held.release().await, Err(CoordinationError::Lost { .. })));
    assert!(second.is_held(), "a stale guard cannot release the new holder's lock");
    node.shutdown().await;
}

#[test]
fn guard_dropped_outside_runtime_is_released() {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let (node, held) = runtime.block_on(async {
        let node = single_node().await;
        let one = node.open_session(SessionOptions::default().ttl(secs(3_600)));
        let held = take(&one, NOW).await.unwrap();
        (node, held)
    });
    drop(held);
    runtime.block_on(async move {
        drop(take(&session(&node, "two"), secs(1)).await.unwrap());
        node.shutdown().await;
    });
}

/// A session's lease is renewed on the node's runtime, not on that of the first caller.
#[test]
fn locks_work_after_caller_runtime_shuts_down() {
    let runtime = || Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let (own, other) = (runtime(), runtime());
    let (node, one) = own.block_on(async {
        let node = single_node().await;
        let one = session(&node, "one");
        (node, one)
    });
    assert!(other.block_on(async { take(&one, NOW).now_or_never() }).is_none());
    drop(other);
    own.block_on(async move {
        drop(take(&one, secs(1)).await.unwrap());
        node.shutdown().await;
    });
}

/// Starts two connected nodes that share one journal. The first is the initial leader.
async fn start_pair() -> MockCluster {
    let app = |node: NodeBuilder, _| node.env(env_with(WallClock::starting_at(1_000)));
    MockCluster::start(2, millis(20), app).await.led().await
}

#[tokio::test(start_paused = true)]
async fn lock_is_kept_when_its_shard_moves() {
    let pair = start_pair().await;
    let (one, two) = (session(&pair.nodes[0], "one"), session(&pair.nodes[1], "two"));
    let held = take(&two, NOW).await.unwrap();
    let waiting = spawn_take(one, secs(120));
    for leader in [1, 0, 1, 0] {
        pair.elect(leader).await;
        sleep(TTL).await;
        assert!(held.is_held() && !waiting.is_finished(), "after {leader} was elected");
    }
    let token = held.token();
    held.release().await.unwrap();
    assert!(waiting.await.unwrap().unwrap().token() > token);
    pair.shutdown().await;
}

/// A shard's new owner records that a session has ended, even if the session never renewed there.
#[tokio::test(start_paused = true)]
async fn session_ending_right_after_move_releases_its_locks() {
    let pair = start_pair().await;
    let options = SessionOptions::default().ttl(secs(3_600));
    let [one, two] = [0, 1].map(|n: usize| pair.nodes[n].open_session(options.clone()));
    let held = take(&two, NOW).await.unwrap();
    pair.elect(1).await;
    two.end().await;
    let second = take(&one, secs(5)).await.unwrap();
    assert!(second.token() > held.token());
    pair.shutdown().await;
}

/// A shutdown notifies lock holders and waits for them to release.
#[tokio::test(start_paused = true)]
async fn holder_can_release_during_node_shutdown() {
    let pair = start_pair().await;
    let options = SessionOptions::default().ttl(secs(3_600));
    let [one, two] = [0, 1].map(|n: usize| pair.nodes[n].open_session(options.clone()));
    let held = take(&two, NOW).await.unwrap();
    let holder = tokio::spawn(async move {
        held.lost().await;
        held.release().await
    });
    pair.nodes[1].shutdown().await;
    holder.await.unwrap().unwrap();
    drop(take(&one, NOW).await.unwrap());
    pair.nodes[0].shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn waiter_leaves_queue_on_node_shutdown() {
    let pair = start_pair().await;
    let (one, two) = (session(&pair.nodes[0], "one"), session(&pair.nodes[1], "two"));
    let held = take(&one, NOW).await.unwrap();
    let waiting = spawn_take(two, secs(60));
    sleep(secs(1)).await;
    pair.nodes[1].shutdown().await;
    assert!(matches!(waiting.await.unwrap(), Err(CoordinationError::SessionEnded)));
    assert_eq!(one.lock("a").unwrap().waiting().await.unwrap(), 0);
    held.release().await.unwrap();
    pair.nodes[0].shutdown().await;
}

/// A session opened while a shutdown waits for other holders cannot acquire anything.
#[tokio::test(start_paused = true)]
async fn nothing_is_acquired_during_node_shutdown() {
    let node = single_node().await;
    let held = take(&session(&node, "one"), NOW).await.unwrap();
    let late = async {
        held.lost().await;
        let late = session(&node, "late").lock("b").unwrap().try_acquire(NOW).await;
        drop(held);
        late
    };
    let ((), late) = tokio::join!(node.shutdown(), late);
    assert!(matches!(late, Err(CoordinationError::SessionEnded)), "{late:?}");
}

#[tokio::test(start_paused = true)]
async fn waiter_keeps_waiting_while_shard_has_no_leader() {
    let pair = start_pair().await;
    let options = SessionOptions::default().ttl(secs(60));
    let [one, two] = [0, 1].map(|n: usize| pair.nodes[n].open_session(options.clone()));
    let held = take(&one, NOW).await.unwrap();
    let waiting = spawn_take(two, secs(600));
    sleep(secs(1)).await;
    pair.elect_now(None);
    sleep(secs(12)).await;
    assert!(!waiting.is_finished());
    pair.elect(1).await;
    held.release().await.unwrap();
    assert!(waiting.await.unwrap().unwrap().is_held());
    pair.shutdown().await;
}

/// Each request keeps a waiter's queue position for only a few seconds.
#[tokio::test(start_paused = true)]
async fn dead_waiter_does_not_block_others_for_long() {
    let pair = start_pair().await;
    let one = session(&pair.nodes[0], "one");
    let two = pair.nodes[1].open_session(SessionOptions::default().ttl(secs(60)));
    let held = take(&one, NOW).await.unwrap();
    let waiting = spawn_take(two, secs(600));
    sleep(secs(1)).await;
    pair.cut(0, 1);
    sleep(secs(15)).await;
    held.release().await.unwrap();
    assert!(take(&one, secs(5)).await.unwrap().is_held());
    waiting.abort();
    pair.wires.heal();
    pair.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn release_continues_after_caller_stops_waiting() {
    let pair = start_pair().await;
    let one = session(&pair.nodes[0], "one");
    let two = pair.nodes[1].open_session(SessionOptions::default().ttl(secs(3_600)));
    let held = take(&two, NOW).await.unwrap();
    pair.cut(0, 1);
    assert!(timeout(secs(1), held.release()).await.is_err());
    pair.wires.heal();
    assert!(take(&one, secs(9)).await.unwrap().is_held());
    pair.shutdown().await;
}

/// A partitioned holder receives no messages. It must consider the lock lost before another session
/// acquires it, and a late reply must not reverse that.
#[tokio::test(start_paused = true)]
async fn partitioned_holder_loses_lock_before_another_acquires_it() {
    let pair = start_pair().await;
    let (one, two) = (session(&pair.nodes[0], "one"), session(&pair.nodes[1], "two"));
    let held = Arc::new(take(&two, NOW).await.unwrap());
    pair.cut(0, 1);
    let lost = tokio::spawn({
        let held = held.clone();
        async move {
            held.lost().await;
            Instant::now()
        }
    });
    let second = take(&one, TTL * 3).await.unwrap();
    let got = Instant::now();
    assert!(!held.is_held());
    assert!(lost.await.unwrap() < got);
    assert!(second.token() > held.token());
    pair.wires.heal();
    sleep(TTL).await;
    assert!(second.is_held() && !held.is_held());
    assert!(matches!(take(&two, NOW).await, Err(CoordinationError::Timeout { .. })));
    pair.shutdown().await;
}

/// An owner that does not know it was deposed still receives renewals. It must not acknowledge
/// them, because the new owner counts leases from its own start.
#[tokio::test(start_paused = true)]
async fn deposed_owner_acknowledges_no_renewal() {
    let pair = start_pair().await;
    let one = session(&pair.nodes[0], "one");
    let held = take(&one, NOW).await.unwrap();
    pair.views[0].cut();
    pair.cut(0, 1);
    pair.elect(1).await;
    let two = session(&pair.nodes[1], "two");
    let second = take(&two, TTL * 3).await.unwrap();
    assert!(!held.is_held(), "the lock is lost although its node still believes it owns the shard");
    assert!(second.token() > held.token());
    pair.views[0].heal();
    pair.wires.heal();
    pair.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn permits_are_granted_in_order_and_within_capacity() {
    let node = single_node().await;
    let sessions: Vec<_> = (0..4).map(|n| session(&node, &n.to_string())).collect();
    let semaphore = |n: usize| sessions[n].semaphore("s", 3).unwrap();
    let first = semaphore(0).try_acquire(2, NOW).await.unwrap();
    assert_eq!((first.permits(), semaphore(1).free().await.unwrap()), (2, 1));
    let all = tokio::spawn({
        let semaphore = semaphore(1);
        async move { semaphore.try_acquire(3, secs(60)).await }
    });
    sleep(millis(50)).await;
    // One permit is free, but the earlier request for all three goes first.
    assert_err!(semaphore(2).try_acquire(1, NOW).await, CoordinationError::Timeout { .. });
    drop(first);
    let all = all.await.unwrap().unwrap();
    assert_eq!(semaphore(0).holders().await.unwrap().len(), 1);
    let error = sessions[3].semaphore("s", 5).unwrap().try_acquire(1, NOW).await.unwrap_err();
    assert!(matches!(error, CoordinationError::OtherSize { actual: 3, wanted: 5, .. }), "{error}");
    all.release().await.unwrap();
    let five = sessions[3].semaphore("s", 5).unwrap().try_acquire(5, NOW).await.unwrap();
    assert_eq!(five.permits(), 5);
    for wanted in [0, 4] {
        assert_err!(semaphore(0).try_acquire(wanted, NOW).await, CoordinationError::Invalid { .. });
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn framework_kinds_are_reserved() {
    struct Own;
    stub_entity!(Own, kind = "duractor.own", state = (), event = Counted, command = Get);
    let view = View::new(&Group::new(), 1);
    let error = view.builder().register(Own).start().await.err().unwrap();
    assert!(matches!(error, NodeError::ReservedKind { kind: "duractor.own" }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn barrier_parties_wait_for_each_other_across_a_move() {
    let pair = start_pair().await;
    let parties = |n: usize| {
        let session = session(&pair.nodes[n % 2], &n.to_string());
        tokio::spawn(async move { session.barrier("b", 3).unwrap().wait(secs(60)).await })
    };
    for generation in 0..3 {
        let mut waiting = vec![parties(0), parties(1)];
        sleep(secs(1)).await;
        assert!(waiting.iter().all(|party| !party.is_finished()));
        pair.elect(generation % 2).await;
        waiting.push(parties(2));
        for party in waiting {
            assert_eq!(party.await.unwrap().unwrap(), generation as u64);
        }
    }
    pair.shutdown().await;
}

/// A party repeats both its arrival and its poll for the result after a few seconds.
#[tokio::test(start_paused = true)]
async fn lost_message_does_not_block_barrier_for_long() {
    let pair = start_pair().await;
    let (near, far) = (session(&pair.nodes[0], "near"), session(&pair.nodes[1], "far"));
    let arrive = |session: &Session| spawn_arrive(session, 2, secs(60));
    // This establishes the session's lease, so its next message is the arrival.
    far.barrier("b", 1).unwrap().wait(secs(1)).await.unwrap();
    pair.wires.lose();
    let waiting = arrive(&far);
    sleep(millis(10)).await;
    pair.wires.heal();
    assert_eq!(timeout(secs(10), arrive(&near)).await.unwrap().unwrap().unwrap(), 1);
    assert_eq!(waiting.await.unwrap().unwrap(), 1);
    // This time, the notification of the other party's arrival is lost.
    let waiting = arrive(&far);
    sleep(secs(1)).await;
    pair.wires.lose();
    assert_eq!(arrive(&near).await.unwrap().unwrap(), 2);
    pair.wires.heal();
    assert_eq!(timeout(secs(10), waiting).await.unwrap().unwrap().unwrap(), 2);
    pair.shutdown().await;
}

/// A party that gets no reply may still have arrived and let the others pass.
#[tokio::test(start_paused = true)]
async fn barrier_timeout_without_reply_has_unknown_outcome() {
    let pair = start_pair().await;
    let arrive = |n: usize, wait| spawn_arrive(&session(&pair.nodes[n], "party"), 2, wait);
    let first = arrive(1, secs(60));
    sleep(secs(1)).await;
    // The owner's writes commit, but it never gets the acknowledgements.
    pair.views[0].mute_writes();
    assert_commit_status!(arrive(0, secs(2)).await.unwrap(), Unknown);
    pair.elect(1).await;
    assert_eq!(first.await.unwrap().unwrap(), 0);
    pair.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn late_cancelled_or_dead_party_breaks_the_barrier() {
    let node = single_node().await;
    let (one, two) = (session(&node, "one"), session(&node, "two"));
    let wait = |session: &Session, wait| spawn_arrive(session, 3, wait);
    let broken = |error: CoordinationError, expected: u64| match error {
        CoordinationError::Broken { generation, .. } => assert_eq!(generation, expected),
        error => panic!("{error}"),
    };
    let (waits, late) = (wait(&one, secs(60)), wait(&two, secs(2)));
    assert_err!(late.await.unwrap(), CoordinationError::Timeout { .. });
    broken(waits.await.unwrap().unwrap_err(), 0);
    // A party whose future is dropped.
    let (waits, dropped) = (wait(&one, secs(60)), wait(&two, secs(60)));
    sleep(secs(1)).await;
    dropped.abort();
    broken(waits.await.unwrap().unwrap_err(), 1);
    // A party whose session ends.
    let (waits, dying) = (wait(&one, secs(60)), wait(&two, secs(60)));
    sleep(secs(1)).await;
    two.end().await;
    assert!(dying.await.unwrap().is_err());
    broken(waits.await.unwrap().unwrap_err(), 2);
    let other = wait(&one, secs(60));
    sleep(secs(1)).await;
    let error = session(&node, "x").barrier("b", 2).unwrap().wait(secs(1)).await.unwrap_err();
    assert!(matches!(error, CoordinationError::OtherSize { actual: 3, wanted: 2, .. }), "{error}");
    other.abort();
    node.shutdown().await;
}

/// A party whose session ends leaves the barrier without waiting for a liveness check.
#[tokio::test(start_paused = true)]
async fn ended_session_breaks_barrier_promptly_with_long_lease() {
    let node = single_node().await;
    let options = SessionOptions::default().ttl(secs(3_600));
    let [one, two] = [(); 2].map(|()| node.open_session(options.clone()));
    let wait = |session: &Session| spawn_arrive(session, 3, secs(60));
    let (waits, _ends) = (wait(&one), wait(&two));
    sleep(secs(1)).await;
    two.end().await;
    assert_err!(timeout(secs(5), waits).await.unwrap().unwrap(), CoordinationError::Broken { .. });
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn last_waiter_in_a_cycle_gets_deadlock_error() {
    check_deadlock_detection(TTL).await;
}

/// One deadlock search runs for the whole wait, although the lock request repeats every five
/// seconds.
#[tokio::test(start_paused = true)]
async fn deadlock_is_detected_with_long_leases() {
    check_deadlock_detection(secs(30)).await;
}

async fn check_deadlock_detection(ttl: Duration) {
    let pair = start_pair().await;
    let names = ["a", "b", "c"];
    let options = SessionOptions::default().ttl(ttl);
    let open = |n: usize| pair.nodes[n % 2].open_session(options.clone().label(names[n]));
    let sessions: Vec<_> = (0..3).map(open).collect();
    let mut holding = Vec::new();
    for (session, name) in sessions.iter().zip(names) {
        holding.push(session.lock(name).unwrap().acquire().await.unwrap());
    }
    let mut waiting = Vec::new();
    for (n, session) in sessions.iter().enumerate() {
        let next = session.lock(names[(n + 1) % 3]).unwrap();
        waiting.push(tokio::spawn(async move { next.acquire().await }));
        sleep(secs(1)).await;
        // Two waiters do not form a cycle yet.
        let early = waiting.iter().take(2).any(|waiting| waiting.is_finished());
        assert!(!early);
    }
    let error = timeout(ttl * 3, waiting.remove(2)).await.unwrap().unwrap();
    let Err(CoordinationError::Deadlock { cycle }) = error else { panic!("{error:?}") };
    assert_eq!(cycle, ["a holds \"a\"", "b holds \"b\"", "c holds \"c\""]);
    sleep(ttl * 3).await;
    assert!(waiting.iter().all(|waiting| !waiting.is_finished()), "only one waiter fails");
    drop(holding.remove(2));
    let second = waiting.remove(1).await.unwrap().unwrap();
    assert_eq!(second.name(), "c");
    pair.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn self_deadlock_is_detected_except_in_shared_session() {
    let node = single_node().await;
    let one = session(&node, "one");
    let _held = take(&one, NOW).await.unwrap();
    let error = take(&one, secs(60)).await.unwrap_err();
    assert!(matches!(&error, CoordinationError::Deadlock { cycle } if cycle.len() == 1), "{error}");
    let first = node.lock("other").unwrap().acquire().await.unwrap();
    let second = tokio::spawn({
        let lock = node.lock("other").unwrap();
        async move { lock.acquire().await }
    });
    sleep(secs(60)).await;
    assert!(!second.is_finished(), "another task of the session may release it");
    drop(first);
    let second = second.await.unwrap().unwrap();
    assert!(second.is_held());
    node.shutdown().await;
}
