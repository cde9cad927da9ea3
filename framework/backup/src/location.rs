//! Reading and writing the objects of a backup location.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{
    Env,
    backoff::Backoff,
    encryption::{EncryptionError, Keyring},
};
use futures_util::TryStreamExt;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    catalog::Catalog,
    error::BackupError,
    format::{
        data::Data,
        envelope,
        erasures::Erasures,
        manifest::{Head, Manifest, ObjectRef},
        names,
    },
    store::{self, Integrity, Redundant, Store, StoreError, StoreFuture},
};

/// The time limit for one request to the store, without the time to transfer a large object.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a restore or a verification repeats a failed read.
const PATIENCE: Duration = Duration::from_secs(120);
/// How many of the newest manifests may be damaged before the location counts as unreadable.
const MAX_DAMAGED_MANIFESTS: usize = 16;

/// A place where backups are stored, together with the keys that encrypt them. Cheap to clone.
#[derive(Clone)]
pub struct Location {
    name: Arc<str>,
    pub(crate) store: Arc<dyn Store>,
    /// The same store, if it spans several locations.
    pub(crate) redundant: Option<Redundant>,
    pub(crate) keyring: Option<Keyring>,
    pub(crate) env: Env,
    /// How long a failed read is repeated.
    patience: Duration,
    /// Whether a key that remains only in memory counts as missing.
    is_strict: bool,
}

/// The newest state of a location.
pub(crate) struct Latest {
    /// The newest manifest that is intact, [confirmed](Manifest::confirm) by the head.
    pub(crate) manifest: Option<Manifest>,
    pub(crate) head: Head,
    /// The highest manifest number that is known to have been used.
    pub(crate) highest: u64,
    /// The loss of the head or of a newer manifest.
    pub(crate) loss: Option<BackupError>,
}

pub(crate) fn failed(object: &str, StoreError(reason): StoreError) -> BackupError {
    BackupError::Store { object: object.to_owned(), reason }
}

/// Awaits a request to the store.
pub(crate) async fn request<T>(object: &str, sent: StoreFuture<'_, T>) -> Result<T, BackupError> {
    transfer(object, 0, sent).await
}

/// Awaits a request that transfers this many bytes.
async fn transfer<T>(object: &str, bytes: u64, sent: StoreFuture<'_, T>) -> Result<T, BackupError> {
    let result = timeout(REQUEST_TIMEOUT + store::transfer_time(bytes), sent).await;
    let result = result.unwrap_or_else(|_| Err(StoreError("the request timed out".into())));
    result.map_err(|error| failed(object, error))
}

impl Location {
    /// Opens the location at a `file://`, `s3://`, `gs://` or `az://` URL. Credentials come from
    /// the provider's usual environment variables, or from the machine's role.
    ///
    /// Several URLs with commas between them are [redundant](Self::redundant()) locations. They are
    /// mirrors, unless the list ends with a parity, as in `URL, URL, URL, parity=1`.
    ///
    /// With a keyring, new objects are encrypted. Unencrypted ones can still be read.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::InvalidUrl`]. The store is not contacted.
    pub fn open(url: &str, keyring: Option<Keyring>, env: Env) -> Result<Self, BackupError> {
        Self::open_with(url, Integrity::Server, keyring, env)
    }

    pub(crate) fn open_with(
        url: &str,
        integrity: Integrity,
        keyring: Option<Keyring>,
        env: Env,
    ) -> Result<Self, BackupError> {
        Ok(match store::open_list(url, integrity, &env)? {
            Some(store) => Self::spanning(url, store, keyring, env),
            None => Self::new(url, store::open(url, integrity, &env)?, keyring, env),
        })
    }

    /// Creates a location in any store. `name` appears in messages.
    pub fn new(name: &str, store: Arc<dyn Store>, keyring: Option<Keyring>, env: Env) -> Self {
        let patience = Duration::ZERO;
        Self { name: name.into(), store, redundant: None, keyring, env, patience, is_strict: false }
    }

