//! The master keys in memory: wrapping data keys, envelopes and rotation.
//!
//! ```text
//! wrapped key = master key id (8)  encrypted data key (32)  nonce (12)  tag (16)  crc32c (4)
//! envelope    = "DKE1"  wrapped key  ciphertext  nonce (12)  tag (16)
//! ```
//! The checksum needs no key, so a damaged id is never mistaken for a wrong key, nor the reverse.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use zeroize::Zeroizing;

use super::{
    cipher::{DataKey, KEY_BYTES, TRAILER_BYTES, WRAPPED_BYTES, random},
    error::EncryptionError,
    id::KeyId,
    key::MasterKey,
    provider::KeyProvider,
};
use crate::{
    env::{Entropy, Env},
    wait::until,
};

const MAGIC: &[u8; 4] = b"DKE1";
const WRAPPING: &[u8] = b"duractor data key";
const CHECKED_BYTES: usize = WRAPPED_BYTES - 4;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The master keys of a node. Cheap to clone; all clones follow the same rotations, and only clones
/// are equal.
///
/// A key that the provider no longer returns stays in memory, so that files can still be moved to
/// the current key.
#[derive(Clone)]
pub struct Keyring(Arc<Inner>);

struct Inner {
    provider: Box<dyn KeyProvider>,
    entropy: Arc<dyn Entropy>,
    state: Mutex<State>,
    /// Held during a reload, so that an older result cannot replace a newer one.
    reloading: Mutex<()>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// The provider's keys, the current one first. Never empty after the first load.
    provided: Vec<KeyId>,
    known: BTreeMap<KeyId, Arc<DataKey>>,
    problem: Option<EncryptionError>,
}

// A panic in a provider leaves the state unchanged.
impl UnwindSafe for Keyring {}
impl RefUnwindSafe for Keyring {}

impl PartialEq for Keyring {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Keyring {}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyring").field(&self.key_ids()).finish()
    }
}

impl Keyring {
    /// Loads a provider's keys. May block.
    ///
    /// # Errors
    ///
    /// Returns the provider's error, or [`EncryptionError::Unavailable`] if it has no keys.
    pub fn new(provider: impl KeyProvider, env: &Env) -> Result<Self, EncryptionError> {
        let keyring = Self(Arc::new(Inner {
            provider: Box::new(provider),
            entropy: env.entropy.clone(),
            state: Mutex::default(),
            reloading: Mutex::default(),
            changed: Notify::new(),
        }));
        keyring.load().map(|()| keyring)
    }

    /// Returns the key that encrypts new data.
    #[must_use]
    pub fn current(&self) -> KeyId {
        self.0.state.lock().provided[0]
    }

    /// Returns the keys that the provider last returned, the current one first.
    #[must_use]
    pub fn key_ids(&self) -> Vec<KeyId> {
        self.0.state.lock().provided.clone()
    }

    /// Returns why the latest reload failed, if it did.
    #[must_use]
    pub fn problem(&self) -> Option<EncryptionError> {
        self.0.state.lock().problem.clone()
    }

    /// Asks the provider for its keys again. If the first key has changed, a node that uses this
    /// keyring starts to rewrite its files. May block.
    ///
    /// # Errors
    ///
    /// Fails like [`new`](Self::new). The previous keys then stay in use.
    pub fn reload(&self) -> Result<(), EncryptionError> {
        let _reloading = self.0.reloading.lock();
        let before = self.key_ids();
        let loaded = self.load();
        let known = std::mem::replace(&mut self.0.state.lock().problem, loaded.clone().err());
        match &loaded {
            Err(error) if known.as_ref() != Some(error) => {
                tracing::warn!(%error, "cannot reload the encryption keys; the previous ones stay in use");
            }
            Ok(()) if self.key_ids() != before => {
                tracing::info!(keys = ?self.key_ids(), "reloaded the encryption keys");
                self.0.changed.notify_waiters();
            }
            _ => {}
        }
        loaded
    }

