//! The archiver's part in a shutdown after which the cluster cannot go on.
//!
//! The node has stopped accepting commands, but its journal still runs. It stays until the location
//! has all that its log has, and records that the backups have ended. A node that is restored from
//! them then need not wait to see whether this one still runs.

use std::{future::pending, sync::Arc, time::Duration};

use duractor::{restore::RestoreTarget, site::SiteRole};
use duractor_journal::{Journal, Ownership, Position, ShardId};
use futures_util::{StreamExt, future::join_all};
use tokio::time::{Instant, sleep, timeout};

use super::{
    context::Context,
    leader::{LEADER_TIMEOUT, POLL_INTERVAL, Request, lead},
};
use crate::{
    capture::{calls::Calls, history},
    error::{BackupError, Result},
    format::manifest::Head,
    location::Latest,
};

const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// The last position of each of this node's replicas.
type Ends = Vec<(ShardId, Position)>;

/// Archives all of this node's writes within a time limit, or returns why it cannot.
pub(super) async fn finish(context: &Arc<Context>, limit: Duration) -> Result<()> {
    if matches!(context.node.site_role(), SiteRole::Standby | SiteRole::Fenced)
        || planted!(StopSkipsArchive)
    {
        return Ok(());
    }
    let has_quorum =
        !matches!(owner(context).await, None | Some(Ownership::Other { leader: None }));
    let archive = async {
        let ends = ends(&*context.node.journal(), has_quorum).await?;
        if let Ok(Some(head)) = archived(context, &ends).await {
            return Ok(head);
        }
        tokio::select! {
            biased;
            head = until_archived(context, &ends) => head,
            never = lead_while_owner(context) => never,
        }
    };
    let began = Instant::now();
    let late = |_| {
        let known = context.state().problems.reported().into_iter().map(|it| format!("; {it}"));
        let reason = format!("the shutdown timeout has expired{}", String::from_iter(known));
        BackupError::unavailable(reason)
    };
    let head = timeout(limit, archive).await.map_err(late)??;
    // The others may go on without a node that is cut off, and a copy must not speak for its original.
    if has_quorum && context.state().is_backed_up {
        context.state().head = Some(Head { has_ended: true, ..head });
        let _ = timeout(limit.saturating_sub(began.elapsed()), context.write_head()).await;
    }
    Ok(())
}

/// Returns how far this node's replicas are. A follower first learns what has been committed.
async fn ends(journal: &dyn Journal, has_quorum: bool) -> Result<Ends> {
    let shards =
        Vec::from_iter((0..journal.shards()).map(ShardId).filter(|it| journal.has_replica(*it)));
    if has_quorum {
        let barriers = Vec::from_iter(shards.iter().map(|it| journal.barrier(*it)));
        let _ = timeout(ASK_TIMEOUT, join_all(barriers)).await;
    }
    let mut ends = Vec::new();
    for shard in shards {
        ends.push((shard, journal.end(shard).await?));
    }
    Ok(ends)
}

async fn owner(context: &Context) -> Option<Ownership> {
    let journal = context.node.journal();
    let all: Vec<_> = journal.ownerships().take(journal.shards().into()).collect().await;
    all.into_iter().find_map(|(shard, ownership)| (shard == ShardId(0)).then_some(ownership))
}

/// Runs the archiver if this node owns shard 0, or comes to own it. A node that accepts no commands
/// is not the [leader](duractor::Node::leader).
async fn lead_while_owner<T>(context: &Arc<Context>) -> T {
    context.until(|| context.state().has_resigned.then_some(())).await;
    loop {
        if let Some(Ownership::Mine { .. }) = owner(context).await
            && let Ok(epoch) = context.node.journal().claim(ShardId(0)).await
        {
            lead(context, epoch).await;
            return pending().await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for as long as some node's archiver works.
async fn until_archived(context: &Arc<Context>, ends: &Ends) -> Result<Head> {
    let mut worked = Instant::now();
    loop {
        let asks = context.members().into_iter();
        let replies = join_all(asks.map(|it| context.ask(it, Request::Cut, ASK_TIMEOUT))).await;
        sleep(POLL_INTERVAL / 2).await;
        let failure =
            match (archived(context, ends).await, replies.into_iter().find_map(Result::ok)) {
                (Ok(Some(head)), _) => return Ok(head),
                (_, Some(status)) if !status.is_archiving && !status.problems.is_empty() => {
                    return Err(BackupError::unavailable(status.problems.join("; ")));
                }
                (Ok(None), Some(_)) => {
                    worked = Instant::now();
                    continue;
                }
                (Ok(None), None) => BackupError::unavailable("the cluster has no leader"),
                (Err(error), _) => error,
            };
        if worked.elapsed() >= LEADER_TIMEOUT {
            return Err(failure);
        }
    }
}

/// Returns the location's head if its newest point has every write up to `ends`.
async fn archived(context: &Context, ends: &Ends) -> Result<Option<Head>> {
    let node = &context.node;
    let Latest { manifest, head, highest, .. } = context.location.latest().await?;
    let Some(newest) = manifest.filter(|it| it.restorable && it.number == highest) else {
        return Ok(None);
    };
    let journal = node.journal();
    let cluster = node.cluster().and_then(|it| it.state().cluster_id);
    if (newest.writer.lineage, newest.writer.cluster) != (node.lineage().number(), cluster)
        || journal.has_replica(ShardId(0))
            && !history::has_record(&*journal, newest.receipt_or_session()).await?
    {
        return Ok(None);
    }
    for &(shard, end) in ends {
        match newest.positions().get(usize::from(shard.0)) {
            Some(archived) if !has_writes(&*journal, shard, *archived, end).await? => {}
            _ => return Ok(None),
        }
    }
    let confirmed = if head.manifest == highest { head.confirmed } else { newest.time() };
    Ok(Some(Head { manifest: highest, confirmed, ..Head::default() }))
}

/// Returns whether a replica has anything between two positions that a restore would keep.
async fn has_writes(
    journal: &dyn Journal,
    shard: ShardId,
    mut after: Position,
    end: Position,
) -> Result<bool> {
    let receipts = history::entity(journal)?;
    while after < end {
        let changes = journal.changes(shard, after, end, 64 << 10).await?;
        let mut written = changes.records.iter().map(|it| &it.entity);
        if changes.compacted || written.any(|it| RestoreTarget::keeps(it) && *it != receipts) {
            return Ok(true);
        }
        after = changes.through;
    }
    Ok(false)
}
