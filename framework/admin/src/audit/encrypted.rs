//! Encryption of the audit log, whose entries hold free text that can name entities.
//!
//! An encrypted line is `enc:` followed by the base64 of an envelope that holds the original line.

use std::{
    io,
    sync::{Arc, PoisonError},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use duractor::{
    cluster::ADMIN_AUDIT_FILE,
    encryption::{EncryptionError, KeyUsage, Keyring},
};

use super::AuditLog;

const PREFIX: &str = "enc:";
const CONTEXT: &[u8] = b"duractor audit line";
/// The delay after a failed rewrite.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Decrypts the encrypted lines of an audit file, for [`parse`](super::parse). A damaged line is
/// left as it is, and so counts as invalid.
///
/// # Errors
///
/// Returns an error if a line needs a key that is not in the keyring.
pub fn decrypt(bytes: &[u8], keyring: Option<&Keyring>) -> Result<Vec<u8>, EncryptionError> {
    let decrypt_line = |line: &[u8]| {
        let envelope = envelope(line).unwrap_or_default();
        let Some(needed) = Keyring::key_of(&envelope) else { return Ok(line.to_vec()) };
        match keyring.ok_or(EncryptionError::MissingKey { needed })?.open(CONTEXT, &envelope) {
            Err(error) if !error.is_key_problem() => Ok(line.to_vec()),
            opened => opened,
        }
    };
    Ok(lines(bytes).map(decrypt_line).collect::<Result<Vec<_>, _>>()?.concat())
}

fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split_inclusive(|byte| *byte == b'\n')
}

fn envelope(line: &[u8]) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(line.trim_ascii().strip_prefix(PREFIX.as_bytes())?).ok()
}

fn encrypt(line: &[u8], keyring: &Keyring) -> io::Result<String> {
    let line = [line.trim_ascii_end(), &b"\n"[..]].concat();
    let envelope = keyring.seal(CONTEXT, &line).map_err(io::Error::other)?;
    Ok(format!("{PREFIX}{}\n", BASE64_STANDARD.encode(envelope)))
}

/// Returns the keys that a file's lines are encrypted with, each once.
fn usage(bytes: &[u8]) -> Vec<KeyUsage> {
    let of = |line: &[u8]| KeyUsage::file(envelope(line).and_then(|it| Keyring::key_of(&it)), 0);
    let totals = KeyUsage::totals(lines(bytes).map(of));
    totals.iter().map(|total| KeyUsage::file(total.key, bytes.len() as u64)).collect()
}

impl AuditLog {
    /// Returns the node's keys or, until it has started, the configured ones. May block.
    fn keyring(&self) -> io::Result<Option<Keyring>> {
        let mut section = self.encryption.lock().unwrap_or_else(PoisonError::into_inner);
        let keyring = section.keyring(&self.env).map_err(io::Error::other)?;
        Ok(keyring.inspect(|keyring| section.set_keyring(keyring.clone())))
    }

    pub(super) fn decrypted(&self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        decrypt(bytes, self.keyring()?.as_ref()).map_err(io::Error::other)
    }

    /// Returns a line as it is stored.
    pub(super) fn stored(&self, line: String) -> io::Result<String> {
        match self.keyring()? {
            Some(keyring) => encrypt(line.as_bytes(), &keyring),
            None => Ok(line),
        }
    }

    /// Returns the keys that the file needs.
    pub(crate) async fn key_usage(self: &Arc<Self>) -> io::Result<Vec<KeyUsage>> {
        self.locked(|log, _| Ok(usage(&log.contents()?))).await
    }

    /// Uses the node's keys from now on. The returned future keeps the file encrypted under the
    /// current one.
    pub(crate) fn follow(self: &Arc<Self>, keyring: Keyring) -> impl Future<Output = ()> + use<> {
        self.encryption.lock().unwrap_or_else(PoisonError::into_inner).set_keyring(keyring.clone());
        let log = self.clone();
        async move {
            loop {
                let current = keyring.current();
                let keys = keyring.clone();
                match log.locked(move |log, _| log.rekey(&keys)).await {
                    Ok(()) => keyring.rotated(current).await,
                    Err(error) => {
                        tracing::warn!(%error, "failed to re-encrypt the audit log; will retry");
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
            }
        }
    }

    /// Replaces the file if any line is not encrypted under the current key.
    fn rekey(&self, keyring: &Keyring) -> io::Result<()> {
        let bytes = self.contents()?;
        if usage(&bytes).iter().all(|usage| usage.key == Some(keyring.current())) {
            return Ok(());
        }
        let plain = decrypt(&bytes, Some(keyring)).map_err(io::Error::other)?;
        let text: String =
            lines(&plain).map(|it| encrypt(it, keyring)).collect::<Result<_, _>>()?;
        let disk = &self.env.disk;
        let temporary = self.dir.join(format!("{ADMIN_AUDIT_FILE}.tmp"));
        // If this fails although the file exists, so does the next step.
        let _ = disk.remove(&temporary);
        let file = disk.create(&temporary)?;
        file.write_at(0, text.as_bytes())?;
        file.sync_data()?;
        disk.rename(&temporary, &self.path())?;
        disk.sync_dir(&self.dir)
    }
}
