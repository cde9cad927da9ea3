//! The lists that an [`Inspector`] collects from all shards.

use std::{collections::BTreeMap, time::Duration};

use duractor_journal::{EntityId, ShardId, Tenant};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{
    cursor::Cursor,
    inspector::Inspector,
    model::{
        Abandoned, CallInfo, Gap, Listed, LockInfo, Quarantine, Scanned, ScheduleInfo,
        SingletonInfo, TransactionInfo,
    },
    owner,
    rollback::{ReleaseTypes, RollbackObstacle},
    scan::MAX_GAPS,
    wire::Query,
};
use crate::{
    entity::error::AskError,
    runtime::failing_work::FailingWork,
    services::coordination::{HolderInfo, Holding},
    support::task::deadline,
};

/// How long one call of a scan starts further steps.
const SCAN_TIME: Duration = Duration::from_secs(2);

/// The whole cluster.
impl Inspector {
    /// Lists up to `limit` quarantined entities after `after`, in order. The total counts those
    /// before `after` too.
    pub async fn quarantined(&self, after: Option<&EntityId>, limit: usize) -> Listed<Quarantine> {
        let query = Query::Quarantined { after: after.cloned(), limit };
        let (replies, gaps) = self.ask_all::<(Vec<Quarantine>, usize)>(query).await;
        let total = replies.iter().map(|(_, total)| total).sum();
        let mut items: Vec<_> = replies.into_iter().flat_map(|(items, _)| items).collect();
        items.sort_by(|a, b| a.entity.cmp(&b.entity));
        items.truncate(limit);
        Listed { items, total, gaps }
    }

    /// Lists the oldest `limit` deliveries, outcomes and reminders that were rejected and are being
    /// retried. After a restart or a shard move, each is listed once it has been rejected again.
    pub async fn failing_work(&self, limit: usize) -> Listed<FailingWork> {
        let query = Query::Failing { limit };
        let (replies, gaps) = self.ask_all::<(Vec<FailingWork>, usize)>(query).await;
        let total = replies.iter().map(|(_, total)| total).sum();
        let mut items: Vec<_> = replies.into_iter().flat_map(|(items, _)| items).collect();
        items.sort_by_key(|it| it.since);
        items.truncate(limit);
        Listed { items, total, gaps }
    }

    /// Scans for up to `limit` abandoned deliveries, for about 2 seconds at most. A complete scan
    /// reads every entity's newest snapshot and the events after it.
    pub async fn abandoned(&self, from: Cursor, limit: usize) -> Scanned<Abandoned> {
        self.scan((from, limit), |from, limit| Query::Abandoned { from, limit }).await
    }

    /// Scans for up to `limit` pending calls to activities, like [`abandoned`](Self::abandoned).
    pub async fn calls(&self, from: Cursor, limit: usize) -> Scanned<CallInfo> {
        self.scan((from, limit), |from, limit| Query::Calls { from, limit }).await
    }

    /// Scans for up to `limit` entities that an earlier release could not run, for about 2 seconds
    /// at most. A complete scan reads the events of every kind whose events differ in that release.
    pub async fn rollback_obstacles(
        &self,
        release: &ReleaseTypes,
        from: Cursor,
        limit: usize,
    ) -> Scanned<RollbackObstacle> {
        let query = |from, limit| Query::Rollback { from, limit, release: release.0.clone() };
        self.scan((from, limit), query).await
    }

    /// Scans for up to `limit` locks and semaphores that have holders or waiters, for about
    /// 2 seconds at most.
    pub async fn locks(&self, from: Cursor, limit: usize) -> Scanned<LockInfo> {
        let Scanned { items, next, gaps } =
            self.scan((from, limit), |from, limit| Query::Locks { from, limit }).await;
        let info = |(entity, holding): (EntityId, Holding)| LockInfo {
            name: entity.local_key().to_owned(),
            tenant: Tenant::of(&entity),
            is_semaphore: entity.kind() == owner::SEMAPHORE,
            shard: self.shard_of(&entity),
            permits: holding.size,
            holders: holding.holders.into_iter().map(HolderInfo::of).collect(),
            waiters: holding.waiting,
        };
        Scanned { items: items.into_iter().map(info).collect(), next, gaps }
    }

