//! Tests of locks, semaphores and barriers that many tasks use on three nodes under faults.

use std::{cell::RefCell, future::poll_fn, pin::pin};

use duractor::{
    coordination::{CoordinationError, Guard, Session, SessionOptions},
    planted::{Planted, plant},
};
use duractor_testkit::run_sim;
use futures_util::future::join_all;

use crate::common::*;

const LEASE: Duration = secs(2);

fn options() -> SessionOptions {
    SessionOptions::default().ttl(LEASE)
}

fn run(seed: u64, script: impl AsyncFn(World) + Sync) {
    passes(Sim::new(|node, _: &World| node.session(options())), seed, script);
}

/// Runs `work` once in each task, with a session and this timeout. Most tasks share their node's
/// session. Returns the results of those whose node is up.
async fn wave<T>(
    (world, tasks): (&World, u32),
    timeout: Duration,
    work: &impl AsyncFn(Session, Duration) -> Result<T, CoordinationError>,
) -> Vec<Result<T, CoordinationError>> {
    let task = async |number: u32| {
        world.advance(millis(world.rng().below(200))).await;
        let session = world.node(1 + number % 3).map(|node| match number % 10 {
            0 => node.open_session(options()),
            _ => node.session().clone(),
        })?;
        Some(work(session, timeout).await)
    };
    join_all((0..tasks).map(task)).await.into_iter().flatten().collect()
}

/// Runs two waves during random faults, a crash, and a partition that outlasts the leases. Returns
/// their results once the cluster has recovered.
async fn waves_with_faults<T>(
    crowd @ (world, _): (&World, u32),
    work: &impl AsyncFn(Session, Duration) -> Result<T, CoordinationError>,
) -> Vec<Result<T, CoordinationError>> {
    world.nemesis(Nemesis::default().every(millis(300)).at_most(8));
    let node = |offset: u64| 1 + ((world.seed() + offset) % 3) as u32;
    let faults = async {
        world.advance(millis(150)).await;
        world.crash(node(0));
        world.advance(millis(500)).await;
        world.restart(node(0));
        world.advance(millis(1_500)).await;
        world.partition(&[node(1)], &[node(0), node(2)]);
        world.advance(LEASE + secs(1)).await;
        world.heal();
    };
    let second = async {
        world.advance(secs(2)).await;
        wave(crowd, secs(4), work).await
    };
    let ((), mut results, second) = tokio::join!(faults, wave(crowd, secs(2), work), second);
    results.extend(second);
    world.until("all nodes are up", secs(20), async || (1..=3).all(|it| world.is_up(it))).await;
    world.advance(2 * LEASE).await;
    results
}

/// Runs a wave without faults, in which every task must succeed.
async fn all_finish<T>(
    crowd: (&World, u32),
    work: &impl AsyncFn(Session, Duration) -> Result<T, CoordinationError>,
) -> Vec<T> {
    let results = wave(crowd, secs(120), work).await;
    assert_eq!(results.len(), crowd.1 as usize);
    results.into_iter().map(Result::unwrap).collect()
}

/// Checks a lock, or a semaphore if there are several permits.
async fn share_permits(crowd @ (world, _): (&World, u32), permits: u32) {
    let tokens = RefCell::new(BTreeSet::new());
    let holders = RefCell::new(BTreeMap::<u64, Guard>::new());
    let highest = || tokens.borrow().last().copied().unwrap_or(0);
    let work = async |session: Session, timeout: Duration| {
        let (mut rng, mut earlier) = (world.rng(), highest());
        let guard = if permits == 1 {
            let guard = session.lock("a")?.try_acquire(timeout).await?;
            earlier = highest();
            guard
        } else {
            session.semaphore("a", permits)?.try_acquire(1 + rng.below(3) as u32, timeout).await?
        };
        let token = guard.token();
        assert!(token > earlier, "token {token} follows {earlier}");
        assert!(tokens.borrow_mut().insert(token), "token {token} was granted twice");
        holders.borrow_mut().insert(token, guard);
        let held: u32 =
            holders.borrow().values().filter(|it| it.is_held()).map(|it| it.permits()).sum();
        assert!(held <= permits, "{held} of {permits} permits are held");
        world.advance(millis(rng.below(2 * u64::from(permits)))).await;
        let guard = holders.borrow_mut().remove(&token).unwrap();
        if rng.chance(0.5) { guard.release().await } else { Ok(()) }
    };
    waves_with_faults(crowd, &work).await;
    all_finish(crowd, &work).await;
}

/// Checks that no generation has too many parties, and returns how many are missing in all.
fn missing_parties(passed: &[u64], parties: u32) -> u32 {
    let mut generations = BTreeMap::new();
    passed.iter().for_each(|generation| *generations.entry(generation).or_insert(0) += 1);
    generations.values().map(|count| parties.checked_sub(*count).expect("too many passed")).sum()
}

async fn meet(crowd: (&World, u32), parties: u32) {
    let work = async |session: Session, timeout: Duration| {
        session.barrier("a", parties)?.wait(timeout).await
    };
    let results = waves_with_faults(crowd, &work).await;
    let passed: Vec<u64> = results.iter().flatten().copied().collect();
    let mut unknown = 0;
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        match error {
            CoordinationError::Broken { generation, .. } => assert!(!passed.contains(generation)),
            _ => unknown += u32::from(error.commit_status() == CommitStatus::Unknown),
        }
    }
    let missing = missing_parties(&passed, parties);
    assert!(missing <= unknown, "{missing} parties are missing, but {unknown} may have passed");
    assert_eq!(missing_parties(&all_finish(crowd, &work).await, parties), 0);
}

fn check_all(seed: u64, tasks: u32) {
    for permits in [1, tasks / 10] {
        run(seed, async |world: World| share_permits((&world, tasks), permits).await);
    }
    for parties in [2, tasks / 4] {
        run(seed, async |world: World| meet((&world, tasks), parties).await);
    }
}

#[test]
fn small_crowd_keeps_the_invariants() {
    run(0, async |world: World| share_permits((&world, 40), 4).await);
    run(0, async |world: World| meet((&world, 40), 2).await);
}

#[test]
fn session_with_unknown_lease_waits_before_retrying() {
    run_sim(1, async |sim| {
        plant(Some(Planted::RenewalForgotten));
        let node = Node::builder("/data").env(sim.env()).start().await.unwrap();
        let mut attempts = pin!(async {
            let locked = node.lock("a").unwrap().try_acquire(secs(1)).await.map(drop);
            [locked, node.barrier("a", 1).unwrap().wait(secs(1)).await.map(drop)]
        });
        // Without a pause between the renewals, virtual time would stand still.
        let results = poll_fn(|cx| {
            assert!(node.command_stats().accepted < 1_000, "the session spins");
            attempts.as_mut().poll(cx)
        });
        for result in results.await {
            assert!(matches!(result, Err(CoordinationError::Timeout { .. })), "{result:?}");
        }
        node.shutdown().await;
    });
}

mod slow {
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn thousand_tasks_keep_the_invariants() {
        // Like other simulations, this replays the seed in `SIM_SEED`.
        let only = std::env::var("SIM_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
        only.map_or(0..6, |seed| seed..seed + 1).for_each(|seed| super::check_all(seed, 1_000));
    }
}
