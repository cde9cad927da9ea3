//! The edit with which a leader changes its group's membership.

use std::{convert::Infallible, fmt};

use openraft::{
    ChangeMembers, EmptyNode, Membership, errors::MembershipError, membership::RaftMembershipEdit,
};

type Members = Membership<u64, EmptyNode>;

/// One of openraft's edits, except that two voters always change through joint consensus.
///
/// The engine would skip that step, because a quorum of two voters intersects most others. One voter
/// could then commit without the other, which would still rely on having every committed entry if it
/// [continued alone](super::exclude). The edit must be repeated to leave the joint configuration.
#[derive(Debug)]
pub(crate) struct Edit(ChangeMembers<u64, EmptyNode>);

impl From<ChangeMembers<u64, EmptyNode>> for Edit {
    fn from(change: ChangeMembers<u64, EmptyNode>) -> Self {
        Self(change)
    }
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl RaftMembershipEdit<Members> for Edit {
    type Error = Infallible;

    fn apply(
        self,
        current: &Members,
        retain: bool,
    ) -> Result<Members, MembershipError<u64, Infallible>> {
        let goal = self.0.apply(current, retain)?;
        Ok(match (&current.get_joint_config()[..], &goal.get_joint_config()[..]) {
            ([old], [new]) if old.len() == 2 && old != new => {
                let nodes = goal.nodes().map(|(id, _)| *id);
                Members::new_with_defaults(vec![old.clone(), new.clone()], nodes)
            }
            _ => goal,
        })
    }
}
