//! The `identity` file, which records the cluster and the node that own a data directory.
//!
//! ```text
//! {"format":1,"cluster_id":...,"cluster":"orders","node":2,"incarnation":1,"shards":12,...}
//! crc32c 0a1b2c3d
//! ```
//!
//! The file has one line of JSON and one line with its checksum. It is written to a temporary file,
//! synced and renamed, so either the old or the new version always exists.
//!
//! The id of the directory's log is stored in a separate file, `log-id`, in the same format.

use std::{io, path::Path};

use duractor_journal::{
    Member,
    disk::{Disk, create_dir_durably},
};
use serde::{Deserialize, Serialize};

use super::files::{if_found, read_file, verified, write_atomically};
use crate::{
    cluster::model::error::{ClusterError, file_error},
    config::Config,
};

const FILE: &str = "identity";
const LOG_ID: &str = "log-id";
/// The prefix of the files that a restore can leave if it dies before it has marked the directory.
pub(super) const RESTORE_LEFTOVER: &str = "restore-state.";
/// The newest format. Every format from 1 up to this one is read. Format 2 adds `is_alone`, and is
/// written only while that is set.
const FORMAT: u32 = 2;

/// A node's progress toward membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Stage {
    /// The node is forming a new cluster and has not finished.
    Forming,
    /// The node is a member.
    Member,
    /// A new cluster is being forced, and the log still has the old voters.
    Forcing,
    /// The log has this node as its only voter, but the cluster state does not reflect that yet.
    Forced,
    /// The node is forming a new cluster under `cluster.bootstrap_expect`, and the other founders
    /// have not joined yet. No entities have run.
    Founding,
}

/// The owner of a data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    format: u32,
    /// The cluster's id.
    pub(crate) cluster_id: u64,
    /// The cluster's name.
    pub(crate) cluster: String,
    /// The node's number.
    pub(crate) node: u32,
    /// The number of the node's disk, starting at 1.
    pub(crate) incarnation: u32,
    /// The number of shards in the cluster.
    pub(crate) shards: u16,
    /// The node's progress toward membership.
    pub(crate) stage: Stage,
    /// The other known members and their addresses, which are dialled after a restart.
    pub(crate) peers: Vec<(Member, String)>,
    /// Whether the node has a granted [claim](super::claim), without which it must not start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_alone: bool,
}

impl Identity {
    /// Creates an identity for the configured node.
    #[must_use]
    pub(crate) fn new(config: &Config, cluster_id: u64, incarnation: u32, stage: Stage) -> Self {
        Self {
            format: 1,
            cluster_id,
            cluster: config.cluster.name.clone(),
            node: config.node.number,
            incarnation,
            shards: config.cluster.shards,
            stage,
            peers: Vec::new(),
            is_alone: false,
        }
    }

    /// Returns the member that owns the directory.
    #[must_use]
    pub(crate) fn member(&self) -> Member {
        Member::new(self.node, self.incarnation)
    }

    /// Reads a directory's identity, or returns `None` if it has none.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::File`] if the file cannot be read or fails verification.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, ClusterError> {
        let path = dir.join(FILE);
        let read = read_file(disk, &path).map_err(|error| file_error(&path, &error))?;
        let Some(bytes) = read else { return Ok(None) };
        parse(&bytes).map(Some).map_err(|reason| ClusterError::File {
            path,
            reason: format!(
                "{reason}. The owner of this directory is unknown: restore the file from a \
                 backup, or move the directory away and start the node with an empty one as a \
                 replacement"
            ),
        })
    }

    /// Writes the identity atomically and durably.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::File`]. The directory then has either the old or the new identity.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), ClusterError> {
        let write = || {
            let format = if self.is_alone { FORMAT } else { 1 };
            let line = serde_json::to_string(&Self { format, ..self.clone() })?;
            create_dir_durably(disk, dir)?;
            write_atomically(disk, dir, FILE, &line)
        };
        write().map_err(|error| file_error(dir.join(FILE), &error))
    }

    /// Checks that the directory belongs to the configured node.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::WrongIdentity`] with the remedy.
    pub(crate) fn check(&self, config: &Config) -> Result<(), ClusterError> {
        let reject = |reason: String| {
            Err(ClusterError::WrongIdentity { dir: config.node.data_dir.clone(), reason })
        };
        let name = &config.cluster.name;
        let number = config.node.number;
        if self.cluster != *name {
            return reject(format!(
                "it belongs to cluster {:?}, but cluster.name is {name:?}; use this cluster's \
                 directory, or correct the name",
                self.cluster
            ));
        }
        if self.node != number {
            return reject(format!(
                "it belongs to node {}, but node.number is {number}; use this node's own \
                 directory, or correct the number",
                self.node
            ));
        }
        if self.stage == Stage::Forcing {
            return reject(
                "forcing a new cluster from this node did not finish; run that operation again"
                    .into(),
            );
        }
        Ok(())
    }
}

