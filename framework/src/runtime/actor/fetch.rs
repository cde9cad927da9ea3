//! Fetching of a missing snapshot from another node.
//!
//! [`replay`](super::replay) leads here when events were deleted and no local snapshot covers them,
//! and then runs again from the fetched snapshot. A single node has no peers to fetch from.

use duractor_journal::Seq;
use duractor_snapshot::Retention;

use super::{Halt, snapshot};
use crate::{
    entity::state_machine::StateMachine, runtime::mailbox::Mailbox,
    sharding::snapshot_replication::Fetched,
};

/// Fetches and decodes a snapshot at `least` or later. `reason` explains why it is needed. `unread`
/// means that the local store could not be read and may contain one.
pub(super) async fn fetch(
    mailbox: &Mailbox,
    least: Seq,
    (reason, unread): (String, bool),
) -> Result<Box<StateMachine>, Halt> {
    let no_snapshot = |reason| if unread { Halt::Retry(reason) } else { Halt::Quarantine(reason) };
    let shared = &mailbox.kind.shared;
    let Some(replicas) = &shared.replicator else {
        // In a shared database, the shard's next owner may have written during this recovery.
        let is_deposed = shared.router.is_some() && shared.confirm(mailbox.shard()).await.is_err();
        return Err(if is_deposed { Halt::Retry(reason) } else { no_snapshot(reason) });
    };
    let keep = mailbox.kind.settings().keep_snapshots;
    match replicas.fetch(mailbox.shard(), &mailbox.id, least, keep).await {
        Fetched::Found(found) => {
            // Save it for the next recovery without waiting: the store may spend minutes verifying
            // its file, or may not accept writes.
            drop(shared.snapshots.save(vec![found.clone()], Retention::newest(keep)));
            // If the local store could not be read, it may still contain a usable older snapshot.
            snapshot::decode(mailbox, &found).map_err(no_snapshot)
        }
        Fetched::Nothing => {
            Err(no_snapshot(format!("{reason}; no other node has a covering snapshot")))
        }
        Fetched::Unknown => Err(Halt::Retry(format!("{reason}; some other nodes did not respond"))),
    }
}
