//! Making a standby the primary.
//!
//! In a switchover, the primary's record decides: it either names the successor or resumes. A
//! successor that crashes before it sees the reply learns the decision from the history.

use std::{sync::Arc, time::Duration};

use duractor::{
    Seq,
    site::{
        SiteRole,
        internal::{PrimaryTerm, SiteRecord},
    },
    storage::Position,
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    chain,
    context::{Context, LONG, SHORT, term_of},
    error::{Result, SiteError, diverged, rejected, unavailable},
    follow, greet,
    history::Cut,
    inbox::Inbox,
    merge::Merger,
    role, source,
    status::{Promoted, Promotion},
    stored::Feed,
    verify,
    wire::{Cursor, PeerRequest},
};

/// A switchover pauses the primary only once the standby's lag is below this.
const CAUGHT_UP: Duration = Duration::from_secs(1);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A forced promotion outranks this many switchovers that its site has not learned of.
const UNKNOWN_SWITCHOVERS: u64 = 8;

/// Returns the record of a standby that has a complete copy, or `None` on the primary.
fn candidate(context: &Context, inbox: &Inbox<'_>) -> Result<Option<(Seq, Arc<SiteRecord>)>> {
    let (version, record) = context.record()?;
    match record.role {
        SiteRole::Primary => Ok(None),
        SiteRole::Standby if inbox.progress.received.is_some() => Ok(Some((version, record))),
        SiteRole::Standby => Err(rejected("the standby's first copy is not complete")),
        SiteRole::Paused => Err(unavailable("a switchover to another site is in progress")),
        _ => Err(rejected(
            "a fenced site cannot be promoted; if it was a primary, save its last writes with \
             `duractor export --divergent`, and then start it with empty data and site.follow",
        )),
    }
}

async fn new_term(
    context: &Context,
    record: &SiteRecord,
    forced_at: Option<Vec<Position>>,
) -> Result<PrimaryTerm> {
    let unknown = if forced_at.is_some() { UNKNOWN_SWITCHOVERS } else { 0 };
    let lineage =
        role::next_lineage(context, record, unknown, context.runtime.enforce_role(SHORT).await?)?;
    let site = record.name.clone();
    let address = context.settings().address.clone();
    let start = context.ends().await?;
    Ok(PrimaryTerm { site, id: record.id, address, lineage, start, forced_at })
}

/// Waits until every shard accepts commands.
async fn promoted(context: &Context) -> Result<Promoted> {
    context.runtime.enforce_role(LONG).await?;
    Ok(Promoted { lineage: context.node.lineage().number(), ..Promoted::default() })
}

pub(super) async fn force(context: &Context, options: Promotion) -> Result<Promoted> {
    let primary = term_of(&context.record()?.1)?.site.clone();
    if !options.force
        && primary != context.settings().name
        && let Ok(role) = greet::greet(context, &primary).await
        && role != SiteRole::Fenced
        && context.record()?.1.role == SiteRole::Standby
    {
        return Err(rejected(format!(
            "the primary {primary} responds; use a switchover, which loses nothing, or force the promotion"
        )));
    }
    greet::learn_roles(context).await;
    let _turn = context.turn.lock().await;
    let mut inbox = Inbox::open(context).await?;
    let Some((version, record)) = candidate(context, &inbox)? else {
        return promoted(context).await;
    };
    inbox.apply(if options.discard_delayed { Duration::MAX } else { Duration::ZERO }).await?;
    // The save fails an earlier write to the inbox whose outcome is unknown.
    inbox.save().await?;
    let cut = inbox.progress.current.clone();
    let lost_after = inbox.time();
    let cut = cut.ok_or_else(|| unavailable("the standby has applied no cut"))?;
    if context.state().peers.get(&primary).is_some_and(|peer| peer.role.is_some()) {
        // A primary that responds must not accept writes until it learns of the promotion.
        let pause = PeerRequest::Pause { successor: record.name.clone() };
        let _ = context.ask_site::<(Seq, Cut)>(&primary, pause, SHORT).await;
    }
    let term = new_term(context, &record, Some(cut.positions)).await?;
    let mut next =
        SiteRecord { role: SiteRole::Primary, lineage: Some(term.lineage), ..(*record).clone() };
    next.history.retain(|term| term.lineage.number <= cut.lineage);
    next.history.push(term);
    // If the outcome of the commit is unknown, the site must not go on applying frames.
    inbox.reset(Feed::default()).await?;
    role::commit(context, version, &next).await?;
    Ok(Promoted { lost_after, ..promoted(context).await? })
}