    /// Reloads the keys every second for as long as the provider [asks for
    /// it](KeyProvider::is_polled). A node does this for its own keyring.
    pub async fn follow(self, env: Env) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let keyring = self.clone();
            let poll = move || keyring.0.provider.is_polled().then(|| drop(keyring.reload()));
            if env.offload(poll).await.flatten().is_none() {
                return;
            }
        }
    }

    /// Waits until the current key is another one than `known`.
    pub async fn rotated(&self, known: KeyId) {
        until(&self.0.changed, || (self.current() != known).then_some(())).await;
    }

    /// Encrypts `plaintext` as a self-contained envelope, which is 104 bytes longer. `context` is
    /// not stored, and must be given again to open the envelope.
    ///
    /// # Errors
    ///
    /// Returns [`EncryptionError::Unavailable`] if the system has no source of randomness.
    pub fn seal(&self, context: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let (key, wrapped) = self.new_data_key()?;
        let mut envelope = [&MAGIC[..], &wrapped[..], plaintext, &[0; TRAILER_BYTES][..]].concat();
        key.seal(context, &mut envelope[MAGIC.len() + WRAPPED_BYTES..]);
        Ok(envelope)
    }

    /// Decrypts an envelope that any process with one of these master keys has sealed.
    ///
    /// # Errors
    ///
    /// - [`EncryptionError::WrongKey`] if its master key is not in this keyring.
    /// - [`EncryptionError::Damaged`] if it was modified, or was sealed with another context.
    pub fn open(&self, context: &[u8], envelope: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let (wrapped, message) = split(envelope).ok_or(EncryptionError::Damaged)?;
        let key = Self::unwrap_key(Some(self), wrapped)?;
        let mut message = message.to_vec();
        let len = key.open(context, &mut message).ok_or(EncryptionError::Damaged)?.len();
        message.truncate(len);
        Ok(message)
    }

    /// Returns the master key that an envelope needs, or `None` if it does not begin like an intact
    /// envelope.
    #[must_use]
    pub fn key_of(envelope: &[u8]) -> Option<KeyId> {
        master_of(split(envelope)?.0)
    }

    /// Generates a data key, and returns it with its wrapped form.
    #[doc(hidden)]
    pub fn new_data_key(&self) -> Result<(DataKey, [u8; WRAPPED_BYTES]), EncryptionError> {
        let bytes = random::<KEY_BYTES>(&*self.0.entropy)?;
        let (master, wrapped) = self.wrap(&bytes);
        Ok((DataKey::new(&bytes, master, &*self.0.entropy)?, wrapped))
    }

    /// Returns the same data key, wrapped by the current master key.
    #[doc(hidden)]
    pub fn rewrap(&self, wrapped: &[u8]) -> Result<[u8; WRAPPED_BYTES], EncryptionError> {
        let needed = master_of(wrapped).ok_or(EncryptionError::Damaged)?;
        Ok(self.wrap(&*self.unwrap_bytes(needed, wrapped)?).1)
    }

    fn wrap(&self, bytes: &[u8; KEY_BYTES]) -> (KeyId, [u8; WRAPPED_BYTES]) {
        let master = {
            let state = self.0.state.lock();
            state.known[&state.provided[0]].clone()
        };
        let mut wrapped = [0; WRAPPED_BYTES];
        wrapped[..8].copy_from_slice(&master.master().0);
        wrapped[8..8 + KEY_BYTES].copy_from_slice(&bytes[..]);
        master.seal(WRAPPING, &mut wrapped[8..CHECKED_BYTES]);
        let crc = crc32c::crc32c(&wrapped[..CHECKED_BYTES]);
        wrapped[CHECKED_BYTES..].copy_from_slice(&crc.to_le_bytes());
        (master.master(), wrapped)
    }

    /// Recovers a data key from its wrapped form.
    #[doc(hidden)]
    pub fn unwrap_key(keyring: Option<&Self>, wrapped: &[u8]) -> Result<DataKey, EncryptionError> {
        let needed = master_of(wrapped).ok_or(EncryptionError::Damaged)?;
        let keyring = keyring.ok_or(EncryptionError::MissingKey { needed })?;
        DataKey::new(&*keyring.unwrap_bytes(needed, wrapped)?, needed, &*keyring.0.entropy)
    }

    fn unwrap_bytes(
        &self,
        needed: KeyId,
        wrapped: &[u8],
    ) -> Result<Zeroizing<[u8; KEY_BYTES]>, EncryptionError> {
        let master = self.0.state.lock().known.get(&needed).cloned();
        let wrong = || EncryptionError::WrongKey { needed, available: self.key_ids() };
        let master = master.ok_or_else(wrong)?;
        let mut message = Zeroizing::new(wrapped[8..CHECKED_BYTES].to_vec());
        let opened = master.open(WRAPPING, &mut message).and_then(|it| it.first_chunk());
        opened.map(|bytes| Zeroizing::new(*bytes)).ok_or(EncryptionError::Damaged)
    }

    fn load(&self) -> Result<(), EncryptionError> {
        let keys = self.0.provider.keys()?;
        if keys.is_empty() {
            return Err(EncryptionError::unavailable("the key provider", "it returned no keys"));
        }
        let mut state = self.0.state.lock();
        for key in &keys {
            if let Entry::Vacant(unknown) = state.known.entry(key.id()) {
                let cipher = DataKey::new(&key.bytes, key.id(), &*self.0.entropy)?;
                unknown.insert(Arc::new(cipher));
            }
        }
        state.provided = keys.iter().map(MasterKey::id).collect();
        Ok(())
    }
}

/// Splits an envelope into its wrapped key and its message.
fn split(envelope: &[u8]) -> Option<(&[u8], &[u8])> {
    envelope.strip_prefix(MAGIC)?.split_at_checked(WRAPPED_BYTES)
}

/// Returns the master key of a wrapped key, or `None` if it fails its checksum.
fn master_of(wrapped: &[u8]) -> Option<KeyId> {
    let (checked, crc) = wrapped.split_at_checked(CHECKED_BYTES)?;
    let id = checked.first_chunk().filter(|_| *crc == crc32c::crc32c(checked).to_le_bytes())?;
    Some(KeyId(*id))
}
