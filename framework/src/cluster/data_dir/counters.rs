//! The file `log/PEERS`, with the counters by which a node finds out that its directory is an old
//! copy.
//!
//! A node has a counter for each peer. It raises the counter durably while its log changes, and when
//! it begins or ceases to run alone. It then sends the counter to that peer, which remembers it. A
//! peer can therefore know a higher counter than the node only if the node's directory has gone back
//! in time. A counter is not raised while its peer is not linked, so an old copy cannot catch up with
//! the evidence against it.
//!
//! The file has the format of the [identity](super::identity). It is in `log/`, because that can be
//! a file system with its own snapshots.

use std::{collections::BTreeMap, io, path::Path};

use duractor_journal::{Member, disk::Disk};
use serde::{Deserialize, Serialize};

use super::{
    files::{read_file, verified, write_atomically},
    identity::Identity,
};

const FILE: &str = "PEERS";
/// The only format so far.
const FORMAT: u32 = 1;

/// A node's counters for one peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counters {
    /// The node's own counter.
    pub(crate) own: u64,
    /// The highest counter that the peer has sent.
    pub(crate) heard: u64,
}

/// The contents of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerCounters {
    format: u32,
    cluster_id: u64,
    member: Member,
    /// The counters, by [`Member::to_u64`].
    peers: BTreeMap<u64, Counters>,
    /// Whether an earlier file was unreadable. A peer that is not listed then proves nothing.
    incomplete: bool,
    /// The peer that has shown the directory to be an old copy.
    pub(crate) outdated_by: Option<Member>,
}

impl PeerCounters {
    fn new(identity: &Identity) -> Self {
        Self {
            format: FORMAT,
            cluster_id: identity.cluster_id,
            member: identity.member(),
            peers: BTreeMap::new(),
            incomplete: false,
            outdated_by: None,
        }
    }

    /// Reads the counters in a data directory. Those from before a forced cluster are ignored.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path, identity: &Identity) -> Self {
        let new = Self::new(identity);
        let path = dir.join("log").join(FILE);
        let read = read_file(disk, &path).map_err(|error| error.to_string());
        match read.and_then(|bytes| bytes.as_deref().map(parse).transpose()) {
            Ok(Some(it)) if (it.cluster_id, it.member) == (new.cluster_id, new.member) => it,
            Ok(_) => new,
            Err(reason) => {
                tracing::warn!(path = %path.display(), reason, "cannot check whether the data \
                                                                directory is an old copy");
                Self { incomplete: true, ..new }
            }
        }
    }

    /// Writes the counters atomically and durably.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        write_atomically(disk, &dir.join("log"), FILE, &serde_json::to_string(self)?)
    }

    pub(crate) fn of(&self, peer: Member) -> Counters {
        self.peers.get(&peer.to_u64()).copied().unwrap_or_default()
    }

    /// Returns this node's counter for a peer, or `None` if the file does not list that peer.
    pub(crate) fn own(&self, peer: Member) -> Option<u64> {
        self.peers.get(&peer.to_u64()).map(|it| it.own)
    }

    /// Records the counters that a peer has sent, and checks them against this node's.
    pub(crate) fn receive(&mut self, peer: Member, theirs: Counters) {
        let own = if self.incomplete { theirs.heard } else { 0 };
        let ours = self.peers.entry(peer.to_u64()).or_insert(Counters { own, heard: 0 });
        ours.heard = ours.heard.max(theirs.own);
        if theirs.heard > ours.own && !planted!(OldCopyAccepted) {
            self.outdated_by.get_or_insert(peer);
        }
    }

    /// Raises this node's counter for each of the peers that has ever sent its own.
    pub(crate) fn raise(&mut self, peers: &[Member]) {
        for peer in peers {
            let raise = |ours: &mut Counters| ours.own = ours.own.saturating_add(1);
            self.peers.entry(peer.to_u64()).and_modify(raise);
        }
    }
}

fn parse(bytes: &[u8]) -> Result<PeerCounters, String> {
    let read: PeerCounters = serde_json::from_str(verified(bytes)?).map_err(|it| it.to_string())?;
    match read.format {
        FORMAT => Ok(read),
        format => Err(format!("this release cannot read format {format}")),
    }
}
