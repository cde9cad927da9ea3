//! Who owns a shard, and when a node may trust what it reads.

use std::time::Duration;

use futures_util::{
    StreamExt, future,
    stream::{self, BoxStream},
};

use super::{Journal, Pending};
#[cfg(doc)]
use crate::error::JournalError;
use crate::{
    id::{EntityId, Position, ShardId, Term},
    transport::Member,
};

/// The owner of a shard, which runs its entities, as seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// This node owns the shard. It may [`claim`](Journal::claim) the shard and then write to it.
    /// Each new leadership has a higher term.
    Mine {
        /// The term of the leadership.
        term: Term,
    },
    /// Another node owns the shard, or no owner is known because an election is in progress or this
    /// node has lost contact with the quorum.
    Other {
        /// The current leader, if known.
        leader: Option<Member>,
    },
}

/// A stream of ownership changes that starts with the current state of every shard.
pub type Ownerships = BoxStream<'static, (ShardId, Ownership)>;

/// The part of a journal that agrees with other nodes on each shard's owner and committed events.
///
/// A journal that no other node uses implements [`SingleNode`] instead.
pub trait Consensus: Send + Sync {
    /// Returns a stream of the current and future owners of all shards. Term 0 means that the
    /// owner never changes.
    fn ownerships(&self) -> Ownerships;

    /// Waits until reads on this node see everything that was committed on any node before the
    /// call, which makes them linearizable. Returns a lower bound on the position that they
    /// reflect. Without a barrier, reads may be stale.
    fn barrier(&self, shard: ShardId) -> Pending<Position>;

    /// Confirms that, at some point after the call, `epoch` was current and this node had all
    /// committed entries.
    ///
    /// No other node has then written to the shard, so the in-memory state of the owner under
    /// `epoch` matches the committed state. The owner may use it to serve a read that arrived
    /// before the call.
    ///
    /// An implementation whose leader can change must check the epoch *after* its
    /// [`barrier`](Self::barrier), because leadership may have been lost and regained in
    /// between.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::StaleEpoch`] if another owner was installed, or any error of the
    /// barrier.
    fn confirm(&self, shard: ShardId, epoch: Term) -> Pending<()>;

    /// Returns `true` if a call to [`confirm`](Self::confirm) is known to succeed without
    /// contacting another node. `false` is inconclusive.
    fn is_confirmed(&self, shard: ShardId, epoch: Term) -> bool;

    /// Returns whether the owner of a shard may serve reads without [confirming](Self::confirm)
    /// its epoch, provided that its process is not paused.
    fn has_lease(&self, shard: ShardId) -> bool;

    /// Returns how much longer the previous owner of a shard may still consider itself the owner.
    ///
    /// That node can no longer write or read. Work that must run on only one node at a time, such
    /// as a singleton, has to wait this long.
    fn overlap(&self, shard: ShardId) -> Duration;

    /// Returns how much longer writes under an epoch wait for this node's ownership to return,
    /// after it has lapsed without another owner being known. Zero means that the epoch has ended.
    ///
    /// If the ownership returns and this is still not zero, the owner may continue under the epoch.
    /// Work that must run on only one node at a time has to stop meanwhile.
    fn grace(&self, shard: ShardId, epoch: Term) -> Duration;

    /// Lets the journal replace a shard's owner before that node's ownership has expired. The
    /// caller must respect [`overlap`](Self::overlap) and [`has_lease`](Self::has_lease).
    fn enable_early_elections(&self);

    /// Returns whether this node has a replica of the shard, in which case local reads reflect the
    /// committed state as of some point in time.
    fn has_replica(&self, shard: ShardId) -> bool;

    /// Makes a read of an entity from this node's replica monotonic. Call it before the read, and
    /// await the result afterwards. Later reads then see at least the same events, even after a
    /// crash. It needs no other node.
    ///
    /// # Errors
    ///
    /// Fails if the replica may lack events that it had earlier, or cannot write to its disk.
    fn monotonic_read(&self, entity: &EntityId) -> Pending<()>;

    /// Waits, without a time limit, until all voters of a shard have on disk what this node had
    /// applied before the call.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::OutcomeUnknown`] or [`JournalError::NotLeader`] if this node does
    /// not lead the shard until then.
    fn on_all_voters(&self, shard: ShardId) -> Pending<()>;
}

/// Declares that only one node uses a journal, which gives it a [`Consensus`] in which that node
/// always owns every shard. A wrapper returns the wrapped journal's consensus instead.
pub trait SingleNode: Journal {}

#[diagnostic::do_not_recommend]
impl<J: SingleNode> Consensus for J {
    fn ownerships(&self) -> Ownerships {
        owned_forever(self.shard_map().count())
    }

    fn barrier(&self, _: ShardId) -> Pending<Position> {
        Box::pin(future::ok(Position::ZERO))
    }

    fn confirm(&self, _: ShardId, _: Term) -> Pending<()> {
        Box::pin(future::ok(()))
    }

    fn is_confirmed(&self, _: ShardId, _: Term) -> bool {
        false
    }

    fn has_lease(&self, _: ShardId) -> bool {
        true
    }

    fn overlap(&self, _: ShardId) -> Duration {
        Duration::ZERO
    }

    fn grace(&self, _: ShardId, _: Term) -> Duration {
        Duration::ZERO
    }

    fn enable_early_elections(&self) {}

    fn has_replica(&self, shard: ShardId) -> bool {
        shard.0 < self.shard_map().count()
    }

    fn monotonic_read(&self, _: &EntityId) -> Pending<()> {
        Box::pin(future::ok(()))
    }

    fn on_all_voters(&self, _: ShardId) -> Pending<()> {
        Box::pin(future::ok(()))
    }
}

/// Returns the ownerships of a node whose shards no other node can ever lead.
pub(crate) fn owned_forever(shards: u16) -> Ownerships {
    let mine = (0..shards).map(|n| (ShardId(n), Ownership::Mine { term: Term(0) }));
    stream::iter(mine).chain(stream::pending()).boxed()
}
