//! The sources of master keys.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::ffi::OsStringExt,
    path::PathBuf,
};

use zeroize::Zeroizing;

use super::{
    error::EncryptionError,
    key::{MAX_BYTES, MasterKey, TOO_LARGE},
};

/// A source of master keys. Implement it to attach a key management service, typically by asking
/// the service to decrypt a stored key.
///
/// It is called when a [`Keyring`](super::Keyring) is created or reloaded, and never for a read or
/// a write.
pub trait KeyProvider: Send + Sync + 'static {
    /// Returns the master keys. The first encrypts new data, and the others only decrypt. May
    /// block.
    ///
    /// # Errors
    ///
    /// Returns an error, which must not contain a key, if the keys are unavailable or invalid.
    fn keys(&self) -> Result<Vec<MasterKey>, EncryptionError>;

    /// Returns whether a running node should call [`keys`](Self::keys) every second to notice a
    /// rotation. Defaults to `false`.
    fn is_polled(&self) -> bool {
        false
    }
}

/// A single key that never changes.
impl KeyProvider for MasterKey {
    fn keys(&self) -> Result<Vec<MasterKey>, EncryptionError> {
        Ok(vec![self.clone()])
    }
}

/// Keys that never change.
impl KeyProvider for Vec<MasterKey> {
    fn keys(&self) -> Result<Vec<MasterKey>, EncryptionError> {
        Ok(self.clone())
    }
}

/// Reads keys from a file, in the format of [`MasterKey::parse`]. A regular file is polled.
pub struct FileKeys {
    path: PathBuf,
}

impl FileKeys {
    /// Creates a provider for the file at `path`.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }
}

impl KeyProvider for FileKeys {
    fn keys(&self) -> Result<Vec<MasterKey>, EncryptionError> {
        if MasterKey::is_key(&self.path.to_string_lossy()) && !self.path.exists() {
            let reason = "give the name of the file, not the key itself";
            return Err(EncryptionError::unavailable("the key file", reason));
        }
        let origin = format!("the file {}", self.path.display());
        // The injectable disk opens files for writing, which a mounted secret does not allow.
        let contents = File::open(&self.path).and_then(read_limited);
        let contents = contents.map_err(|error| EncryptionError::unavailable(&origin, error))?;
        MasterKey::parse(&origin, &contents)
    }

    fn is_polled(&self) -> bool {
        // A pipe can be read only once.
        !self.path.metadata().is_ok_and(|it| !it.is_file())
    }
}

/// Reads keys from an environment variable, in the format of [`MasterKey::parse`].
pub struct EnvKeys {
    variable: String,
}

impl EnvKeys {
    /// Creates a provider for the variable with this name.
    pub fn new(variable: impl Into<String>) -> Self {
        Self { variable: variable.into() }
    }
}

impl KeyProvider for EnvKeys {
    fn keys(&self) -> Result<Vec<MasterKey>, EncryptionError> {
        if MasterKey::is_key(&self.variable) {
            let reason = "give the name of the variable, not the key itself";
            return Err(EncryptionError::unavailable("the environment", reason));
        }
        let origin = format!("the variable {}", self.variable);
        match std::env::var_os(&self.variable) {
            Some(value) => MasterKey::parse(&origin, &Zeroizing::new(value.into_vec())),
            None => Err(EncryptionError::unavailable(origin, "it is not set")),
        }
    }
}

/// Reads to the end, without leaving copies in memory.
pub(super) fn read_limited(source: impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_BYTES + 64));
    source.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_BYTES {
        return Err(io::Error::other(TOO_LARGE));
    }
    Ok(bytes)
}
