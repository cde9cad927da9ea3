//! Reading the reply to an old delivery from the journal, for a duplicate that arrives after the
//! receiver has dropped it from its system state.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{EntityId, Journal, Seq};
use futures_util::TryStreamExt;
use tokio::time::{Instant, timeout};

use crate::{
    codec::event::Event,
    entity::{
        envelope::RemoteReply,
        erased_effect::Options,
        error::AskError,
        system_state::{Origin, Reserved, inbox::SenderId, is_reserved},
    },
    runtime::history::records,
    support::task::spawn,
};

/// Wraps the reply handle of a delivery whose sender wants the reply. An empty reply, which means
/// that it is no longer known, is replaced with the stored one if that can be found in time.
pub(crate) fn or_stored_reply(
    journal: &Arc<dyn Journal>,
    entity: &EntityId,
    options: &Options,
    reply: RemoteReply,
) -> RemoteReply {
    let (Some(Origin::Delivery { from, number, wants_reply: true, .. }), Some(deadline)) =
        (options.origin(), options.deadline)
    else {
        return reply;
    };
    let (journal, id, delivery) = (journal.clone(), entity.clone(), (from.clone(), *number));
    RemoteReply::new(entity.clone(), move |result| {
        if !result.as_ref().is_ok_and(Bytes::is_empty) || Instant::now() >= deadline {
            return reply.send(result);
        }
        spawn(Box::pin(async move {
            // Answer while the sender still waits, or a long history would block it for ever.
            let limit = deadline.saturating_duration_since(Instant::now()) / 2;
            reply.send(match timeout(limit, find(&*journal, &id, delivery)).await {
                Ok(Err(error)) if error.is_transient() => Err(error),
                Ok(Ok(Some(stored))) => Ok(stored),
                _ => result,
            });
        }));
    })
}

/// Returns the reply that the entity's events have for a delivery.
pub(crate) async fn find(
    journal: &dyn Journal,
    entity: &EntityId,
    delivery: (EntityId, u64),
) -> Result<Option<Bytes>, AskError> {
    let mut chunks = records(journal, entity, Seq(1));
    while let Some(chunk) = chunks.try_next().await? {
        for event in chunk.iter().map(|record| &record.event).filter(|it| is_reserved(&it.name)) {
            let decoded = Reserved::decode(&event.name, event.schema_version, &event.payload);
            if let Ok([Reserved::Received { from, number, reply }]) = decoded.as_deref()
                && let SenderId::Entity(from) = from
                && (from, *number) == (&delivery.0, delivery.1)
            {
                return Ok(reply.clone());
            }
        }
    }
    Ok(None)
}
