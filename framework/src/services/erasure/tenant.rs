//! The caller's side of erasing a tenant: passes over all shards, until one finds no entity.
//!
//! One pass is not enough, because a delivery can create an entity that the scan has passed.

use std::{sync::Arc, time::Duration};

use duractor_journal::{ShardId, Tenant, Timestamp};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::{
    caller::{ask, pending, unexpected},
    model::{EraseError, TenantErasure},
    wire::{Request, Response, Swept},
};
use crate::{entity::error::AskError, runtime::node_context::NodeContext};

/// The passes after which a tenant that still has entities counts as in use.
const MAX_PASSES: usize = 8;
/// The time limit for one step in a shard.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Erases a tenant's entities. After `until`, it stops as soon as it has erased any, so that repeated
/// calls make progress however long a scan takes.
pub(crate) async fn erase(
    shared: &Arc<NodeContext>,
    tenant: &Tenant,
    until: Option<Instant>,
) -> Result<TenantErasure, EraseError> {
    if tenant.is_default() {
        let reason = "the default tenant cannot be erased as a whole".to_owned();
        return Err(EraseError::Unsupported { reason });
    }
    let mut all = TenantErasure { erased: 0, is_finished: false, committed: Timestamp(0) };
    for _ in 0..MAX_PASSES {
        let count = shared.map.count();
        let sweeps = (0..count).map(|shard| sweep(shared, ShardId(shard), tenant, until));
        let sweeps = join_all(sweeps).await;
        // After a split, the next pass covers both halves.
        let was_split = shared.map.count() > count;
        let mut found = 0;
        for swept in sweeps.into_iter().filter(|swept| swept.is_ok() || !was_split) {
            let swept = swept?;
            found += swept.found;
            all.erased += swept.erased;
            all.committed = all.committed.max(swept.at);
        }
        all.is_finished = found == 0 && !was_split;
        if all.is_finished || (all.erased > 0 && is_past(until)) {
            return Ok(all);
        }
    }
    Err(EraseError::TenantInUse { tenant: tenant.clone() })
}

fn is_past(until: Option<Instant>) -> bool {
    until.is_some_and(|until| Instant::now() >= until)
}

/// Makes one pass over a shard, and returns the sum of its steps.
async fn sweep(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    tenant: &Tenant,
    until: Option<Instant>,
) -> Result<Swept, EraseError> {
    let mut all = Swept::default();
    loop {
        let request = Request::EraseTenant { tenant: tenant.clone(), after: all.next };
        let response = ask(shared, shard, request, STEP_TIMEOUT).await;
        let step = match response.map_err(EraseError::Interrupted)? {
            Response::Swept(step) => step,
            Response::Unsupported(reason) => return Err(EraseError::Unsupported { reason }),
            other => return Err(EraseError::Interrupted(unexpected(shard, other))),
        };
        all = Swept { found: all.found + step.found, erased: all.erased + step.erased, ..step };
        if all.next.is_none() || (all.erased > 0 && is_past(until)) {
            return Ok(all);
        }
    }
}

/// Returns whether every erasure that was committed by a time is complete.
pub(crate) async fn is_purged(shared: &Arc<NodeContext>, by: Timestamp) -> Result<bool, AskError> {
    let mut oldest = pending(shared, 1).await;
    match oldest.gaps.pop() {
        Some(gap) => Err(AskError::unavailable(gap.shard, gap.reason)),
        None => Ok(oldest.items.first().is_none_or(|status| status.requested > by)),
    }
}
