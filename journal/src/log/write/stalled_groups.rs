//! Detection of stalled groups whose unapplied entries block sealing.
//!
//! Such entries may never be applied: once a shard has moved to other nodes, none of them reports
//! whether the last entries on this node are committed. The entries must be kept, because the group
//! may just have been unable to elect a leader for a long time. They are rewritten so that their
//! old segments can be sealed.

use std::{collections::BTreeMap, time::Duration};

use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use crate::{
    id::ShardId,
    log::{
        format::entry::LogId,
        state::{
            group_state::Obstacle,
            shared::{LogContext, Task},
        },
    },
};

/// Time without progress after which a group counts as stalled. A group in contact with its leader
/// applies entries much sooner.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A group's applied position, the time since which it has not changed, and the stall timeout. The
/// timeout grows each time, because entries that exceed the allowed unsealed segments block sealing
/// wherever they are written.
type Progress = (Option<LogId>, Instant, Duration);

/// The groups whose unapplied entries block sealing.
#[derive(Default)]
pub(crate) struct StalledGroups(BTreeMap<ShardId, Progress>);

impl StalledGroups {
    /// Updates the set from the current obstacles and returns the groups that have stalled. A group
    /// is reported again after twice its previous timeout.
    pub(crate) fn find_stalled(
        &mut self,
        shared: &LogContext,
        obstacles: &[(ShardId, Obstacle)],
    ) -> Vec<ShardId> {
        let now = Instant::now();
        let before = std::mem::take(&mut self.0);
        let mut stalled = Vec::new();
        for (shard, obstacle) in obstacles {
            let applied = shared.group(*shard).replica().applied;
            if !matches!(obstacle, Obstacle::Entries(last) if Some(*last) > applied) {
                continue;
            }
            let known = before.get(shard).filter(|(at, ..)| *at == applied).copied();
            let (_, mut since, mut timeout) = known.unwrap_or((applied, now, STALL_TIMEOUT));
            if now - since >= timeout {
                stalled.push(*shard);
                (since, timeout) = (now, timeout.saturating_mul(2));
            }
            self.0.insert(*shard, (applied, since, timeout));
        }
        stalled
    }
}

/// Asks the writer to rewrite a shard's unapplied entries. Returns `false` if they were not moved.
pub(crate) async fn renew(
    shared: &LogContext,
    shard: ShardId,
    queue: mpsc::UnboundedSender<Task>,
) -> bool {
    // Block applying, which would be indexed in the segment being vacated. A group that is applying
    // right now is not stalled.
    let Ok(_turn) = shared.group(shard).applier.try_lock() else { return false };
    // An entry is indexed in the segment that holds it, so a partially applied entry cannot move.
    if shared.group(shard).machine().is_partially_applied() {
        return false;
    }
    let (done, written) = oneshot::channel();
    // A failed send is reported through `written`.
    let _ = queue.send(Task::RewriteUnapplied(shard, done));
    drop(queue);
    match written.await {
        Ok(Ok(())) => {
            tracing::info!(
                shard = shard.0,
                "rewrote unapplied entries so that their segments can be \
                                    sealed"
            );
            true
        }
        Ok(Err(error)) => {
            tracing::debug!(shard = shard.0, %error, "failed to rewrite unapplied entries; they stay in \
                                             their segments");
            false
        }
        Err(_) => false,
    }
}
