//! The store of [tiered history](duractor_journal::tier), in the envelopes of backups.

mod members;

use std::{
    sync::{Arc, Mutex, PoisonError, mpsc},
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
use futures_util::{FutureExt, TryStreamExt};
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{
    error::BackupError,
    format::envelope,
    location::Location,
    store::{Redundant, Stalled, Store, StoreError},
};

/// The time limit of a request. Log maintenance can wait this long at the start of an outage.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The number of objects that one request removes.
const DELETIONS: usize = 1000;
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

/// A [`TierStore`] in a [`Location`]. [`BackupSetup::start`](crate::BackupSetup::start) attaches one
/// to a node that has `tier.url`.
pub struct TierLocation {
    location: Location,
    /// The log waits for requests on threads that block, so they cannot run on its runtime.
    runtime: Option<Runtime>,
    problem: Arc<Mutex<Option<String>>>,
    /// The rate limit for repairing redundant locations. 0 means unlimited.
    pub(crate) repair_bytes_per_s: u64,
}

fn unavailable(reason: impl ToString) -> TierError {
    TierError::Unavailable(reason.to_string())
}

async fn limited<T>(request: impl Future<Output = Result<T, StoreError>>) -> Result<T, TierError> {
    let result = timeout(TIMEOUT, request).await;
    result.map_err(|_| unavailable("the request timed out"))?.map_err(unavailable)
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
        let runtime = Some(runtime.map_err(BackupError::unavailable)?);
        Ok(Self { location, runtime, problem: Arc::default(), repair_bytes_per_s: 0 })
    }

    /// Uses a simulated store, whose requests must be complete when they are first polled.
    #[doc(hidden)]
    pub fn immediate(store: Arc<dyn Store>, keyring: Option<Keyring>, env: Env) -> Self {
        let location = Location::new("simulated", store, keyring, env);
        Self { location, runtime: None, problem: Arc::default(), repair_bytes_per_s: 0 }
    }

    /// Connects a node's tiered history to this store. In a cluster, the leader also removes the
    /// history of members that have left.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime.
    pub fn attach(self, node: &Node) {
        let journal = node.journal();
        let Some(tier) = journal.tier() else { return };
        let location = self.location.viewed(Redundant::everywhere);
        let store = location.map_or_else(|| self.location.store.clone(), |it| it.store);
        let log = tier.status().prefix;
        let repairs = self.start_repairs(log.clone());
        tier.attach(Arc::new(self));
        let node = node.clone();
        spawn(Box::pin(async move {
            let members = async {
                match node.cluster() {
                    Some(cluster) => members::run(&node, cluster, &*store, &log).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = node.stopped() => {}
                () = members => {}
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
            let mut is_surveyed = false;
            loop {
                let repaired = repair(&store, &prefix, &mut is_surveyed, bytes_per_s).await;
                *problem.lock().unwrap_or_else(PoisonError::into_inner) =
                    repaired.err().map(|it| it.0);
                sleep(REPAIR_INTERVAL).await;
            }
        };
        Some(self.runtime.as_ref()?.spawn(repairs.boxed()))
    }

    fn start<T: Send + 'static, F>(&self, request: impl FnOnce(Location) -> F) -> Pending<T>
    where
        F: Future<Output = Result<T, TierError>> + Send + 'static,
    {
        let request = request(self.location.clone());
        let (sender, result) = mpsc::channel();
        let request = async move { drop(sender.send(request.await)) }.boxed();
        match &self.runtime {
            Some(runtime) => drop(runtime.spawn(request)),
            None => request.now_or_never().unwrap_or_default(),
        }
        // The mutex only makes the receiver `Sync`.
        let result = Mutex::new(result);
        Box::new(move || {
            let result = result.into_inner().ok().and_then(|it| it.recv().ok());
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
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl TierStore for TierLocation {
    fn put(&self, name: String, contents: Bytes, is_secret: bool) -> Pending<()> {
        self.start(|Location { store, keyring, .. }| async move {
            let object = envelope::seal(&name, &contents, keyring.as_ref().filter(|_| is_secret));
            limited(store.put(&name, object.map_err(unavailable)?)).await?;
            if planted!(TierUnverified)
                || read(&*store, &name, keyring.as_ref()).await? == Some(contents)
            {
                return Ok(());
            }
            Err(unavailable(format!("the store did not keep the object {name}")))
        })
    }

    fn get(&self, name: String) -> Pending<Option<Bytes>> {
        self.start(|it| async move { read(&*it.store, &name, it.keyring.as_ref()).await })
    }

    fn list(&self, dir: String, everywhere: bool) -> Pending<Vec<String>> {
        self.start(|it| async move {
            let location = it.viewed(Redundant::everywhere).filter(|_| everywhere).unwrap_or(it);
            let mut listing = location.store.list(&dir, "");
            let mut names = Vec::new();
            while let Some(name) = limited(listing.try_next()).await? {
                names.push(name);
            }
            Ok(names)
        })
    }

    fn delete(&self, names: Vec<String>) -> Pending<()> {
        self.start(|it| async move {
            let location = it.viewed(Redundant::everywhere).unwrap_or(it);
            for part in names.chunks(DELETIONS) {
                limited(location.store.delete(part.to_vec())).await?;
            }
            Ok(())
        })
    }

    fn problem(&self) -> Option<String> {
        let versions = "the bucket keeps erased events as old versions; turn off its versioning";
        let problem = self.problem.lock().unwrap_or_else(PoisonError::into_inner).clone();
        problem.or_else(|| self.location.store.retains_versions().then(|| versions.to_owned()))
    }
}
