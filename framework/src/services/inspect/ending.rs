//! An operator's end of a delivery or reminder that keeps being rejected.
//!
//! The work's own task makes one more attempt, and abandons the work only if that is rejected too.
//! Ending it from outside could tell a sender that a command was not executed while an attempt is
//! executing it.

use std::{sync::Arc, time::Duration};

use duractor_journal::EntityId;
use tokio::time::{Instant, sleep};

use super::model::Ending;
use crate::{
    entity::{error::AskError, system_state::SystemState},
    runtime::{
        failing_work::{WorkKey, WorkName},
        mailbox::EntityRegistry,
        system_commands::inspect_system_state,
    },
    support::task::{Backoff, deadline},
};

/// How long the order stands. It is shorter than the timeout of an inspection.
const PATIENCE: Duration = Duration::from_secs(2);
/// The delays between checks whether the work has ended.
const POLLING: Backoff = Backoff::from_millis(10, 400);

/// Ends the work at its next rejection, if that comes soon.
pub(super) async fn end(
    kind: &Arc<EntityRegistry>,
    entity: &EntityId,
    (work, reason): (WorkName, String),
) -> Result<Ending, AskError> {
    let until = deadline(PATIENCE);
    let found = inspect_system_state(kind, entity, move |meta| key_of(&work, meta)).await?;
    let Some(key) = found else { return Ok(Ending::NotFound) };
    let shard = kind.shared.shard(kind.shared.map.of(entity)).ok_or(AskError::ShuttingDown)?;
    let _order = shard.failures.order_end(entity, key, reason);
    let mut polling = POLLING;
    while Instant::now() < until {
        shard.failures.announce_orders();
        sleep(polling.advance()).await;
        // This also starts the entity, and so its work, if it has been passivated.
        if !inspect_system_state(kind, entity, move |meta| key.is_pending(meta)).await? {
            return Ok(Ending::Ended);
        }
    }
    Ok(Ending::StillPending)
}

fn key_of(work: &WorkName, meta: &SystemState) -> Option<WorkKey> {
    let key = match work {
        WorkName::Delivery(number) => WorkKey::Delivery(*number),
        WorkName::Reminder(name) => WorkKey::Reminder(meta.reminders()?.by_name().get(name)?.id),
    };
    key.is_pending(meta).then_some(key)
}
