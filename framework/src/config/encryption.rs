//! Settings of encryption at rest, and of the compression of sealed files.

use std::path::PathBuf;

use duractor_journal::{
    Env,
    encryption::{CommandKeys, EncryptionError, EnvKeys, FileKeys, Keyring},
};
use serde::{Deserialize, Serialize};

use super::{admin::Secret, declare::section};

section! {
    /// The source of the master keys. At most one may be set; without any, nothing is encrypted.
    #[non_exhaustive]
    #[serde(default)]
    EncryptionSection = "encryption" {
        /// File with the encryption keys; enables encryption.
        key_file: PathBuf => Path,
        /// Environment variable with the encryption keys.
        key_env: String => Variable,
        /// Shell command that prints the encryption keys. It may contain credentials.
        #[serde(skip_serializing)]
        key_command: Secret => Command,
    }
    /// Keys that are already loaded.
    loaded: Option<Keyring>,
}

impl EncryptionSection {
    /// Returns whether a source of keys is set.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.loaded.is_some() || !self.sources().is_empty()
    }

    /// Uses these keys instead of the configured source, for example those of your own
    /// [`KeyProvider`](crate::encryption::KeyProvider).
    pub fn set_keyring(&mut self, keyring: Keyring) {
        self.loaded = Some(keyring);
    }

    /// Loads the keys, or returns `None` if encryption is off. May block.
    ///
    /// # Errors
    ///
    /// Returns an error if several sources are set, or if the keys are unavailable or invalid.
    pub fn keyring(&self, env: &Env) -> Result<Option<Keyring>, EncryptionError> {
        if self.loaded.is_some() {
            return Ok(self.loaded.clone());
        }
        let keyring = match self.sources()[..] {
            [] => return Ok(None),
            [KEY_FILE] => Keyring::new(FileKeys::new(&self.key_file), env),
            [KEY_ENV] => Keyring::new(EnvKeys::new(&self.key_env), env),
            [_] => Keyring::new(CommandKeys::new(self.key_command.expose()), env),
            ref all => Err(EncryptionError::unavailable(all.join(" and "), "only one may be set")),
        };
        keyring.map(Some)
    }

    /// Loads the keys without blocking, and keeps them for all later uses of this value.
    pub(crate) async fn load(&mut self, env: &Env) -> Result<Option<Keyring>, EncryptionError> {
        if self.loaded.is_none() && self.is_enabled() {
            let (section, job_env) = (self.clone(), env.clone());
            let loaded = env.offload(move || section.keyring(&job_env)).await;
            let cancelled = || EncryptionError::unavailable("its provider", "it was interrupted");
            self.loaded = loaded.ok_or_else(cancelled)??;
        }
        Ok(self.loaded.clone())
    }

    /// Returns the keys, if they have been loaded.
    pub(crate) fn loaded(&self) -> Option<Keyring> {
        self.loaded.clone()
    }

    /// Returns the configuration keys that are set.
    pub(super) fn sources(&self) -> Vec<&'static str> {
        let sources = [
            (KEY_FILE, self.key_file.as_os_str().is_empty()),
            (KEY_ENV, self.key_env.is_empty()),
            ("encryption.key_command", self.key_command.is_empty()),
        ];
        sources.into_iter().filter(|(_, is_empty)| !is_empty).map(|(key, _)| key).collect()
    }
}

const KEY_FILE: &str = "encryption.key_file";
pub(super) const KEY_ENV: &str = "encryption.key_env";

/// Whether the log's sealed files are compressed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LogCompression {
    /// With lz4 if they are encrypted, and otherwise not at all.
    #[default]
    Auto,
    /// With lz4.
    Lz4,
    /// Never.
    None,
}
