//! Locks and semaphores under load: clients take them, hold them for a while and write to something
//! outside with the fencing token, also where they have stood still since they last looked.
//!
//! What is checked: no token is given twice, and later holders have higher ones; at no instant do more
//! sessions believe to hold than may (**W**, by the lease); whoever is sure to hold a lock is not fenced
//! off by another's token (**W**, at the resource); a deadlock is found, and none where there is none; and in
//! the end everything can be taken again (**V**).

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use duractor::{CoordinationError, Guard, Node, Session, SessionOptions};
use duractor_journal::NodeId;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{clients::failed, history::Moment, records::locks::*, world::World};
use crate::simulator::{
    machines::{Boot, Process, Site},
    rng::Rng,
};

/// So much longer than its own time a call may take.
const LATER: Duration = Duration::from_secs(6);
/// For so long somebody waits for a second lock: longer than clients may go on after the load.
const NESTED: Duration = Duration::from_secs(60);
/// Invariant V: so long it may take until everything can be taken again. Longer than entities have: where
/// nodes have just started, leases of before count anew once they serve.
const FREE_WITHIN: Duration = Duration::from_secs(20);

/// A client of locks that goes on until the load ends.
pub(crate) struct Locker {
    world: Arc<World>,
    rng: Rng,
}

impl Locker {
    pub(crate) fn new(world: &Arc<World>) -> Self {
        Self { rng: world.fork_rng(), world: world.clone() }
    }

    pub(crate) async fn run(mut self) {
        while !self.world.is_ending() {
            let id = self.world.any_node(&mut self.rng);
            if let Some((process, host)) = self.world.process(id) {
                self.once(&process, &host).await;
            }
            let ms = self.rng.below(2 * self.world.plan.pause_ms + 1);
            sleep(Duration::from_millis(ms)).await;
        }
    }

    async fn once(&mut self, process: &Process, host: &Node) {
        let thing = Thing::draw(&self.world, &mut self.rng);
        let own = self.rng.chance(0.6).then(|| host.open_session(options(&self.world)));
        let session = own.clone().unwrap_or_else(|| host.session().clone());
        let wait = Duration::from_millis(self.rng.below(2_500));
        let permits = 1 + self.rng.below(u64::from(thing.permits)) as u32;
        // Some give up earlier than they said: what they may have got must be given back.
        let gives_up = self.rng.chance(0.2);
        let patience = if gives_up { wait / 2 } else { wait + LATER };
        let begun = self.world.tick();
        let taking = timeout(patience, thing.take(session, permits, wait));
        match self.world.call(process, patience + LATER, taking).await {
            Some(Ok(Ok(guard))) => {
                let own = own.filter(|_| thing.permits == 1 && self.rng.chance(0.7));
                self.hold(process, (thing, own), Arc::new(guard), begun).await;
            }
            Some(Ok(Err(error))) => self.refused(process, thing, &error),
            Some(Err(_)) if gives_up => self.world.count("locks_given_up"),
            Some(Err(_)) | None => {
                if !process.is_dead() {
                    let name = thing.name();
                    self.world.violated(format!("V: {name} was not answered within its time"));
                }
            }
        }
    }

    /// A holder of a lock takes another one: where others do so, too, it may wait for itself, and is to
    /// hear of it. Nothing else ends its wait before the run is over.
    async fn another(&mut self, process: &Process, (thing, token): (Thing, u64), session: Session) {
        let world = self.world.clone();
        let number = (thing.number + 1) % world.plan.locks;
        if number == thing.number {
            return;
        }
        let (held, other) = ((thing.number, token), Thing { number, permits: 1 });
        world.locks.nested().insert(held, number);
        let text = || format!("{} at node {} is wanted, too: {held:?}", other.name(), process.node);
        world.say(64, text);
        let taking = other.take(session, 1, NESTED);
        let taken = world.call(process, NESTED + LATER, taking).await;
        if let Some(Err(CoordinationError::Deadlock { cycle })) = &taken {
            world.count("deadlocks");
            world.say(63, || format!("{} at node {}: {cycle:?}", other.name(), process.node));
            if !world.locks.is_circle(held) {
                world.violated(format!("S: a deadlock was found where there is none: {cycle:?}"));
            }
        } else if let Some(Err(error)) = &taken {
            self.refused(process, other, error);
        }
        world.say(65, || format!("{held:?} waits no longer: {taken:?}"));
        world.locks.waited(held, taken.as_ref());
    }

