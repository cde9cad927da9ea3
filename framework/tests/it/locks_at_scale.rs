//! Tests of locks, semaphores and barriers with many tasks, holders, sessions and rounds.

use std::pin::pin;

use duractor::coordination::{Barrier, Session};
use futures_util::future::maybe_done;
use tracing::Subscriber;
use tracing_subscriber::{Layer, layer, prelude::*};

use crate::common::*;

const NOW: Duration = Duration::ZERO;
const LONG: Duration = secs(600);

/// Starts a node on which all names share one shard.
async fn one_shard() -> (World, Node) {
    let world = World::with(1, Limits::default());
    let node = world.start().await;
    (world, node)
}

/// Passes a barrier of two with both of its parties.
async fn pass(barrier: &Barrier, rounds: usize) {
    for _ in 0..rounds {
        let (one, two) = join(barrier.wait(LONG), barrier.wait(LONG)).await;
        assert_eq!(one.unwrap(), two.unwrap());
    }
}

/// Returns the size of an entity's newest snapshot, and the number of events since the previous
/// one.
async fn newest_snapshot(world: &World, kind: &str) -> (usize, usize) {
    let entity = EntityId::new(kind, "a").unwrap();
    let load = async |seq| world.snapshots.load(&entity, Criteria::up_to(seq)).await.unwrap();
    let newest = load(Seq::MAX).await.unwrap();
    let previous = load(Seq(newest.seq.0 - 1)).await.unwrap();
    (newest.state.len(), (newest.seq.0 - previous.seq.0) as usize)
}

/// Each tenant has its own session, and one name can take only part of a session's tickets.
#[tokio::test(start_paused = true)]
async fn ticket_limits_affect_only_their_name_and_tenant() {
    let (_, node) = one_shard().await;
    let [greedy, other] = ["greedy", "other"].map(|name| node.tenant(name.parse().unwrap()));
    let semaphores = ["a", "b"].map(|name| greedy.semaphore(name, 10_000).unwrap());
    let free = [other.lock("free"), node.lock("free"), greedy.lock("free")].map(Result::unwrap);
    let mut tickets = Vec::new();
    for (semaphore, unaffected) in semaphores.iter().zip([3, 2]) {
        // An acquisition has a ticket from its first poll, whether it holds or waits.
        for _ in 0..10_000 {
            let mut ticket = Box::pin(semaphore.acquire(1));
            assert!(ticket.as_mut().now_or_never().is_none());
            tickets.push(ticket);
        }
        for lock in &free[..unaffected] {
            lock.try_acquire(NOW).await.unwrap().release().await.unwrap();
        }
        assert_err!(semaphore.try_acquire(1, NOW).await, CoordinationError::TooManyTickets { .. });
    }
    assert_err!(free[2].try_acquire(NOW).await, CoordinationError::TooManyTickets { .. });
}

/// A burst of tasks must not get `Busy` errors while permits are free.
#[tokio::test(start_paused = true)]
async fn bursts_are_not_rejected() {
    async fn burst<T>(
        calls: impl Iterator<Item: Future<Output = Result<T, CoordinationError>>>,
    ) -> Vec<T> {
        let all = calls.map(|call| Box::pin(maybe_done(call)));
        let mut all: Vec<_> = all.collect();
        // Send every request before the entity runs.
        for call in &mut all {
            call.as_mut().now_or_never();
        }
        join_all(&mut all).await;
        all.iter_mut().map(|call| call.as_mut().take_output().unwrap().unwrap()).collect()
    }
    let (_, node) = one_shard().await;
    let (semaphore, barrier) = (node.semaphore("a", 4_100).unwrap(), node.barrier("a", 2).unwrap());
    pass(&barrier, 1).await;
    drop(burst((0..4_100).map(|_| barrier.wait(LONG))).await);
    let guards = burst((0..4_100).map(|_| semaphore.acquire(1))).await;
    burst(guards.into_iter().map(Guard::release)).await;
}

/// A barrier keeps each outcome until its party has learned it, so no party is counted twice.
#[tokio::test(start_paused = true)]
async fn every_party_of_a_crowd_passes_with_a_partner() {
    let (_, node) = one_shard().await;
    let barrier = node.barrier("a", 2).unwrap();
    let passed = join_all((0..400).map(|_| barrier.wait(secs(60)))).await;
    let mut generations: Vec<_> = passed.into_iter().flatten().collect();
    generations.sort_unstable();
    assert_eq!(generations, Vec::from_iter((0..400).map(|party| party / 2)));
}

async fn start_pair(ttl: Duration) -> (MockCluster, Barrier, Barrier) {
    let pair = MockCluster::start(2, millis(20), |node, _| node).await.led().await;
    let open = |n: usize| pair.nodes[n].open_session(SessionOptions::default().ttl(ttl));
    let [near, far] = [0, 1].map(|n| open(n).barrier("a", 2).unwrap());
    pass(&far, 1).await;
    (pair, near, far)
}

