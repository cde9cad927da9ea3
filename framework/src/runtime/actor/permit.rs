//! Recovery permits. They limit the number of concurrent recoveries on a node, so that a burst of
//! commands to passivated entities does not become a burst of reads. No recovery begins while
//! the memory is nearly exhausted.
//!
//! Previous phase: [`await_ownership`](super::await_ownership). Next phase:
//! [`snapshot`](super::snapshot).

use std::{pin::pin, time::Duration};

use tokio::{
    sync::OwnedSemaphorePermit,
    time::{sleep, timeout},
};

use super::Halt;
use crate::{
    entity::{error::AskError, system_state::is_reserved},
    runtime::{mailbox::Mailbox, memory_budget::SAMPLE_INTERVAL_MS},
    support::task::deadline,
};

/// Waits for a recovery permit, which is held until it is dropped.
///
/// The wait continues only while some caller has at least half of the default timeout left for
/// reading and replying. Otherwise entities whose callers have timed out would keep their queue
/// positions and delay later ones.
///
/// System entities need no permit, because users' commands wait for their replies.
pub(super) async fn acquire(mailbox: &Mailbox) -> Result<Option<OwnedSemaphorePermit>, Halt> {
    if is_reserved(mailbox.kind.rules.entity.kind()) {
        return Ok(None);
    }
    // With a zero timeout, the loop would never yield.
    let max_wait = (mailbox.kind.settings().ask_timeout / 2).max(Duration::from_millis(1));
    let shared = &mailbox.kind.shared;
    let mut acquisition = pin!(async {
        let permit = shared.capacity.permits.clone().acquire_owned().await;
        // The commands that were accepted earlier could otherwise load states without limit.
        shared.check_memory();
        while shared.capacity.memory.is_full() {
            sleep(Duration::from_millis(SAMPLE_INTERVAL_MS)).await;
            shared.check_memory();
        }
        permit
    });
    loop {
        match timeout(max_wait, acquisition.as_mut()).await {
            Ok(Ok(permit)) => return Ok(Some(permit)),
            Ok(Err(_)) => {
                return Err(Halt::Retry("the node is not accepting recoveries".to_owned()));
            }
            // A caller arrived later or has a longer timeout, so the entity keeps its queue
            // position.
            Err(_) if mailbox.is_awaited_after(deadline(max_wait)) => {}
            Err(_) => {
                let cause = match shared.capacity.memory.is_full() {
                    true => "the node's memory is nearly exhausted",
                    false => "too many entities are recovering",
                };
                let reason = format!("{cause}; no permit became available within {max_wait:?}");
                return Err(Halt::Refuse(AskError::Unavailable { shard: mailbox.shard(), reason }));
            }
        }
    }
}
