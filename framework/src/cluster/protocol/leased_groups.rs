//! The adapter that presents shared storage to the cluster as [`Groups`].
//!
//! A shard's lease holder is its leader. Every live node can take the shard over at once, so each
//! appears as a voter that has caught up.

use std::collections::BTreeSet;

use duractor_journal::{
    Ack, AppendBatch, AppendDone, AtomicAppendCallback, Deletions, EntityId, EventRecord,
    GroupStatus, Head, Imported, Journal, JournalError, Limits, ListedEntity, Member, Ownership,
    Ownerships, Position, RecordChunks, ReplayRange, RequestSearch, Role, Seq, ShardId, ShardMap,
    Term,
    follow::{Backlog, Filter, Pages},
};
use futures_util::{
    FutureExt, StreamExt,
    future::{self, BoxFuture},
    stream::{self, BoxStream},
};

use super::groups::Groups;
use crate::config::backend::SharedStorage;

type Pending<'a, T> = BoxFuture<'a, Result<T, JournalError>>;

pub(crate) struct LeasedGroups {
    pub(crate) storage: SharedStorage,
    pub(crate) me: Member,
}

macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        fn $name(&self, $($argument: $type),*) $(-> $result)? {
            self.storage.journal.$name($($argument),*)
        }
    )*};
}

impl Journal for LeasedGroups {
    fn inner(&self) -> Option<&dyn Journal> {
        Some(&*self.storage.journal)
    }

    // The required methods, and the derived ones that the storage may implement faster.
    forward! {
        fn limits() -> Limits;
        fn shards() -> u16;
        fn claim(shard: ShardId) -> Pending<'static, Term>;
        fn submit_with(batch: AppendBatch, ack: Ack, done: AppendDone);
        fn submit_all(batches: Vec<AppendBatch>, done: AtomicAppendCallback);
        fn replay(entity: &EntityId, range: ReplayRange) -> RecordChunks;
        fn find_requests(search: RequestSearch) -> Pending<'static, Vec<EventRecord>>;
        fn head(entity: &EntityId) -> Pending<'static, Head>;
        fn delete_to(entity: &EntityId, to: Seq, epoch: Term) -> Pending<'static, ()>;
        fn import(records: Vec<EventRecord>, epoch: Term) -> Pending<'_, Imported>;
        fn deletions(shard: ShardId) -> Deletions;
        fn entities(shard: ShardId, after: Option<&EntityId>, max: usize)
            -> Pending<'static, Vec<EntityId>>;
        fn tail(shard: ShardId, after: Position) -> RecordChunks;
        fn follow(shard: ShardId, filter: Filter, after: Position) -> Pages;
        fn backlog(shard: ShardId, filter: Filter, after: Position) -> Pending<'static, Backlog>;
        fn shutdown() -> BoxFuture<'static, ()>;
    }

    fn entities_with_last_event<'a>(
        &'a self,
        shard: ShardId,
        kind: &'a str,
        after: Option<&'a EntityId>,
        max: usize,
    ) -> Pending<'a, Vec<ListedEntity>> {
        self.storage.journal.entities_with_last_event(shard, kind, after, max)
    }

    fn storage_id(&self) -> Option<u64> {
        Some(self.storage.cluster_id)
    }

    fn barrier(&self, shard: ShardId) -> Pending<'static, Position> {
        self.end(shard)
    }

    fn confirm(&self, shard: ShardId, epoch: Term) -> Pending<'static, ()> {
        self.storage.leases.confirm(shard, epoch)
    }

    fn is_confirmed(&self, _: ShardId, _: Term) -> bool {
        // Only the leases can confirm an epoch.
        false
    }

    fn has_lease(&self, shard: ShardId) -> bool {
        self.storage.leases.lease(shard).owner == Some(self.me)
    }

    fn ownerships(&self) -> Ownerships {
        let leases = self.storage.leases.clone();
        let me = self.me;
        let map = self.shard_map();
        let mut known = Vec::new();
        let changes = stream::iter([()]).chain(leases.changes());
        let differences = move |()| {
            known.resize(map.count().into(), None);
            let changed = (0..).map(ShardId).zip(&mut known).filter_map(|(shard, known)| {
                let lease = leases.lease(shard);
                let now = match lease.owner {
                    Some(owner) if owner == me => Ownership::Mine { term: lease.term },
                    leader => Ownership::Other { leader },
                };
                (known.replace(now) != Some(now)).then_some((shard, now))
            });
            stream::iter(changed.collect::<Vec<_>>())
        };
        changes.flat_map(differences).boxed()
    }
}

impl Groups for LeasedGroups {
    fn group(&self, shard: ShardId) -> GroupStatus {
        let lease = self.storage.leases.lease(shard);
        let mut group = GroupStatus::outside(shard);
        let nodes = self.storage.leases.nodes();
        let index = Some(lease.end.index());
        group.role = if lease.owner == Some(self.me) { Role::Leader } else { Role::Follower };
        (group.leader, group.term, group.applied) = (lease.owner, lease.term, lease.end);
        (group.last_index, group.applied_index) = (index, index);
        group.voters = nodes.iter().flatten().map(|node| node.member).chain(lease.owner).collect();
        let others = group.voters.iter().filter(|voter| **voter != self.me);
        group.replicated = others.map(|voter| (*voter, index)).collect();
        group
    }

    fn group_changes(&self) -> BoxStream<'static, ShardId> {
        let map = self.shard_map();
        self.storage
            .leases
            .changes()
            .flat_map(move |()| stream::iter(0..map.count()))
            .map(ShardId)
            .boxed()
    }

    fn transfer_leadership(&self, shard: ShardId, to: Member) -> Pending<'_, ()> {
        self.storage.leases.transfer(shard, to)
    }

    fn can_split(&self) -> bool {
        self.storage.leases.can_split()
    }

    fn split(&self, shard: ShardId, epoch: Term, pinned: Vec<EntityId>) -> Pending<'_, ShardMap> {
        self.storage.leases.split(shard, epoch, pinned)
    }

    fn adopt_shard_map(&self, map: ShardMap) -> Pending<'_, ()> {
        // The journal learns of a split when it reads the end of the parent.
        Box::pin(async move {
            for shard in (self.shards()..map.count()).map(ShardId) {
                self.end(map.origin(shard).map_or(shard, |split| split.parent)).await?;
            }
            Ok(())
        })
    }

    fn initialize(&self, shard: ShardId, _: BTreeSet<Member>) -> Pending<'_, ()> {
        no_replicas(shard)
    }

    fn change_members(
        &self,
        shard: ShardId,
        _: BTreeSet<Member>,
        _: BTreeSet<Member>,
    ) -> Pending<'_, ()> {
        no_replicas(shard)
    }

    fn catch_up(&self, shard: ShardId, _: BTreeSet<Member>) -> Pending<'_, ()> {
        no_replicas(shard)
    }
}

fn no_replicas(shard: ShardId) -> Pending<'static, ()> {
    let reason = "with journal.url, nodes have no replicas".into();
    future::err(JournalError::Membership { shard, reason }).boxed()
}
