//! The part `query`: a rare tag and a short time range against a full scan.

use super::history::{History, ONE_IN, TAG, is_rare};
use crate::{
    entity::{self, Noted, Notes},
    prelude::*,
};

pub(super) async fn run(run: &Run, args: &Project, history: &History, clustered: bool) -> Result {
    let (before, log) = (run.probe(args.event_bytes).await?, entity::log_dir(&history.dir));
    blocking(move || system::fill_cache(&log)).await??;
    let (node, bar) = (history.node()?.start().await?, run.progress("querying", None));
    let tag = rare(&node, history).await?;

    let since = history.events / 2 / args.batch * args.batch;
    let until = history.events.min(since + (history.events / ONE_IN).next_multiple_of(args.batch));
    let range = EventQuery::of::<Notes>().since(Timestamp(since as u64));
    let range = timed(&node, range.until(Timestamp(until as u64)), until - since, |_| true).await?;

    let has_tag = |change: &Change<Noted>| change.tags.iter().any(|tag| tag == TAG);
    let scan = timed(&node, EventQuery::of::<Notes>(), matches(history), has_tag).await?;
    node.shutdown().await;
    bar.finish_and_clear();
    let row = Row::new("project")
        .with("part", "query")
        .with("events", history.events)
        .with("matches", matches(history))
        .with("clustered", clustered)
        .number("scan_ms", scan * 1e3)
        .number("tag_ms", tag * 1e3)
        .number("speedup", scan / tag)
        .number("range_ms", range * 1e3);
    let probe = before.and(run.probe(args.event_bytes).await?);
    run.print(row, history.events as f64 / scan, probe)
}

fn matches(history: &History) -> usize {
    (0..history.events).filter(|n| is_rare(*n)).count()
}

/// Queries the rare tag, and returns the seconds taken.
pub(super) async fn rare(node: &Node, history: &History) -> Result<f64> {
    timed(node, EventQuery::of::<Notes>().tag(TAG), matches(history), |_| true).await
}

/// Reads a query to its end, checks how many events are wanted, and returns the seconds taken.
async fn timed(
    node: &Node,
    query: EventQuery<Noted>,
    expected: usize,
    is_wanted: impl Fn(&Change<Noted>) -> bool,
) -> Result<f64> {
    let (began, mut found) = (Instant::now(), 0);
    let mut events = std::pin::pin!(node.events_of(query));
    while let Some(change) = events.try_next().await? {
        found += usize::from(is_wanted(&change));
    }
    if found != expected {
        return Err(format!("a query found {found} events instead of {expected}").into());
    }
    Ok(began.elapsed().as_secs_f64())
}
