//! Leave to recover. Only so many entities of a node recover at once, so that a
//! rush of commands to sleeping entities does not become a rush of reads.
//!
//! Before: [`tenure`](super::tenure). Next: [`snapshot`](super::snapshot).

use std::{pin::pin, time::Duration};

use tokio::{sync::OwnedSemaphorePermit, time::timeout};

use super::Halt;
use crate::{
    entity::{error::AskError, event_sourced::EventSourced, system_state::is_reserved},
    runtime::mailbox::Slot,
    support::task::deadline,
};

/// Waits for leave. It lasts until the permit is dropped.
///
/// Not longer than while a caller has half of the usual time left: that is for reading and answering. Entities
/// whose callers have gone would otherwise keep their places, and hold up those who come later.
///
/// The framework's own entities need no leave: users' commands wait for what they answer.
pub(super) async fn acquire<E: EventSourced>(
    slot: &Slot<E>,
) -> Result<Option<OwnedSemaphorePermit>, Halt> {
    if is_reserved(E::KIND) {
        return Ok(None);
    }
    // Not zero: the loop would never let others run.
    let patience = (slot.kind.settings().ask_timeout / 2).max(Duration::from_millis(1));
    let mut turn = pin!(slot.kind.shared.permits.clone().acquire_owned());
    loop {
        match timeout(patience, turn.as_mut()).await {
            Ok(Ok(permit)) => return Ok(Some(permit)),
            Ok(Err(_)) => return Err(Halt::Retry("the node takes no recoveries".to_owned())),
            // Somebody came later or waits for longer: the entity keeps its place.
            Err(_) if slot.is_awaited_after(deadline(patience)) => {}
            Err(_) => {
                let reason = format!("too many entities recover: no turn within {patience:?}");
                return Err(Halt::Refuse(AskError::Unavailable { shard: slot.shard, reason }));
            }
        }
    }
}