    /// Creates a location that spans 2 to 16 named stores, of which any `parity` can be lost.
    /// Writes also need a majority of them, except that backups continue in one of two mirrors. The
    /// stores must keep their order and their parity.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::InvalidUrl`] if a name repeats, or a number is out of range.
    pub fn redundant(
        stores: Vec<(String, Arc<dyn Store>)>,
        parity: usize,
        keyring: Option<Keyring>,
        env: Env,
    ) -> Result<Self, BackupError> {
        let names: Vec<_> = stores.iter().map(|(name, _)| name.as_str()).collect();
        let name = format!("{}, parity={parity}", names.join(", "));
        Ok(Self::spanning(&name, Redundant::new(stores, parity, env.clone())?, keyring, env))
    }

    fn spanning(name: &str, store: Redundant, keyring: Option<Keyring>, env: Env) -> Self {
        Self { redundant: Some(store.clone()), ..Self::new(name, Arc::new(store), keyring, env) }
    }

    /// Returns this location with another view of its redundant store, if it has one.
    pub(crate) fn viewed(&self, view: fn(&Redundant) -> Redundant) -> Option<Self> {
        let store = view(self.redundant.as_ref()?);
        Some(Self { redundant: Some(store.clone()), store: Arc::new(store), ..self.clone() })
    }

    fn read_only(&self) -> Self {
        self.viewed(Redundant::read_only).unwrap_or_else(|| self.clone())
    }

    /// Returns this location with reads that outlast an outage of the store, and change nothing.
    pub(crate) fn patient(&self) -> Self {
        Self { patience: PATIENCE, ..self.read_only() }
    }

    /// Returns this location as a new process with the configured keys would read it.
    pub(crate) fn strict(&self) -> Self {
        Self { is_strict: true, ..self.clone() }
    }

    /// Marks a new location, so that the nodes can tell it from a share that is not
    /// mounted. A location that is in use stays unchanged. Of [redundant](Self::redundant())
    /// locations, this also admits an empty directory that replaces a lost one.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be written.
    pub async fn init(&self) -> Result<(), BackupError> {
        if let Some(store) = &self.redundant {
            request(names::LAYOUT, Box::pin(store.init())).await?;
        }
        // It has no secrets, and must be readable with any key.
        let head = serde_json::to_vec(&Head::default()).map_err(BackupError::unavailable)?;
        self.create(names::HEAD, envelope::seal(names::HEAD, &head, None)?).await.map(drop)
    }

    /// Returns the location's URL or name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the hash of the name, which is stored to recognize the location.
    pub(crate) fn id(&self) -> u64 {
        xxh3_64(self.name.as_bytes())
    }

    /// Fails if the location is blank, and may therefore be a share that is not mounted.
    pub(crate) async fn expect_mounted(&self) -> Result<(), BackupError> {
        if self.store.may_be_unmounted() && self.size(names::HEAD).await?.is_none() {
            return Err(BackupError::Unmarked { location: self.name().to_owned() });
        }
        Ok(())
    }

    /// Returns what the location can restore, according to its newest intact manifest.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read, or the key does not fit.
    pub async fn catalog(&self) -> Result<Catalog, BackupError> {
        Ok(self.read_only().latest().await?.manifest.as_ref().map(Catalog::of).unwrap_or_default())
    }

    pub(crate) fn empty(&self) -> BackupError {
        BackupError::Empty { location: self.name().to_owned() }
    }

