//! Settings of continuous backup, which the `duractor-backup` crate runs.

use super::declare::section;

section! {
    /// Settings of continuous backup.
    #[non_exhaustive]
    #[serde(default)]
    BackupSection = "backup" {
        /// Where backups are written; enables continuous backup. An example is
        /// `s3://bucket/prefix`.
        url: String => Location,
        /// Time between two restore points.
        interval_ms: u64 = 1000 => Number(50, 3_600_000),
        /// Time between two full backups; 0 for only the first.
        full_interval_ms: u64 = 86_400_000 => Number(0, 31_536_000_000),
        /// How far back restore points are kept.
        keep_ms: u64 = 7 * 86_400_000 => Number(0, 3_153_600_000_000),
        /// Number of full backups that are kept regardless of their age.
        keep_count: usize = 2 => Number(1, 1000),
        /// Rate limit for backups across the cluster; 0 for no limit.
        bytes_per_s: u64 = 128 << 20 => Number(0, 1 << 40),
        /// Restore the newest point from backup.url before forming a cluster that has no data.
        restore_if_empty: bool = false => Switch,
        /// Pause deliveries and reminders after that restore, even if it continues the same
        /// deployment.
        restore_paused: bool = false => Switch,
        /// Pause between two passes that read all backups back.
        read_back_interval_ms: u64 = 3_600_000 => Number(0, 31_536_000_000),
        /// Objects that such a pass reads each minute; 0 for no limit.
        read_back_per_min: u64 = 15 => Number(0, 1 << 30),
        /// Whether a copied directory needs a confirmation. An operator must then let it continue
        /// the backups. Turn this off on a file system that changes its inode numbers with each
        /// mount.
        detect_copies: bool = true => Switch,
        /// Whether an empty node first checks for backups. It then begins without data only once
        /// the location has confirmed that it has no backup.
        check_if_empty: bool = true => Switch,
    }
}

/// Checks the form of a backup location.
pub(super) fn location(text: &str) -> Result<(), String> {
    let (scheme, rest) = text.split_once("://").ok_or("it has no scheme")?;
    match scheme {
        "file" if rest.starts_with('/') => Ok(()),
        "file" => Err("the path must be absolute, as in file:///var/backups/orders".into()),
        "s3" | "gs" | "az" if rest.is_empty() || rest.starts_with('/') => {
            Err("it has no bucket".into())
        }
        "s3" | "gs" | "az" => Ok(()),
        _ => Err("its scheme is not supported".into()),
    }
}
