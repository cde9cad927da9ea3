//! The lock and semaphore workload. Clients acquire one, hold it for a while and write to an
//! external resource with the fencing token, even if they were paused since they last checked the
//! lock.
//!
//! The checks are:
//!
//! - No token is granted twice, and later holders get higher tokens.
//! - The sessions that consider themselves holders never exceed the permits (**W**, by the lease).
//! - A holder that is certain of its lock is never fenced off by another token (**W**, at the
//!   resource).
//! - Deadlocks are detected, without false positives.
//! - At the end of the run, everything can be acquired again (**V**).

use duractor::coordination::{Guard, Session, SessionOptions};

use super::{clients::failed, history::Moment, records::locks::LockId, world::World};
use crate::scenarios::prelude::*;

/// Grace period beyond a call's own timeout.
const GRACE_PERIOD: Duration = Duration::from_secs(6);
/// Timeout for acquiring a second lock. It exceeds the time that clients get to finish after the
/// load phase.
const NESTED_TIMEOUT: Duration = Duration::from_secs(60);
/// Invariant V: time limit for everything to become acquirable again. It is longer than for
/// entities because earlier leases restart once freshly started nodes begin serving.
const FREE_WITHIN: Duration = Duration::from_secs(20);

/// A lock client that runs until the load phase ends.
pub(crate) struct LockWorkload {
    world: Arc<World>,
    rng: Rng,
}

impl LockWorkload {
    pub(crate) fn new(world: &Arc<World>) -> Self {
        Self { rng: world.fork_rng(), world: world.clone() }
    }

    pub(crate) async fn run(mut self) {
        while !self.world.is_ending() {
            if let Some((process, host)) = self.world.any_process(&mut self.rng) {
                self.once(&process, &host).await;
            }
            self.world.pause(2, &mut self.rng).await;
        }
    }

    async fn once(&mut self, process: &Process, host: &Node) {
        let target = LockId::draw(self.world.plan.locks, &mut self.rng);
        let own = self.rng.chance(0.6).then(|| host.open_session(options(&self.world)));
        let session = own.clone().unwrap_or_else(|| host.session().clone());
        let wait = Duration::from_millis(self.rng.below(2_500));
        let permits = 1 + self.rng.below(u64::from(target.permits)) as u32;
        // Some clients cancel before their stated timeout. Anything acquired for them must be
        // released.
        let gives_up = self.rng.chance(0.2);
        let time_limit = if gives_up { wait / 2 } else { wait + GRACE_PERIOD };
        let begun = self.world.tick();
        let taking = timeout(time_limit, target.take(session, permits, wait));
        match self.world.call(process, time_limit + GRACE_PERIOD, taking).await {
            Some(Ok(Ok(guard))) => {
                let own = own.filter(|_| target.permits == 1 && self.rng.chance(0.7));
                self.hold(process, (target, own), Arc::new(guard), begun).await;
            }
            Some(Ok(Err(error))) => self.check_error(process, target, &error),
            Some(Err(_)) if gives_up => self.world.count("locks_given_up"),
            Some(Err(_)) | None if process.is_dead() => {}
            Some(Err(_)) | None => {
                let name = target.name();
                self.world
                    .violated(format!("V: acquiring {name} did not complete within its timeout"));
            }
        }
    }

    /// Acquires a second lock while holding one. If other clients do the same, this can deadlock,
    /// which must be reported. Nothing else ends the wait before the run is over.
    async fn acquire_nested(
        &mut self,
        process: &Process,
        (target, token): (LockId, u64),
        session: Session,
    ) {
        let world = self.world.clone();
        let number = (target.number + 1) % world.plan.locks;
        if number == target.number {
            return;
        }
        let (held, other) = ((target.number, token), LockId { number, permits: 1 });
        world.locks.nested().insert(held, number);
        let text = || {
            format!("{} at node {} is requested while holding {held:?}", other.name(), process.node)
        };
        world.log_step(64, text);
        let taking = other.take(session, 1, NESTED_TIMEOUT);
        let taken = world.call(process, NESTED_TIMEOUT + GRACE_PERIOD, taking).await;
        if let Some(Err(CoordinationError::Deadlock { cycle })) = &taken {
            world.count("deadlocks");
            world.log_step(63, || format!("{} at node {}: {cycle:?}", other.name(), process.node));
            if !world.locks.is_cycle(held) {
                world.violated(format!("S: a deadlock was reported, but there is none: {cycle:?}"));
            }
        } else if let Some(Err(error)) = &taken {
            self.check_error(process, other, error);
        }
        world.log_step(65, || format!("{held:?} stopped waiting: {taken:?}"));
        world.locks.waited(held, taken.as_ref());
    }

