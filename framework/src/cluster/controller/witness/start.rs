//! The checks before a node that has continued alone starts again.

use std::{collections::BTreeSet, future::ready, sync::Arc, time::Duration};

use duractor_journal::{Member, ShardId};
use futures_util::StreamExt;
use tokio::time::timeout;

use super::client::{Client, Version};
use crate::{
    cluster::{
        data_dir::{claim::Claim, identity::Identity},
        model::error::{ClusterError, RejectReason},
        protocol::groups::Groups,
    },
    config::witness::WitnessStore,
};

/// How long a node waits for its replica of shard 0, which it may not have yet.
const START_TIMEOUT: Duration = Duration::from_secs(2);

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
/// Its claim was then deleted or damaged, and one node would overwrite the other's writes.
pub(crate) async fn expect_no_rival(
    store: Arc<dyn WitnessStore>,
    identity: &Identity,
    groups: &dyn Groups,
) -> Result<(), ClusterError> {
    if identity.peers.len() != 1 || groups.is_fresh() {
        return Ok(());
    }
    let has_started = |_| ready(!groups.group(ShardId(0)).voters.is_empty());
    let _ = timeout(START_TIMEOUT, groups.group_changes().any(has_started)).await;
    let only_me = BTreeSet::from([identity.member()]);
    let all = (0..groups.shards()).map(|shard| groups.group(ShardId(shard)));
    let excluded: BTreeSet<_> =
        all.filter(|it| it.voters == only_me).flat_map(|it| it.learners).collect();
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
