//! The system under test: a replicated journal on each node. This is the real journal, or a
//! substitute when testing the simulation itself.

use std::{collections::BTreeSet, sync::Arc};

use duractor_journal::{
    Env, GroupStatus, Journal, JournalError, LogConfig, LogJournal, Member, Replication, ShardId,
};
use futures_util::future::BoxFuture;

/// The future returned by a call.
pub(crate) type CallFuture<T = ()> = BoxFuture<'static, Result<T, JournalError>>;

/// A replicated journal, open on one node.
pub(crate) trait Subject: Send + Sync {
    /// Returns its `Journal` interface.
    fn journal(&self) -> &dyn Journal;
    /// See [`LogJournal::initialize`].
    fn initialize(&self, shard: ShardId, voters: BTreeSet<Member>) -> CallFuture;
    /// See [`LogJournal::group`].
    fn group(&self, shard: ShardId) -> GroupStatus;
    /// See [`LogJournal::change_members`].
    fn change_members(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
        learners: BTreeSet<Member>,
    ) -> CallFuture;
    /// See [`LogJournal::transfer_leadership`].
    fn transfer_leadership(&self, shard: ShardId, to: Member) -> CallFuture;
    /// See [`LogJournal::maintain`].
    fn maintain(&self) -> CallFuture;
}

/// A function that opens a node's journal.
pub(crate) type Open =
    Arc<dyn Fn(LogConfig, Env, Replication) -> CallFuture<Arc<dyn Subject>> + Send + Sync>;

/// Returns an opener for the real journal.
pub(crate) fn real() -> Open {
    Arc::new(|config, env, replication| {
        Box::pin(async move {
            let journal = LogJournal::open_replicated(config, env, replication).await?;
            duractor_journal::Journal::enable_early_elections(&*journal);
            Ok(Arc::new(Real(journal)) as Arc<dyn Subject>)
        })
    })
}

struct Real(Arc<LogJournal>);

impl Subject for Real {
    fn journal(&self) -> &dyn Journal {
        &*self.0
    }

    fn initialize(&self, shard: ShardId, voters: BTreeSet<Member>) -> CallFuture {
        let journal = self.0.clone();
        Box::pin(async move { journal.initialize(shard, voters).await })
    }

    fn group(&self, shard: ShardId) -> GroupStatus {
        self.0.group(shard)
    }

    fn change_members(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
        learners: BTreeSet<Member>,
    ) -> CallFuture {
        let journal = self.0.clone();
        Box::pin(async move { journal.change_members(shard, voters, learners).await })
    }

    fn transfer_leadership(&self, shard: ShardId, to: Member) -> CallFuture {
        let journal = self.0.clone();
        Box::pin(async move { journal.transfer_leadership(shard, to).await })
    }

    fn maintain(&self) -> CallFuture {
        let journal = self.0.clone();
        Box::pin(async move { journal.maintain().await })
    }
}
