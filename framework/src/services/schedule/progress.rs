//! A schedule's last and next occurrences, from its record's events.

use std::{collections::BTreeSet, sync::Arc};

use duractor_journal::{EventRecord, ReplayRange, Seq, Timestamp};
use futures_util::StreamExt;
use serde::{Deserialize, Serialize};

use super::{
    calendar::{Calendar, Schedule},
    record::{Recorded, Schedules, record_of},
};
use crate::{
    codec::event::Event,
    entity::error::AskError,
    runtime::{actor::detached, mailbox::EntityRegistry, node_context::NodeContext},
};

/// The times at which a schedule's occurrences were or are due.
// Exchanged between releases as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Occurrences {
    /// The last occurrence that ran and has ended.
    pub last: Option<Timestamp>,
    /// Whether `last` was abandoned because it kept failing.
    pub last_failed: bool,
    /// The occurrence that was started and has not ended.
    pub running: Option<Timestamp>,
    /// The next occurrence, if any remains. It is in the past if it is overdue.
    pub next: Option<Timestamp>,
}

/// Reads a schedule's occurrences from this node's replica. `kind` is the registry of the records.
pub(crate) async fn occurrences(
    kind: &Arc<EntityRegistry>,
    name: &str,
    expression: &str,
) -> Result<Occurrences, AskError> {
    let id = record_of(name)?;
    let record = detached::complete(kind, &id).await?.state().typed::<Schedules>().clone();
    // A new or changed schedule counts from when its runner starts.
    let is_set = record.expression == expression;
    let from = if is_set { record.settled } else { kind.shared.env.clock.now() };
    let from = from.max(record.begun.unwrap_or_default());
    let next = Calendar::new(name, Schedule::cron(expression)).ok().and_then(|it| it.after(from));
    let mut found = Occurrences { running: record.begun, next, ..Occurrences::default() };
    // The record does not say whether its settled time is an occurrence.
    for (_, event) in history(&kind.shared, name).await? {
        match event {
            Recorded::Done { at } => (found.last, found.last_failed) = (Some(at), false),
            Recorded::GivenUp { at } => (found.last, found.last_failed) = (Some(at), true),
            _ => {}
        }
    }
    Ok(found)
}

/// Returns the times of a schedule's recent occurrences that have ended, and the time of its
/// creation if that is as recent. No occurrence is missing after the first of them.
pub(super) async fn ended(
    shared: &NodeContext,
    name: &str,
) -> Result<BTreeSet<Timestamp>, AskError> {
    let time = |(seq, event)| match event {
        Recorded::Done { at } | Recorded::GivenUp { at } => Some(at),
        Recorded::Set { from, .. } if seq == Seq(1) => Some(from),
        _ => None,
    };
    Ok(history(shared, name).await?.into_iter().filter_map(time).collect())
}

/// Reads the events that a schedule's record still has, which are few.
async fn history(shared: &NodeContext, name: &str) -> Result<Vec<(Seq, Recorded)>, AskError> {
    let mut chunks = shared.journal.replay(&record_of(name)?, ReplayRange::ALL);
    let mut history = Vec::new();
    while let Some(chunk) = chunks.next().await {
        for EventRecord { seq, event, .. } in chunk.map_err(AskError::journal)? {
            let events = Recorded::decode(&event.name, event.schema_version, &event.payload);
            history.extend(events.map_err(AskError::Codec)?.into_iter().map(|it| (seq, it)));
        }
    }
    Ok(history)
}
