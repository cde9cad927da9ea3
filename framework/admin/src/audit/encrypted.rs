//! Encryption of the audit log, whose entries hold free text that can name entities.
//!
//! An encrypted line is `enc:` followed by the base64 of an envelope that holds the original line.

use std::{io, sync::Arc, time::Duration};

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, prelude::BASE64_STANDARD};
use duractor::{
    Env,
    cluster::ADMIN_AUDIT_FILE,
    encryption::{EncryptionError, KeyUsage, Keyring, MasterKey},
};

use super::{AuditLog, files::File};

const PREFIX: &str = "enc:";
const CONTEXT: &[u8] = b"duractor audit line";
/// The size of the longest stored line that is decoded. No release has written a longer one, even
/// with the largest `admin.max_body_bytes`.
const MAX_LINE_BYTES: usize = 128 << 20;
/// The delay after a failed rewrite.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Decrypts the encrypted lines of an audit file, for [`parse`](super::parse). A line that is
/// damaged or longer than 128 MiB is left as it is, and so counts as invalid.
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
    let mut plain = Vec::with_capacity(bytes.len());
    for line in lines(bytes) {
        plain.extend(decrypt_line(line)?);
    }
    Ok(plain)
}

fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split_inclusive(|byte| *byte == b'\n')
}

fn envelope(line: &[u8]) -> Option<Vec<u8>> {
    if line.len() > MAX_LINE_BYTES {
        return None;
    }
    BASE64_STANDARD.decode(line.trim_ascii().strip_prefix(PREFIX.as_bytes())?).ok()
}

fn encrypt(line: &[u8], keyring: &Keyring) -> io::Result<String> {
    let line = [line.trim_ascii_end(), &b"\n"[..]].concat();
    let envelope = keyring.seal(CONTEXT, &line).map_err(io::Error::other)?;
    Ok(format!("{PREFIX}{}\n", BASE64_STANDARD.encode(envelope)))
}

