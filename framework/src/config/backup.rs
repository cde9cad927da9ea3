//! Settings of continuous backup, which the `duractor-backup` crate runs.

use super::defaults::section_with_defaults;

section_with_defaults! {
    /// Settings of continuous backup.
    BackupSection {
        /// The backup location, such as `s3://bucket/prefix`. Backup is off if this is empty.
        pub url: String,
        /// The time between two restore points.
        pub interval_ms: u64 = 1000,
        /// The time between two full backups. With 0, only the first one is automatic.
        pub full_interval_ms: u64 = 86_400_000,
        /// How far back restore points are kept.
        pub keep_ms: u64 = 7 * 86_400_000,
        /// How many of the newest full backups are kept regardless of their age.
        pub keep_count: usize = 2,
        /// The rate limit for reading data to back up, across the cluster. 0 means unlimited.
        pub bytes_per_s: u64 = 128 << 20,
        /// Whether a cluster that is about to form with no data restores the newest point first.
        pub restore_if_empty: bool = false,
        /// Whether that restore pauses deliveries and reminders even if it continues a deployment.
        pub restore_paused: bool = false,
        /// The pause between two passes that read all backups back.
        pub read_back_interval_ms: u64 = 3_600_000,
        /// How many objects such a pass reads each minute. 0 means unlimited.
        pub read_back_per_min: u64 = 15,
        /// Whether a copied data directory needs an operator's confirmation to continue the backups.
        /// Turn this off on a file system that changes its inode numbers with each mount.
        pub detect_copies: bool = true,
        /// Whether a node begins without data only once the location has confirmed that it has no
        /// backup.
        pub check_if_empty: bool = true,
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