    async fn hold(
        &mut self,
        process: &Process,
        (thing, own): (Thing, Option<Session>),
        guard: Arc<Guard>,
        begun: Moment,
    ) {
        let (world, token, node) = (self.world.clone(), guard.token(), process.node);
        world.count("locks_taken");
        let text = || format!("{} at node {node}: token {token}", thing.name());
        world.say(60 ^ token << 8, text);
        let heard = (begun, world.tick());
        self.check(world.locks.given(thing, &guard, process.boot, heard));
        if let Some(session) = own {
            self.another(process, (thing, token), session).await;
        }
        for _ in 0..self.rng.below(6) {
            let look = guard.is_held();
            let most = 1 << self.rng.below(10);
            let ms = 1 + self.rng.below(most);
            // As long as the process stands still, so does its client.
            if world.call(process, LATER * 4, sleep(Duration::from_millis(ms))).await.is_none() {
                break;
            }
            // Some look again before they write, and some have looked before they stood still.
            if !look || (self.rng.chance(0.5) && !guard.is_held()) {
                world.count("locks_lost");
                break;
            }
            match world.locks.write(thing, &guard) {
                Ok(true) => world.count("fenced_writes"),
                Ok(false) => world.count("fenced_off"),
                Err(violation) => world.violated(violation),
            }
        }
        world.locks.gone(thing, token);
        let Ok(guard) = Arc::try_unwrap(guard) else { return };
        if self.rng.chance(0.6) && !process.is_dead() {
            let released = world.call(process, LATER * 2, guard.release()).await;
            world.say(61 ^ token << 8, || {
                format!("{token} at node {node} is released: {released:?}")
            });
        }
    }

    fn check(&self, found: Result<(), String>) {
        if let Err(violation) = found {
            self.world.violated(violation);
        }
    }

    fn refused(&self, process: &Process, thing: Thing, error: &CoordinationError) {
        use CoordinationError as E;
        let (name, node) = (thing.name(), process.node);
        self.world.say(62, || format!("{name} at node {node}: {error}"));
        match error {
            E::Ask(error) => failed(&self.world, process, error),
            E::Timeout { .. } => self.world.count("locks_timed_out"),
            E::SessionEnded | E::Lost { .. } => {}
            _ if process.is_dead() => {}
            _ => self.world.violated(format!("S: {name} at node {node}: {error}")),
        }
    }
}

/// How sessions are set up.
pub(crate) fn options(world: &World) -> SessionOptions {
    SessionOptions::default().ttl(Duration::from_millis(world.plan.lease_ms)).label("simulated")
}

/// Everything can be taken again at every node: all at once, each at one node after the other.
pub(crate) async fn all_free(world: &Arc<World>) {
    let until = Instant::now() + FREE_WITHIN;
    let numbers = 0..world.plan.locks;
    let things = numbers.flat_map(|number| [1, 3].map(|permits| Thing { number, permits }));
    let taking = things.map(|thing| async move {
        for id in world.machines.nodes.keys().copied() {
            free(world, id, thing, until).await;
        }
    });
    join_all(taking).await;
}

async fn free(world: &Arc<World>, id: NodeId, thing: Thing, until: Instant) {
    let mut last = "it is not up".to_owned();
    while Instant::now() < until {
        if let Some((process, host)) = world.process(id) {
            let wait = until.saturating_duration_since(Instant::now());
            let taking = thing.take(host.session().clone(), thing.permits, wait);
            match world.call(&process, wait + LATER, taking).await {
                Some(Ok(guard)) => {
                    // Given back in the background, or with its lease: within the same time.
                    drop(guard);
                    return;
                }
                Some(Err(error)) => last = error.to_string(),
                None => {}
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
    world.violated(format!("V: {} cannot be taken at node {id}: {last}", thing.name()));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cause: two holders waited for each other, and the session of one ended, which ends its wait; the other one was
    /// told of the deadlock that it had seen. Consequence: that was said to be none. Fix: it counts as one.
    #[test]
    fn who_waited_until_its_session_ended_may_still_be_seen() {
        let locks = Locks::default();
        locks.nested().extend([((0, 1), 1), ((1, 2), 0)]);
        locks.waited((1, 2), Some(&Err(CoordinationError::SessionEnded)));
        assert!(locks.is_circle((0, 1)));
        let cycle = Vec::new();
        locks.waited((1, 2), Some(&Err(CoordinationError::Deadlock { cycle })));
        assert!(!locks.is_circle((0, 1)));
    }
}
