//! Key ids, and how much data depends on a key.

use std::{collections::BTreeMap, fmt};

/// The id of a master key: a fingerprint that reveals nothing about the key, and is safe to log. It
/// is displayed as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub(super) [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The files that are encrypted under one master key, or under none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyUsage {
    /// The master key, or `None` for unencrypted files.
    pub key: Option<KeyId>,
    /// The number of files.
    pub files: u64,
    /// Their total size in bytes.
    pub bytes: u64,
}

impl KeyUsage {
    /// Returns the usage of a single file.
    #[must_use]
    pub fn file(key: Option<KeyId>, bytes: u64) -> Self {
        Self { key, files: 1, bytes }
    }

    /// Adds up the usages of each key. The result is ordered by key.
    pub fn totals(usages: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut totals = BTreeMap::new();
        for Self { key, files, bytes } in usages {
            let total = totals.entry(key).or_insert(Self { key, files: 0, bytes: 0 });
            total.files += files;
            total.bytes += bytes;
        }
        totals.into_values().collect()
    }
}
