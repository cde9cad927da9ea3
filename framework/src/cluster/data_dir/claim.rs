//! The file `log/WITNESS`, which exists while a node has a [claim](crate::cluster::model::witness)
//! to continue alone. It has the format of the [identity](super::identity).

use std::{io, path::Path};

use duractor_journal::{Member, disk::Disk};
use serde::{Deserialize, Serialize};

use super::{
    files::{if_found, parse_format, read_file, write_atomically},
    identity::Identity,
};
use crate::cluster::model::{
    error::{ClusterError, file_error},
    witness::{Excluded, Record, Seat},
};

const FILE: &str = "WITNESS";
/// The only format so far.
const FORMAT: u32 = 1;

/// The contents of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    format: u32,
    pub(crate) cluster_id: u64,
    pub(crate) member: Member,
    /// The random number that identifies the claim in the record.
    pub(crate) id: u64,
    /// The version of the record that granted the claim. A claim that has none ends with its process.
    pub(crate) granted: Option<u64>,
    /// The other node, if it is known to have continued alone too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rival: Option<Member>,
    /// `None` if an earlier release made the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    excluded: Option<Excluded>,
}

impl Claim {
    pub(crate) fn new(identity: &Identity, id: u64, excluded: Option<Excluded>) -> Self {
        let member = identity.member();
        Self {
            format: FORMAT,
            cluster_id: identity.cluster_id,
            member,
            id,
            granted: None,
            rival: None,
            excluded,
        }
    }

    /// Returns the witness's record of this claim, for the process that has this token.
    pub(crate) fn record(&self, token: u64) -> Record {
        Record::claimed(Seat { member: self.member, token }, self.id, self.excluded)
    }

    /// Reads the claim in a data directory. One from before a forced cluster is ignored, and so is
    /// a damaged one, unless the identity says that the node is alone.
    pub(crate) fn read(
        disk: &dyn Disk,
        dir: &Path,
        identity: &Identity,
    ) -> Result<Option<Self>, ClusterError> {
        let path = dir.join("log").join(FILE);
        let bytes = read_file(disk, &path).map_err(|error| file_error(&path, &error))?;
        let read = bytes.as_deref().map(parse).transpose();
        let warn = |reason: &String| {
            tracing::warn!(path = %path.display(), reason, "cannot read the claim to the witness");
        };
        let is_own =
            |it: &Self| (it.cluster_id, it.member) == (identity.cluster_id, identity.member());
        let claim = read.inspect_err(warn).ok().flatten().filter(is_own);
        if identity.is_alone && claim.is_none_or(|it| it.granted.is_none()) {
            let reason = "it is missing or damaged, so this node cannot prove that it may continue \
                          alone. Each node may have writes that the other lacks. Stop both, copy \
                          their directories, and compare the output of `duractor dump`. Then run \
                          `duractor force-new-cluster` on the directory to keep";
            return Err(ClusterError::File { path, reason: reason.into() });
        }
        Ok(claim)
    }

    /// Writes the file atomically and durably, or removes it if there is no claim.
    pub(crate) fn save(claim: Option<Self>, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let dir = dir.join("log");
        let Some(claim) = claim else {
            if_found(disk.remove(&dir.join(FILE)))?;
            return disk.sync_dir(&dir);
        };
        write_atomically(disk, &dir, FILE, &serde_json::to_string(&claim)?)
    }
}

fn parse(bytes: &[u8]) -> Result<Claim, String> {
    parse_format(bytes, FORMAT)
}

#[cfg(test)]
mod tests {
    use duractor_journal::disk::StdDisk;

    use super::{
        super::{files::verified, identity::Stage},
        *,
    };
    use crate::config::Config;

    #[test]
    fn format_1_is_read_and_damage_is_detected() {
        let stored = include_bytes!("claim-1.txt");
        let read = parse(stored).unwrap();
        assert_eq!((read.member, read.id, read.granted), (Member::new(2, 1), 9, Some(3)));
        assert_eq!(serde_json::to_string(&read).unwrap(), verified(stored).unwrap());
        assert!(parse(&stored[1..]).is_err());
        let contested = serde_json::to_string(&Claim { rival: Some(Member::new(1, 1)), ..read });
        assert!(contested.unwrap().ends_with(r#""granted":3,"rival":{"node":1,"incarnation":1}}"#));
        let excluded = Some(Excluded { member: Member::new(1, 1), heard: 5 });
        let named = serde_json::to_string(&Claim { excluded, ..read }).unwrap();
        assert!(named.ends_with(r#""excluded":{"member":{"node":1,"incarnation":1},"heard":5}}"#));
    }

    /// A crash can leave a claim that the identity does not record yet.
    #[test]
    fn unreadable_file_is_not_taken_for_a_missing_claim() {
        let dir = tempfile::tempdir().unwrap();
        let identity = Identity::new(&Config::default(), 7, 1, Stage::Member);
        let read = || Claim::read(&StdDisk, dir.path(), &identity);
        assert!(read().unwrap().is_none());
        std::fs::create_dir_all(dir.path().join("log").join(FILE)).unwrap();
        assert!(matches!(read(), Err(ClusterError::File { path, .. }) if path.ends_with(FILE)));
    }
}
