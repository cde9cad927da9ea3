//! The facts that tell a directory from a copy of it.

use std::{
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::Disk;
use crate::origin::Origin;

/// Where a directory is stored. Returned by [`Disk::place`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The path without symbolic links.
    pub(crate) path: String,
    pub(crate) inode: u64,
    /// The birth time in nanoseconds, if the file system has one.
    pub(crate) born: Option<u64>,
    /// A lasting number for each disk of the volume. Empty unless all of them have a world-wide id.
    pub(crate) disks: Vec<u64>,
    /// A number that stays the same while the volume stays attached.
    pub(crate) attachment: Option<u64>,
}

impl Place {
    /// Derives a place from the other methods of a disk.
    pub(super) fn of<D: Disk + ?Sized>(disk: &D, dir: &Path) -> io::Result<Self> {
        Ok(Self {
            path: dir.to_string_lossy().into_owned(),
            inode: disk.identity(dir)?,
            born: None,
            disks: Vec::from_iter(disk.lasting_volume(dir)),
            attachment: disk.volume(dir).ok(),
        })
    }

    /// Returns whether both are the same directory of one volume, or of its clones.
    pub(crate) fn has_inode_of(&self, other: &Self) -> bool {
        self.inode == other.inode && self.born.zip(other.born).is_none_or(|(a, b)| a == b)
    }

    /// Compares this place with an earlier one.
    pub(crate) fn origin(&self, before: &Self, disk: &dyn Disk) -> Origin {
        if !self.has_inode_of(before) {
            return Origin::Copy;
        }
        // A volume that grows, or that loses a mirror, keeps some of its disks.
        if !self.disks.is_empty() && !before.disks.is_empty() {
            let shares_a_disk = self.disks.iter().any(|it| before.disks.contains(it));
            return if shares_a_disk { Origin::Same } else { Origin::Copy };
        }
        if self.attachment.is_some() && self.attachment == before.attachment {
            return Origin::Same;
        }
        match disk.place(&PathBuf::from(&before.path)) {
            // The original is still there, on another volume.
            Ok(it) if it.has_inode_of(before) && it.attachment != self.attachment => Origin::Copy,
            _ => Origin::Unsure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::StdDisk;

    #[test]
    fn only_data_in_another_place_is_a_copy() {
        let on = |disks: &[u64], attachment| Place {
            path: "/no/such/directory".into(),
            inode: 7,
            born: Some(1),
            disks: disks.to_vec(),
            attachment: Some(attachment),
        };
        let (raid, plain) = (on(&[1, 2], 1), on(&[], 1));
        let cases = [
            ("renamed", &plain, Place { path: "/renamed".into(), ..on(&[], 1) }, Origin::Same),
            ("no birth time", &plain, Place { born: None, ..on(&[], 1) }, Origin::Same),
            ("rebooted", &raid, on(&[1, 2], 2), Origin::Same),
            ("grown", &raid, on(&[1, 2, 3], 2), Origin::Same),
            ("degraded", &raid, on(&[2], 2), Origin::Same),
            ("grown by a disk without an id", &raid, on(&[], 1), Origin::Same),
            ("rebooted without an id", &plain, on(&[], 2), Origin::Unsure),
            ("cloned", &raid, on(&[3, 4], 1), Origin::Copy),
            ("copied", &raid, Place { inode: 8, ..on(&[1, 2], 1) }, Origin::Copy),
            ("inode reused", &raid, Place { born: Some(2), ..on(&[1, 2], 1) }, Origin::Copy),
        ];
        for (case, before, now, expected) in cases {
            assert_eq!(now.origin(before, &StdDisk), expected, "{case}");
        }
    }

    #[test]
    fn clone_beside_its_original_is_a_copy_without_an_id() {
        let dir = tempfile::tempdir().unwrap();
        let original = Place { disks: Vec::new(), ..StdDisk.place(dir.path()).unwrap() };
        let clone = Place { path: "/clone".into(), attachment: Some(0), ..original.clone() };
        assert_eq!(clone.origin(&original, &StdDisk), Origin::Copy);
    }
}
