//! `project`: the speed and memory of event queries and projections.

mod delay;
mod history;
mod postgres;
mod query;
pub(crate) mod tallies;

use self::{
    history::{History, catch_up},
    tallies::{tally, with_tallies},
};
use crate::{cli::Part, prelude::*};

pub(crate) async fn run(run: &Run, args: &Project) -> Result {
    let has = |part| args.parts.as_ref().is_none_or(|parts| parts.contains(&part));
    match (&args.postgres, &args.parts) {
        _ if !has(Part::Postgres) => {}
        (Some(url), _) => postgres::run(run, args, url).await?,
        (None, Some(_)) => return Err("the part `postgres` needs --postgres URL".into()),
        (None, None) => {
            eprintln!("bench: skipping the part `postgres`, which needs --postgres URL")
        }
    }
    if has(Part::Delay) {
        delay::run(run, args).await?;
    }
    let mut small_peak = None;
    if has(Part::Memory) {
        let history = History::write(run, args, args.events.div_ceil(10)).await?;
        history.maintain().await?;
        small_peak = Some(memory(run, args, &history, None).await?);
        history.remove()?;
    }
    if has(Part::Query) || has(Part::Memory) {
        let history = History::write(run, args, args.events).await?;
        if has(Part::Query) {
            query::run(run, args, &history, false).await?;
        }
        history.maintain().await?;
        if has(Part::Query) {
            query::run(run, args, &history, true).await?;
        }
        if has(Part::Memory) {
            memory(run, args, &history, small_peak).await?;
        }
        history.remove()?;
    }
    Ok(())
}

/// Measures a build of the embedded read model in a new process, and returns its peak memory.
async fn memory(
    run: &Run,
    args: &Project,
    history: &History,
    small_peak: Option<f64>,
) -> Result<f64> {
    let before = run.probe(args.event_bytes).await?;
    let bar = run.progress(&format!("building from {} events", history.events), None);
    let numbers = [history.events, args.entities, args.encrypt.into()].map(|n| n.to_string());
    let numbers = numbers.each_ref().map(String::as_str);
    let [seconds, peak] = measure_in_child("project", &history.dir, &numbers).await?;
    bar.finish_and_clear();
    let rate = history.events as f64 / seconds;
    let row = Row::new("project")
        .with("part", "memory")
        .with("events", history.events)
        .number("built_per_s", rate)
        .number("peak_rss_mib", peak / f64::from(1 << 20))
        .number("growth", peak / small_peak.unwrap_or(peak));
    run.print(row, rate, before.and(run.probe(args.event_bytes).await?))?;
    Ok(peak)
}

/// Builds the read model and queries the rare tag. Prints the seconds that the build took, and the
/// peak resident memory in bytes.
pub(crate) async fn child(dir: &Path, (events, entities): (usize, usize), encrypt: bool) -> Result {
    let (history, model) = (History::at(dir, events, encrypt), ReadModel::new());
    let began = Instant::now();
    let node = with_tallies(history.node()?, &model).start().await?;
    catch_up(&node).await?;
    let seconds = began.elapsed().as_secs_f64();
    let mut projected = 0;
    for key in 0..entities {
        projected += tally(&model, key).await?;
    }
    if projected != events as u64 {
        return Err(format!("the read model has {projected} of {events} events").into());
    }
    query::rare(&node, &history).await?;
    println!("{seconds} {}", system::peak_rss_bytes()?);
    node.shutdown().await;
    Ok(())
}
