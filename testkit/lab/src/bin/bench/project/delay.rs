//! The part `delay`: from a commit to the embedded read model, at half of the maximum write load.

use duractor::EntityId;

use super::{
    history::{History, NAME},
    tallies::{tally, with_tallies},
};
use crate::{
    append::{Window, join},
    ask,
    entity::{self, Note, Notes},
    load,
    prelude::*,
};

/// About this many commands per second are followed to the read model.
const SAMPLES_PER_S: f64 = 500.0;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The state that the callers share.
struct Target {
    node: Node,
    model: ReadModel,
    entities: Arc<[EntityRef<Notes>]>,
    window: Window,
    calls: Latency,
    /// The delays of the sampled commands, from their reply and from when they were sent.
    delays: [Latency; 2],
}

pub(super) async fn run(run: &Run, args: &Project) -> Result {
    let (before, time) =
        (run.probe(args.event_bytes).await?, Duration::from_secs_f64(args.seconds));
    let (callers, entities, seconds) = (args.callers, args.entities, args.seconds);
    let bare = History::at(&run.new_dir()?, 0, args.encrypt);
    let node = bare.node()?.start().await?;
    let load = ask::Load { callers, entities, seconds, bytes: Some(args.event_bytes) };
    let max = run.timed("maximum load", time, load.run(&node)).await?.calls.count as f64 / seconds;
    node.shutdown().await;
    bare.remove()?;

    let (projected, model) = (History::at(&run.new_dir()?, 0, args.encrypt), ReadModel::new());
    let node = with_tallies(projected.node()?, &model).start().await?;
    let entities = entity::activate(&node, entities).await?;
    model.wait_built().await?;
    let (calls, delays) = (Latency::new()?, [Latency::new()?, Latency::new()?]);
    let window = Window::new(seconds);
    let target = Arc::new(Target { node, model, entities, window, calls, delays });
    let (mut tasks, rate) = (JoinSet::new(), (max / 2.0).max(1.0));
    for caller in 0..callers {
        tasks.spawn(call(target.clone(), (caller, callers), rate, args.event_bytes));
    }
    let measured = run.timed("half load", time, join(tasks, window, &target.calls)).await?;
    target.node.shutdown().await;
    let [replied, sent] = target.delays.each_ref().map(Latency::total);
    let achieved = measured.calls.count as f64 / seconds;
    let row = Row::new("project")
        .with("part", "delay")
        .number("max_per_s", max)
        .number("commands_per_s", achieved)
        .with("samples", replied.count)
        .number("p50_ms", replied.p50_us / 1e3)
        .number("p99_ms", replied.p99_us / 1e3)
        .number("from_send_p99_ms", sent.p99_us / 1e3);
    run.print(row, achieved, before.and(run.probe(args.event_bytes).await?))?;
    projected.remove()
}

/// Sends one caller's share of `rate` commands per second. A caller that is late catches up.
async fn call(
    target: Arc<Target>,
    (caller, callers): (usize, usize),
    rate: f64,
    event_bytes: usize,
) -> Result {
    let (mut rng, data) = (Rng::new(caller as u64), load::payload(event_bytes));
    let (start, mut samples) = (Instant::now(), JoinSet::new());
    for turn in (caller..).step_by(callers) {
        sleep_until(start + Duration::from_secs_f64(turn as f64 / rate)).await;
        let (key, sent) = (rng.index(target.entities.len()), Instant::now());
        let count = target.entities[key].ask(Note { data: data.clone(), times: 1 }).await?;
        if !target.window.note(&target.calls, caller, sent) {
            break;
        }
        if rng.chance((SAMPLES_PER_S / rate).min(1.0)) {
            // A separate task, so that a slow projection does not reduce the load.
            samples.spawn(sample(target.clone(), key, count, [Instant::now(), sent]));
        }
    }
    samples.join_all().await.into_iter().collect()
}

/// Waits until the read model has an entity's `count` events, and records the delays.
async fn sample(target: Arc<Target>, key: usize, count: u64, times: [Instant; 2]) -> Result {
    let token = target.node.consistency_token(&EntityId::new(Notes::KIND, &key.to_string())?).await;
    target.node.projections().wait_for(NAME, &token, TIMEOUT).await?;
    for (delays, since) in target.delays.iter().zip(times) {
        delays.record(key, since.elapsed());
    }
    match tally(&target.model, key).await? {
        found if found >= count => Ok(()),
        found => Err(format!("the read model has {found} of an entity's {count} events").into()),
    }
}
