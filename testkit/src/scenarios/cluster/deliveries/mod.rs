//! The workload for background work: deliveries, reminders and remembered entities.
//!
//! The final check sends no commands and reads the entities' events instead. Each delivery must
//! have taken effect once at its receiver, and each outcome once at its sender. Each reminder must
//! have fired once, and not early by its owner's clock. Every remembered entity must be in memory.

mod check;
mod entities;

use std::{future::IntoFuture, sync::Arc, time::Duration};

use duractor::{Command, EventSourced, Handle, Seq, testing::is_active};
use tokio::time::{Instant, sleep};

pub(super) use self::entities::register;
use self::{
    check::AllEvents,
    entities::{Begin, Receiver, Send, Sender, Set, Watch},
};
use super::{clients::failed, world::World};
use crate::simulator::{machines::Site, rng::Rng};

const SENDERS: usize = 3;
const RECEIVERS: usize = 3;
const WATCHES: usize = 4;
/// Invariant V: time limit for due work to complete after all faults are healed.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);

/// A client of this workload.
pub(crate) struct DeliveryWorkload {
    world: Arc<World>,
    rng: Rng,
}

impl DeliveryWorkload {
    pub(crate) fn new(world: &Arc<World>) -> Self {
        Self { rng: world.fork_rng(), world: world.clone() }
    }

    pub(crate) async fn run(mut self) {
        while !self.world.is_ending() {
            let sender = self.rng.index(SENDERS);
            match self.rng.below(10) {
                0..6 => self.send(sender).await,
                6..9 => self.set(sender).await,
                _ => self.begin().await,
            }
            self.world.pause(4, &mut self.rng).await;
        }
    }

    fn op(&self) -> u64 {
        let mut received = self.world.deliveries.lock();
        received.next += 1;
        received.next
    }

    async fn send(&mut self, sender: usize) {
        let (op, to) = (self.op(), self.rng.index(RECEIVERS) as u32);
        let command = Send { op, to, tells: self.rng.chance(0.5) };
        if self.ask::<Sender, Send>(sender, command).await {
            self.world.deliveries.lock().acked.insert(op, sender);
            self.world.count("deliveries");
        }
    }

    async fn set(&mut self, sender: usize) {
        let (op, after_ms) = (self.op(), self.rng.below(self.world.plan.remind_ms));
        if self.ask::<Sender, Set>(sender, Set { op, after_ms }).await {
            self.world.deliveries.lock().acked.insert(op, sender);
            self.world.count("reminders");
        }
    }

    async fn begin(&mut self) {
        let watch = self.rng.index(WATCHES);
        if self.ask::<Watch, Begin>(watch, Begin).await {
            self.world.deliveries.lock().watches.insert(watch);
        }
    }

    /// Sends a command once through a random node, and returns whether it was acknowledged.
    async fn ask<E, C>(&mut self, key: usize, command: C) -> bool
    where
        E: Handle<C>,
        C: Command<Reply: std::fmt::Debug>,
    {
        let Some((process, host)) = self.world.any_process(&mut self.rng) else { return false };
        let Some(entity) = self.world.find::<E>(&host, key) else { return false };
        let time_limit = self.world.plan.settings.ask_timeout + Duration::from_secs(2);
        let asked = self.world.call(&process, time_limit, entity.ask(command).into_future()).await;
        let (node, kind) = (process.node, E::KIND);
        self.world.log_step(50 ^ (key as u64) << 8, || {
            format!("{} at {kind} {key} by node {node}: {asked:?}", C::NAME)
        });
        match &asked {
            Some(Ok(_)) => self.world.on_ack(),
            Some(Err(error)) => failed(&self.world, &process, error),
            None => {}
        }
        matches!(asked, Some(Ok(_)))
    }
}

/// Waits until all pending work is done, and checks that it was done once.
pub(crate) async fn settled(world: &Arc<World>) {
    await_done(world, || inspect(world)).await;
}

/// Calls `inspect` until it finds no pending work, and reports its violation or the work that is
/// left at the time limit.
pub(super) async fn await_done<F>(world: &World, inspect: impl Fn() -> F)
where
    F: Future<Output = Result<Option<String>, String>>,
{
    let until = Instant::now() + SETTLES_WITHIN;
    loop {
        let open = match inspect().await {
            Ok(None) => return,
            Ok(Some(open)) => open,
            Err(violation) => return world.violated(violation),
        };
        if Instant::now() > until {
            return world.violated(open);
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Describes work that is still pending, if any.
///
/// # Errors
///
/// Returns a description of a violation.
async fn inspect(world: &Arc<World>) -> Result<Option<String>, String> {
    let mut all = AllEvents::default();
    for sender in 0..SENDERS {
        let Some(events) = history::<Sender>(world, sender).await else {
            return Ok(Some(format!("V: sender {sender} cannot be read")));
        };
        all.add_sender(sender, events)?;
    }
    for receiver in 0..RECEIVERS {
        let Some(events) = history::<Receiver>(world, receiver).await else {
            return Ok(Some(format!("V: receiver {receiver} cannot be read")));
        };
        all.add_receiver(receiver, events)?;
    }
    let now = world.machines.nodes.values().map(|place| place.sim().env().clock.now()).min();
    all.check(&world.deliveries.lock().acked)?;
    let open = all.open(now.unwrap_or_default());
    Ok(open.or_else(|| missing(world)))
}

/// Describes a remembered watch that is not in memory, if any.
fn missing(world: &World) -> Option<String> {
    let watches = world.deliveries.lock().watches.clone();
    let missing = watches.into_iter().find(|watch| {
        !world.machines.nodes.keys().any(|id| {
            let host = world.process(*id).map(|(_, host)| host);
            let watch = host.and_then(|host| world.find::<Watch>(&host, *watch));
            watch.is_some_and(|watch| is_active(&watch))
        })
    });
    missing.map(|watch| format!("V: watch {watch} is remembered, but was not restarted"))
}

pub(super) async fn history<E: EventSourced>(world: &World, key: usize) -> Option<Vec<E::Event>> {
    for id in world.machines.nodes.keys() {
        let Some((_, host)) = world.process(*id) else { continue };
        let entity = world.find::<E>(&host, key)?;
        if let Ok(events) = entity.history(Seq(1), u64::MAX).await {
            return Some(events.into_iter().map(|recorded| recorded.event).collect());
        }
    }
    None
}
