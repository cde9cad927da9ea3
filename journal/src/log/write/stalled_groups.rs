//! Groups that stand in the way of sealing with entries that are not applied, and do not get on.
//!
//! It may be that such entries never are: where a shard has moved to other nodes, none of them says any
//! more whether the last entries here are committed. They stay, for it may also be that nobody could be
//! elected for long. But they are written again, so that the segments where they were can be sealed.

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
            shared::{Shared, Task},
        },
    },
};

/// How long a group may take to apply something: one that hears of its leader takes a moment.
const PATIENCE: Duration = Duration::from_secs(10);

/// Up to where a group is applied, since when, and how long it may stay there: longer each time, as entries that do not fit
/// into the segments that may wait are in the way wherever they are.
type Stand = (Option<LogId>, Instant, Duration);

/// These groups.
#[derive(Default)]
pub(crate) struct Stuck(BTreeMap<ShardId, Stand>);

impl Stuck {
    /// Is told what stands in the way now. Says which groups have not got on for long, and says it again
    /// after twice as long.
    pub(crate) fn look(
        &mut self,
        shared: &Shared,
        obstacles: &[(ShardId, Obstacle)],
    ) -> Vec<ShardId> {
        let now = Instant::now();
        let before = std::mem::take(&mut self.0);
        let mut long = Vec::new();
        for (shard, obstacle) in obstacles {
            let applied = shared.group(*shard).replica().applied;
            if !matches!(obstacle, Obstacle::Entries(last) if Some(*last) > applied) {
                continue;
            }
            let known = before.get(shard).filter(|(at, ..)| *at == applied).copied();
            let (_, mut since, mut patience) = known.unwrap_or((applied, now, PATIENCE));
            if now - since >= patience {
                long.push(*shard);
                (since, patience) = (now, patience.saturating_mul(2));
            }
            self.0.insert(*shard, (applied, since, patience));
        }
        long
    }
}

/// Has the entries of a shard written again that are not applied. False where they stay where they are.
pub(crate) async fn renew(
    shared: &Shared,
    shard: ShardId,
    queue: mpsc::UnboundedSender<Task>,
) -> bool {
    // Nothing may be applied meanwhile: it would be noted in the segment that is to go. Who does it right
    // now is not stuck.
    let Ok(_turn) = shared.group(shard).applier.try_lock() else { return false };
    // What is noted of an entry is noted where it lies: it stays there until it is applied as a whole.
    if shared.group(shard).machine().is_midway() {
        return false;
    }
    let (done, written) = oneshot::channel();
    // Where it cannot be sent, `written` says so.
    let _ = queue.send(Task::Renew(shard, done));
    drop(queue);
    match written.await {
        Ok(Ok(())) => {
            tracing::info!(%shard, "entries that are not applied were written again");
            true
        }
        Ok(Err(error)) => {
            tracing::debug!(%shard, %error, "entries that are not applied stay where they are");
            false
        }
        Err(_) => false,
    }
}