    /// Runs work that takes CPU time or may wait for a key.
    pub(crate) async fn offload<T: Send + 'static>(
        &self,
        job: impl FnOnce(Option<&Keyring>) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let keyring = self.keyring.clone();
        let done = self.env.offload(move || job(keyring.as_ref())).await;
        done.unwrap_or_else(|| Err(BackupError::unavailable("a background job was cancelled")))
    }

    /// Repeats a read while the store fails, for as long as this location's patience lasts.
    pub(crate) async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, BackupError>
    where
        F: Future<Output = Result<T, BackupError>>,
    {
        let mut failing_since = None;
        let mut backoff = Backoff::from_millis(100, 5_000);
        loop {
            match attempt().await {
                Err(BackupError::Store { object, reason })
                    if failing_since.get_or_insert_with(Instant::now).elapsed() < self.patience
                        && !store::is_permanent(&reason) =>
                {
                    tracing::warn!(object, reason, "cannot read the backup store; will retry");
                }
                result => return result,
            }
            sleep(backoff.advance()).await;
        }
    }

    pub(crate) async fn size(&self, name: &str) -> Result<Option<u64>, BackupError> {
        self.retry(|| request(name, self.store.size(name))).await
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let mut sent = self.store.get(name);
        if let Ok(result) = timeout(REQUEST_TIMEOUT / 2, &mut sent).await {
            return result.map_err(|error| failed(name, error));
        }
        let bytes = request(name, self.store.size(name)).await?;
        transfer(name, bytes.unwrap_or(0), sent).await
    }

    /// Reads, checks and decodes an object.
    async fn read<T: Send + 'static>(
        &self,
        name: &str,
        decode: impl FnOnce(&str, &[u8]) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let found = self.retry(|| self.get(name)).await?;
        let object = found.ok_or_else(|| BackupError::Missing { object: name.to_owned() })?;
        let name = name.to_owned();
        if let Some(available) =
            self.keyring.as_ref().filter(|_| self.is_strict).map(Keyring::key_ids)
            && let Some(needed) = envelope::key_of(&object).filter(|key| !available.contains(key))
        {
            let source = EncryptionError::WrongKey { needed, available };
            return Err(BackupError::Encryption { object: name, source });
        }
        self.offload(move |keys| decode(&name, &envelope::open(&name, &object, keys)?)).await
    }

    /// Checks an object's envelope.
    pub(crate) async fn check(&self, name: &str) -> Result<(), BackupError> {
        self.read(name, |_, _| Ok(())).await
    }

    pub(crate) async fn read_json<T>(&self, name: &str) -> Result<T, BackupError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let decode = |name: &str, body: &[u8]| {
            serde_json::from_slice(body).map_err(|error| BackupError::damaged(name, error))
        };
        self.read(name, decode).await
    }

    pub(crate) async fn read_manifest(&self, number: u64) -> Result<Manifest, BackupError> {
        let name = names::manifest(number);
        let manifest: Manifest = self.read_json(&name).await?;
        if !manifest.has_valid_points() {
            return Err(BackupError::damaged(&name, "its restore points are malformed"));
        }
        Ok(manifest)
    }

    pub(crate) async fn read_erasures(&self, name: &str) -> Result<Erasures, BackupError> {
        let decode = |name: &str, body: &[u8]| {
            postcard::from_bytes(body).map_err(|error| BackupError::damaged(name, error))
        };
        self.read(name, decode).await
    }

    pub(crate) async fn read_data(
        &self,
        object: &ObjectRef,
        keys: Arc<Erasures>,
    ) -> Result<Data, BackupError> {
        self.read(&object.name, move |name, body| Data::decode(name, body, &keys)).await
    }

    async fn put_sealed(&self, name: &str, body: Vec<u8>) -> Result<(), BackupError> {
        let sealed = name.to_owned();
        self.put(name, self.offload(move |keys| envelope::seal(&sealed, &body, keys)).await?).await
    }

    pub(crate) async fn put_json(
        &self,
        name: &str,
        value: &impl Serialize,
    ) -> Result<(), BackupError> {
        let body = serde_json::to_vec(value).map_err(|error| BackupError::damaged(name, error))?;
        self.put_sealed(name, body).await
    }

    pub(crate) async fn put(&self, name: &str, object: Bytes) -> Result<(), BackupError> {
        transfer(name, object.len() as u64, self.store.put(name, object)).await
    }

    /// Creates an object, or returns `false` if it exists.
    pub(crate) async fn create(&self, name: &str, object: Bytes) -> Result<bool, BackupError> {
        transfer(name, object.len() as u64, self.store.create(name, object)).await
    }

    pub(crate) async fn put_erasures(
        &self,
        name: &str,
        erasures: &Erasures,
    ) -> Result<(), BackupError> {
        let body = postcard::to_stdvec(erasures).map_err(BackupError::unavailable)?;
        self.put_sealed(name, body).await
    }

    /// Creates a manifest, or returns `false` if one with its number exists.
    pub(crate) async fn create_manifest(&self, manifest: &Manifest) -> Result<bool, BackupError> {
        let name = names::manifest(manifest.number);
        let body = serde_json::to_vec(manifest).map_err(BackupError::unavailable)?;
        // An earlier release would restore with the wrong erasures, and delete the retired ones.
        let version = if manifest.retired.is_empty() { 1 } else { envelope::VERSION };
        let sealed = name.clone();
        let object = self.offload(move |keys| envelope::seal_as(version, &sealed, &body, keys));
        self.create(&name, object.await?).await
    }

    /// Returns the highest numbers of the manifests after this one.
    pub(crate) async fn newest_after(&self, number: u64) -> Result<BTreeSet<u64>, BackupError> {
        self.retry(|| self.list_after(number)).await
    }

    async fn list_after(&self, number: u64) -> Result<BTreeSet<u64>, BackupError> {
        let mut listed = self.store.list(names::MANIFESTS, &names::manifest(number));
        let mut newest = BTreeSet::new();
        while let Some(name) = request(names::MANIFESTS, Box::pin(listed.try_next())).await? {
            newest.extend(names::number(&name));
            if newest.len() > MAX_DAMAGED_MANIFESTS {
                newest.pop_first();
            }
        }
        Ok(newest)
    }

    pub(crate) async fn latest(&self) -> Result<Latest, BackupError> {
        self.viewed(Redundant::undisturbed).as_ref().unwrap_or(self).find_latest().await
    }

    async fn find_latest(&self) -> Result<Latest, BackupError> {
        let (head, mut loss) = match self.read_json::<Head>(names::HEAD).await {
            Ok(head) => (head, None),
            Err(error) if error.is_loss() => (Head::default(), Some(error)),
            Err(error) => return Err(error),
        };
        let after = head.manifest.saturating_sub(MAX_DAMAGED_MANIFESTS as u64);
        let mut numbers = self.newest_after(after).await?;
        if numbers.is_empty() && after > 0 {
            numbers = self.newest_after(0).await?;
        }
        numbers.extend(Some(head.manifest).filter(|number| *number > 0));
        let highest = numbers.last().copied().unwrap_or(0);
        for number in numbers.into_iter().rev() {
            match self.read_manifest(number).await {
                Ok(mut manifest) => {
                    if head.manifest == number {
                        manifest.confirm(head.confirmed);
                    }
                    return Ok(Latest { manifest: Some(manifest), head, highest, loss });
                }
                Err(error) if error.is_loss() => loss = loss.or(Some(error)),
                Err(error) => return Err(error),
            }
        }
        match loss {
            None | Some(BackupError::Missing { .. }) if highest == 0 => {
                Ok(Latest { manifest: None, head, highest, loss: None })
            }
            loss => Err(loss.unwrap_or_else(|| self.empty())),
        }
    }

    /// Returns the erasures of a chain, given the catalog's current ones.
    pub(crate) async fn erasures_of(
        &self,
        catalog: &Manifest,
        current: &Arc<Erasures>,
        chain: u64,
    ) -> Result<Arc<Erasures>, BackupError> {
        match catalog.erasures_of(chain) {
            name if name == catalog.erasures => Ok(current.clone()),
            name => self.read_erasures(name).await.map(Arc::new),
        }
    }

    /// Returns the newest state with its erasures. A running archiver replaces those at any time.
    pub(crate) async fn latest_with_erasures(
        &self,
    ) -> Result<(Latest, Manifest, Arc<Erasures>), BackupError> {
        let mut tried = String::new();
        loop {
            let mut latest = self.latest().await?;
            let manifest = latest.manifest.take().ok_or_else(|| self.empty())?;
            match self.read_erasures(&manifest.erasures).await {
                Ok(erasures) => return Ok((latest, manifest, Arc::new(erasures))),
                Err(BackupError::Missing { object }) if object != tried => tried = object,
                Err(error) => return Err(latest.loss.unwrap_or(error)),
            }
        }
    }
}
