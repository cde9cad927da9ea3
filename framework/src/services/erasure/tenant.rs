//! Erasing a tenant: one pass over all shards.
//!
//! Each shard first commits the tenant's tombstone, so no entity appears behind its scan. A caller
//! drives the pass. A tombstone in any shard commits the whole erasure, so the owners [`finish`] it
//! if the caller goes away, or if a restore or a failover brings only a part of it.

use std::{sync::Arc, time::Duration};

use duractor_journal::{ShardId, Tenant, Timestamp};
use futures_util::future::{join_all, try_join_all};
use tokio::time::Instant;

use super::{
    caller::{ask, pending, unexpected},
    model::{EraseError, TenantErasure},
    register::Step,
    request,
    service::Erasures,
    wire::{Request, Response, Swept},
};
use crate::{entity::error::AskError, runtime::node_context::NodeContext};

/// The time limit for one step in a shard.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the owners leave an erasure to its caller, which reports the number of entities.
const CALLER_PATIENCE: Duration = Duration::from_secs(10);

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
    // An earlier release's owner would not enforce the tombstone.
    shared.releases.check_level(10)?;
    let mut all = TenantErasure { erased: 0, is_finished: true, committed: Timestamp(0) };
    loop {
        let count = shared.map.count();
        let sweeps = (0..count).map(|shard| sweep(shared, ShardId(shard), tenant, until));
        let sweeps = join_all(sweeps).await;
        if shared.map.count() > count {
            // After a split, another pass covers both halves.
            all.erased += sweeps.iter().flatten().map(|swept| swept.erased).sum::<u64>();
            continue;
        }
        for swept in sweeps {
            let swept = swept?;
            if swept.erased < swept.found {
                return Err(EraseError::TenantInUse { tenant: tenant.clone() });
            }
            all.erased += swept.erased;
            all.is_finished &= swept.next.is_none();
            all.committed = all.committed.max(swept.at);
        }
        return Ok(all);
    }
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

/// Finishes the erasures of the tenants that have a tombstone in a shard that this node owns. A
/// tenant with entities in use is left for the next call.
pub(super) async fn finish(service: &Erasures, shard: ShardId) -> Result<(), AskError> {
    let shared = &service.shared;
    if service.state().tenant_requested.is_some_and(|at| at.elapsed() < CALLER_PATIENCE) {
        return Ok(());
    }
    shared.admission.check_active(shard)?;
    let tenants = service.register(shard).await?.unswept.clone();
    for digest in tenants {
        let map = service.map();
        let close = |shard| ask(shared, shard, Request::CloseTenant { digest }, STEP_TIMEOUT);
        try_join_all(map.shards().map(close)).await?;
        let (mut after, mut is_whole) = (None, true);
        loop {
            let step = match request::sweep(service, shard, digest, after).await? {
                Response::Swept(step) => step,
                other => return Err(unexpected(shard, other)),
            };
            is_whole &= step.erased == step.found;
            after = step.next;
            if after.is_none() {
                break;
            }
        }
        // A shard that was split off meanwhile may lack the tombstone.
        if is_whole && shared.map.count() == map.count() {
            let swept = Step::Swept { tenant: digest }.to_event().map_err(AskError::Codec)?;
            service.append(shard, vec![swept]).await?;
        }
    }
    Ok(())
}

/// Returns whether every erasure that was committed by a time is complete.
pub(crate) async fn is_purged(shared: &Arc<NodeContext>, by: Timestamp) -> Result<bool, AskError> {
    let mut oldest = pending(shared, 1).await;
    match oldest.gaps.pop() {
        Some(gap) => Err(AskError::unavailable(gap.shard, gap.reason)),
        None => Ok(oldest.items.first().is_none_or(|status| status.requested > by)),
    }
}
