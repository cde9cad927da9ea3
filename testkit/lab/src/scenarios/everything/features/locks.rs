//! Clients that hold locks and semaphores, sometimes two at once. Some give up, and some are
//! frozen for longer than their lease.
//!
//! - No token is granted twice, and a later holder gets a higher one.
//! - The sessions that consider themselves holders never exceed the permits, and none of them has
//!   been succeeded.
//! - Every deadlock is reported, and nothing else is.
//! - After a load, everything can be acquired through every node.

use std::sync::Weak;

use duractor::coordination::{Guard, Session};
use futures_util::future::try_join_all;

use super::super::prelude::*;

const CLIENTS: usize = 4;
/// The number of locks, and of semaphores.
const LOCKS: usize = 2;
const PERMITS: u32 = 3;
/// How much longer than its timeout a call may take.
pub(super) const GRACE: Duration = Duration::from_secs(6);
/// The timeout for a second lock. It outlasts all faults, so only a deadlock reaches it.
const NESTED_TIMEOUT: Duration = Duration::from_secs(40);
/// Invariant V: the time limit for all to be free. Leases restart when a shard's owner changes.
pub(super) const FREE_WITHIN: Duration = Duration::from_secs(20);

/// A lock if it has one permit, and otherwise a semaphore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Lock {
    number: usize,
    permits: u32,
}

impl Lock {
    fn name(self) -> String {
        format!("{}-{}", if self.permits == 1 { "lock" } else { "semaphore" }, self.number)
    }

    async fn acquire(
        self,
        session: &Session,
        permits: u32,
        wait: Duration,
    ) -> Result<Guard, CoordinationError> {
        match self.permits {
            1 => session.lock(&self.name())?.try_acquire(wait).await,
            all => session.semaphore(&self.name(), all)?.try_acquire(permits, wait).await,
        }
    }
}

/// A grant, and the [number](Swarm::number) that tells when its client received it.
type Grant = (Weak<Guard>, u64);

#[derive(Default)]
pub(crate) struct Locks {
    /// The grants of each lock during the last load, by their tokens.
    grants: Mutex<BTreeMap<Lock, BTreeMap<u64, Grant>>>,
    /// The locks and tokens of the holders that may be waiting for the other lock.
    waiting: Mutex<BTreeSet<(Lock, u64)>>,
}

/// Checks that faults explain an error of a lock or a barrier.
pub(super) fn check_error(run: &Run, error: &CoordinationError) -> Checked {
    use CoordinationError::{Ask, Lost, SessionEnded, Timeout};
    match error {
        Ask(error) => run.check_error(error),
        Timeout { .. } | SessionEnded | Lost { .. } => {}
        _ => return violated(format!("S: a lock or a barrier failed unexpectedly: {error}")),
    }
    Ok(())
}

/// Returns a new session, or the node's.
pub(super) fn session_of(run: &Run, node: &Node, is_new: bool) -> Session {
    if is_new { node.open_session(run.plan.session()) } else { node.session().clone() }
}

/// Lets a holder work for a while. It cannot continue while its process is frozen.
async fn hold(swarm: &Swarm, (world, id): (&Arc<World>, NodeId), rng: &mut Rng) {
    let (run, mut derived, ms) = (&swarm.run, rng.clone().fork(), downtime_ms(rng) / 2);
    let work = async |_: &Node| {
        let can_freeze = swarm.has_faults() && world.ids().len() > 1;
        if can_freeze && run.injects(Fault::Freeze, 0.02, &mut derived) {
            world.freeze(id, run.plan.lease_ms + downtime_ms(&mut derived));
            world.count("holders_frozen");
        }
        wait(ms).await;
    };
    // If the process ends, so does the holder.
    let _ = world.run_on(id, RECOVERY, work).await;
}

impl Locks {
    /// Records a grant to a client that asked for it at one number and received it at another.
    fn record(&self, lock: Lock, guard: &Arc<Guard>, (asked, received): (u64, u64)) -> Checked {
        let (name, token, mut all) = (lock.name(), guard.token(), self.grants.lock());
        let grants = all.entry(lock).or_default();
        if let Some((other, _)) = grants.range(token..).find(|it| *it.0 == token || it.1.1 < asked)
        {
            return violated(format!(
                "W: {name} was granted with token {token} after token {other}"
            ));
        }
        grants.insert(token, (Arc::downgrade(guard), received));
        drop(all);
        self.check_holders(lock)
    }

