//! The check before a node that has continued alone starts again.

use duractor_journal::{Env, Member};

use super::client::Client;
use crate::{
    cluster::{
        data_dir::{claim::Claim, identity::Identity},
        model::{
            error::{ClusterError, RejectReason},
            witness::{Record, Seat},
        },
    },
    config::Config,
};

/// Returns whether this node has ended a granted claim, which shows that the directory with that
/// claim is an old copy. Such a node is the only voter, so no peer would stop it.
///
/// A claim ends with a version that has no holder. If the other node's claim comes first, the
/// witness has gone back, and this directory may have the only copy of acknowledged writes.
pub(crate) async fn is_outdated(
    config: &Config,
    env: &Env,
    identity: &Identity,
    claim: Option<Claim>,
) -> Result<bool, ClusterError> {
    let Some(mut claim @ Claim { granted: Some(granted), .. }) = claim else { return Ok(false) };
    if let Some(other) = claim.rival {
        return Err(both_alone(other));
    }
    let Some(store) = config.witness.store() else { return Ok(false) };
    let unreadable = |reason| ClusterError::WitnessUnreadable { reason };
    let mut client = Client::new(store, identity.cluster_id);
    let (number, newest) = client.read().await.map_err(unreadable)?;
    if newest.has_claim(claim.id) || planted!(OldClaimAccepted) {
        return Ok(false);
    }
    let next = match number > granted {
        true => client.after_claim(claim.id, granted).await.map_err(unreadable)?,
        false => (number == granted).then(|| newest.clone()),
    };
    let me = identity.member();
    let Some(other) = next.as_ref().and_then(Record::holder).filter(|it| it.node != me.node) else {
        let reason = "it is older than this node's claim, as if a share is not mounted";
        return if number > granted { Ok(true) } else { Err(unreadable(reason.into())) };
    };

    claim.rival = Some(other);
    let (disk, dir) = (env.disk.clone(), config.node.data_dir.clone());
    let saved = env.offload(move || Claim::save(Some(claim), &*disk, &dir)).await;
    // The other node stops when it reads this claim. Only the saved refusal keeps this node from
    // starting with it.
    if next == Some(newest) {
        let own = Record::claimed(Seat { member: me, token: 0 }, claim.id);
        let is_told = matches!(saved, Some(Ok(())))
            && client.create(&(number.saturating_add(1), own)).await == Ok(true);
        if !is_told {
            tracing::error!(%other, "cannot tell the other node to stop, so it may still serve");
        }
    }
    Err(both_alone(other))
}

fn both_alone(other: Member) -> ClusterError {
    ClusterError::Refused(RejectReason::BothAlone { other })
}
