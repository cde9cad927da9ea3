//! The request for a stale read from another process, and which nodes answer it.

use bytes::Bytes;
use duractor_journal::ShardId;

use super::node_context::NodeContext;
use crate::{Command, entity::system_state::Call};

/// Replies with the entity's revision and the command's encoded reply.
#[derive(Command)]
#[command(reply = (u64, Bytes), name = "duractor.stale-read")]
pub(crate) struct StaleRead {
    pub(crate) call: Call,
}

impl NodeContext {
    /// Returns whether this node answers a command in place of the shard's owner. A replica does
    /// that for a stale read, unless it can refer the caller to the owner, whose data is newer.
    pub(crate) fn stands_in(&self, shard: ShardId, command: &str) -> bool {
        let has_owner = || {
            let leader = self.shard(shard).and_then(|it| it.hold.known_leader());
            leader.zip(self.router.as_ref()).is_some_and(|(it, router)| router.is_linked(it))
        };
        command == StaleRead::NAME
            && self.status.check_open().is_ok()
            && self.journal.has_replica(shard)
            && !has_owner()
    }
}
