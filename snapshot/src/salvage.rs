//! Reading and closing a damaged file without modifying it.
//!
//! redb verifies pages only when it opens a file, and afterwards acts on whatever it reads. A
//! damaged page can then make it panic in a commit, and again in a destructor while that panic
//! unwinds, which aborts the process. The commit that a database makes when it is dropped is
//! affected too.
//!
//! Values are therefore read from a damaged file without redb ([`values`]), and a damaged database
//! is closed without a commit ([`close_without_commit`]).

use std::{collections::BTreeSet, convert::Infallible};

use duractor_journal::disk::DiskFile;
use redb::{Database, DatabaseError, StorageError};
use xxhash_rust::xxh3::xxh3_128;

use crate::{paged_file::PagedFile, tables::catch_panic, value};

/// Drops a database without the commit that dropping normally makes.
pub(crate) fn close_without_commit(mut db: Database, paged: &PagedFile) {
    paged.reject();
    // redb does not commit after a storage failure. The integrity check triggers such a failure,
    // because it accesses the file before it uses any page.
    let mut saw_failure = false;
    let _ = catch_panic(|| {
        let result = db.check_integrity();
        let failed = |e: &StorageError| matches!(e, StorageError::Io(_) | StorageError::PreviousIo);
        saw_failure = matches!(&result, Err(DatabaseError::Storage(e)) if failed(e));
        Ok(())
    });
    if saw_failure {
        let _ = catch_panic(|| {
            drop(db);
            Ok(())
        });
    } else {
        // A close that commits could abort the process. This leaks the cache and an open file, once
        // per damaged file.
        std::mem::forget(db);
    }
}

/// A key and its value.
pub(crate) type Row = (Vec<u8>, Vec<u8>);

/// The sizes of a page and a region. They are the same in every store, so the header's copies,
/// which have no checksum, are not used.
const PAGE: u64 = 4096;
const REGION: u64 = 4 << 30;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// Calls `seen` for every value in the damaged file's snapshot tree that passes verification.
///
/// Returns the number of lost values, as far as it can be determined. Errors come only from `seen`.
pub(crate) fn values<E>(
    file: &dyn DiskFile,
    seen: impl FnMut(Row) -> Result<(), E>,
) -> Result<u64, E> {
    walk_values(&mut Walk::new(file), seen)
}

/// Returns the numbers of intact and of lost values, and the offset of the first damaged page that
/// was found.
pub(crate) fn survey(file: &dyn DiskFile) -> (u64, u64, Option<u64>) {
    let mut walk = Walk::new(file);
    let mut intact = 0;
    let Ok(lost) = walk_values(&mut walk, |_| {
        intact += 1;
        Ok::<(), Infallible>(())
    });
    (intact, lost, walk.damaged)
}

fn walk_values<E>(
    walk: &mut Walk<'_>,
    mut seen: impl FnMut(Row) -> Result<(), E>,
) -> Result<u64, E> {
    // Layout: type (u8), length (u64), whether there is a root (u8), root page.
    let Some(table) = &walk.table() else { return Ok(0) };
    let (Some(len), Some(root)) = (number(table, 1), child(table, 10, 18)) else { return Ok(0) };
    if table.get(9) == Some(&0) {
        return Ok(0);
    }
    let (mut saved, mut unverified) = (0u64, 0u64);
    walk.tree(root, &mut |key, stored| {
        let prefix = &key[..key.len().saturating_sub(8)];
        if value::verify(prefix, key, stored).is_err() {
            unverified += 1;
            return Ok(());
        }
        saved += 1;
        seen((key.to_vec(), stored.to_vec()))
    })?;
    let plausible = len <= walk.len / 28;
    Ok(if plausible { len.saturating_sub(saved) } else { unverified })
}

/// A traversal of untrusted trees. Each page is visited once, and every offset is checked against
/// the bounds of the file or page.
struct Walk<'a> {
    file: &'a dyn DiskFile,
    len: u64,
    visited: BTreeSet<u64>,
    /// The offset of the first page that failed its checksum.
    damaged: Option<u64>,
}

impl<'a> Walk<'a> {
    fn new(file: &'a dyn DiskFile) -> Self {
        Self { file, len: file.len().unwrap_or(0), visited: BTreeSet::new(), damaged: None }
    }

