//! The store of a two-node cluster's [witness](duractor::config::witness).
//!
//! Each version of the record is the object `witness-CLUSTER_ID/VERSION`, which is created only if
//! it does not exist. A restore or a forced cluster has a new id, and so a record of its own. No
//! version is ever deleted, because a slow writer could then create it again and believe that it
//! had won.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use duractor::config::witness::{WitnessFuture, WitnessStore};
use duractor_journal::Env;
use futures_util::TryStreamExt;

use crate::{
    error::BackupError,
    format::{envelope, names},
    store::{self, Integrity, Store, StoreError},
};

/// A witness in a shared directory or an object store. [`BackupSetup`](crate::BackupSetup) and the
/// admin API open it from `witness.url`.
///
/// # Examples
///
/// ```
/// use duractor::{Env, config::Config};
/// use duractor_backup::witness::Witness;
///
/// let mut config = Config::default();
/// config.witness.url = "file:///mnt/shared/orders".into();
/// let witness = Witness::open(&config.witness.url, &Env::production())?;
/// config.witness.set_store(witness);
/// # Ok::<(), duractor_backup::BackupError>(())
/// ```
#[derive(Clone)]
pub struct Witness {
    store: Arc<dyn Store>,
    /// The version that was found last, which keeps listings short.
    found: Arc<AtomicU64>,
}

impl Witness {
    /// Opens the witness at a `file://`, `s3://`, `gs://` or `az://` URL, without contacting it.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::InvalidUrl`], also for a list of locations.
    pub fn open(url: &str, env: &Env) -> Result<Self, BackupError> {
        let invalid = |reason| BackupError::InvalidUrl { reason: format!("witness.url: {reason}") };
        if !matches!(store::open_list(url, Integrity::Server, env), Ok(None)) {
            return Err(invalid("a witness is a single location".to_owned()));
        }
        store::open(url, Integrity::Server, env).map(Self::new).map_err(|error| match error {
            BackupError::InvalidUrl { reason } => invalid(reason),
            other => other,
        })
    }

    /// Creates a witness in any store.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self { store, found: Arc::default() }
    }

    /// Returns the highest version above `after`.
    async fn highest(&self, dir: &str, after: u64) -> Result<Option<u64>, StoreError> {
        let number = |name: String| name.rsplit_once('/')?.1.parse::<u64>().ok();
        let listed = self.store.list(dir, &names::prefix(dir, after));
        listed
            .try_fold(None, async |highest: Option<u64>, name| Ok(highest.max(number(name))))
            .await
    }
}

fn dir(cluster_id: u64) -> String {
    format!("witness-{cluster_id:016x}")
}

impl WitnessStore for Witness {
    fn newest(&self, cluster_id: u64) -> WitnessFuture<Option<(u64, Vec<u8>)>> {
        let witness = self.clone();
        Box::pin(async move {
            let dir = dir(cluster_id);
            let after = witness.found.load(Relaxed).saturating_sub(1);
            let mut highest = witness.highest(&dir, after).await?;
            if highest.is_none() && after > 0 {
                highest = witness.highest(&dir, 0).await?;
            }
            witness.found.store(highest.unwrap_or(0), Relaxed);
            let Some(version) = highest else { return Ok(None) };
            let name = names::prefix(&dir, version);
            let object = witness.store.get(&name).await?;
            let object = object.ok_or_else(|| format!("{name} has disappeared"))?;
            let contents = envelope::open(&name, &object, None).map_err(|error| match error {
                BackupError::Damaged { reason, .. } => format!(
                    "{name} is damaged: {reason}; delete the directory {dir} while both nodes run"
                ),
                error => error.to_string(),
            });
            Ok(Some((version, contents?)))
        })
    }

    fn create(&self, cluster_id: u64, version: u64, contents: Vec<u8>) -> WitnessFuture<bool> {
        let store = self.store.clone();
        Box::pin(async move {
            let name = names::prefix(&dir(cluster_id), version);
            // The record has no secrets, and must be readable whatever happens to the keys.
            let object: Bytes = envelope::seal(&name, &contents, None)?;
            if !store.create(&name, object.clone()).await? {
                return Ok(false);
            }
            // Some servers ignore the condition, and would let both nodes win.
            if store.create(&name, object).await? {
                return Err("the store does not support conditional writes".into());
            }
            Ok(true)
        })
    }
}