    /// Lists the singletons by name. For a shard that does not reply, lists those that this node
    /// has registered.
    pub async fn singletons(&self) -> Listed<SingletonInfo> {
        let (replies, gaps) = self.ask_all::<Vec<SingletonInfo>>(Query::Singletons).await;
        let unknown = gaps.iter().flat_map(|gap| owner::singletons(&self.shared, gap.shard, None));
        let unknown = unknown.map(|info| SingletonInfo { since: None, failures: 0, ..info });
        let mut items: Vec<_> = replies.into_iter().flatten().chain(unknown).collect();
        items.sort_by(|a, b| a.name.cmp(&b.name));
        Listed { total: items.len(), items, gaps }
    }

    /// Lists the schedules by name.
    pub async fn schedules(&self) -> Listed<ScheduleInfo> {
        let (replies, gaps) = self.ask_all::<Vec<ScheduleInfo>>(Query::Schedules).await;
        let mut items: Vec<_> = replies.into_iter().flatten().collect();
        items.sort_by(|a, b| a.name.cmp(&b.name));
        Listed { total: items.len(), items, gaps }
    }

    /// Lists the oldest `limit` transactions across shards that have locked entities.
    pub async fn transactions(&self, limit: usize) -> Listed<TransactionInfo> {
        let (replies, gaps) = self.ask_all::<Vec<TransactionInfo>>(Query::Prepared).await;
        let mut attempts = BTreeMap::new();
        for part in replies.into_iter().flatten() {
            let whole = attempts.entry((part.id.clone(), part.attempt));
            let whole = whole.or_insert_with(|| part.clone());
            whole.since = whole.since.min(part.since);
            whole.participants.extend(part.participants);
            whole.participants.sort();
            whole.participants.dedup();
        }
        let total = attempts.len();
        let mut items = Vec::from_iter(attempts.into_values());
        items.sort_by_key(|transaction| transaction.since);
        items.truncate(limit);
        Listed { items, total, gaps }
    }

    async fn scan<T: DeserializeOwned>(
        &self,
        start: (Cursor, usize),
        query: impl Fn(Cursor, usize) -> Query + Sync,
    ) -> Scanned<T> {
        let query = &query;
        let step = |from: Cursor, limit| async move {
            self.read(from.shard, query(from, limit)).await?.parse()
        };
        self.scan_with(start, step).await
    }

    /// Scans one shard after another. `step` gets a position and the number of items still wanted.
    pub(crate) async fn scan_with<T, F: Future<Output = Result<Scanned<T>, AskError>>>(
        &self,
        (from, limit): (Cursor, usize),
        step: impl Fn(Cursor, usize) -> F,
    ) -> Scanned<T> {
        let end = deadline(SCAN_TIME);
        let next = (from.shard.0 < self.shards()).then_some(from);
        let mut all = Scanned { items: Vec::new(), next, gaps: Vec::new() };
        while all.items.len() < limit
            && all.gaps.len() < MAX_GAPS
            && Instant::now() < end
            && let Some(from) = all.next.take()
        {
            let shard = from.shard;
            let step = step(from, limit - all.items.len()).await;
            let step = step.unwrap_or_else(|error| Scanned {
                items: Vec::new(),
                next: Cursor::after_shard(shard, &self.shared.map.get()),
                gaps: vec![gap(shard, error)],
            });
            all.items.extend(step.items);
            all.gaps.extend(step.gaps);
            all.next = step.next;
        }
        all
    }

    async fn ask_all<T: DeserializeOwned>(&self, query: Query) -> (Vec<T>, Vec<Gap>) {
        let shards = (0..self.shards()).map(ShardId);
        let reads: Vec<_> = shards.clone().map(|shard| self.read(shard, query.clone())).collect();
        let read = join_all(reads).await;
        let mut replies = Vec::new();
        let mut gaps = Vec::new();
        for (shard, reply) in shards.zip(read) {
            match reply.and_then(|reply| reply.parse()) {
                Ok(reply) => replies.push(reply),
                Err(error) => gaps.push(gap(shard, error)),
            }
        }
        (replies, gaps)
    }
}

fn gap(shard: ShardId, error: AskError) -> Gap {
    Gap { shard, reason: error.to_string() }
}
