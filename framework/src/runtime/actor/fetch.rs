//! The snapshot that this node lacks, from another one.
//!
//! Before: [`replay`](super::replay), which found that events are deleted and no snapshot here makes
//! up for them. Next: [`replay`](super::replay) once more, from that snapshot. On a single node there is
//! nobody to ask.

use duractor_journal::Seq;
use duractor_snapshot::Retention;

use super::{Halt, snapshot};
use crate::{
    entity::{event_sourced::EventSourced, state_machine::Core},
    runtime::mailbox::Slot,
    sharding::snapshot_replication::Fetched,
};

/// The state in a snapshot at `least` or later; `reason` is why it is needed. `unread`: this node's store could
/// not be read, and may have one.
pub(super) async fn fetch<E: EventSourced>(
    slot: &Slot<E>,
    least: Seq,
    (reason, unread): (String, bool),
) -> Result<Box<Core<E>>, Halt> {
    let nothing = |reason| if unread { Halt::Retry(reason) } else { Halt::Quarantine(reason) };
    let shared = &slot.kind.shared;
    let Some(replicas) = &shared.replicas else { return Err(nothing(reason)) };
    let keep = slot.kind.settings().keep_snapshots;
    match replicas.fetch(slot.shard, &slot.id, least, keep).await {
        Fetched::Found(found) => {
            // For the next recovery. This one does not wait for it: the store may verify its file for minutes, or
            // take no more.
            drop(shared.snapshots.save(vec![found.clone()], Retention::newest(keep)));
            // Where this node's could not be read, there may be an older one that is of use.
            snapshot::decode(slot, &found).map_err(nothing)
        }
        Fetched::Nothing => Err(nothing(format!("{reason}; no other node has one"))),
        Fetched::Unknown => Err(Halt::Retry(format!("{reason}; not all other nodes answer"))),
    }
}