/// Reads the id of the directory's log. Returns `None` if no log was opened yet, or only by a
/// release that did not record the id.
///
/// # Errors
///
/// Returns [`ClusterError::File`] if the file cannot be read or fails verification.
pub(crate) fn read_log_id(disk: &dyn Disk, dir: &Path) -> Result<Option<u64>, ClusterError> {
    let path = dir.join(LOG_ID);
    read_number(disk, &path).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => ClusterError::File {
            path,
            reason: format!(
                "{error}. This file identifies the directory's log: delete it if log/ is \
                 unchanged since this node last ran"
            ),
        },
        _ => file_error(path, &error),
    })
}

/// Reads a file with one number and its checksum, or returns `None` if it does not exist.
pub(crate) fn read_number(disk: &dyn Disk, path: &Path) -> io::Result<Option<u64>> {
    let Some(bytes) = read_file(disk, path)? else { return Ok(None) };
    let number = |line: &str| {
        line.parse::<u64>().map_err(|_| "the file does not contain a number".to_owned())
    };
    let read = verified(&bytes).and_then(number);
    read.map(Some).map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))
}

/// Writes the log id atomically and durably, like an [`Identity`].
///
/// # Errors
///
/// Returns [`ClusterError::File`].
pub(crate) fn write_log_id(disk: &dyn Disk, dir: &Path, id: u64) -> Result<(), ClusterError> {
    let written = write_atomically(disk, dir, LOG_ID, &id.to_string());
    written.map_err(|error| file_error(dir.join(LOG_ID), &error))
}

fn parse(bytes: &[u8]) -> Result<Identity, String> {
    let line = verified(bytes)?;
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let Format { format } = serde_json::from_str(line).map_err(|error| error.to_string())?;
    if !(1..=FORMAT).contains(&format) {
        return Err(format!(
            "the file has format {format}, but this release reads formats 1 to {FORMAT}"
        ));
    }
    serde_json::from_str(line).map_err(|error| error.to_string())
}

