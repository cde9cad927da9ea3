//! Following a source: fetching its changes, and passing them through the inbox.

use std::time::Duration;

use duractor::{
    Timestamp,
    site::{SiteRole, internal::SiteRecord},
};
use tokio::time::Instant;

use super::{
    context::{Context, LONG, MAX_BYTES, term_of},
    error::{Result, diverged, rejected, source_rebuilt, unavailable},
    from_backups,
    history::Cut,
    inbox::Inbox,
    stored::{Feed, Round},
    verify,
    wire::{Budget, Frame, PeerRequest, Pulled},
};
use crate::capture::reader::Task;

/// Fetches and applies one frame. Returns whether more work is waiting.
pub(super) async fn step(context: &Context) -> Result<bool> {
    let delay = Duration::from_millis(context.settings().delay_ms);
    let turn = context.turn.lock().await;
    let mut inbox = Inbox::open(context).await?;
    let (version, record) = context.record()?;
    if record.role != SiteRole::Standby {
        context.state().verifier = None;
        return inbox.clear().await.map(|()| false);
    }
    if !prepare(context, &mut inbox, &record, delay).await? {
        return Ok(false);
    }
    // A promotion must not wait for a source that does not respond.
    drop(turn);
    let before = inbox.progress.feed;
    let began = Instant::now();
    let mut feed = before.clone();
    let is_direct =
        context.state().verifier.is_some() || record.source != context.settings().follow;
    let stored = match context.backups.as_ref().filter(|_| !is_direct) {
        Some(location) => {
            feed.is_encrypted = location.keyring.is_some();
            context.check_encryption(feed.is_encrypted)?;
            let lineage = term_of(&record)?.lineage.number;
            from_backups::fetch(location, lineage, &mut feed).await.transpose()
        }
        None => None,
    };
    let has_url = context.settings().urls(&record.source).next().is_some();
    let fetched = match stored {
        // Only the source can prove that its new backups continue the earlier ones.
        Some(fetched) if !(has_url && is_diverged(&fetched)) => fetched,
        _ => fetch(context, &mut feed, context.budget()).await,
    };

    let turn = context.turn.lock().await;
    let mut inbox = Inbox::open(context).await?;
    if context.record()?.0 != version || inbox.progress.feed != before {
        return Ok(true);
    }
    if is_diverged(&fetched) {
        let primary = &term_of(&record)?.site;
        if record.source != *primary {
            return Err(source_rebuilt(&record.source, primary));
        } else if !before.has_diverged {
            inbox.progress.feed.has_diverged = true;
            inbox.save().await?;
        }
    }
    let (frame, has_more) = fetched?;
    let bytes = frame.data.bytes.len();
    receive(context, &mut inbox, frame, feed, delay).await?;
    let is_scanning = verify::step(context, &inbox).await?;
    drop(turn);
    context.throttle(bytes, began).await;
    Ok(has_more || is_scanning)
}

fn is_diverged<T>(fetched: &Result<T>) -> bool {
    fetched.as_ref().is_err_and(|error| *error == diverged())
}

/// Applies what is due, and begins the feed of a new source. Returns whether the feed is ready.
pub(super) async fn prepare(
    context: &Context,
    inbox: &mut Inbox<'_>,
    record: &SiteRecord,
    delay: Duration,
) -> Result<bool> {
    inbox.apply(delay).await?;
    if inbox.progress.feed.source != record.source
        && inbox.progress.applied >= inbox.progress.complete
    {
        context.state().verifier = None;
        inbox.reset(Feed { source: record.source.clone(), ..Feed::default() }).await?;
    }
    Ok(inbox.progress.feed.source == record.source)
}

/// Fetches and applies one frame, ignoring the delay and the rate limit. The caller has the turn.
pub(super) async fn hurry(context: &Context, inbox: &mut Inbox<'_>) -> Result<()> {
    let mut feed = inbox.progress.feed.clone();
    let (frame, _) =
        fetch(context, &mut feed, Budget { max_bytes: MAX_BYTES, ..context.budget() }).await?;
    receive(context, inbox, frame, feed, Duration::ZERO).await
}

/// Asks the source for the next frame, and advances the feed. Also returns whether more is waiting.
async fn fetch(context: &Context, feed: &mut Feed, budget: Budget) -> Result<(Frame, bool)> {
    let tasks = feed.round.as_ref().map(|round| round.tasks.clone()).unwrap_or_default();
    let request = PeerRequest::Pull { cursor: feed.cursor.clone(), tasks, budget };
    let asked = context.now();
    let Pulled { began, tasks, mut frame, shapes, origin } =
        context.send(&context.message(&feed.source, request, feed.receipt), LONG).await?;
    if let Some(origin) = origin.0 {
        context.check_encryption(origin.is_encrypted)?;
        feed.is_encrypted = origin.is_encrypted;
        feed.receipt = origin.receipt.or(feed.receipt);
    }
    feed.has_diverged = false;
    if context.state().shapes != Some((frame.log, shapes)) {
        let theirs = context.ask_site(&feed.source, PeerRequest::Shapes, LONG).await?;
        context.runtime.adopt_shapes(theirs).await?.map_or(Ok(()), |it| Err(rejected(it)))?;
        context.state().shapes = Some((frame.log, shapes));
    }
    let (through, cut) = match (began, feed.round.take()) {
        (Some((through, cut, age)), _) => {
            let time = Timestamp(asked.0.saturating_sub(age.as_millis() as u64));
            (through, Some(Cut { time, ..cut }))
        }
        (None, Some(Round { through, cut, .. })) => (through, cut),
        (None, None) => return Err(unavailable("the source did not take a cut")),
    };
    duractor::sometimes!(frame.compacted, "site_compacted_frames");
    let cut = cut.filter(|_| !frame.compacted);
    feed.cursor.log = Some(frame.log);
    match tasks.iter().all(Task::is_done) {
        true => (feed.cursor.positions, frame.completes) = (through, cut),
        false => feed.round = Some(Round { tasks, through, cut }),
    }
    let has_more = frame.completes.is_none();
    Ok((frame, has_more))
}

async fn receive(
    context: &Context,
    inbox: &mut Inbox<'_>,
    mut frame: Frame,
    feed: Feed,
    delay: Duration,
) -> Result<()> {
    let progress = &inbox.progress;
    let known = progress.received.as_ref();
    // A new source may be behind the previous one.
    frame.completes.take_if(|cut| known.is_some_and(|known| !cut.includes(known)));
    let is_known =
        |cut| progress.staged == progress.complete && known.is_some_and(|it| it.includes(cut));
    if feed != progress.feed || !frame.completes.as_ref().is_none_or(is_known) {
        inbox.stage(&frame, feed).await?;
        return inbox.apply(delay).await;
    }
    // An idle source causes no writes.
    if let Some(cut) = frame.completes {
        context.state().confirmed = (progress.staged, cut.time);
        inbox.report();
    }
    Ok(())
}