    fn check_holders(&self, lock: Lock) -> Checked {
        let (name, grants) = (lock.name(), &self.grants.lock()[&lock]);
        let guards = grants.values().filter_map(|(guard, _)| guard.upgrade());
        let held: Vec<_> =
            guards.filter(|it| it.is_held()).map(|it| (it.token(), it.permits())).collect();
        if held.iter().map(|(_, permits)| permits).sum::<u32>() > lock.permits {
            return violated(format!("W: {name} has too many holders (token, permits): {held:?}"));
        }
        match (held.first(), grants.keys().last()) {
            (Some((token, _)), Some(highest)) if lock.permits == 1 && token < highest => {
                violated(format!("W: {name} is held with token {token}, after token {highest}"))
            }
            _ => Ok(()),
        }
    }

    /// Acquires the other lock while holding one, which deadlocks if its holder does the same.
    async fn acquire_other(&self, run: &Run, session: &Session, held: (Lock, u64)) -> Checked {
        let other = Lock { number: (held.0.number + 1) % LOCKS, permits: 1 };
        self.waiting.lock().insert(held);
        match run.in_time(NESTED_TIMEOUT + GRACE, other.acquire(session, 1, NESTED_TIMEOUT)).await {
            Ok(_) => {}
            Err(CoordinationError::Deadlock { cycle }) => {
                run.recorder.count("deadlocks");
                if !self.waiting.lock().iter().any(|(lock, _)| *lock == other) {
                    return violated(format!(
                        "S: a deadlock was reported, but there is none: {cycle:?}"
                    ));
                }
            }
            Err(CoordinationError::Timeout { .. }) => {
                return violated(format!("V: {} never became free", other.name()));
            }
            // The wait of a session that has ended stays visible until its lease expires.
            Err(error) => return check_error(run, &error),
        }
        self.waiting.lock().remove(&held);
        Ok(())
    }

    /// Acquires a lock or a semaphore, holds it, and then releases or drops it.
    async fn use_once(
        &self,
        swarm: &Swarm,
        place: (&Arc<World>, NodeId),
        node: &Node,
        rng: &mut Rng,
    ) -> Checked {
        let run = &swarm.run;
        let lock =
            Lock { number: rng.index(LOCKS), permits: if rng.chance(0.8) { 1 } else { PERMITS } };
        let has_own_session = rng.chance(0.6);
        let session = session_of(run, node, has_own_session);
        let (permits, limit) = (1 + rng.below(lock.permits.into()) as u32, rng.below(1_500));
        let (asked, limit) = (swarm.number(), Duration::from_millis(limit));
        // Whatever is acquired for a client that has given up must be released.
        let patience = if rng.chance(0.2) { limit / 4 } else { RECOVERY };
        let acquire = run.in_time(limit + GRACE, lock.acquire(&session, permits, limit));
        let guard = match timeout(patience, acquire).await {
            Ok(Ok(guard)) => Arc::new(guard),
            Ok(Err(error)) => return check_error(run, &error),
            Err(_) => return Ok(()),
        };
        run.recorder.count("locks_taken");
        run.recorder.log_step(60, || format!("{}: token {}", lock.name(), guard.token()));
        self.record(lock, &guard, (asked, swarm.number()))?;
        if has_own_session && lock.permits == 1 && rng.chance(0.5) {
            self.acquire_other(run, &session, (lock, guard.token())).await?;
        }
        for _ in (0..rng.below(6)).take_while(|_| !swarm.is_ending()) {
            hold(swarm, place, rng).await;
            self.check_holders(lock)?;
        }
        if let Some(guard) = Arc::into_inner(guard).filter(|_| rng.chance(0.6)) {
            // If this fails, the lease expires.
            let _ = guard.release().await;
        }
        Ok(())
    }
}

impl Feature for Locks {
    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        // The deployment may have gone back to an earlier state since the last load.
        self.grants.lock().clear();
        let use_often = async move |mut client: Client<'a>| {
            while client.pause(2).await {
                let (world, rng) = (swarm.primary(), &mut client.rng);
                let id = world.any_node(rng);
                let use_once =
                    async |node: &Node| self.use_once(swarm, (&world, id), node, rng).await;
                world.run_on(id, 2 * RECOVERY, use_once).await.unwrap_or(Ok(()))?;
            }
            Checked::Ok(())
        };
        Box::pin(async move {
            let clients = (0..CLIENTS).map(|_| use_often(Client::new(swarm, rng.fork())));
            try_join_all(clients).await.map(drop)
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let is_free = async move |lock: Lock| {
            let acquire =
                async |node: &Node| lock.acquire(node.session(), lock.permits, GRACE).await;
            swarm.primary().retry_on_all(FREE_WITHIN, &lock.name(), acquire).await
        };
        Box::pin(async move {
            let both = |number| [1, PERMITS].map(|permits| is_free(Lock { number, permits }));
            try_join_all((0..LOCKS).flat_map(both)).await?;
            if !self.grants.lock().is_empty() {
                swarm.acted_on_all(Name::Locks);
            }
            Ok(())
        })
    }
}
