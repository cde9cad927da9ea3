//! The check before a node that has continued alone starts again.
//!
//! Such a node is the only voter, so no peer would stop it if its directory were an old copy. The
//! other node's claim does not prove that it is one, because the witness may have gone back. This
//! directory then has the only copy of some writes. The counter in that claim tells the two apart.

use std::sync::Arc;

use duractor_journal::Member;

use super::client::{Client, Version};
use crate::{
    cluster::{
        data_dir::{claim::Claim, counters::PeerCounters},
        model::error::ClusterError,
    },
    config::witness::WitnessStore,
};

/// What the witness shows about a data directory that has a granted claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The claim is still in force.
    Current,
    /// The directory is an old copy.
    Outdated,
    /// The other node has claimed this version without having seen the end of this node's claim.
    BothAlone { other: Member, version: u64 },
}

/// A node's access to its witness before it starts.
pub(crate) struct Check {
    client: Client,
    pub(crate) claim: Claim,
    /// The version that granted the claim.
    granted: u64,
}

impl Check {
    /// Returns `None` if the claim was not granted, so that there is nothing to check.
    pub(crate) fn new(store: Arc<dyn WitnessStore>, claim: Claim) -> Option<Self> {
        Some(Self { client: Client::new(store, claim.cluster_id), claim, granted: claim.granted? })
    }

    /// Reads the witness. Returns an error if it proves nothing.
    pub(crate) async fn verdict(
        &mut self,
        counters: &PeerCounters,
    ) -> Result<Verdict, ClusterError> {
        let newest = self.client.read().await.map_err(unreadable)?;
        let counter = newest.1.holder().and_then(|holder| counters.own(holder));
        judge(self.claim, self.granted, counter, newest)
    }

    /// Writes this node's claim after the other's, which stops that node.
    pub(crate) async fn contest(&mut self, version: u64) -> Result<(), String> {
        let next = (version.saturating_add(1), self.claim.record(0));
        self.client.create(&next).await?.then_some(()).ok_or("the witness has changed".into())
    }
}

/// Compares a claim with the newest version. `counter` is this node's counter for that version's
/// holder, if it is known.
fn judge(
    claim: Claim,
    granted: u64,
    counter: Option<u64>,
    (version, record): Version,
) -> Result<Verdict, ClusterError> {
    if record.has_claim(claim.id) || planted!(OldClaimAccepted) {
        return Ok(Verdict::Current);
    }
    let (me, members) = (claim.member, record.members());
    let is_named = members.contains(&me);
    let (rival, is_behind) = if is_named {
        let is_behind = record.excluded.zip(counter).map(|(it, own)| own < it.heard);
        (record.holder().filter(|it| *it != me), is_behind)
    } else {
        // This member may have been replaced, whether or not the others have its writes.
        (members.first().copied(), None)
    };
    match (rival, is_behind) {
        (Some(_), Some(true)) => Ok(Verdict::Outdated),
        (Some(other), Some(false)) if version >= granted => {
            Ok(Verdict::BothAlone { other, version })
        }
        (Some(other), None) if version >= granted => Err(ClusterError::WitnessNamesOther { other }),
        (None, _) if is_named && version > granted => Ok(Verdict::Outdated),
        _ => Err(unreadable(
            "it is empty or older than this node's claim, as if a share is not mounted".into(),
        )),
    }
}

fn unreadable(reason: String) -> ClusterError {
    ClusterError::WitnessUnreadable { reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cluster::{
            data_dir::identity::{Identity, Stage},
            model::witness::{Excluded, Record, Seat},
        },
        config::Config,
    };

    #[test]
    fn directory_is_an_old_copy_only_if_the_record_proves_it() {
        let identity = Identity::new(&Config::default(), 7, 1, Stage::Member);
        let (me, other) = (identity.member(), Member::new(2, 1));
        let claim = Claim::new(&identity, 9, None);
        let seat = Seat { member: other, token: 1 };
        let against = |member, heard| Record::claimed(seat, 8, Some(Excluded { member, heard }));
        let beside = |member| Record::seating(Seat { member, token: 2 }, Some(seat));
        let only = |member| Record::seating(Seat { member, token: 2 }, None);
        let replacement = Member { incarnation: 2, ..me };

        let (current, outdated) = (Ok(Verdict::Current), Ok(Verdict::Outdated));
        let both = |version| Ok(Verdict::BothAlone { other, version });
        let (older, unproven) = (Err("empty or older"), Err("now names node 2.1"));
        // The outcomes are for the versions before, at and after the one that granted the claim.
        for (record, counter, outcomes) in [
            (claim.record(0), Some(3), [current; 3]),
            (beside(me), None, [older, older, outdated]),
            (against(me, 4), Some(3), [outdated; 3]),
            (against(me, 3), Some(3), [older, both(5), both(6)]),
            (against(me, 4), None, [older, unproven, unproven]),
            (Record::claimed(seat, 8, None), Some(3), [older, unproven, unproven]),
            (against(replacement, 4), Some(3), [older, unproven, unproven]),
            (beside(replacement), None, [older, unproven, unproven]),
            (only(me), None, [older, older, outdated]),
            (only(other), None, [older, unproven, unproven]),
            (Record::default(), None, [older; 3]),
            (Claim::new(&identity, 10, None).record(0), None, [older, older, outdated]),
        ] {
            for (version, expected) in (4..).zip(outcomes) {
                match (judge(claim, 5, counter, (version, record.clone())), expected) {
                    (Ok(found), Ok(expected)) if found == expected => {}
                    (Err(error), Err(text)) if error.to_string().contains(text) => {}
                    both => panic!("version {version} of {record:?}: {both:?}"),
                }
            }
        }
    }
}
