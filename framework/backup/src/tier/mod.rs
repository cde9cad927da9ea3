//! The store of [tiered history](duractor_journal::tier), in the envelopes of backups.

mod owners;
mod peers;
mod requests;

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    time::Duration,
};

use bytes::Bytes;
use duractor::Node;
use duractor_journal::{
    Env,
    encryption::Keyring,
    tier::{Pending, TierError, TierStore},
    wait::spawn,
};
use futures_util::{FutureExt, TryStreamExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
    time::sleep,
};

pub use self::owners::Unowned;
use self::{
    owners::Owners,
    requests::{limited, unavailable},
};
use crate::{
    error::BackupError,
    format::envelope,
    location::Location,
    store::{Redundant, Stalled, Store, StoreError},
};

const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

/// A [`TierStore`] in a [`Location`]. [`BackupSetup::start`](crate::BackupSetup::start) attaches one
/// to a node that has `tier.url`.
pub struct TierLocation {
    location: Location,
    runner: Runner,
    problem: Arc<Mutex<Option<String>>>,
    /// The rate limit for repairing redundant locations. 0 means unlimited.
    pub(crate) repair_bytes_per_s: u64,
    /// Ends with the node, which owns this store.
    owners: Weak<Owners>,
    has_claimed: Arc<AtomicBool>,
}

/// Where the requests run.
enum Runner {
    /// The log waits for requests on threads that block, so they cannot run on its runtime.
    Threads(Runtime),
    /// On the current runtime. The function blocks a simulated thread until a future completes.
    Simulated(fn(BoxFuture<'static, ()>)),
    /// Within the call.
    Immediate,
}

async fn read(
    store: &dyn Store,
    name: &str,
    keys: Option<&Keyring>,
) -> Result<Option<Bytes>, TierError> {
    let Some(object) = limited(store.get(name)).await? else { return Ok(None) };
    match envelope::open(name, &object, keys) {
        Ok(contents) => Ok(Some(contents.into())),
        Err(BackupError::Damaged { reason, .. }) => {
            Err(TierError::Damaged(format!("the object {name} is damaged: {reason}")))
        }
        Err(error) => Err(unavailable(error)),
    }
}

impl TierLocation {
    /// Starts the threads that make the requests.
    ///
    /// # Errors
    ///
    /// Fails if the system cannot start them.
    pub fn new(location: Location) -> Result<Self, BackupError> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).thread_name("duractor-tier").enable_all().build();
        Ok(Self::on(location, Runner::Threads(runtime.map_err(BackupError::unavailable)?)))
    }

    fn on(location: Location, runner: Runner) -> Self {
        // Events stay on the disk rather than move to only one of two mirrors.
        let location = location.viewed(Redundant::by_majority).unwrap_or(location);
        let (problem, owners, has_claimed) = Default::default();
        Self { location, runner, problem, repair_bytes_per_s: 0, owners, has_claimed }
    }

    /// Uses a simulated store, whose requests must be complete when they are first polled.
    #[doc(hidden)]
    pub fn immediate(store: Arc<dyn Store>, keyring: Option<Keyring>, env: Env) -> Self {
        Self::on(Location::new("simulated", store, keyring, env), Runner::Immediate)
    }

    /// Uses a simulated location, for which the log waits by calling `block_on`.
    #[doc(hidden)]
    pub fn simulated(location: Location, block_on: fn(BoxFuture<'static, ()>)) -> Self {
        Self::on(location, Runner::Simulated(block_on))
    }

    /// Connects a node's tiered history to this store. In a cluster, the leader also removes the
    /// history of members that have left.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime.
    pub fn attach(mut self, node: &Node) {
        let journal = node.journal();
        let owners = Owners::new(&self.location, node, self.has_claimed.clone()).map(Arc::new);
        let Some((tier, owners)) = journal.tier().zip(owners) else { return };
        self.owners = Arc::downgrade(&owners);
        let repairs = self.start_repairs(tier.status().prefix);
        tier.attach(Arc::new(self));
        let node = node.clone();
        spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = node.stopped() => {}
                () = owners.run() => {}
                () = peers::resolve_doubt(&node) => {}
            }
            repairs.inspect(JoinHandle::abort);
        }));
    }

    /// Keeps repairing the objects below `prefix`, if the location is redundant.
    fn start_repairs(&self, prefix: String) -> Option<JoinHandle<()>> {
        let store = self.location.redundant.clone()?;
        let problem = self.problem.clone();
        let bytes_per_s = self.repair_bytes_per_s;
        let repairs = async move {
            let (mut is_surveyed, mut has_failed) = (false, false);
            loop {
                // Each renewal of the log's claim looks at all locations.
                if has_failed || !is_surveyed || store.has_seen_faults() {
                    let repaired = repair(&store, &prefix, &mut is_surveyed, bytes_per_s).await;
                    has_failed = repaired.is_err();
                    *problem.lock() = repaired.err().map(|it| it.0);
                }
                sleep(REPAIR_INTERVAL).await;
            }
        };
        match &self.runner {
            Runner::Threads(runtime) => Some(runtime.spawn(repairs.boxed())),
            Runner::Simulated(_) => Some(spawn(repairs.boxed())),
            Runner::Immediate => None,
        }
    }

    fn start<T: Send + 'static, F>(&self, request: impl FnOnce(Location) -> F) -> Pending<T>
    where
        F: Future<Output = Result<T, TierError>> + Send + 'static,
    {
        let request = request(self.location.clone());
        let (sender, result) = mpsc::channel();
        let request = async move { drop(sender.send(request.await)) }.boxed();
        let mut simulated = None;
        match &self.runner {
            Runner::Threads(runtime) => drop(runtime.spawn(request)),
            Runner::Simulated(block_on) => simulated = Some((*block_on, spawn(request))),
            Runner::Immediate => request.now_or_never().unwrap_or_default(),
        }
        // The mutex only makes the receiver `Sync`.
        let result = Mutex::new(result);
        Box::new(move || {
            if let Some((block_on, task)) = simulated {
                block_on(task.map(drop).boxed());
            }
            let result = result.into_inner().recv().ok();
            result.unwrap_or_else(|| Err(unavailable("the request was cancelled")))
        })
    }
}

