//! Keeping a node's copy of the data keys current.

use std::sync::Arc;

use duractor_journal::encryption::{EncryptionError, KeyUsage};

use crate::{
    cipher::Cipher,
    database::{FIRST, Failure, StoredKeys},
    session::Session,
};

/// Reads the data keys. If the node lacks their master key, the session stops.
pub(crate) async fn load(session: &Session) -> Result<(Arc<Cipher>, Arc<StoredKeys>), Failure> {
    let stored = Arc::new(session.database.keys().await?);
    let (mut cipher, known) = session.keys.lock().clone();
    if known.wrapped != stored.wrapped {
        let unwrapped = unwrap(session, &stored).await.map_err(Failure::Key);
        let stop = |failure: &Failure| session.stop(failure.clone().in_shard(FIRST));
        cipher = Arc::new(unwrapped.inspect_err(stop)?);
    }
    *session.keys.lock() = (cipher.clone(), stored.clone());
    Ok((cipher, stored))
}

async fn unwrap(session: &Session, stored: &StoredKeys) -> Result<Cipher, EncryptionError> {
    let keyring = session.settings.keyring.as_ref();
    match (Cipher::new(keyring, &stored.wrapped), keyring.cloned()) {
        // The keys were rotated while this node was away, and its provider may know that.
        (Err(EncryptionError::WrongKey { .. }), Some(reloaded)) => {
            session.env.offload(move || reloaded.reload()).await;
            Cipher::new(keyring, &stored.wrapped)
        }
        (cipher, _) => cipher,
    }
}

/// Returns the keys with which to decrypt values that were just read.
pub(crate) async fn cipher_for(
    session: &Session,
    sealed: Vec<&[u8]>,
) -> Result<Arc<Cipher>, Failure> {
    let cipher = session.keys.lock().0.clone();
    match sealed.iter().all(|value| cipher.key_of(value).is_some()) {
        true => Ok(cipher),
        false => Ok(load(session).await?.0),
    }
}

/// Runs a write of rows, and repeats it if their key was outdated.
pub(crate) async fn write<T, F: Future<Output = Result<T, Failure>>>(
    session: &Session,
    write: impl Fn(&Cipher) -> F,
) -> Result<T, Failure> {
    let cipher = session.keys.lock().0.clone();
    match write(&cipher).await {
        Err(Failure::OutdatedKey) => {}
        written => return written,
    }
    let (cipher, _) = load(session).await?;
    write(&cipher).await
}

/// Counts the database as one file for each master key that it needs, and as an unencrypted one
/// while it has such rows but should not.
pub(crate) fn usage(session: &Session) -> Vec<KeyUsage> {
    let (cipher, stored) = session.keys.lock().clone();
    let wants_keys = session.settings.keyring.is_some() && !session.settings.allow_plaintext;
    let has_plaintext = stored.plaintext.is_some() || (stored.wrapped.is_empty() && wants_keys);
    let mut keys: Vec<_> =
        cipher.masters().map(Some).chain(has_plaintext.then_some(None)).collect();
    keys.sort();
    keys.dedup();
    keys.into_iter().map(|key| KeyUsage::file(key, stored.bytes)).collect()
}
