//! The cluster leader's part: claiming the location, and answering the other nodes' requests.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use duractor::cluster::NodeQuery;
use duractor_journal::{ShardId, Term, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{
    chain::Chain,
    claim::{Claim, Identity},
    context::Context,
    origin,
    session::Session,
    status::{Activity, BackupStatus, Problems},
};
use crate::{
    capture::calls::Call, catalog::Catalog, error::BackupError, format::manifest::Head,
    location::Latest,
};

/// How often a node checks whether it has become the leader, or a backup is complete.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a request waits for a leader.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to the leader.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Request {
    Status,
    Cut,
    Full { since: Option<Timestamp> },
    TakeOver,
}

impl NodeQuery for Request {
    const NAME: &'static str = "duractor.backup.request";
    type Reply = Result<BackupStatus, String>;
}

impl Call<BackupStatus> for Request {
    type Context = Context;

    async fn answer(self, context: Arc<Context>) -> Result<BackupStatus, BackupError> {
        let mut state = context.state();
        if !state.leads {
            return Err(BackupError::unavailable("the node does not run the archiver"));
        }
        // A point of this very millisecond may lack a write, and points may be ahead of the clock.
        let newest = state.status.catalog.newest().unwrap_or_default();
        let now = Timestamp(context.now().max(newest).0 + 1);
        match self {
            Self::Status => {}
            Self::Cut => state.cut_wanted = true,
            Self::Full { since } => {
                state.full_wanted = state.full_wanted.max(Some(since.unwrap_or(now).min(now)));
            }
            Self::TakeOver => state.take_over = !state.writes,
        }
        context.changed.notify_waiters();
        let location = context.location.name().to_owned();
        let problems = context.problems(&state);
        let active = state.writes;
        let spare_locations = state.status.spare_locations.filter(|_| active);
        Ok(BackupStatus {
            location,
            now,
            active,
            problems,
            spare_locations,
            is_archiving: state.problems.is_archiving(),
            ..state.status.clone()
        })
    }
}

pub(super) async fn lead_when_elected(context: &Arc<Context>) {
    let leader = context.node.leader();
    loop {
        // The work ends only with the leadership.
        let work = |_| async {
            if let Some(epoch) = context.node.site_runtime().epoch(ShardId(0)) {
                lead(context, epoch).await;
            }
        };
        let _ = leader.run_if_leader(work).await;
        context.change(|state| {
            (state.leads, state.writes, state.take_over) = (false, false, false);
            state.problems = Problems::default();
            state.head = None;
        });
        // A node that stops has its own way to lead.
        if context.node.check_running().is_err() {
            context.change(|state| state.has_resigned = true);
            return pending().await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs the archiver until the future is dropped. `epoch` is the writer epoch of shard 0.
pub(super) async fn lead(context: &Arc<Context>, epoch: Term) {
    context.change(|state| state.leads = true);
    let identity = context.retry(Activity::Claim, || Identity::begin(&context.node, epoch)).await;
    let identity = Arc::new(identity);
    loop {
        let Err(error) = write_location(context, &identity).await;
        context
            .change(|state| (state.writes, state.status.running, state.head) = (false, None, None));
        let activity = if error.is_loss() { Activity::Damage } else { Activity::Claim };
        context.note::<()>(activity, Err(error));
        let told = context.until(|| context.state().take_over.then_some(()));
        let _ = timeout(Duration::from_secs(1), told).await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Writes to the location for as long as this cluster may.
async fn write_location(
    context: &Arc<Context>,
    identity: &Arc<Identity>,
) -> Result<Infallible, BackupError> {
    let mut latest = match context.location.latest().await {
        Err(loss) if loss.is_loss() => without_catalog(context, loss).await?,
        latest => latest?,
    };
    let take_over = std::mem::take(&mut context.state().take_over);
    if latest.highest == 0 && !take_over {
        context.expect_empty(&identity.history).await?;
    }
    let claim = identity.claim(&latest, context.now(), take_over).await?;
    if claim != Claim::Fresh && !take_over {
        origin::check(context).await?;
    }
    let had_loss = latest.loss.is_some();
    if let Some(loss) = latest.loss.take() {
        context.note::<()>(Activity::Damage, Err(loss));
    }
    let catalog = latest.manifest.as_ref().map(Catalog::of).unwrap_or_default();
    let session = Session::new(context.clone(), identity.clone());
    let opened = latest.highest;
    let chain = Chain::open(&session, claim, latest).await?;
    identity.history.set_location(context.location.id());
    context.change(|state| state.status.catalog = catalog);
    let started = async {
        context.until(|| session.work().last.as_ref().map(drop)).await;
        // A permission that was not needed must not apply to a later conflict.
        context.change(|state| {
            (state.writes, state.is_backed_up, state.take_over) = (true, true, false);
        });
        context.state().problems.restart();
        tracing::info!(location = context.location.name(), "continuous backup is running");
        if had_loss {
            context.write_head().await;
        }
    };
    let helpers = async {
        tokio::join!(biased; started, session.keep_cutting(), session.keep_taking_fulls(), session.keep_sweeping(), session.keep_reading_back(), session.keep_scrubbing());
        pending().await
    };
    tokio::select! {
        biased;
        ended = chain.run() => ended,
        error = session.keep_beating(opened) => Err(error),
        error = session.keep_watching() => Err(error),
        never = helpers => never,
    }
}

/// Returns a location whose newest manifests are all lost as an empty one. If it has any manifest,
/// that needs an operator's permission, because nothing shows whose backups it has.
async fn without_catalog(context: &Context, loss: BackupError) -> Result<Latest, BackupError> {
    let highest = context.location.newest_after(0).await?.last().copied().unwrap_or(0);
    if highest > 0 && !context.state().take_over {
        let reason = format!(
            "{loss}; put the object back, set backup.url to another location, or run `duractor \
             backup take-over` to discard these backups"
        );
        return Err(BackupError::InUse { reason });
    }
    Ok(Latest { manifest: None, head: Head::default(), highest, loss: Some(loss) })
}
