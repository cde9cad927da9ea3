//! The archiver, which runs on every node. The cluster leader takes the cuts and writes the
//! manifests, and each shard's owner uploads that shard's data.

mod chain;
mod claim;
mod context;
mod copy;
mod erase;
mod full;
mod health;
mod leader;
mod origin;
mod scrub;
mod session;
mod status;
mod stop;
mod sweep;

use std::{sync::Arc, time::Duration};

use duractor::{
    __private::{BackupHooks, BackupReadings},
    Node,
    config::BackupSection,
    erasure::Erasure,
    site::SiteRole,
};
use duractor_journal::{EntityId, Timestamp, origin::Origin, wait::spawn};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

pub use self::status::{BackupStatus, FullProgress};
use self::{
    claim::HEARTBEAT,
    context::Context,
    leader::{LEADER_TIMEOUT, POLL_INTERVAL, Request, lead_when_elected},
};
use crate::{capture::calls::Calls, catalog::FullBackup, error::BackupError, location::Location};

/// How often a node records where its directory is. A volume's disks can be replaced one by one.
const TRACK_INTERVAL: Duration = Duration::from_secs(60);
/// How long a leader that shuts down archives its writes before it hands over. The last nodes of a
/// cluster have at least this long again afterwards.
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
        let mut since = None::<Timestamp>;
        let mut healthy = Instant::now();
        let mut progress = None;
        loop {
            let BackupStatus { now, mut catalog, problems, running, .. } =
                self.request_full(since).await?;
            // The archiver's time falls once a clock that was ahead is corrected.
            let since = *since.insert(since.map_or(now, |since| now.min(since)));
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
        let mut since = self.status().await?.now;
        sleep(Duration::from_millis(2)).await;
        self.request(Request::Cut).await?;
        loop {
            let status = self.status().await?;
            since = since.min(status.now);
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
        while origin::adopt(context).await.is_err() {
            sleep(HEARTBEAT).await;
        }
        let directory = context.node.journal().directory();
        loop {
            sleep(TRACK_INTERVAL).await;
            let directory = directory.clone();
            context.node.env().offload(move || directory.map(|it| it.track())).await;
        }
    }
}

/// Declares that a node's data directory was moved, and that the old one will not run again. Its
/// `backup` may then continue the old one's, and its tiered history frees the objects that it kept
/// for the old one. Call it on every node that was moved.
///
/// **On a copy whose original is only stopped, this lets erasures reach the original's backups and
/// tiered events.**
///
/// # Errors
///
/// Fails if the directory cannot be written.
pub async fn confirm_move(node: &Node, backup: Option<&Backup>) -> Result<(), BackupError> {
    let Some(directory) = node.journal().directory() else { return Ok(()) };
    let confirmed = node.env().offload(move || directory.confirm(Origin::Copy)).await;
    let failed = |cause| BackupError::unavailable(format!("cannot record the move: {cause}"));
    confirmed.unwrap_or(Err(std::io::ErrorKind::Interrupted.into())).map_err(failed)?;
    match backup {
        Some(backup) => origin::adopt(&backup.0).await.map_err(failed),
        None => Ok(()),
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

    fn problems(&self) -> Vec<String> {
        self.local_problems()
    }

    fn before_shutdown(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let is_working = {
                let state = self.0.state();
                state.writes && state.problems.is_archiving() && self.0.node.leader().is_leader()
            };
            let flush = async {
                // A failure leaves the head as it is.
                if self.flush().await.is_ok() {
                    self.0.write_head().await;
                }
            };
            let flush = async {
                if is_working && timeout(FLUSH_TIMEOUT, flush).await.is_err() {
                    tracing::debug!("handing over before the latest writes are backed up");
                }
            };
            tokio::join!(biased; flush, origin::record_peers(&self.0));
        })
    }

    fn finish(self: Arc<Self>, limit: Duration) -> BoxFuture<'static, Result<(), String>> {
        let limit = limit.max(FLUSH_TIMEOUT);
        Box::pin(async move { stop::finish(&self.0, limit).await.map_err(|it| it.to_string()) })
    }

    fn erase(self: Arc<Self>, erasures: Vec<Erasure>) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(
            async move { erase::follow(&self.0, &erasures).await.map_err(|it| it.to_string()) },
        )
    }

    fn has_expired(self: Arc<Self>, before: Timestamp) -> BoxFuture<'static, Result<bool, String>> {
        Box::pin(async move {
            erase::has_expired(&self.0.location, before).await.map_err(|it| it.to_string())
        })
    }
}
