//! Data keys: AES-256-GCM with nonces that never repeat.
//!
//! Every message is stored with its nonce, so no counter has to survive a crash. Each time a key is
//! loaded, its nonces count up from a new random 96-bit number. `docs/design/security.md` explains
//! why they do not repeat.

use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use zeroize::Zeroizing;

use super::{error::EncryptionError, id::KeyId};
use crate::env::Entropy;

pub(super) const KEY_BYTES: usize = 32;
/// The size of the nonce and the tag that follow each ciphertext.
pub const TRAILER_BYTES: usize = NONCE_LEN + 16;
/// The size of a wrapped data key: the master key's id, the encrypted key and its trailer, and a
/// crc32c of these.
pub const WRAPPED_BYTES: usize = 8 + KEY_BYTES + TRAILER_BYTES + 4;

/// Returns random bytes that are fit for a key or a nonce.
pub(super) fn random<const N: usize>(
    entropy: &dyn Entropy,
) -> Result<Zeroizing<[u8; N]>, EncryptionError> {
    let mut bytes = Zeroizing::new([0; N]);
    let filled = entropy.fill_secret(&mut bytes[..]);
    filled.map_err(|error| EncryptionError::unavailable("the random number generator", error))?;
    Ok(bytes)
}

/// A key that encrypts and authenticates the messages of one file or envelope.
pub struct DataKey {
    key: LessSafeKey,
    master: KeyId,
    first_nonce: u128,
    used: AtomicU64,
}

impl DataKey {
    pub(super) fn new(
        key: &[u8; KEY_BYTES],
        master: KeyId,
        entropy: &dyn Entropy,
    ) -> Result<Self, EncryptionError> {
        let key = UnboundKey::new(&AES_256_GCM, key)
            .map_err(|error| EncryptionError::unavailable("the cryptography library", error))?;
        let first_nonce = u128::from_le_bytes(*random::<16>(entropy)?);
        Ok(Self { key: LessSafeKey::new(key), master, first_nonce, used: AtomicU64::new(0) })
    }

    /// Returns the master key that wraps this key.
    #[must_use]
    pub fn master(&self) -> KeyId {
        self.master
    }

    /// Encrypts a message in place, and binds it to `context`. Its last [`TRAILER_BYTES`] bytes
    /// are overwritten with the trailer.
    ///
    /// # Panics
    ///
    /// Panics if the message has no space for the trailer, or is longer than 64 GiB.
    pub fn seal(&self, context: &[u8], message: &mut [u8]) {
        let (text, trailer) = message.split_at_mut(message.len() - TRAILER_BYTES);
        let count = self.used.fetch_add(1, Ordering::Relaxed);
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(
            &self.first_nonce.wrapping_add(count.into()).to_le_bytes()[..NONCE_LEN],
        );
        trailer[..NONCE_LEN].copy_from_slice(&nonce);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(context), text);
        let tag = tag.expect("AES-GCM accepts messages of up to 64 GiB");
        trailer[NONCE_LEN..].copy_from_slice(tag.as_ref());
    }

    /// Decrypts a message in place, and returns it without its trailer. Returns `None` if it fails
    /// authentication.
    pub fn open<'a>(&self, context: &[u8], message: &'a mut [u8]) -> Option<&'a mut [u8]> {
        let (text, trailer) = message.split_at_mut(message.len().checked_sub(TRAILER_BYTES)?);
        let (nonce, tag) = trailer.split_first_chunk::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        self.key.open_in_place_separate_tag(nonce, Aad::from(context), tag, text).ok()
    }
}