    /// Returns the definition of the snapshot table in the last commit or, if that is unreadable,
    /// in the previous one, which holds every acknowledged change too.
    fn table(&mut self) -> Option<Vec<u8>> {
        let mut header = [0; 320];
        if self.file.read_at(0, &mut header).ok()? < header.len() {
            return None;
        }
        let slots = if header[9] & 1 == 0 { [64, 192] } else { [192, 64] };
        slots.into_iter().find_map(|slot| {
            let mut table = None;
            self.visited.clear();
            let Ok(()) = self.tree(child(&header, slot + 8, slot + 16)?, &mut |key, stored| {
                if key == b"snapshots" {
                    table = Some(stored.to_vec());
                }
                Ok::<(), Infallible>(())
            });
            table
        })
    }

    /// Reads a page, and returns it with its offset. Its number encodes the index (20 bits), region
    /// (20 bits) and order (highest 5 bits).
    fn page(&mut self, page: u64) -> Option<(u64, Vec<u8>)> {
        let order = page >> 59;
        let size = PAGE << order;
        let index = page & (0xf_ffff >> order);
        let at = PAGE + (page >> 20 & 0xf_ffff) * REGION + index * size;
        if at + size > self.len || !self.visited.insert(at) {
            return None;
        }
        let mut bytes = vec![0; size as usize];
        let read = self.file.read_at(at, &mut bytes).ok()?;
        (read == bytes.len()).then_some((at, bytes))
    }

    /// Visits a tree's entries, skipping pages whose checksum differs from the one in their parent.
    /// Such pages may be intact but belong to another commit.
    fn tree<E>(
        &mut self,
        root: Child,
        seen: &mut impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut ahead = vec![root];
        while let Some(page) = ahead.pop() {
            let Some((at, bytes)) = self.page(page.number) else { continue };
            if used(&bytes).map(xxh3_128) != Some(page.checksum) {
                self.damaged.get_or_insert(at);
                continue;
            }
            let count = usize::from(u16::from_le_bytes([bytes[2], bytes[3]]));
            match bytes[0] {
                // Layout: a 16-byte checksum for each child, then the children's page numbers.
                BRANCH => ahead.extend(
                    (0..=count)
                        .map_while(|n| child(&bytes, 8 + 16 * (count + 1) + 8 * n, 8 + 16 * n)),
                ),
                LEAF => {
                    for n in 0..count {
                        if let Some((key, stored)) = entry(&bytes, count, n) {
                            seen(key, stored)?;
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// A page number and the page's expected checksum.
#[derive(Clone, Copy)]
struct Child {
    number: u64,
    checksum: u128,
}

fn child(bytes: &[u8], number_at: usize, checksum_at: usize) -> Option<Child> {
    let checksum = bytes.get(checksum_at..checksum_at.checked_add(16)?)?;
    let checksum = u128::from_le_bytes(checksum.try_into().ok()?);
    Some(Child { number: number(bytes, number_at)?, checksum })
}

/// Returns the part of a page that its checksum covers, up to the end of its last value or key.
pub(crate) fn used(bytes: &[u8]) -> Option<&[u8]> {
    let count = usize::from(u16::from_le_bytes([bytes[2], bytes[3]]));
    let last_end = match bytes[0] {
        LEAF => 4 + 4 * (2 * count).checked_sub(1)?,
        BRANCH => 8 + 24 * (count + 1) + 4 * count.checked_sub(1)?,
        _ => return None,
    };
    let end = bytes.get(last_end..last_end.checked_add(4)?)?;
    bytes.get(..u32::from_le_bytes(end.try_into().ok()?) as usize)
}

/// Returns entry `n` of a leaf. The layout is: key end offsets, value end offsets, keys, values.
fn entry(bytes: &[u8], count: usize, n: usize) -> Option<(&[u8], &[u8])> {
    let end = |n: usize| Some((number(bytes, 4 + 4 * n)? & u64::from(u32::MAX)) as usize);
    let start = |n: usize| if n == 0 { Some(4 + 8 * count) } else { end(n - 1) };
    let key = bytes.get(start(n)?..end(n)?)?;
    Some((key, bytes.get(end(count + n - 1)?..end(count + n)?)?))
}

fn number(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at.checked_add(8)?)?.try_into().ok()?))
}
