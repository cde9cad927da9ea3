//! The handshake in which peers identify themselves, and the rules for admitting them.

use duractor_journal::{Member, Term, Transport};

use super::context::{ClusterContext, release_of};
use crate::{
    cluster::{
        data_dir::counters::Counters,
        model::{
            error::RejectReason,
            event::{LEVEL, OLDEST_LEVEL},
            properties::Times,
            state::{ClusterState, Phase},
        },
        protocol::wire::Message,
    },
    net::link::JOINING_INCARNATION,
};

/// Sends this node's identity to a peer.
pub(crate) fn send_hello(shared: &ClusterContext, peer: Member) {
    if peer.incarnation != JOINING_INCARNATION {
        let identity = shared.identity();
        let (cluster_id, cluster) = (identity.cluster_id, identity.cluster);
        let known = shared.gate.is_admitted(peer);
        let times = Some(Times::of(&shared.config));
        let lineage_term = shared.lineage_term();
        let counters = shared.copy_check.counters.lock().as_ref().map(|it| it.of(peer));
        let level = Some(LEVEL);
        let hello =
            Message::Hello { cluster_id, cluster, known, times, lineage_term, counters, level };
        shared.calls.tell(peer, &hello);
    }
}

/// Admits a peer of this cluster. If this node's directory has turned out to be an old copy,
/// expels all peers instead and returns `false`.
pub(crate) fn admit_peer(
    shared: &ClusterContext,
    (peer, session): (Member, u64),
    theirs: Option<Counters>,
) -> bool {
    let is_outdated = shared.copy_check.counters.lock().as_mut().is_some_and(|ours| {
        theirs.into_iter().for_each(|theirs| ours.receive(peer, theirs));
        ours.outdated_by.is_some()
    });
    let is_news = is_outdated || !shared.gate.is_admitted(peer);
    if is_outdated {
        shared.gate.peers().into_iter().for_each(|peer| shared.gate.expel(peer));
    } else {
        shared.gate.admit(peer, session);
    }
    if is_news {
        shared.copy_check.changed.notify_one();
    }
    !is_outdated
}

/// Expels a peer and sends it the rejection.
pub(crate) fn reject_peer(shared: &ClusterContext, peer: Member, rejection: RejectReason) {
    shared.gate.expel(peer);
    let cluster_id = shared.identity().cluster_id;
    shared.calls.tell(peer, &Message::Rejected { cluster_id, rejection });
}

/// Checks that a peer belongs to this cluster, and records a second cluster of the same name.
pub(crate) fn check_peer(
    shared: &ClusterContext,
    peer: Member,
    cluster_id: u64,
    cluster: &str,
    lineage_term: Option<Term>,
) -> Result<(), RejectReason> {
    let mine = shared.identity();
    if cluster_id != mine.cluster_id && cluster == mine.cluster {
        shared.saw_second_cluster(peer, cluster_id, lineage_term);
    }
    if cluster_id != mine.cluster_id || cluster != mine.cluster {
        // Both sides send this message. An operator who followed both would also empty the
        // directory that has the data.
        let warning = match cluster == mine.cluster {
            true if shared.supersedes(peer) => {
                ". This cluster was restored or forced later, so the nodes of the earlier one \
                 cannot rejoin with their data"
            }
            true => {
                ". However, two clusters have this name: find out which one has the data before \
                 you empty any directory"
            }
            false => "",
        };
        return Err(RejectReason::OtherCluster {
            reason: format!(
                "the data directory of node {} belongs to cluster {cluster:?} with id \
                 {cluster_id:016x}, but this is cluster {:?} with id {:016x}; give the node the \
                 directory that it had in this cluster, or an empty one to join as a \
                 replacement{warning}",
                peer.node, mine.cluster, mine.cluster_id
            ),
        });
    }
    let state = shared.state();
    check_membership(&state, peer)?;
    check_release(shared, &state, peer)
}

/// Checks that a peer runs at least the previous release, and lists a problem while it does not.
///
/// The hello of release 0.1.1 has no level, and neither has that of the release before it, so the
/// level that the peer last reported to the cluster decides. A state that does not include this node
/// yet is too old to say that.
pub(crate) fn check_release(
    shared: &ClusterContext,
    state: &ClusterState,
    peer: Member,
) -> Result<(), RejectReason> {
    let recorded = state.members.get(&peer).filter(|_| state.members.contains_key(&shared.me));
    // A member has level 1 until its first report.
    let recorded = recorded.map(|it| it.level).filter(|level| *level > 1);
    let level = shared.session(peer).and_then(|session| session.level).or(recorded);
    let is_older = level.is_some_and(|level| level < OLDEST_LEVEL);
    let rejection = is_older.then(|| RejectReason::unsupported_release(peer.node));
    shared.problem(&release_of(peer), rejection.as_ref().map(ToString::to_string));
    rejection.map_or(Ok(()), Err)
}

/// Checks that a peer has not been removed or replaced, as far as this node knows.
pub(crate) fn check_membership(state: &ClusterState, peer: Member) -> Result<(), RejectReason> {
    if let Some(by) = state.newest(peer.node).filter(|newest| *newest > peer) {
        return Err(RejectReason::Replaced { member: peer, by });
    }
    if state.phase_of(peer) == Some(Phase::Removed) {
        return Err(RejectReason::Removed { member: peer });
    }
    Ok(())
}

/// Handles a client connecting.
pub(crate) fn client_connected(shared: &ClusterContext, client: Member, session: u64) {
    shared.clients.connect(client, session);
    shared.gate.admit(client, session);
    notify_clients(shared);
}

/// Handles a client disconnecting.
pub(crate) fn client_disconnected(shared: &ClusterContext, client: Member, session: u64) {
    if shared.clients.disconnect(client, session) {
        shared.gate.expel(client);
    }
}

/// Sends the member list to every client that lacks the current revision. Does nothing if this node
/// was removed or has no state yet.
pub(crate) fn notify_clients(shared: &ClusterContext) {
    let state = shared.state();
    if shared.removal().is_some() || state.cluster_id.is_none() {
        return;
    }
    let outdated = shared.clients.outdated(state.revision);
    if outdated.is_empty() {
        return;
    }
    let (shards, splits) = shared.groups.shard_map().get().into();
    let message = Message::Members {
        cluster_id: shared.identity().cluster_id,
        shards,
        splits,
        revision: state.revision,
        members: state.present().into_iter().collect(),
    };
    for client in outdated {
        // A failed send is retried on the next tick.
        if shared.calls.tell(client, &message) {
            shared.clients.notified(client, state.revision);
        }
    }
}
