//! The witness's record of which nodes are in sync, and the rules for changing it. Pure.
//!
//! A *seat* lets one process of a node continue alone. Only the other node grants it, in its own
//! witness, while both vote in every group. Two nodes with different witnesses therefore never both
//! have a seat, and a restarted node, which may run on an old copy, needs a new one.
//!
//! A *claim* removes the other node's seat, and only its holder ends it.

use duractor_journal::Member;
use serde::{Deserialize, Serialize};

/// The only format so far.
const FORMAT: u32 = 1;

/// A process of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seat {
    pub(crate) member: Member,
    /// A random number that the process chose when it started, or when it last lost its seat.
    pub(crate) token: u64,
}

/// What one of two nodes tells the other about itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    /// Whether it has been granted a claim.
    pub(crate) is_alone: bool,
    /// Whether it has a seat or a claim.
    pub(crate) is_in_sync: bool,
    /// Whether its disk is full or stalls.
    pub(crate) is_unfit: bool,
    /// Its `witness.max_gap_ms`.
    #[serde(default)]
    pub(crate) max_gap_ms: u64,
}

/// The member that a claim excludes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Excluded {
    pub(crate) member: Member,
    /// The highest counter that the holder has heard from it. A directory of that member with a
    /// lower counter is an old copy.
    pub(crate) heard: u64,
}

/// One version of the record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u32,
    /// The processes that have every acknowledged write.
    in_sync: Vec<Seat>,
    /// Set while the only one of them may continue alone. Its data directory has the same number.
    claim: Option<u64>,
    /// Set with a claim.  Release 0.1.0 at level 7 did not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) excluded: Option<Excluded>,
}

impl Default for Record {
    fn default() -> Self {
        Self { format: FORMAT, in_sync: Vec::new(), claim: None, excluded: None }
    }
}

impl Record {
    /// Returns the record with which a process claims to continue alone.
    pub(crate) fn claimed(by: Seat, claim: u64, excluded: Option<Excluded>) -> Self {
        Self { in_sync: vec![by], claim: Some(claim), excluded, ..Self::default() }
    }

    /// Returns the record that ends any claim, and has these seats.
    pub(crate) fn seating(peer: Seat, own: Option<Seat>) -> Self {
        Self { in_sync: own.into_iter().chain([peer]).collect(), ..Self::default() }
    }

    /// Returns the member that may continue alone.
    pub(crate) fn holder(&self) -> Option<Member> {
        self.claim.and(self.in_sync.first()).map(|seat| seat.member)
    }

    /// Returns the members that have a seat, and then the one that is excluded.
    pub(crate) fn members(&self) -> Vec<Member> {
        let seated = self.in_sync.iter().map(|seat| seat.member);
        seated.chain(self.excluded.map(|it| it.member)).collect()
    }

    pub(crate) fn has_seat(&self, seat: Seat) -> bool {
        self.in_sync.contains(&seat)
    }

    pub(crate) fn has_claim(&self, claim: u64) -> bool {
        self.claim == Some(claim)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let read: Self = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        match read.format {
            FORMAT => Ok(read),
            format => Err(format!("this release cannot read format {format} of the record")),
        }
    }
}

/// The state of a two-node cluster with a [witness](crate::config::witness), as one node sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct WitnessStatus {
    /// Whether some shard acknowledges writes that are on only one disk.
    pub single_copy: bool,
    /// Whether this node's latest request to the witness succeeded.
    pub reachable: bool,
    /// Whether both nodes are in sync, and either would continue if the other failed.
    pub protected: bool,
    /// Whether this node has lost the other, and is about to continue alone.
    pub taking_over: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_matches_golden_bytes() {
        let golden =
            r#"{"format":1,"in_sync":[{"member":{"node":2,"incarnation":1},"token":7}],"claim":9}"#;
        let record = Record::claimed(Seat { member: Member::new(2, 1), token: 7 }, 9, None);
        assert_eq!(String::from_utf8_lossy(&record.encode()), golden);
        assert_eq!(Record::decode(golden.as_bytes()), Ok(record.clone()));
        assert!(Record::decode(golden.replacen('1', "2", 1).as_bytes()).is_err());

        let golden = golden
            .replace("9}", r#"9,"excluded":{"member":{"node":1,"incarnation":3},"heard":5}}"#);
        let excluded = Some(Excluded { member: Member::new(1, 3), heard: 5 });
        assert_eq!(Record::decode(golden.as_bytes()), Ok(Record { excluded, ..record }));
    }
}
