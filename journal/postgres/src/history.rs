//! Telling a failover from a restore, and beginning a lineage after a restore.
//!
//! Both change the database's timeline, and the database cannot tell whether it has lost commits. A
//! node that ran until the change can: it accepts the new timeline if nothing that it has seen is
//! missing, and otherwise reports the loss and stops. A starting node begins a lineage if a loss was
//! reported, or if no node accepts the timeline.

use std::time::Duration;

use duractor::cluster::first_event_of_lineage;
use duractor_journal::{Journal, JournalError, ShardId, Term};
use tokio::time::{Instant, sleep};

use crate::{
    database::{Caller, FIRST, Failure, Polled, Use},
    encryption, replicated,
    row::encode,
    session::{Session, ShardView},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns how long the running nodes may take to accept a timeline. One request can hang at the
/// former primary, and they then need to connect.
fn patience(session: &Session) -> Duration {
    2 * session.settings.timeout
}

/// Waits until the database's timeline is accepted, or begins a lineage on it.
pub(crate) async fn enter(session: &Session, journal: &dyn Journal) -> Result<(), JournalError> {
    let failed = |failure: Failure| failure.in_shard(FIRST);
    let deadline = Instant::now() + patience(session);
    loop {
        let polled = session.database.poll(Use::Lease, session.id, false).await.map_err(failed)?;
        let Polled { timeline, history, .. } = polled;
        session.enter(timeline, history.lineage);
        if (history.timeline == timeline || planted!(RestoreUnnoticed)) && !history.has_loss {
            if polled.shards.len() > session.map.count().into() {
                replicated::catch_up(session).await.map_err(failed)?;
            }
            return Ok(());
        }
        // The nodes of a cluster that was shut down have left no registration.
        if polled.has_registrations && !history.has_loss && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        // A lineage's first index is its number times 2^16.
        let terms = polled.shards.iter().map(|it| it.term.max(Term(it.progress.index >> 16)));
        let term = terms.max().unwrap_or(Term(0));
        let event = first_event_of_lineage(journal, term, session.env.clock.now()).await;
        // Another starting node may have begun the lineage, which also makes the read fail.
        let current = session.database.poll(Use::Lease, session.id, false).await.map_err(failed)?;
        if (current.timeline, current.history) != (timeline, history) {
            continue;
        }
        let event = event?;
        let lineage = event.epoch.0;
        tracing::warn!(
            lineage,
            "the database was restored, or failed over while no node was running; beginning a \
             new lineage, in which read models are rebuilt"
        );
        let event = encode(event).map_err(failed)?;
        let begun = encryption::write(session, |cipher| {
            let event = (cipher.newest(), cipher.encrypt_event(event.clone()));
            session.database.begin_lineage(history, lineage, event)
        });
        begun.await.map_err(failed)?;
    }
}

/// Checks that a poll continues what this node knew `before`, and follows it to a new timeline.
pub(crate) async fn check(
    session: &Session,
    before: &[ShardView],
    polled: &Polled,
) -> Result<(), Failure> {
    let stopped = |error: JournalError| Failure::Unavailable(error.to_string());
    let Polled { timeline, history, .. } = *polled;
    if history.has_loss || history.lineage != session.view().lineage {
        return Err(stopped(session.lose("another node has found that they are missing")));
    }
    if polled.shards.len() < session.map.initial().into() {
        return Err(Failure::Invalid("the table of shards is incomplete".into()));
    }
    if polled.shards.len() < before.len() {
        return Err(stopped(session.lose("a split is missing")));
    }
    let is_accepted = history.timeline == timeline;
    let is_new = session.view().timeline != timeline;
    for ((shard, known), found) in (0..).map(ShardId).zip(before).zip(&polled.shards) {
        // Since the timeline was accepted, other commits may have taken the place of lost ones.
        let index = if is_new && is_accepted { found.inherited } else { found.progress.index };
        session.check_index(shard, known.index, index).map_err(stopped)?;
        if found.term < known.term {
            return Err(stopped(session.lose(&format!("a lease of {shard} is missing"))));
        }
    }
    let caller = Caller { session: session.id, timeline };
    if !is_accepted
        && !session.database.accept_timeline(caller).await?
        && !planted!(RestoreUnnoticed)
    {
        let since = *session.view().unaccepted_since.get_or_insert_with(Instant::now);
        if since.elapsed() > patience(session) {
            return Err(stopped(session.lose("no running node can tell that none is missing")));
        }
        return Err(Failure::other_timeline());
    }
    if is_new {
        tracing::info!(
            "the database has failed over, and has every commit that this node has seen"
        );
    }
    let mut view = session.view();
    view.timeline = timeline;
    view.unaccepted_since = None;
    Ok(())
}

/// Records a loss that has stopped this node, so that the other nodes stop too.
pub(crate) async fn report_loss(session: &Session) {
    let lineage = session.view().lineage;
    let has_loss = session.view().has_loss;
    if has_loss && let Err(error) = session.database.report_loss(lineage).await {
        tracing::error!(%error, "cannot record in the database that it has lost writes");
    }
}
