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
use xxhash_rust::xxh3::xxh3_64;

/// The kinds of ids that are unique, of which the last is Amazon's. Hypervisors derive others from a
/// disk's slot or name.
const UNIQUE: [&str; 4] = ["naa.", "eui.", "uuid.", "nvme.1d0f-"];

pub(super) fn of(dir: &Path) -> io::Result<u64> {
    let (number, device) = device(dir)?;
    let name = match world_wide_id(&device) {
        Some(id) => id,
        None => {
            let boot = read(Path::new("/proc/sys/kernel/random"), "boot_id");
            let boot = boot.unwrap_or_else(|| std::process::id().to_string());
            let attachment = ["diskseq", "../diskseq"].iter().find_map(|it| read(&device, it));
            format!("{boot} {number} {} {}", statvfs(dir)?.f_fsid, attachment.unwrap_or_default())
        }
    };
    Ok(xxh3_64(name.as_bytes()))
}

pub(super) fn lasting(dir: &Path) -> Option<u64> {
    Some(xxh3_64(world_wide_id(&device(dir).ok()?.1)?.as_bytes()))
}

/// Returns the number of a directory's device, and its path in sysfs.
fn device(dir: &Path) -> io::Result<(Dev, PathBuf)> {
    let number = fs::metadata(dir)?.dev() as Dev;
    Ok((number, format!("/sys/dev/block/{}:{}", major(number), minor(number)).into()))
}

fn read(dir: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(dir.join(name)).ok()?.trim().to_owned())
}

/// Returns a lasting name for a device in sysfs, if all of its disks have a unique id.
fn world_wide_id(device: &Path) -> Option<String> {
    if let Some(partition) = read(device, "partition") {
        return Some(format!("{} {partition}", world_wide_id(&device.join(".."))?));
    }
    if let Some(id) = ["wwid", "device/wwid"].iter().find_map(|it| read(device, it)) {
        let is_unique = |kind| id.strip_prefix(kind).is_some_and(|it| !is_blank(it));
        return UNIQUE.into_iter().any(is_unique).then_some(id);
    }
    let disks = fs::read_dir(device.join("slaves")).ok()?;
    let mut ids: Vec<_> = disks.map(|it| world_wide_id(&it.ok()?.path())).collect::<Option<_>>()?;
    ids.sort();
    ids.dedup();
    // A logical volume shares its disks with its snapshots.
    (!ids.is_empty()).then(|| ids.join(" ") + &read(device, "dm/uuid").unwrap_or_default())
}

fn is_blank(id: &str) -> bool {
    id.trim_matches(['0', '-']).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unique_ids_name_a_volume() {
        let id = |device: &str, files: &[(&str, &str)]| {
            let sys = tempfile::tempdir().unwrap();
            for (name, text) in files {
                let path = sys.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, format!("{text}\n")).unwrap();
            }
            world_wide_id(&sys.path().join(device))
        };
        assert_eq!(id("", &[("wwid", "eui.0a")]).unwrap(), "eui.0a");
        let partition = [("device/wwid", "naa.5b"), ("sda2/partition", "2")];
        assert_eq!(id("sda2", &partition).unwrap(), "naa.5b 2");
        let logical = [("slaves/a/wwid", "eui.0a"), ("dm/uuid", "LVM-1"), ("slaves/b/size", "8")];
        assert_eq!(id("", &logical[..2]).unwrap(), "eui.0aLVM-1");
        assert_eq!(id("", &logical), None);
        for shared in ["t10.ATA QEMU HARDDISK QM00001", "uuid.00000000-0000"] {
            assert_eq!(id("", &[("wwid", shared)]), None);
        }
    }
}
