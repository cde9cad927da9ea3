//! Verification of a stopped store's file, without changing it.

use std::{path::Path, sync::Arc};

use duractor_journal::{
    disk::{Disk, ReadOnlyDisk},
    encryption::Keyring,
};

use crate::{
    error::SnapshotError,
    file::{OnDamage, StoreLocation},
    paged_file::PagedFile,
    salvage,
    tables::Fault,
};

const CACHE_BYTES: usize = 16 << 20;

/// The result of [`verify`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verified {
    /// The number of intact snapshots.
    pub snapshots: u64,
    /// A description of the damage, if there is any.
    pub damage: Option<String>,
    /// The offset of the first damaged page, unless the damage is only in redb's own bookkeeping.
    pub offset: Option<u64>,
}

/// Verifies the checksums of all pages and snapshots in a store that is not open. This function
/// blocks, and never writes.
///
/// # Errors
///
/// - [`SnapshotError::Locked`] if the store is open.
/// - [`SnapshotError::Io`] if the file cannot be opened.
/// - [`SnapshotError::Incompatible`] if a later release wrote the file.
pub fn verify(path: &Path) -> Result<Verified, SnapshotError> {
    verify_with_keyring(path, None)
}

/// Like [`verify`], for a store that may be encrypted.
///
/// # Errors
///
/// Also returns [`SnapshotError::Encryption`] if the file's key is missing.
pub fn verify_with_keyring(
    path: &Path,
    keyring: Option<Keyring>,
) -> Result<Verified, SnapshotError> {
    let location = StoreLocation {
        disk: Arc::new(ReadOnlyDisk),
        path: path.to_owned(),
        cache_bytes: CACHE_BYTES,
        on_damage: OnDamage::Refuse,
        verify_on_open: true,
        keyring,
    };
    let _lock = location.lock()?;
    let failed = |error| SnapshotError::io("opening", path, &error);
    let file = location.decrypted(ReadOnlyDisk.open(path).map_err(failed)?)?;
    let paged = Arc::new(PagedFile::new(file.clone()).map_err(failed)?);
    paged.hold();
    let fault = match location.open_tables(&paged, true) {
        Ok((db, _)) => {
            salvage::close_without_commit(db, &paged);
            None
        }
        Err(Fault::Newer(version)) => return Err(location.newer(version)),
        Err(Fault::Damaged(reason)) => Some(reason),
    };
    let (snapshots, lost, offset) = salvage::survey(&*file);
    let damage = fault.or_else(|| (lost > 0).then(|| format!("{lost} snapshots are unreadable")));
    Ok(Verified { snapshots, offset: offset.filter(|_| damage.is_some()), damage })
}
