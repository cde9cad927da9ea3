//! The archiver, which runs on every node. The cluster leader takes the cuts and writes the
//! manifests, and each shard's owner uploads that shard's data.

mod chain;
mod claim;
mod context;
mod copy;
mod erase;
mod full;
mod health;
mod origin;
mod scrub;
mod session;
mod status;
mod sweep;

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use duractor::{
    BackupHooks, BackupReadings, Node, cluster::NodeQuery, config::BackupSection, erasure::Erasure,
    site::SiteRole,
};
use duractor_journal::{EntityId, ShardId, Timestamp, wait::spawn};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

pub use self::status::{BackupStatus, FullProgress};
use self::{
    chain::Chain,
    claim::{Claim, HEARTBEAT, Identity},
    context::Context,
    session::Session,
    status::{Activity, Problems},
};
use crate::{
    capture::calls::{Call, Calls},
    catalog::{Catalog, FullBackup},
    error::BackupError,
    format::manifest::Head,
    location::{Latest, Location},
};

/// How often a node checks whether it has become the leader, or a backup is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a request waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader's shutdown waits for its last writes to be archived.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long [`Backup::create`] waits for a problem to end.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(20);

/// A node's part in the cluster's continuous backup. Cheap to clone.
///
/// Start it on every node. It runs until the node has stopped, also if this handle is dropped.
///
/// # Examples
///
/// ```no_run
/// use duractor::{Env, Node, config::BackupSection};
/// use duractor_backup::{Backup, BackupError, Location};
///
/// async fn back_up(node: &Node) -> Result<(), BackupError> {
///     let location = Location::open("s3://my-bucket/orders", node.keyring(), Env::production())?;
///     Backup::start(node, location, &BackupSection::default()).create().await?;
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct Backup(Arc<Context>);

impl Backup {
    /// Starts backing up to a location, with all settings except the URL.
    ///
    /// Problems with the store never stop the node. They are retried and logged, and appear in the
    /// [status](Self::status) and the metrics.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime.
    #[must_use]
    pub fn start(node: &Node, location: Location, settings: &BackupSection) -> Self {
        let context = Context::new(node.clone(), location, settings.clone());
        context.serve::<copy::CopyStep, _>();
        context.serve::<Request, _>();
        context.serve::<origin::AskOrigin, _>();
        context.serve::<origin::RecordOrigin, _>();
        let backup = Self(context);
        let hooks = Arc::new(backup.clone());
        node.attach_backup(Arc::<Self>::downgrade(&hooks));
        spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = hooks.0.node.stopped() => {}
                () = hooks.follow_leader() => {}
                () = hooks.record_origin() => {}
                () = lead_when_elected(&hooks.0) => {}
            }
        }));
        backup
    }

    /// Returns the state of the cluster's backups.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::Unavailable`] if no leader responds within a few seconds.
    pub async fn status(&self) -> Result<BackupStatus, BackupError> {
        self.request(Request::Status).await
    }

    /// Returns the [problems](BackupStatus::problems) if this node is the leader, and otherwise
    /// none. Makes no request.
    #[must_use]
    pub fn local_problems(&self) -> Vec<String> {
        self.0.problems(&self.0.state())
    }

    /// Asks for a full backup that restores the time `since` or a later one, and returns without
    /// waiting for it. `None` means now. A new leader forgets the request, so repeat it with
    /// [`BackupStatus::now`] from the first reply until the catalog has such a backup.
    ///
    /// # Errors
    ///
    /// The same as [`status`](Self::status).
    pub async fn request_full(
        &self,
        since: Option<Timestamp>,
    ) -> Result<BackupStatus, BackupError> {
        self.request(Request::Full { since }).await
    }

    /// Takes a full backup that has every write acknowledged before the call.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::Unavailable`] if no leader responds, or the archiver keeps reporting a
    /// problem and makes no progress for 20 seconds. The backup is still taken when the problem ends.
    pub async fn create(&self) -> Result<FullBackup, BackupError> {
        let mut since = None;
        let mut healthy = Instant::now();
        let mut progress = None;
        loop {
            let BackupStatus { now, mut catalog, problems, running, .. } =
                self.request_full(since).await?;
            let since = *since.get_or_insert(now);
            if let Some(full) = catalog.fulls.pop().filter(|full| full.time >= since) {
                return Ok(full);
            }
            if std::mem::replace(&mut progress, running) != running || problems.is_empty() {
                healthy = Instant::now();
            } else if healthy.elapsed() >= PROBLEM_TIMEOUT {
                return Err(BackupError::unavailable(problems.join("; ")));
            }
            sleep(POLL_INTERVAL / 4).await;
        }
    }

    /// Lets this cluster continue the backups of another history with the same origin, such as the
    /// cluster that it was restored from, which then stops backing up. The existing backups keep
    /// their own erasures and entity keys, and stay until they expire.
    ///
    /// # Errors
    ///
    /// The same as [`status`](Self::status).
    pub async fn take_over(&self) -> Result<BackupStatus, BackupError> {
        self.request(Request::TakeOver).await
    }

    /// Checks, by reading the location, that no backup there restores these erased entities.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::NotErased`] if one does, or the error of the store.
    pub async fn check_erased(&self, entities: &[EntityId]) -> Result<(), BackupError> {
        let erasures: Vec<_> = entities.iter().map(|entity| Erasure::of(entity, 1)).collect();
        erase::follow(&self.0, &erasures).await
    }

    /// Waits until every write that was acknowledged before the call can be restored. There is no
    /// time limit.
    ///
    /// # Errors
    ///
    /// The same as [`status`](Self::status).
    pub async fn flush(&self) -> Result<Timestamp, BackupError> {
        let since = self.status().await?.now;
        sleep(Duration::from_millis(2)).await;
        self.request(Request::Cut).await?;
        loop {
            let status = self.status().await?;
            if let Some(newest) = status.catalog.newest().filter(|newest| *newest >= since) {
                return Ok(newest);
            }
            sleep(POLL_INTERVAL / 10).await;
        }
    }

    async fn request(&self, request: Request) -> Result<BackupStatus, BackupError> {
        let context = &self.0;
        let began = Instant::now();
        if matches!(context.node.site_role(), SiteRole::Standby | SiteRole::Fenced) {
            return Err(BackupError::unavailable("only the primary site takes backups"));
        }
        loop {
            let reply = match context.node.leader().current() {
                Some(leader) => context.ask(leader.member, request, LEADER_TIMEOUT).await,
                None => Err(BackupError::unavailable("the cluster has no leader")),
            };
            if reply.is_ok() || began.elapsed() >= LEADER_TIMEOUT {
                return reply;
            }
            sleep(POLL_INTERVAL / 4).await;
        }
    }

    /// Keeps a copy of the leader's status, so that this node's metrics outlast the leader.
    async fn follow_leader(&self) {
        loop {
            if let Ok(status) = self.status().await {
                self.0.change(|state| state.is_backed_up |= status.active);
                let mut state = self.0.state();
                if !state.leads && !status.catalog.ranges.is_empty() {
                    state.status = BackupStatus { running: None, problems: Vec::new(), ..status };
                }
            }
            sleep(HEARTBEAT).await;
        }
    }

    /// Records this node's directory as soon as its cluster writes to the location.
    async fn record_origin(&self) {
        let context = &self.0;
        context.until(|| context.state().is_backed_up.then_some(())).await;
        while !origin::record(context).await {
            sleep(HEARTBEAT).await;
        }
        pending().await
    }
}

