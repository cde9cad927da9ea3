//! The check before a node that has continued alone starts again.

use std::sync::Arc;

use duractor_journal::Member;

use super::client::Client;
use crate::{
    cluster::{
        data_dir::{claim::Claim, identity::Identity},
        model::error::{ClusterError, RejectReason},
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
    let read = Client::new(store, identity.cluster_id).read().await;
    let (number, record) = read.map_err(|reason| ClusterError::WitnessUnreadable { reason })?;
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

fn both_alone(other: Member) -> ClusterError {
    ClusterError::Refused(RejectReason::BothAlone { other })
}