pub(super) async fn switch_over(context: &Context, verified: bool) -> Result<Promoted> {
    let _turn = context.turn.lock().await;
    let mut inbox = Inbox::open(context).await?;
    let Some((_, record)) = candidate(context, &inbox)? else { return promoted(context).await };
    follow::prepare(context, &mut inbox, &record, Duration::ZERO).await?;
    let (primary, source) = (&term_of(&record)?.site, &record.source);
    let lags = || {
        let mut error = "the standby is too far behind its primary; try again later".to_owned();
        if source != primary {
            error += &format!(
                ", or make it follow {primary}, because the site.delay_ms and site.bytes_per_s of \
                 its source {source} still apply"
            );
        }
        unavailable(error)
    };
    let catch_up = async {
        loop {
            follow::hurry(context, &mut inbox).await?;
            // The round trips of the comparison are not lag.
            let is_close = inbox.time().is_some_and(|it| context.now().since(it) < CAUGHT_UP);
            if verified && inbox.is_at_cursor() {
                verify::require(context, &inbox, false).await?;
            }
            if inbox.is_at_cursor() && is_close {
                return Ok::<_, SiteError>(());
            }
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(CATCH_UP_TIMEOUT, catch_up).await.map_err(|_| lags())??;

    let mut merger = Merger::default();
    if verified {
        timeout(CATCH_UP_TIMEOUT, merger.catch_up(context, primary))
            .await
            .map_err(|_| lags())??;
    }
    let began = Instant::now();
    let request = PeerRequest::Pause { successor: record.name.clone() };
    let (pause, cut): (Seq, Cut) = context.ask_site(primary, request, 2 * SHORT).await?;
    let hand_over = async {
        let has_all = |it: &Inbox<'_>| {
            it.is_at_cursor() && it.progress.current.as_ref().is_some_and(|it| it.includes(&cut))
        };
        while !has_all(&inbox) && !planted!(HastySwitchover) {
            follow::hurry(context, &mut inbox).await?;
            if !has_all(&inbox) {
                sleep(RETRY_DELAY).await;
            }
        }
        if verified {
            verify::require(context, &inbox, true).await?;
            merger.catch_up(context, primary).await?;
        }
        let term = new_term(context, &record, None).await?;
        let request = PeerRequest::Yield { pause, term: term.clone(), cut };
        context.ask_site::<()>(primary, request, SHORT).await.map(|()| term)
    };
    let limit = Duration::from_millis(context.settings().max_pause_ms);
    match timeout(limit, hand_over).await.unwrap_or_else(|_| Err(lags())) {
        Ok(term) => role::adopt(context, &[&record.history[..], &[term]].concat()).await?,
        Err(error) => {
            // Otherwise the primary resumes after its time limit.
            let _ = context.ask_site::<()>(primary, PeerRequest::Resume { pause }, SHORT).await;
            return Err(error);
        }
    }
    let promoted = promoted(context).await?;
    Ok(Promoted { pause: Some(began.elapsed()), ..promoted })
}

/// Stops the primary's entities. Returns the number of the pause, and a cut that has all writes.
pub(super) async fn pause(context: &Context, successor: &str) -> Result<(Seq, Cut)> {
    let turn = context.turn.lock().await;
    let (mut version, record) = context.record()?;
    match record.role {
        SiteRole::Paused => {}
        SiteRole::Primary if !context.peers().contains(successor) => {
            return Err(rejected(format!(
                "{} could not follow {successor} afterwards; add that site to its site.peers",
                record.name
            )));
        }
        SiteRole::Primary => {
            let paused = SiteRecord { role: SiteRole::Paused, ..(*record).clone() };
            role::commit(context, version, &paused).await?;
            version = version.next();
        }
        _ => return Err(unavailable(format!("the site {} is not the primary", record.name))),
    }
    drop(turn);
    let stop = async {
        context.runtime.enforce_role(SHORT).await?;
        Ok((version, source::cut(context).await?.1))
    };
    let stopped = stop.await;
    if stopped.is_err() {
        resume(context, version).await?;
    }
    stopped
}

/// Ends a pause, unless it has ended.
pub(super) async fn resume(context: &Context, pause: Seq) -> Result<()> {
    let _turn = context.turn.lock().await;
    let (version, record) = context.record()?;
    if (version, record.role) != (pause, SiteRole::Paused) {
        return Ok(());
    }
    tracing::warn!("a switchover did not complete; this site stays the primary");
    role::commit(context, version, &SiteRecord { role: SiteRole::Primary, ..(*record).clone() })
        .await
}

/// Makes the paused primary a standby of its successor, with the data that it has.
pub(super) async fn yield_to(
    context: &Context,
    pause: Seq,
    term: PrimaryTerm,
    cut: Cut,
) -> Result<()> {
    let _turn = context.turn.lock().await;
    let mut inbox = Inbox::open(context).await?;
    let (version, record) = context.record()?;
    if (version, record.role) != (pause, SiteRole::Paused) {
        return Err(unavailable("the primary's pause has ended (site.max_pause_ms)"));
    }
    let cursor = Cursor { log: Some(term.id ^ term.lineage.base), positions: term.start.clone() };
    inbox.progress.current = Some(cut);
    inbox.reset(Feed { source: term.site.clone(), cursor, ..Feed::default() }).await?;
    let mut next =
        SiteRecord { role: SiteRole::Standby, source: term.site.clone(), ..(*record).clone() };
    next.history.push(term);
    role::commit(context, version, &next).await
}

/// Makes a standby read from another site.
pub(super) async fn follow_site(context: &Context, source: String) -> Result<()> {
    if source == context.settings().name {
        return Err(rejected("a site cannot follow itself; name the primary or another standby"));
    } else if !context.peers().contains(&*source) {
        return Err(rejected(format!("{source:?} is not one of the other sites in site.peers")));
    }
    let _changing = context.changing_source.write().await;
    // A promotion must not wait for the other sites, so the check does not have the turn.
    let checked = chain::check(context, Vec::new(), &source).await;
    let checked = checked.map_err(|error| rejected(format!("cannot follow {source}: {error}")));
    let _turn = context.turn.lock().await;
    let inbox = Inbox::open(context).await?;
    match candidate(context, &inbox)? {
        Some((_, record)) if record.source == source => checked,
        Some(_) if inbox.progress.feed.has_diverged => Err(diverged()),
        Some((version, record)) => {
            checked?;
            role::commit(context, version, &SiteRecord { source, ..(*record).clone() }).await
        }
        None => Err(rejected("this site is the primary; use a switchover to make it a standby")),
    }
}