/// Returns the first file in a data directory that may contain data, or `None` if the directory is
/// empty.
pub(crate) fn first_file(disk: &dyn Disk, dir: &Path) -> Result<Option<String>, ClusterError> {
    for (sub, dir) in [("", dir.to_owned()), ("log/", dir.join("log"))] {
        let names = if_found(disk.list(&dir)).map_err(|error| file_error(dir, &error))?;
        // Ignore the files that a process can leave if it dies before it has an identity.
        let counts = |name: &String| {
            name != "identity.tmp"
                && !super::audit::is_audit_file(name)
                && !name.starts_with(RESTORE_LEFTOVER)
        };
        if let Some(name) = names.into_iter().flatten().find(counts) {
            return Ok(Some(format!("{sub}{name}")));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use duractor_journal::disk::StdDisk;

    use super::*;

    #[test]
    fn identity_round_trips_and_detects_bit_flips() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let at = dir.path().join("deep/data");
        assert_eq!(Identity::read(&StdDisk, &at).expect("nothing there"), None);
        let mut identity = Identity::new(&Config::default(), 7, 2, Stage::Member);
        identity.peers.push((Member::new(1, 1), "a:1".into()));
        identity.write(&StdDisk, &at).expect("writes");
        identity.write(&StdDisk, &at).expect("writes again");
        assert_eq!(Identity::read(&StdDisk, &at).expect("reads"), Some(identity.clone()));

        let path = at.join(FILE);
        let good = std::fs::read(&path).expect("reads");
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, bad).expect("writes");
            let error = Identity::read(&StdDisk, &at).expect_err("a flipped bit is detected");
            assert!(matches!(error, ClusterError::File { .. }), "{error}");
        }
        std::fs::write(&path, &good[..good.len() / 2]).expect("writes");
        assert!(Identity::read(&StdDisk, &at).is_err());
    }

    #[test]
    fn foreign_directory_is_rejected_with_remedy() {
        let config = Config::default();
        let mine = Identity::new(&config, 7, 1, Stage::Member);
        assert!(mine.check(&config).is_ok());
        let rejection = |change: fn(&mut Identity)| {
            let mut other = mine.clone();
            change(&mut other);
            other.check(&config).expect_err("refused").to_string()
        };
        assert!(rejection(|i| i.node = 2).contains("it belongs to node 2, but node.number is 1"));
        assert!(rejection(|i| i.cluster = "x".into()).contains("belongs to cluster \"x\""));
        assert!(rejection(|i| i.stage = Stage::Forcing).contains("run that operation again"));
    }

    #[test]
    fn empty_directory_is_distinguished_from_one_with_data() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let first = || first_file(&StdDisk, dir.path()).expect("lists");
        assert_eq!(first(), None);
        std::fs::write(dir.path().join("identity.tmp"), "x").expect("writes");
        assert_eq!(first(), None);
        std::fs::create_dir(dir.path().join("log")).expect("makes");
        assert_eq!(first(), None);
        std::fs::write(dir.path().join("log/META"), "x").expect("writes");
        assert_eq!(first(), Some("log/META".into()));
    }

    /// Later releases read these files, and so do earlier ones after a downgrade.
    #[test]
    fn files_match_golden_bytes() {
        let golden = concat!(
            r#"{"format":1,"cluster_id":7,"cluster":"shop","node":2,"incarnation":3,"shards":12,"#,
            r#""stage":"member","peers":[[{"node":1,"incarnation":1},"a:1"]]}"#,
            "\ncrc32c 5f989b0e\n",
        );
        let identity = Identity {
            format: 1,
            cluster_id: 7,
            cluster: "shop".into(),
            node: 2,
            incarnation: 3,
            shards: 12,
            stage: Stage::Member,
            peers: vec![(Member::new(1, 1), "a:1".into())],
            is_alone: false,
        };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let stored = |name| std::fs::read_to_string(dir.path().join(name)).expect("reads");
        identity.write(&StdDisk, dir.path()).expect("writes");
        assert_eq!(stored("identity"), golden);
        assert_eq!(parse(golden.as_bytes()), Ok(identity.clone()));
        let alone = Identity { is_alone: true, ..identity };
        alone.write(&StdDisk, dir.path()).expect("writes");
        assert_eq!(stored("identity"), include_str!("identity-2.txt"));
        let read = parse(include_bytes!("identity-2.txt")).expect("reads");
        assert_eq!(read, Identity { format: 2, ..alone });
        Identity { is_alone: false, ..read }.write(&StdDisk, dir.path()).expect("writes");
        assert_eq!(stored("identity"), golden);

        write_log_id(&StdDisk, dir.path(), 300).expect("writes");
        assert_eq!(stored("log-id"), "300\ncrc32c 6b01bea5\n");
        assert_eq!(read_log_id(&StdDisk, dir.path()).expect("reads"), Some(300));

        let stages = [Stage::Forming, Stage::Member, Stage::Forcing, Stage::Forced];
        let names = serde_json::to_string(&stages).expect("encodes");
        assert_eq!(names, r#"["forming","member","forcing","forced"]"#);
        assert_eq!(serde_json::to_string(&Stage::Founding).expect("encodes"), r#""founding""#);
    }
}