/// Encrypts every line of a file under the current key, except those that would become too long to
/// be decrypted again.
fn reencrypt(bytes: &[u8], keyring: &Keyring) -> io::Result<Vec<u8>> {
    let mut stored = Vec::new();
    for line in lines(&decrypt(bytes, Some(keyring)).map_err(io::Error::other)?) {
        let encrypted =
            (line.len() < MAX_LINE_BYTES).then(|| encrypt(line, keyring)).transpose()?;
        let encrypted = encrypted.filter(|it| it.len() <= MAX_LINE_BYTES);
        stored.extend_from_slice(encrypted.as_ref().map_or(line, String::as_bytes));
    }
    Ok(stored)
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
        let mut section = self.encryption.lock();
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

    /// Returns the keys that each file needs.
    pub(crate) async fn key_usage(self: &Arc<Self>) -> io::Result<Vec<KeyUsage>> {
        self.locked(|log, _| {
            let mut all = Vec::new();
            for file in log.files()? {
                all.extend(usage(&log.contents(&file)?));
            }
            Ok(all)
        })
        .await
    }

    /// Uses the node's keys from now on. The returned future keeps the files encrypted under the
    /// current one.
    pub(crate) fn follow(self: &Arc<Self>, keyring: Keyring) -> impl Future<Output = ()> + use<> {
        self.encryption.lock().set_keyring(keyring.clone());
        let log = self.clone();
        async move {
            loop {
                let current = keyring.current();
                let keys = keyring.clone();
                let rekeyed = log.locked(move |log, _| {
                    log.files()?.iter().try_for_each(|file| log.rekey(file, &keys))
                });
                match rekeyed.await {
                    Ok(()) => keyring.rotated(current).await,
                    Err(error) => {
                        tracing::warn!(%error, "failed to re-encrypt the audit log; will retry");
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
            }
        }
    }

    /// Replaces a file if any line is not encrypted under the current key.
    fn rekey(&self, file: &File, keyring: &Keyring) -> io::Result<()> {
        let bytes = self.contents(file)?;
        if usage(&bytes).iter().all(|usage| usage.key == Some(keyring.current())) {
            return Ok(());
        }
        let stored = reencrypt(&bytes, keyring)?;
        let disk = &self.env.disk;
        let temporary = self.dir.join(format!("{ADMIN_AUDIT_FILE}.tmp"));
        // If this fails although the file exists, so does the next step.
        let _ = disk.remove(&temporary);
        let copy = disk.create(&temporary)?;
        copy.write_at(0, &stored)?;
        copy.sync_data()?;
        disk.rename(&temporary, &self.dir.join(&file.name))?;
        disk.sync_dir(&self.dir)
    }
}

/// Returns the keyring of the fuzz target, whose key is the hash of the lines' context.
fn fixed_keyring() -> Keyring {
    let key = MasterKey::from_bytes(digest(&SHA256, CONTEXT).as_ref()).expect("the key is valid");
    Keyring::new(key, &Env::production()).expect("there is a key")
}

/// Reads arbitrary bytes as an audit file.
///
/// # Panics
///
/// Panics if decrypting grows a file or fails for any reason but a missing key, or if encrypting
/// and decrypting changes a line.
pub fn fuzz(bytes: &[u8]) {
    let keyring = fixed_keyring();
    let needed: Vec<_> = usage(bytes).iter().filter_map(|usage| usage.key).collect();
    match decrypt(bytes, None) {
        Ok(plain) => assert!(needed.is_empty() && plain == bytes),
        Err(error) => assert!(!needed.is_empty() && error.is_key_problem()),
    }
    let plain = match decrypt(bytes, Some(&keyring)) {
        Ok(plain) => plain,
        Err(_) => return assert!(needed.iter().any(|key| *key != keyring.current())),
    };
    assert!(plain.len() <= bytes.len());
    // Each line grows by a wrapped key, so many empty ones would exceed a fuzzer's memory limit.
    let some = |file: &[u8]| lines(file).take(16).collect::<Vec<_>>().concat();
    let stored = reencrypt(&some(bytes), &keyring).expect("the keys are known");
    assert!(usage(&stored).iter().all(|usage| usage.key == Some(keyring.current())));
    let again = decrypt(&stored, Some(&keyring)).expect("the key is known");
    let before = some(&plain);
    assert!(
        lines(&again).map(<[u8]>::trim_ascii_end).eq(lines(&before).map(<[u8]>::trim_ascii_end))
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_never_yields_a_line_that_was_not_written() {
        let keyring = fixed_keyring();
        for seed in 1..=300_u64 {
            let mut state = seed;
            let mut below = |bound: usize| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) as usize % bound
            };
            let written: Vec<_> =
                (0..=below(4)).map(|at| format!("{{{at}{}}}\n", "x".repeat(below(200)))).collect();
            let mut file = reencrypt(written.concat().as_bytes(), &keyring).unwrap();
            let intact = decrypt(&file, Some(&keyring)).unwrap();
            assert_eq!(intact, written.concat().as_bytes(), "seed {seed}");
            for _ in 0..=below(3) {
                let at = below(file.len());
                match below(4) {
                    0 => file[at] ^= 1 << below(8),
                    1 => file.insert(at, b'\n'),
                    2 => file[at] = b'A',
                    _ => file.truncate(at + 1),
                }
            }
            assert!(std::panic::catch_unwind(|| fuzz(&file)).is_ok(), "seed {seed}");
            let plain = decrypt(&file, Some(&keyring));
            for line in lines(&plain.unwrap_or_else(|error| panic!("seed {seed}: {error}"))) {
                let is_original = written.iter().any(|it| it.as_bytes() == line);
                assert!(is_original || lines(&file).any(|it| it == line), "seed {seed}");
            }
        }
    }

    #[test]
    fn oversized_line_is_not_decoded() {
        let stored = encrypt(b"{}", &fixed_keyring()).unwrap();
        let padded = |len| {
            let mut line = vec![b' '; len];
            line[..stored.len() - 1].copy_from_slice(stored.trim_end().as_bytes());
            line
        };
        assert!(envelope(&padded(1_000)).is_some());
        assert!(envelope(&padded(MAX_LINE_BYTES + 1)).is_none());
    }
}
