//! Scheduled tasks, one occurrence a second, seen from outside: two of a schedule never run at once and their
//! tokens rise with each run (**W**), none that was begun is left before it came to its end (**A**), none comes again
//! after a later one, or once it is recorded as done (**L**), and none before its time by the clock that was
//! ahead of all others. In the end the last one is done, and where no clock was ahead, others follow (**V**).

use std::{
    collections::BTreeMap,
    error::Error,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use duractor::{NodeBuilder, Occurrence, Schedule};
use duractor_journal::{EntityId, ReplayRange};
use futures_util::TryStreamExt;
use tokio::time::{Instant, sleep};

use super::{records::schedules::*, world::World};
use crate::simulator::machines::{Boot, Process, Site};

/// Invariant V: so long it may take until the last occurrence is done, and another one. The pauses between
/// starts of a singleton that failed add up to some of it, and clocks of new disks are behind.
const SETTLES_WITHIN: Duration = Duration::from_secs(40);

fn name(n: usize) -> String {
    format!("schedule-{n}")
}

pub(super) fn register(world: &Arc<World>, builder: NodeBuilder, boot: Boot) -> NodeBuilder {
    let extra = &world.plan.extra;
    let add = |builder: NodeBuilder, n| {
        let reworded = extra.reworded && boot.is_multiple_of(2);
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

async fn run(
    world: &World,
    occurrence: &Occurrence,
    boot: Boot,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    if world.place_of(boot).is_none() {
        // It has ended, and does not know it yet.
        return Ok(());
    }
    let (name, at, token) = (occurrence.name(), occurrence.at().0, occurrence.token());
    world.say(21 ^ at << 8, || format!("{name} is run for {at} in process {boot}: {token}"));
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
        let process = world.processes().into_iter().find(|process| process.boot == boot);
        let Some(process) = process else { return Ok(()) };
        if is_recorded(&process, "done", name, at).await {
            world.violated(format!("L: {name} is done for {at} on record, and is run again"));
        }
    }
    for _ in 0..rng.below(6) {
        let most = 1 << rng.below(9);
        tokio::select! {
            biased;
            // Not done, and not given up: the next owner runs it again.
            () = occurrence.singleton().ending() => return Err("the node shuts down".into()),
            () = sleep(Duration::from_millis(1 + rng.below(most))) => run.work(),
        }
    }
    let well = world.is_ending() || rng.chance(0.85);
    if world.place_of(boot).is_some() {
        world.schedules.end(name, at, well);
    }
    if well { Ok(()) } else { Err("it fails sometimes".into()) }
}

/// Whether a schedule's record has this event of an occurrence, as the process has it that is to run it.
async fn is_recorded(process: &Process, event: &str, name: &str, at: u64) -> bool {
    let record = EntityId::new("duractor.schedule", name).ok();
    let (Some(cluster), Some(record)) = (process.up().cluster, record) else { return false };
    let events = cluster.journal().replay(&record, ReplayRange::ALL);
    let Ok(events) = events.try_collect::<Vec<_>>().await else { return false };
    let mut found = events.iter().flatten().filter(|record| &*record.event.name == event);
    found.any(|record| postcard::from_bytes(&record.event.payload) == Ok(at))
}

/// Whether the last occurrence failed and was given up: by a clock that was ahead, the next one was due.
async fn is_given_up(world: &World, name: &str) -> bool {
    let Some(at) = world.schedules.failed(name) else { return false };
    for process in world.processes() {
        if is_recorded(&process, "given-up", name, at).await {
            return true;
        }
    }
    false
}

/// Waits until what was begun is done, and until there was an occurrence since `healed`, by the wall clock.
pub(crate) async fn settled(world: &Arc<World>, healed: u64) {
    let until = Instant::now() + SETTLES_WITHIN;
    // What a clock that was ahead has run holds up others until then.
    let ahead = world.schedules.ahead_ms.load(Ordering::Relaxed) > 0;
    for n in 0..world.plan.extra.schedules {
        while let Some(open) = world.schedules.open(&name(n), (!ahead).then_some(healed)) {
            if ahead && is_given_up(world, &name(n)).await {
                break;
            }
            if Instant::now() > until {
                return world.violated(open);
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_violation_is_found() {
        let schedules = Schedules::default();
        let begin = |at| schedules.begin("a", at, 9);
        assert_eq!(begin(3), Ok(false));
        assert_eq!(begin(3), Ok(false), "it was interrupted, and is run again");
        assert!(schedules.open("a", None).is_some_and(|open| open.contains("never done")));
        schedules.end("a", 3, false);
        assert!(schedules.open("a", Some(2)).is_some_and(|open| open.contains("never done")));
        assert!(schedules.open("a", None).is_some_and(|open| open.contains("never done")));
        assert_eq!(schedules.failed("a"), Some(3), "it may have been given up");
        assert_eq!(begin(4), Ok(false), "it was given up");
        assert_eq!(schedules.failed("a"), None);
        schedules.end("a", 4, true);
        assert_eq!(schedules.open("a", None), None);
        assert!(schedules.open("a", Some(4)).is_some_and(|open| open.contains("not after 4")));
        assert_eq!(begin(4), Ok(true), "whether that may be the record says");
        assert!(begin(5).expect_err("left").contains("half done"));
        assert!(begin(4).expect_err("back").contains("after it was for 5"));
        assert!(begin(10).expect_err("early").contains("no clock"));
    }
}
