//! Identifies the volume that holds a directory, by what a clone of the volume does not share.
//!
//! A clone has the same file system id, inodes and times as its original, and often the same path
//! and device name. Only a disk's world-wide id differs and also survives a reboot or a move to
//! another machine. Without such an id, a volume is recognized only while it stays attached.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::fs::{Dev, major, minor, statvfs};
use sysctl::{Ctl, Sysctl};
use xxhash_rust::xxh3::xxh3_64;

/// The kinds of ids that are unique, of which the last is Amazon's. Hypervisors derive others from a
/// disk's slot or name.
const UNIQUE: [&str; 4] = ["naa.", "eui.", "uuid.", "nvme.1d0f-"];

/// The prefix of the ids that the iSCSI target tgt derives from a target's number. All volumes of
/// Longhorn have such ids.
const TGT: &str = "naa.60000000000000000e";

/// The kernel's random id for this boot.
const BOOT_ID: &str =
    if cfg!(target_os = "linux") { "kernel.random.boot_id" } else { "kern.bootsessionuuid" };

pub(super) fn of(dir: &Path) -> io::Result<u64> {
    lasting(dir).map_or_else(|| attachment(dir), Ok)
}

/// Returns a number that changes when the machine reboots, or the volume is attached again.
pub(super) fn attachment(dir: &Path) -> io::Result<u64> {
    let (number, device) = device(dir)?;
    let boot = Ctl::new(BOOT_ID).and_then(|it| it.value_string()).map_err(io::Error::other)?;
    let sequence = ["diskseq", "../diskseq"].iter().find_map(|it| read(&device, it));
    let name = format!("{boot} {number} {} {}", statvfs(dir)?.f_fsid, sequence.unwrap_or_default());
    Ok(xxh3_64(name.as_bytes()))
}

/// Returns one number for all disks of the volume.
pub(super) fn lasting(dir: &Path) -> Option<u64> {
    let ids = world_wide_ids(&device(dir).ok()?.1, |ids| vec![ids.join(" ")])?;
    Some(xxh3_64(ids.concat().as_bytes()))
}

/// Returns a number for each disk of the volume.
pub(super) fn disks(dir: &Path) -> Vec<u64> {
    let ids = device(dir).ok().and_then(|(_, device)| world_wide_ids(&device, |ids| ids));
    ids.into_iter().flatten().map(|id| xxh3_64(id.as_bytes())).collect()
}

/// Returns the number of a directory's device, and its path in sysfs.
fn device(dir: &Path) -> io::Result<(Dev, PathBuf)> {
    let number = fs::metadata(dir)?.dev() as Dev;
    Ok((number, format!("/sys/dev/block/{}:{}", major(number), minor(number)).into()))
}

fn read(dir: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(dir.join(name)).ok()?.trim().to_owned())
}

/// Returns lasting names for a device in sysfs, if all of its disks have a unique id. `merge`
/// combines the names of a device's disks.
fn world_wide_ids(device: &Path, merge: fn(Vec<String>) -> Vec<String>) -> Option<Vec<String>> {
    let append = |ids: Vec<String>, suffix: &str| ids.into_iter().map(|it| it + suffix).collect();
    if let Some(partition) = read(device, "partition") {
        return Some(append(world_wide_ids(&device.join(".."), merge)?, &format!(" {partition}")));
    }
    if let Some(id) = ["wwid", "device/wwid"].iter().find_map(|it| read(device, it)) {
        let is_unique = |kind| id.strip_prefix(kind).is_some_and(|it| !is_blank(it));
        let is_tgt = id.starts_with(TGT) || read(device, "device/vendor").as_deref() == Some("IET");
        return (UNIQUE.into_iter().any(is_unique) && !is_tgt).then(|| vec![id]);
    }
    let mut ids = Vec::new();
    for disk in fs::read_dir(device.join("slaves")).ok()? {
        ids.extend(world_wide_ids(&disk.ok()?.path(), merge)?);
    }
    ids.sort();
    ids.dedup();
    // A logical volume shares its disks with its snapshots.
    (!ids.is_empty()).then(|| append(merge(ids), &read(device, "dm/uuid").unwrap_or_default()))
}

fn is_blank(id: &str) -> bool {
    id.trim_matches(['0', '-']).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_has_an_id_on_every_system() {
        let boot = Ctl::new(BOOT_ID).unwrap().value_string().unwrap();
        assert_eq!(boot.len(), 36, "{boot:?} is a UUID without padding, which stored hashes cover");
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(attachment(dir.path()).unwrap(), attachment(dir.path()).unwrap());
    }

    #[test]
    fn only_unique_ids_name_a_volume() {
        let id = |device: &str, files: &[(&str, &str)]| {
            let sys = tempfile::tempdir().unwrap();
            for (name, text) in files {
                let path = sys.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, format!("{text}\n")).unwrap();
            }
            let device = sys.path().join(device);
            let whole = world_wide_ids(&device, |ids| vec![ids.join(" ")])?.concat();
            Some(format!("{whole}; {}", world_wide_ids(&device, |ids| ids)?.join(", ")))
        };
        assert_eq!(id("", &[("wwid", "eui.0a")]).unwrap(), "eui.0a; eui.0a");
        let partition = [("device/wwid", "naa.5b"), ("sda2/partition", "2")];
        assert_eq!(id("sda2", &partition).unwrap(), "naa.5b 2; naa.5b 2");
        let logical = [("slaves/a/wwid", "eui.0a"), ("dm/uuid", "LVM-1"), ("slaves/b/size", "8")];
        assert_eq!(id("", &logical), None);
        let grown = [logical[0], logical[1], ("slaves/b/wwid", "eui.0b")];
        assert_eq!(id("", &grown).unwrap(), "eui.0a eui.0bLVM-1; eui.0aLVM-1, eui.0bLVM-1");
        let longhorn = "naa.60000000000000000e00000000010001";
        for shared in ["t10.ATA QEMU HARDDISK QM00001", "uuid.00000000-0000", longhorn] {
            assert_eq!(id("", &[("wwid", shared)]), None);
        }
        assert_eq!(id("", &[("device/wwid", "naa.5b"), ("device/vendor", "IET     ")]), None);
    }
}
