//! Making this node the only voter of a group of two, without the other's consent.
//!
//! Every quorum of two voters includes this node, so its log has every committed entry, and no
//! leader has a higher term than its vote. While its engine is stopped, it can therefore append a
//! membership entry in the next term, as if it had been elected. The other node becomes a learner,
//! and gets its vote back through an ordinary membership change.
//!
//! This is safe only if the other node can never do the same. The caller guarantees that.

use std::{collections::BTreeSet, time::Duration};

use super::{
    members::append_unelected,
    types::{RaftMembership, decode_membership, stored_membership},
};
use crate::{
    log::{format::entry::Body, group_log::GroupLog},
    transport::Member,
};

/// Maximum bytes of entries per read.
const READ_BYTES: usize = 1 << 20;

/// Returns whether every quorum includes `me`, and no third node votes.
///
/// A joint configuration does not count, because its leader may already have moved on from it.
pub(super) fn needs_only(members: &RaftMembership, me: Member, peer: Member) -> bool {
    let pair = [me.to_u64(), peer.to_u64()];
    matches!(&members.get_joint_config()[..],
        [voters] if voters.contains(&me.to_u64()) && voters.iter().all(|id| pair.contains(id)))
}

/// Returns the applied membership, followed by those in the later entries.
async fn memberships(log: &GroupLog) -> Result<Vec<RaftMembership>, String> {
    let malformed = "the log contains a malformed membership";
    let state = log.state();
    let mut all = vec![stored_membership(&state.membership).ok_or(malformed)?.membership().clone()];
    let mut next = state.applied.map_or(0, |id| id.index + 1);
    let end = state.last.map_or(0, |id| id.index + 1);
    while next < end {
        let entries = log.read(next, end, READ_BYTES).await.map_err(|error| error.to_string())?;
        next = entries.last().ok_or("the log lacks entries that are not applied")?.id.index + 1;
        for entry in entries {
            if let Body::Membership(bytes) = &entry.body {
                all.push(decode_membership(bytes).ok_or(malformed)?);
            }
        }
    }
    Ok(all)
}

/// Makes `peer` a learner. The local engine must be stopped. `lease` is the longest lease that this
/// replica may have granted.
pub(super) async fn run(
    log: &GroupLog,
    (me, peer): (Member, Member),
    lease: Duration,
) -> Result<(), String> {
    let _applier = log.take_over().await;
    log.flushed().await.map_err(|error| error.to_string())?;
    if log.has_recovery_flag() || log.vote_floor().is_some() {
        return Err("this replica may lack entries that it has acknowledged".into());
    }
    // An entry that is not committed may be undone, so the memberships before it matter too.
    let all = memberships(log).await?;
    let (Some(applied), Some(newest)) = (all.first(), all.last()) else { return Ok(()) };
    if !all.iter().all(|members| needs_only(members, me, peer)) {
        return Err("its voters are changing".into());
    }
    // The next engine outwaits the other node's lease itself, unless it starts as the only voter.
    if applied.voter_ids().count() == 1 {
        tokio::time::sleep(lease).await;
    }
    let voters = vec![BTreeSet::from([me.to_u64()])];
    let alone = RaftMembership::new_with_defaults(voters, newest.nodes().map(|(id, _)| *id));
    append_unelected(log, me, &alone, 1).await.map_err(|error| error.to_string())
}