impl BackupHooks for Backup {
    fn readings(&self) -> BackupReadings {
        let (state, now) = (self.0.state(), self.0.now());
        let catalog = &state.status.catalog;
        let age = |time: Option<Timestamp>| now.since(time.unwrap_or(self.0.started));
        BackupReadings {
            age: age(catalog.newest()),
            full_age: age(catalog.fulls.last().map(|full| full.time)),
            problems: state.problems.reported().len() as u64,
            uploaded_bytes: state.uploaded,
        }
    }

    fn before_shutdown(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let is_working = {
                let state = self.0.state();
                state.problems.is_archiving() && self.0.node.leader().is_leader()
            };
            let flush = async {
                // A failure leaves the head as it is.
                if self.flush().await.is_ok() {
                    self.0.write_head().await;
                }
            };
            let flush = async {
                if is_working && timeout(FLUSH_TIMEOUT, flush).await.is_err() {
                    tracing::warn!("shutting down before the latest writes are backed up");
                }
            };
            tokio::join!(biased; flush, origin::record_peers(&self.0));
        })
    }

    fn erase(self: Arc<Self>, erasures: Vec<Erasure>) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(
            async move { erase::follow(&self.0, &erasures).await.map_err(|it| it.to_string()) },
        )
    }
}

/// A request to the leader.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Request {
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
            ..state.status.clone()
        })
    }
}

async fn lead_when_elected(context: &Arc<Context>) {
    let leader = context.node.leader();
    loop {
        // The work ends only with the leadership.
        let _ = leader.run_if_leader(|_| lead(context)).await;
        context.change(|state| {
            (state.leads, state.writes, state.take_over) = (false, false, false);
            state.problems = Problems::default();
            state.head = None;
        });
        sleep(POLL_INTERVAL).await;
    }
}

async fn lead(context: &Arc<Context>) {
    let Some(epoch) = context.node.site_runtime().epoch(ShardId(0)) else { return };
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
        let reason = format!("{loss}; run `duractor backup take-over` to discard these backups");
        return Err(BackupError::InUse { reason });
    }
    Ok(Latest { manifest: None, head: Head::default(), highest, loss: Some(loss) })
}