#[tokio::test(start_paused = true)]
async fn slow_party_learns_its_outcome_after_many_rounds_and_a_move() {
    let (pair, near, far) = start_pair(secs(60)).await;
    let mut slow = pin!(far.wait(LONG));
    assert!(slow.as_mut().now_or_never().is_none());
    sleep(millis(10)).await;
    assert_eq!(near.wait(SECOND).await.unwrap(), 1);
    pass(&near, 200).await;
    pair.elect(1).await;
    pass(&near, 200).await;
    assert_eq!(slow.await.unwrap(), 1);
    pair.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn party_that_outlives_its_lease_and_outcome_is_not_counted_again() {
    let (pair, near, far) = start_pair(SECOND).await;
    let cut_off = tokio::spawn(async move { far.wait(secs(60)).await });
    sleep(millis(10)).await;
    pair.wires.lose();
    assert_eq!(near.wait(SECOND).await.unwrap(), 1);
    sleep(secs(2)).await;
    pass(&near, 100).await;
    pair.wires.heal();
    assert_commit_status!(cut_off.await.unwrap(), Unknown);
    assert_eq!(join(near.wait(SECOND), near.wait(SECOND)).await.0.unwrap(), 102);
    pair.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn barrier_forgets_outcomes_that_its_parties_have_learned() {
    let (world, node) = one_shard().await;
    let open = || node.open_session(SessionOptions::default().ttl(secs(3_600)));
    let lasting = open().barrier("a", 2).unwrap();
    for _ in 0..400 {
        pass(&lasting, 1).await;
        pass(&open().barrier("a", 2).unwrap(), 1).await;
    }
    let (bytes, _) = newest_snapshot(&world, "duractor.barrier").await;
    assert!(bytes < 6_000, "{bytes}");
}

/// A layer that counts the commands that entities handle, including those that were stashed.
struct Handled(Arc<AtomicUsize>);

impl<S: Subscriber> Layer<S> for Handled {
    fn on_event(&self, event: &tracing::Event<'_>, _: layer::Context<'_, S>) {
        self.0.fetch_add(usize::from(event.metadata().target() == "duractor::command"), Relaxed);
    }
}

/// A release or withdrawal unstashes only the affected waiter.
#[tokio::test(start_paused = true)]
async fn handover_cost_does_not_depend_on_the_waiters() {
    let (_others, handled) = (Warnings::capture(), Arc::new(AtomicUsize::new(0)));
    let _counting = tracing_subscriber::registry().with(Handled(handled.clone())).set_default();
    let cost = async |waiters: usize| {
        let (_, node) = one_shard().await;
        let lock = node.lock("a").unwrap();
        let mut held = lock.acquire().await.unwrap();
        let wait =
            |lock: duractor::coordination::Lock| tokio::spawn(async move { lock.acquire().await });
        let mut waiting: Vec<_> = (0..waiters).map(|_| wait(lock.clone())).collect();
        sleep(millis(10)).await;
        let before = handled.load(Relaxed);
        for _ in 0..5 {
            waiting.remove(20).abort();
            held.release().await.unwrap();
            held = waiting.remove(0).await.unwrap().unwrap();
        }
        // This includes a sweep for dead holders.
        sleep(secs(3)).await;
        let cost = handled.load(Relaxed) - before;
        node.kill().await;
        cost
    };
    let (small, large) = (cost(100).await, cost(1_000).await);
    assert!(small > 0 && large <= 2 * small, "{small} and {large}");
}

#[tokio::test(start_paused = true)]
async fn snapshot_bytes_per_acquisition_do_not_depend_on_the_holders() {
    let cost = async |holders: u32| {
        let (world, node) = one_shard().await;
        let semaphore = node.semaphore("a", holders).unwrap();
        let mut held = join_all((0..holders).map(|_| semaphore.acquire(1))).await;
        for _ in 0..holders * 6 / 10 + 100 {
            held.pop().unwrap().unwrap().release().await.unwrap();
            held.push(semaphore.acquire(1).await);
        }
        let (bytes, events) = newest_snapshot(&world, "duractor.semaphore").await;
        bytes / events
    };
    let (small, large) = (cost(100).await, cost(1_000).await);
    assert!(large <= 2 * small, "{small} and {large}");
}

#[tokio::test(start_paused = true)]
async fn permits_of_an_expired_session_are_free_without_waiting() {
    let (pair, ..) = start_pair(SECOND).await;
    let open = |n: usize| pair.nodes[n].open_session(SessionOptions::default().ttl(SECOND));
    let [near, far] = [0, 1].map(|n| open(n).semaphore("a", 50).unwrap());
    let _near = join_all((0..48).map(|_| near.acquire(1))).await;
    let _far = far.acquire(2).await.unwrap();
    sleep(secs(3)).await;
    assert_err!(near.try_acquire(1, NOW).await, CoordinationError::Timeout { .. });
    pair.cut(0, 1);
    sleep(secs(2)).await;
    assert_err!(near.try_acquire(3, NOW).await, CoordinationError::Timeout { .. });
    drop(near.try_acquire(2, NOW).await.unwrap());
}

async fn use_once(node: &Node) -> Session {
    let session = node.open_session(SessionOptions::default().ttl(secs(3_600)));
    session.lock("a").unwrap().try_acquire(NOW).await.unwrap().release().await.unwrap();
    session
}

#[tokio::test(start_paused = true)]
async fn dropped_session_ends_its_lease() {
    let (_, node) = one_shard().await;
    let session = use_once(&node).await;
    sleep(SECOND).await;
    let before = node.command_stats().accepted;
    drop(session);
    sleep(SECOND).await;
    assert_eq!(node.command_stats().accepted, before + 1);
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn dropped_sessions_do_not_block_the_shard() {
        let (_, node) = one_shard().await;
        for _ in 0..66_000 {
            use_once(&node).await;
        }
    }
}
