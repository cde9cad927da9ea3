//! The workload for background work: deliveries, reminders and remembered entities.
//!
//! The final check sends no commands and reads the entities' events instead. Each delivery must
//! have taken effect once at its receiver, and each outcome once at its sender. Each reminder must
//! have fired once, and not early by its owner's clock. Every remembered entity must be in memory.

mod check;
mod entities;

use duractor::testing::is_active;

use self::{
    check::AllEvents,
    entities::{Begin, Receiver, Send, Sender, Set, Watch},
};
use super::{clients::failed, world::World};
use crate::scenarios::prelude::*;

pub(super) use self::entities::register;

const SENDERS: usize = 3;
const RECEIVERS: usize = 3;
const WATCHES: usize = 4;
/// Invariant V: time limit for due work to complete after all faults are healed.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);

/// Sends commands until the load phase ends.
pub(crate) async fn run(world: Arc<World>, mut rng: Rng) {
    let next_op = || {
        let mut received = world.deliveries.lock();
        received.next += 1;
        received.next
    };
    let acked = |op, sender, what| {
        world.deliveries.lock().acked.insert(op, sender);
        world.count(what);
    };
    while !world.is_ending() {
        let sender = rng.index(SENDERS);
        match rng.below(10) {
            0..6 => {
                let op = next_op();
                let send = Send { op, to: rng.index(RECEIVERS) as u32, tells: rng.chance(0.5) };
                if ask::<Sender, Send>(&world, sender, send, &mut rng).await {
                    acked(op, sender, "deliveries");
                }
            }
            6..9 => {
                let op = next_op();
                let set = Set { op, after_ms: rng.below(world.plan.remind_ms) };
                if ask::<Sender, Set>(&world, sender, set, &mut rng).await {
                    acked(op, sender, "reminders");
                }
            }
            _ => {
                let watch = rng.index(WATCHES);
                if ask::<Watch, Begin>(&world, watch, Begin, &mut rng).await {
                    world.deliveries.lock().watches.insert(watch);
                }
            }
        }
        world.pause(4, &mut rng).await;
    }
}

/// Sends a command once through a random node, and returns whether it was acknowledged.
async fn ask<E, C>(world: &Arc<World>, key: usize, command: C, rng: &mut Rng) -> bool
where
    E: Handle<C>,
    C: Command<Reply: std::fmt::Debug>,
{
    let Some((process, host)) = world.any_process(rng) else { return false };
    let Some(entity) = world.find::<E>(&host, key) else { return false };
    let time_limit = world.plan.settings.ask_timeout + Duration::from_secs(2);
    let asked = world.call(&process, time_limit, entity.ask(command).into_future()).await;
    let text = || format!("{} at {} {key} by node {}: {asked:?}", C::NAME, E::KIND, process.node);
    world.log_step(50 ^ (key as u64) << 8, text);
    match &asked {
        Some(Ok(_)) => world.on_ack(),
        Some(Err(error)) => failed(world, &process, error),
        None => {}
    }
    matches!(asked, Some(Ok(_)))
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
