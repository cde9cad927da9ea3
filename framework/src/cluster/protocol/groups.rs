//! The Raft group operations that the cluster needs from a replicated journal, beyond the `Journal`
//! trait.
//!
//! [`LogJournal`] is the production implementation. To store the data in a database, implement the
//! traits in [`backend`](crate::config::backend) instead.

use std::{collections::BTreeSet, ops::Deref};

use duractor_journal::{
    EntityId, GroupStatus, Journal, JournalError, LogJournal, Member, ShardId, ShardMap, Term,
};
use futures_util::{future::BoxFuture, stream::BoxStream};

/// A journal made of Raft groups. The methods mirror those of [`LogJournal`].
pub trait Groups: Journal {
    /// See [`LogJournal::initialize`].
    fn initialize(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
    ) -> BoxFuture<'_, Result<(), JournalError>>;

    /// See [`LogJournal::group`].
    fn group(&self, shard: ShardId) -> GroupStatus;

    /// See [`LogJournal::group_changes`].
    fn group_changes(&self) -> BoxStream<'static, ShardId>;

    /// See [`LogJournal::change_members`].
    fn change_members(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
        learners: BTreeSet<Member>,
    ) -> BoxFuture<'_, Result<(), JournalError>>;

    /// See [`LogJournal::transfer_leadership`].
    fn transfer_leadership(
        &self,
        shard: ShardId,
        to: Member,
    ) -> BoxFuture<'_, Result<(), JournalError>>;

    /// See [`LogJournal::catch_up`].
    fn catch_up(
        &self,
        shard: ShardId,
        replicas: BTreeSet<Member>,
    ) -> BoxFuture<'_, Result<(), JournalError>>;

    /// See [`LogJournal::skip_absent_voters`]. Does nothing if replicas never wait for them.
    fn skip_absent_voters(&self) -> Vec<ShardId> {
        Vec::new()
    }

    /// See [`LogJournal::log_id`]. Returns `None` if the journal has no id to record.
    fn log_id(&self) -> Option<u64> {
        None
    }

    /// See [`LogJournal::is_fresh`]. Returns `false` if the journal does not know.
    fn is_fresh(&self) -> bool {
        false
    }

    /// See [`LogJournal::delay_ms`]. Returns 0 if the journal does not measure it.
    fn delay_ms(&self) -> u64 {
        0
    }

    /// See [`LogJournal::limit_lease`]. Does nothing if leaders have no lease.
    fn limit_lease(&self, election_max_ms: u64) {
        let _ = election_max_ms;
    }

    /// See [`LogJournal::reclaim`]. Returns `false` if the journal keeps the data of every shard.
    fn reclaim(
        &self,
        shard: ShardId,
        cleanup: BoxFuture<'static, Result<(), String>>,
    ) -> BoxFuture<'_, Result<bool, JournalError>> {
        drop((shard, cleanup));
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Makes this node the only voter of a group of two, once its witness has allowed that. Fails
    /// if the journal cannot.
    #[doc(hidden)]
    fn continue_without(
        &self,
        shard: ShardId,
        peer: Member,
    ) -> BoxFuture<'_, Result<(), JournalError>> {
        let reason = format!("this journal needs the vote of {peer}");
        Box::pin(std::future::ready(Err(JournalError::Membership { shard, reason })))
    }

    /// Returns whether [`split`](Self::split), [`adopt_shard_map`](Self::adopt_shard_map) and
    /// [`Journal::shard_map`] are implemented. Otherwise the cluster rejects splits.
    fn can_split(&self) -> bool {
        false
    }

    /// See [`LogJournal::split`].
    fn split(
        &self,
        shard: ShardId,
        epoch: Term,
        pinned: Vec<EntityId>,
    ) -> BoxFuture<'_, Result<ShardMap, JournalError>> {
        drop((epoch, pinned));
        Box::pin(std::future::ready(Err(cannot_split(shard))))
    }

    /// See [`LogJournal::adopt_shard_map`].
    fn adopt_shard_map(&self, map: ShardMap) -> BoxFuture<'_, Result<(), JournalError>> {
        Box::pin(std::future::ready(Err(cannot_split(ShardId(map.count() - 1)))))
    }
}

/// Gives callers the methods of `dyn Journal`.
impl Deref for dyn Groups {
    type Target = dyn Journal;

    fn deref(&self) -> &dyn Journal {
        self
    }
}

fn cannot_split(shard: ShardId) -> JournalError {
    JournalError::Unavailable { shard, reason: "this journal cannot split shards".into() }
}

type Pending<'a, T> = BoxFuture<'a, Result<T, JournalError>>;

/// Implements each method with the method of [`LogJournal`] that has the same signature.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        fn $name(&self, $($argument: $type),*) $(-> $result)? {
            LogJournal::$name(self, $($argument),*)
        }
    )*};
}

impl Groups for LogJournal {
    forward! {
        fn group(shard: ShardId) -> GroupStatus;
        fn group_changes() -> BoxStream<'static, ShardId>;
        fn skip_absent_voters() -> Vec<ShardId>;
        fn is_fresh() -> bool;
        fn delay_ms() -> u64;
        fn limit_lease(election_max_ms: u64);
        fn reclaim(shard: ShardId, cleanup: BoxFuture<'static, Result<(), String>>)
            -> Pending<'_, bool>;
        fn continue_without(shard: ShardId, peer: Member) -> Pending<'_, ()>;
        fn split(shard: ShardId, epoch: Term, pinned: Vec<EntityId>) -> Pending<'_, ShardMap>;
        fn adopt_shard_map(map: ShardMap) -> Pending<'_, ()>;
    }

    fn initialize(&self, shard: ShardId, voters: BTreeSet<Member>) -> Pending<'_, ()> {
        Box::pin(LogJournal::initialize(self, shard, voters))
    }

    fn change_members(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
        learners: BTreeSet<Member>,
    ) -> Pending<'_, ()> {
        Box::pin(LogJournal::change_members(self, shard, voters, learners))
    }

    fn transfer_leadership(&self, shard: ShardId, to: Member) -> Pending<'_, ()> {
        Box::pin(LogJournal::transfer_leadership(self, shard, to))
    }

    fn catch_up(&self, shard: ShardId, replicas: BTreeSet<Member>) -> Pending<'_, ()> {
        Box::pin(LogJournal::catch_up(self, shard, replicas))
    }

    fn log_id(&self) -> Option<u64> {
        Some(LogJournal::log_id(self))
    }

    fn can_split(&self) -> bool {
        true
    }
}
