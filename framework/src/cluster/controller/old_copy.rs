//! Keeps a node's [counters](crate::cluster::data_dir::counters) current, and takes the node out of
//! its cluster if they show that its data directory is an old copy.
//!
//! Such a node has forgotten votes and entries that it had acknowledged, and may have forgotten
//! whole groups. It therefore stops, and its next start treats the directory as a lost disk.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor_journal::{Member, Transport};
use tokio::time::timeout;

use super::{context::ClusterContext, handshake::send_hello};
use crate::cluster::{data_dir::counters::PeerCounters, model::error::RejectReason};

/// How often the counters are raised while the log changes. A younger copy may go unnoticed.
const INTERVAL: Duration = Duration::from_secs(1);

/// Saves and sends the counters until the node stops.
pub(crate) async fn run(shared: Arc<ClusterContext>) {
    let check = &shared.copy_check;
    let current = || check.counters.lock().clone();
    let Some(mut saved) = current() else { return };
    // The progress of the log when each peer's counter was last raised.
    let mut raised_at = BTreeMap::<Member, u64>::new();
    loop {
        let _ = timeout(INTERVAL, check.changed.notified()).await;
        // Once the log has stopped, the directory may belong to another process.
        let Some(mut next) = current().filter(|_| shared.log_failure().is_none()) else { return };
        let progress = progress(&shared);
        let mut due = shared.gate.peers();
        due.retain(|peer| raised_at.get(peer) != Some(&progress));
        next.raise(&due);
        let is_durable = next == saved || save(&shared, &next).await;
        if let Some(by) = next.outdated_by {
            shared.rejected_by(by, RejectReason::OutdatedDirectory { member: shared.me, by });
            return shared.groups.shutdown().await;
        }
        if is_durable {
            // A peer that has sent its first counters meanwhile was not raised in the file.
            due.retain(|peer| next.of(*peer).own > 0);
            check.counters.lock().iter_mut().for_each(|counters| counters.raise(&due));
            for peer in due {
                raised_at.insert(peer, progress);
                send_hello(&shared, peer);
            }
            saved = next;
        }
    }
}

/// Returns a number that changes with every vote and entry of this node, and when it begins or
/// ceases to run alone.
fn progress(shared: &ClusterContext) -> u64 {
    let groups = shared.all_groups().into_iter();
    // The highest bit, so that a new entry cannot cancel the change.
    let alone = u64::from(shared.identity().is_alone) << 63;
    groups.flat_map(|it| [it.term.0, it.last_index.unwrap_or(0)]).fold(alone, u64::wrapping_add)
}

/// Writes the counters, and returns whether they are durable.
async fn save(shared: &ClusterContext, counters: &PeerCounters) -> bool {
    let _turn = shared.copy_check.saving.lock().await;
    let disk = shared.env.disk.clone();
    let dir = shared.config.node.data_dir.clone();
    let counters = counters.clone();
    match shared.env.offload(move || counters.write(&*disk, &dir)).await {
        Some(Ok(())) => return true,
        // The log reports a disk that is full or fails.
        Some(Err(error)) => tracing::debug!(%error, "failed to save the counters of the peers"),
        None => {}
    }
    false
}
