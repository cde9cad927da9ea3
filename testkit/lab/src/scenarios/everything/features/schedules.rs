//! Two schedules with an occurrence every second, of which one skips those that it has missed.
//!
//! - Two runs of a schedule never overlap, which the [`Resource`] checks.
//! - No occurrence runs before it is due by the fastest clock, or is left unfinished.
//! - No occurrence runs again after another one, or after it is recorded as done.
//! - After a load, the last occurrence completes, and more follow unless a clock was far ahead.

use std::sync::atomic::Ordering::Relaxed;

use duractor::{Schedule, coordination::Occurrence};

use super::{
    super::{prelude::*, swarm::Era},
    resource::{Access, Resource},
};

const NAMES: [&str; 2] = ["punctual", "skipping"];
/// Invariant V: the time limit for the last occurrence and one more. It allows for the delay before
/// a failed one is repeated.
const DONE_WITHIN: Duration = Duration::from_secs(40);
/// After an occurrence that a clock this far ahead has started, the check waits for no other.
const FAR_AHEAD_MS: u64 = 10_000;

/// The runs of a schedule since it last ran in another era, which may have had another history.
#[derive(Clone, Default)]
struct Runs {
    era: Era,
    started: BTreeSet<u64>,
    /// The time of the occurrence that ran last.
    last: Option<u64>,
    /// Whether that run has succeeded, or `None` if it has not ended.
    outcome: Option<bool>,
}

impl Runs {
    /// Records the start of a run, and returns whether its occurrence had already succeeded.
    fn begin(&mut self, at: u64) -> Result<bool, String> {
        let (last, outcome) = (self.last.replace(at), self.outcome.take());
        // An earlier occurrence can be new, if a clock that was ahead has passed over it.
        let is_new = self.started.insert(at);
        match last.filter(|last| *last != at) {
            Some(last) if !is_new => Err(format!("L: a schedule ran {at} again after {last}")),
            Some(last) if outcome.is_none() => Err(format!("A: a schedule left {last} unfinished")),
            Some(_) => Ok(false),
            None => Ok(outcome == Some(true)),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Schedules {
    /// Whether every other process spells the expression differently.
    is_reworded: bool,
    resource: Resource,
    runs: Arc<Mutex<BTreeMap<String, Runs>>>,
}

impl Schedules {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        Self { is_reworded: rng.chance(0.2), resource: Resource::default(), runs: Arc::default() }
    }

    fn with_runs<T>(&self, name: &str, era: Era, change: impl FnOnce(&mut Runs) -> T) -> T {
        let mut all = self.runs.lock();
        let runs = all.entry(name.to_owned()).or_default();
        if runs.era != era {
            *runs = Runs { era, ..Runs::default() };
        }
        change(runs)
    }

    async fn run(self, access: Access, occurrence: Occurrence) -> Result<(), BoxError> {
        let (name, at, run) = (occurrence.name(), occurrence.at().0, &access.run);
        let Some(_use) = access.enter(name, occurrence.token(), false) else { return Ok(()) };
        run.recorder.count("occurrences");
        if at > run.now().0 + run.ahead_ms.load(Relaxed) {
            run.recorder.violated(format!("S: {name} ran for {at}, which no clock has reached"));
        }
        match self.with_runs(name, access.era, |runs| runs.begin(at)) {
            Ok(true) if is_recorded(&occurrence.node().await, name, "done", at).await => {
                run.recorder.violated(format!("L: {name} is recorded as done for {at}, but ran"));
            }
            Ok(_) => {}
            Err(what) => run.recorder.violated(what),
        }
        let mut rng = Rng::new(at ^ occurrence.token() ^ access.process.boot << 48);
        let takes = Duration::from_millis(rng.below(700));
        if timeout(takes, occurrence.singleton().ending()).await.is_ok() {
            return Err("the shard is handed over, and its next owner runs this again".into());
        }
        let has_succeeded = run.is_ending() || rng.chance(0.85);
        if !access.process.is_dead() {
            self.with_runs(name, access.era, |runs| runs.outcome = Some(has_succeeded));
        }
        if has_succeeded { Ok(()) } else { Err("an injected failure".into()) }
    }

    /// Fails unless the last occurrence has its final outcome, and is after `healed` if it can be.
    async fn is_done(&self, world: &World, name: &str, healed: u64) -> Result<(), String> {
        let Runs { last, outcome, .. } = self.with_runs(name, world.era(), |runs| runs.clone());
        let is_far_ahead = world.run.ahead_ms.load(Relaxed) > FAR_AHEAD_MS;
        let is_done = match (last, outcome) {
            (Some(at), Some(true)) => at > healed || is_far_ahead,
            // A fast clock can make the next occurrence due, so that a failed one is abandoned.
            (Some(at), Some(false)) if is_far_ahead => {
                let is_abandoned =
                    async |node: &Node| is_recorded(node, name, "given-up", at).await;
                world.run_on(world.next_node(), RECOVERY, is_abandoned).await?
            }
            (Some(_), _) => false,
            (None, _) => is_far_ahead,
        };
        is_done.then_some(()).ok_or_else(|| format!("it last ran for {last:?}, with {outcome:?}"))
    }
}

/// Returns whether a node's replica of a schedule's entity has this event for an occurrence.
async fn is_recorded(node: &Node, name: &str, event: &str, at: u64) -> bool {
    let entity = EntityId::new("duractor.schedule", name).expect("the id is valid");
    let records = node.journal().replay(&entity, ReplayRange::ALL).try_concat().await;
    let mut found = records.iter().flatten().filter(|record| &*record.event.name == event);
    found.any(|record| postcard::from_bytes(&record.event.payload) == Ok(at))
}

impl Feature for Schedules {
    fn register(&self, world: &World, process: &Process, builder: NodeBuilder) -> NodeBuilder {
        let Some(access) = self.resource.access(world, process.boot) else { return builder };
        let seconds = if self.is_reworded && process.boot.is_multiple_of(2) { "0-59" } else { "*" };
        let schedule = || Schedule::cron(format!("{seconds} * * * * *"));
        let this = self.clone();
        let task = move |occurrence| this.clone().run(access.clone(), occurrence);
        let skipping = schedule().skip_missed(Duration::from_millis(400));
        builder.scheduled(NAMES[0], schedule(), task.clone()).scheduled(NAMES[1], skipping, task)
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            let (world, healed) = (swarm.primary(), swarm.run.now().0);
            for name in NAMES {
                let is_done = async || self.is_done(&world, name, healed).await;
                world.within(DONE_WITHIN, &format!("the schedule {name}"), is_done).await?;
            }
            swarm.acted_on_all(Name::Schedules);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_and_unfinished_occurrences_are_violations() {
        let mut runs = Runs::default();
        assert_eq!([runs.begin(3), runs.begin(3)], [Ok(false), Ok(false)]);
        runs.outcome = Some(true);
        assert_eq!(runs.begin(3), Ok(true));
        assert!(runs.begin(4).is_err_and(|what| what.contains("left 3 unfinished")));
        runs.outcome = Some(false);
        assert!(runs.begin(3).is_err_and(|what| what.contains("ran 3 again")));
    }
}
