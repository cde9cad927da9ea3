//! The state of encryption at rest.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The encryption of a node's data directory. Keys appear only as their ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeEncryption {
    /// The node number.
    pub node: u32,
    /// Whether the node's files are encrypted.
    pub state: EncryptionState,
    /// The configured keys. The first encrypts new data.
    pub keys: Vec<String>,
    /// The node's files, by key. The node does not need a key that is not listed.
    pub files: Vec<FilesOfKey>,
    /// The size of the files that are still to be rewritten under the first key.
    pub pending_bytes: u64,
    /// Damaged data that was set aside. It is never rewritten, so it may be unencrypted or need an
    /// old key.
    pub set_aside: Vec<String>,
    /// What needs an operator's attention.
    pub problems: Vec<String>,
}

/// Whether a node's files are encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EncryptionState {
    /// No key is configured.
    Off,
    /// Some files are still unencrypted, or are encrypted under an old key.
    Rewriting,
    /// All files are encrypted under the current key.
    Encrypted,
}

/// The files that are encrypted under one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FilesOfKey {
    /// The key, or `null` for unencrypted files.
    pub key: Option<String>,
    /// The number of files.
    pub files: u64,
    /// Their total size in bytes.
    pub bytes: u64,
}
