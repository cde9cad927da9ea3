//! Transactions that a cut finds half written.
//!
//! An export has a transaction if its coordinator had committed it at the cut. All participants
//! were prepared by then, and a prepared entity writes nothing but the decision. So a participant
//! that lags is read beyond the cut, up to that decision. Any other preparation is exported as it
//! is, and an import aborts it.

use std::sync::Arc;

use duractor_journal::{EntityId, NewEvent, ReplayRange, Seq};
use duractor_snapshot::Snapshot;
use futures_util::TryStreamExt;

use super::wire::{Item, Mark, Query, TIMEOUT, ask, decode};
use crate::{
    codec::event::Event,
    entity::{
        error::AskError,
        state_machine::image,
        system_state::{Reserved, SystemState, is_reserved},
        txn::{Decide, TxId},
        txn_coordinator::coordinator,
    },
    runtime::{dispatch, node_context::NodeContext},
    support::task::deadline,
};

/// A preparation without a decision.
pub(super) struct InDoubt {
    tx: TxId,
    number: u64,
    /// The number of events that a commit writes before its decision.
    events: u64,
}

impl InDoubt {
    pub(super) fn in_snapshot(snapshot: &Snapshot) -> Option<Self> {
        let parts = image::split(image::generation(&snapshot.state).1).ok()?;
        let state = SystemState::unpack(parts.system).ok()?;
        let held = state.held()?;
        let tx = TxId { id: held.id.clone(), attempt: held.attempt };
        Some(Self { tx, number: held.number, events: held.events.len() as u64 })
    }

    /// Updates an entity's preparation with its next event.
    pub(super) fn follow(current: &mut Option<Self>, event: &NewEvent) {
        if !is_reserved(&event.name) {
            return;
        }
        match Reserved::decode(&event.name, event.schema_version, &event.payload).as_deref() {
            Ok([Reserved::Prepared { number, id, attempt, events, .. }]) => {
                let tx = TxId { id: id.clone(), attempt: *attempt };
                *current = Some(Self { tx, number: *number, events: events.len() as u64 });
            }
            Ok([Reserved::Decided { .. }]) => *current = None,
            _ => {}
        }
    }

    /// Returns the events of the commit, which start at `from`, if it was decided before the cut.
    pub(super) async fn commit(
        self,
        shared: &Arc<NodeContext>,
        (entity, from): (&EntityId, Seq),
        cut: &[Mark],
    ) -> Result<Vec<Item>, AskError> {
        let Self { tx, number, events } = self;
        if events == 0 {
            return Ok(Vec::new());
        }
        let (coordinator, prepared) = (coordinator(&tx.id)?, (entity.clone(), number));
        let map = shared.map.get();
        let shard = map.of(&coordinator);
        let mut cut = cut.to_vec();
        map.inherit(&mut cut);
        let query = Query::WasCommitted { coordinator, prepared, cut };
        let reply = ask(shared, (shard, &map), &query, TIMEOUT).await?;
        let reply = reply.ok_or_else(|| AskError::unavailable(shard, "it is being split"))?;
        if !decode::<bool>(&reply)? {
            return Ok(Vec::new());
        }
        let to = from.plus(events);
        if shared.journal.head(entity).await.map_err(AskError::journal)?.last_seq < to {
            let decide = Decide { tx, number: Some(number), commit: true };
            dispatch::ask(shared, entity, &decide, (true, deadline(TIMEOUT))).await?;
        }
        let records = shared.journal.replay(entity, ReplayRange { to, ..ReplayRange::from(from) });
        let records = records.try_concat().await.map_err(AskError::journal)?;
        if records.len() as u64 != events + 1 {
            let reason = format!("the events of a committed transaction are missing in {entity}");
            return Err(AskError::unavailable(shared.map.of(entity), reason));
        }
        Ok(records.into_iter().map(Item::of_record).collect())
    }
}
