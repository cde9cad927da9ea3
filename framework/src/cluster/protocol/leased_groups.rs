//! The adapter that presents shared storage to the cluster as [`Groups`].
//!
//! A shard's lease holder is its leader. Every live node can take the shard over at once, so each
//! appears as a voter that has caught up.

use std::{collections::BTreeSet, time::Duration};

use duractor_journal::{
    Consensus, EntityId, GroupStatus, Journal, JournalError, Member, Ownership, Ownerships, Parts,
    Position, Role, ShardId, ShardMap, Term, forward_journal,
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

impl Journal for LeasedGroups {
    fn parts(&self) -> Parts<'_> {
        let storage_id = Some(self.storage.cluster_id);
        Parts { consensus: self, storage_id, ..self.storage.journal.parts() }
    }

    forward_journal!(.storage.journal => limits shard_map claim shortage submit_batch submit_all
        delete replay head_from deletions entities follow end shutdown);
}

impl Consensus for LeasedGroups {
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

    // A lease moves only after it has expired or was given up, and then its epoch has ended.
    fn overlap(&self, _: ShardId) -> Duration {
        Duration::ZERO
    }

    fn grace(&self, _: ShardId, _: Term) -> Duration {
        Duration::ZERO
    }

    fn enable_early_elections(&self) {}

    fn has_replica(&self, shard: ShardId) -> bool {
        self.storage.journal.has_replica(shard)
    }

    fn monotonic_read(&self, entity: &EntityId) -> Pending<'static, ()> {
        self.storage.journal.monotonic_read(entity)
    }

    fn on_all_voters(&self, shard: ShardId) -> Pending<'static, ()> {
        self.storage.journal.on_all_voters(shard)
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
            for shard in (self.shard_map().count()..map.count()).map(ShardId) {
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
