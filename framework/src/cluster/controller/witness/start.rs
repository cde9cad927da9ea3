//! The checks before a node that has continued alone starts again.

use std::sync::Arc;

use duractor_journal::Member;

use super::client::{Client, Version};
use crate::{
    cluster::{
        data_dir::{claim::Claim, identity::Identity},
        model::error::{ClusterError, RejectReason},
        protocol::groups::Groups,
    },
    config::witness::WitnessStore,
};

/// Returns whether the record has moved on from a granted claim, which shows that the directory
/// with that claim is an old copy. Such a node is the only voter, so no peer would stop it.
pub(crate) async fn is_outdated(
    store: Option<Arc<dyn WitnessStore>>,
    identity: &Identity,
    claim: Option<Claim>,
) -> Result<bool, ClusterError> {
    let Some(Claim { id, granted: Some(granted), rival, .. }) = claim else { return Ok(false) };
    if let Some(other) = rival {
        return Err(both_alone(other));
    }
    let Some(store) = store else { return Ok(false) };
    let (number, record) = read(store, identity).await?;
    match record.holder() {
        _ if record.has_claim(id) || planted!(OldClaimAccepted) => Ok(false),
        _ if number > granted => Ok(true),
        Some(other) if number == granted => Err(both_alone(other)),
        _ => {
            let reason = "it is older than this node's claim, as if a share is not mounted".into();
            Err(ClusterError::WitnessUnreadable { reason })
        }
    }
}

/// Fails if a node without a granted claim has excluded its peer, and that peer holds the record.
/// Its claim was then deleted or damaged, and both nodes would accept writes.
///
/// An empty record proves nothing, because a cluster that is adding its second node looks the same.
pub(crate) async fn expect_no_rival(
    store: Option<Arc<dyn WitnessStore>>,
    identity: &Identity,
    claim: Option<Claim>,
    groups: &dyn Groups,
) -> Result<(), ClusterError> {
    let is_granted = claim.is_some_and(|claim| claim.granted.is_some());
    let Some(store) = store.filter(|_| identity.peers.len() == 1 && !is_granted) else {
        return Ok(());
    };
    let excluded = groups.excluded_peers().await?;
    if excluded.is_empty() {
        return Ok(());
    }
    let holder = read(store, identity).await?.1.holder();
    holder.filter(|it| excluded.contains(it)).map_or(Ok(()), |other| Err(both_alone(other)))
}

async fn read(store: Arc<dyn WitnessStore>, identity: &Identity) -> Result<Version, ClusterError> {
    let read = Client::new(store, identity.cluster_id).read().await;
    read.map_err(|reason| ClusterError::WitnessUnreadable { reason })
}

fn both_alone(other: Member) -> ClusterError {
    ClusterError::Refused(RejectReason::BothAlone { other })
}
