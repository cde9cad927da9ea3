//! The schedule workload: one occurrence per second, observed from outside.
//!
//! The checks are:
//!
//! - **W**: two runs of a schedule never overlap, and their tokens increase.
//! - **A**: no started occurrence is left unfinished.
//! - **L**: no occurrence runs again after another one, or after it is recorded as done.
//! - No occurrence runs before it is due according to the fastest clock.
//! - **V**: at the end of the run, the last occurrence completes, and further ones follow if no
//!   clock was ahead.

use duractor::{Schedule, coordination::Occurrence};

use super::world::World;
use crate::scenarios::prelude::*;

/// Invariant V: time limit for the last occurrence and one more to complete. It allows for the
/// restart backoff of a failed singleton, and for the lagging clocks of machines with new disks.
const SETTLES_WITHIN: Duration = Duration::from_secs(40);

fn name(n: usize) -> String {
    format!("schedule-{n}")
}

pub(super) fn register(world: &Arc<World>, builder: NodeBuilder, boot: Boot) -> NodeBuilder {
    let extra = &world.plan.extra;
    let add = |builder: NodeBuilder, n| {
        let reworded = extra.mixed_expressions && boot.is_multiple_of(2);
        let seconds = if reworded { "0-59" } else { "*" };
        let mut schedule = Schedule::cron(format!("{seconds} * * * * *"));
        if n == 1 {
            schedule = schedule.skip_missed(Duration::from_millis(400));
        }
        let world = Arc::downgrade(world);
        builder.scheduled(&name(n), schedule, move |occurrence| {
            let world = world.clone();
            async move {
                match world.upgrade() {
                    Some(world) => run(&world, &occurrence, boot).await,
                    None => Ok(()),
                }
            }
        })
    };
    (0..extra.schedules).fold(builder, add)
}

async fn run(world: &World, occurrence: &Occurrence, boot: Boot) -> Result<(), BoxError> {
    if world.process_of(boot).is_none() {
        // The process has ended, but this task has not been stopped yet.
        return Ok(());
    }
    let (name, at, token) = (occurrence.name(), occurrence.at().0, occurrence.token());
    world.log_step(21 ^ at << 8, || format!("{name} runs for {at} in process {boot}: {token}"));
    world.count("occurrences");
    let mut rng = world.extra_rng();
    let run = world.resource.begin(name, token, boot);
    let newest = world.clock_ms() + world.schedules.ahead_ms.load(Ordering::Relaxed);
    let again = world.schedules.begin(name, at, newest).unwrap_or_else(|violation| {
        world.violated(violation);
        false
    });
    if again {
        world.count("occurrences_again");
        let Some(process) = world.process_of(boot) else { return Ok(()) };
        if is_recorded(&process, "done", name, at).await {
            world.violated(format!("L: {name} is recorded as done for {at}, but ran again"));
        }
    }
    for _ in 0..rng.below(6) {
        let most = 1 << rng.below(9);
        tokio::select! {
            biased;
            // Neither done nor abandoned: the next owner runs it again.
            () = occurrence.singleton().ending() => return Err("the node is shutting down".into()),
            () = sleep(Duration::from_millis(1 + rng.below(most))) => run.work(),
        }
    }
    let succeeded = world.is_ending() || rng.chance(0.85);
    if world.process_of(boot).is_some() {
        world.schedules.end(name, at, succeeded);
    }
    if succeeded { Ok(()) } else { Err("simulated random failure".into()) }
}

/// Returns whether the schedule's entity has this event for an occurrence, according to the
/// process's own replica.
async fn is_recorded(process: &Process, event: &str, name: &str, at: u64) -> bool {
    let record = EntityId::new("duractor.schedule", name).ok();
    let (Some(cluster), Some(record)) = (process.up().cluster, record) else { return false };
    let events = cluster.journal().replay(&record, ReplayRange::ALL);
    let Ok(events) = events.try_concat().await else { return false };
    let mut found = events.iter().filter(|record| &*record.event.name == event);
    found.any(|record| postcard::from_bytes(&record.event.payload) == Ok(at))
}

/// Returns whether the last occurrence failed and was abandoned, because a fast clock made the next
/// one due.
async fn is_abandoned(world: &World, name: &str) -> bool {
    let Some(at) = world.schedules.failed(name) else { return false };
    for process in world.processes() {
        if is_recorded(&process, "given-up", name, at).await {
            return true;
        }
    }
    false
}

/// Waits until every started occurrence has completed and one has run after `healed`, by the wall
/// clock.
pub(crate) async fn settled(world: &Arc<World>, healed: u64) {
    let until = Instant::now() + SETTLES_WITHIN;
    // An occurrence run early by a fast clock delays the following ones until its due time.
    let ahead = world.schedules.ahead_ms.load(Ordering::Relaxed) > 0;
    for n in 0..world.plan.extra.schedules {
        while let Some(open) = world.schedules.open(&name(n), (!ahead).then_some(healed)) {
            if ahead && is_abandoned(world, &name(n)).await {
                break;
            }
            if Instant::now() > until {
                return world.violated(open);
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}
