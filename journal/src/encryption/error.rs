//! Errors of keys and ciphers.

use std::fmt;

use super::id::KeyId;

/// The reason why keys could not be loaded, or data could not be decrypted. Nothing was changed.
/// The message never contains a key.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncryptionError {
    /// The provider failed, for example because the key file is missing.
    #[error("cannot get the encryption key from {origin}: {reason}")]
    Unavailable {
        /// The source of the key.
        origin: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The provider returned a malformed or weak key.
    #[error(
        "invalid encryption key in {origin}: {reason}; generate a key with `duractor encryption \
         generate-key FILE` or `openssl rand -hex 32`"
    )]
    InvalidKey {
        /// The source of the key.
        origin: String,
        /// What is wrong with the key.
        reason: String,
    },
    /// The data is encrypted, and no key is configured.
    #[error(
        "the data is encrypted with key {needed}, but no encryption key is configured; set \
         encryption.key_file, or pass --key-file to a duractor command"
    )]
    MissingKey {
        /// The key that the data needs.
        needed: KeyId,
    },
    /// The data is encrypted with another key than the configured ones.
    #[error(
        "wrong encryption key: the data is encrypted with key {needed}, but the configured keys \
         are {available:?}; add the right key on its own line"
    )]
    WrongKey {
        /// The key that the data needs.
        needed: KeyId,
        /// The configured keys.
        available: Vec<KeyId>,
    },
    /// The data fails authentication, and the key is not the cause.
    #[error("the encrypted data is damaged or was modified")]
    Damaged,
}

/// Delegates to `Display`, so that a `main` that returns this error prints a readable message.
impl fmt::Debug for EncryptionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl EncryptionError {
    /// Returns whether the key is wrong, missing or unavailable, as opposed to the data being
    /// damaged.
    #[must_use]
    pub fn is_key_problem(&self) -> bool {
        !matches!(self, Self::Damaged)
    }

    /// Creates the error for a provider that failed. Neither argument may contain a key.
    pub fn unavailable(origin: impl Into<String>, reason: impl fmt::Display) -> Self {
        Self::Unavailable { origin: origin.into(), reason: reason.to_string() }
    }
}
