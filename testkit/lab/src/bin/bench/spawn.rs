//! `spawn`: idle entities.

use crate::{
    cli::Spawn,
    entity::{self, Notes},
    prelude::*,
};

/// Number of entities activated before the measurement starts.
const WARM: usize = 1000;
const CALLERS: usize = 256;

pub(crate) async fn run(run: &Run, args: &Spawn) -> Result {
    let dir = run.new_dir()?;
    let before = run.probe(0).await?;
    let entities = args.entities.to_string();
    let [seconds, grown, total] =
        run.busy("spawn", measure_in_child("spawn", &dir, &[&entities])).await?;
    let probe = before.and(run.probe(0).await?);
    std::fs::remove_dir_all(&dir)?;
    let rate = args.entities as f64 / seconds;
    let row = Row::new("spawn")
        .with("entities", args.entities)
        .number("entities_per_s", rate)
        .number("bytes_per_entity", grown / args.entities as f64)
        .number("rss_mib", total / f64::from(1 << 20));
    run.print(row, rate, probe)
}

/// Activates the entities and prints the seconds taken, the growth of resident memory in bytes, and
/// its final size.
pub(crate) async fn child(dir: &Path, entities: usize) -> Result {
    let settings =
        EntitySettings::default().idle_timeout(Duration::from_secs(3600)).active_limit(usize::MAX);
    let node = entity::start(dir, settings).await?;
    let some = |from, to: usize| {
        let node = node.clone();
        (from..to).map_while(move |i: usize| node.entity::<Notes>(&i.to_string()).ok())
    };
    entity::ask_each(some(0, WARM), CALLERS, 0, || {}).await?;
    let (began, before) = (Instant::now(), system::rss_bytes()?);
    entity::ask_each(some(WARM, WARM + entities), CALLERS, 0, || {}).await?;
    let (seconds, after) = (began.elapsed().as_secs_f64(), system::rss_bytes()?);
    let active = node.active_entity_count::<Notes>()?;
    if active != WARM + entities {
        return Err(format!("unexpected number of active entities: {active}").into());
    }
    println!("{seconds} {} {after}", after.saturating_sub(before));
    node.shutdown().await;
    Ok(())
}