/// Repairs what reads and listings have found, and fails if a fault remains. The log's scrub reads
/// every object.
async fn repair(
    store: &Redundant,
    prefix: &str,
    is_surveyed: &mut bool,
    bytes_per_s: u64,
) -> Result<(), StoreError> {
    // A new location has no marks until the log has written its first claim.
    if store.list(&format!("{prefix}/claims"), "").try_next().await?.is_none() {
        return Ok(());
    }
    *is_surveyed &= !store.inspect().await?;
    if !*is_surveyed {
        *is_surveyed = store.survey(prefix, "", &|_| true).await.is_ok();
    }
    let mut stalled = Stalled::default();
    while let Some(bytes) = store.repair_next(&|_| true, &mut stalled).await? {
        sleep(Duration::from_millis((bytes * 1000).checked_div(bytes_per_s).unwrap_or(0))).await;
    }
    let redundancy = store.redundancy().await?;
    if redundancy.faults.is_empty() { Ok(()) } else { Err(StoreError(redundancy.to_string())) }
}

impl Drop for TierLocation {
    fn drop(&mut self) {
        if let Runner::Threads(runtime) = std::mem::replace(&mut self.runner, Runner::Immediate) {
            runtime.shutdown_background();
        }
    }
}

impl TierStore for TierLocation {
    fn put(&self, name: String, contents: Bytes, is_secret: bool) -> Pending<()> {
        let has_claimed = self.has_claimed.clone();
        self.start(|it| async move {
            let Location { store, keyring, .. } = it.viewed(Redundant::confirming).unwrap_or(it);
            let object = envelope::seal(&name, &contents, keyring.as_ref().filter(|_| is_secret));
            limited(store.put(&name, object.map_err(unavailable)?)).await?;
            if planted!(TierUnverified)
                || read(&*store, &name, keyring.as_ref()).await? == Some(contents)
            {
                // A claim precedes every other object.
                has_claimed.store(true, Relaxed);
                return Ok(());
            }
            Err(unavailable(format!("the store did not keep the object {name}")))
        })
    }

    fn put_unverified(&self, name: String, contents: Bytes) -> Pending<()> {
        self.start(|it| async move {
            let object = envelope::seal(&name, &contents, None).map_err(unavailable)?;
            limited(it.store.put(&name, object)).await
        })
    }

    fn get(&self, name: String) -> Pending<Option<Bytes>> {
        self.start(|it| async move { read(&*it.store, &name, it.keyring.as_ref()).await })
    }

    fn list(&self, dir: String, everywhere: bool) -> Pending<Vec<String>> {
        self.start(|it| async move {
            let location = it.viewed(Redundant::everywhere).filter(|_| everywhere).unwrap_or(it);
            requests::list(&*location.store, &dir).await
        })
    }

    fn delete(&self, names: Vec<String>) -> Pending<()> {
        self.start(|it| async move {
            let location = it.viewed(Redundant::everywhere).unwrap_or(it);
            requests::delete(&*location.store, &names).await
        })
    }

    fn problem(&self) -> Option<String> {
        let versions = "the bucket keeps erased events as old versions; turn off its versioning";
        let problem = self.problem.lock().clone();
        problem.or_else(|| self.location.store.retains_versions().then(|| versions.to_owned()))
    }

    fn survey(&self) -> BoxFuture<'static, Result<(), TierError>> {
        let owners = self.owners.upgrade();
        Box::pin(async move {
            match owners {
                Some(owners) => owners.survey().await,
                None => Err(unavailable("the store is not attached to a running node")),
            }
        })
    }

    fn unowned(&self) -> Vec<String> {
        self.owners.upgrade().map_or(Vec::new(), |it| it.unowned().keys().cloned().collect())
    }
}