    async fn hold(
        &mut self,
        process: &Process,
        (target, own): (LockId, Option<Session>),
        guard: Arc<Guard>,
        begun: Moment,
    ) {
        let (world, token, node) = (self.world.clone(), guard.token(), process.node);
        world.count("locks_taken");
        let text = || format!("{} at node {node}: token {token}", target.name());
        world.log_step(60 ^ token << 8, text);
        let granted_at = (begun, world.tick());
        world.check(world.locks.granted(target, &guard, process.boot, granted_at));
        if let Some(session) = own {
            self.acquire_nested(process, (target, token), session).await;
        }
        for _ in 0..self.rng.below(6) {
            let inspect = guard.is_held();
            let most = 1 << self.rng.below(10);
            let ms = 1 + self.rng.below(most);
            // The client is paused while its process is frozen.
            let pause = sleep(Duration::from_millis(ms));
            if world.call(process, GRACE_PERIOD * 4, pause).await.is_none() {
                break;
            }
            // Some clients check the lock again before writing; others rely on the check made
            // before the pause.
            if !inspect || (self.rng.chance(0.5) && !guard.is_held()) {
                world.count("locks_lost");
                break;
            }
            match world.locks.write(target, &guard) {
                Ok(true) => world.count("fenced_writes"),
                Ok(false) => world.count("fenced_off"),
                Err(violation) => world.violated(violation),
            }
        }
        world.locks.remove_holder(target, token);
        let Ok(guard) = Arc::try_unwrap(guard) else { return };
        if self.rng.chance(0.6) && !process.is_dead() {
            let released = world.call(process, GRACE_PERIOD * 2, guard.release()).await;
            world.log_step(61 ^ token << 8, || {
                format!("{token} at node {node} is released: {released:?}")
            });
        }
    }

    fn check_error(&self, process: &Process, target: LockId, error: &CoordinationError) {
        use CoordinationError as E;
        let (name, node) = (target.name(), process.node);
        self.world.log_step(62, || format!("{name} at node {node}: {error}"));
        match error {
            E::Ask(error) => failed(&self.world, process, error),
            E::Timeout { .. } => self.world.count("locks_timed_out"),
            E::SessionEnded | E::Lost { .. } => {}
            _ if process.is_dead() => {}
            _ => self
                .world
                .violated(format!("S: unexpected error from {name} at node {node}: {error}")),
        }
    }
}

/// Returns the options for all sessions.
pub(crate) fn options(world: &World) -> SessionOptions {
    SessionOptions::default().ttl(Duration::from_millis(world.plan.lease_ms)).label("simulated")
}

/// Checks that every lock and semaphore can be acquired through every node. Locks are checked
/// concurrently, and nodes in turn.
pub(crate) async fn all_free(world: &Arc<World>) {
    let until = Instant::now() + FREE_WITHIN;
    let numbers = 0..world.plan.locks;
    let targets = numbers.flat_map(|number| [1, 3].map(|permits| LockId { number, permits }));
    let taking = targets.map(|target| async move {
        for id in world.machines.nodes.keys().copied() {
            free(world, id, target, until).await;
        }
    });
    join_all(taking).await;
}

async fn free(world: &Arc<World>, id: NodeId, target: LockId, until: Instant) {
    let mut last = "the node is not up".to_owned();
    while Instant::now() < until {
        if let Some((process, host)) = world.process(id) {
            let wait = until.saturating_duration_since(Instant::now());
            let taking = target.take(host.session().clone(), target.permits, wait);
            match world.call(&process, wait + GRACE_PERIOD, taking).await {
                Some(Ok(guard)) => {
                    // Released in the background or by lease expiry, within the same time limit.
                    drop(guard);
                    return;
                }
                Some(Err(error)) => last = error.to_string(),
                None => {}
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
    world.violated(format!("V: {} cannot be acquired at node {id}: {last}", target.name()));
}
