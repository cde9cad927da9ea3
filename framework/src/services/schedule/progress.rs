//! A schedule's last and next occurrences, for operators.

use std::sync::Arc;

use duractor_journal::{ReplayRange, Timestamp};
use futures_util::StreamExt;
use serde::{Deserialize, Serialize};

use super::{
    calendar::{Calendar, Schedule},
    record::{Recorded, Schedules, record_of},
};
use crate::{
    codec::event::Event,
    entity::error::AskError,
    runtime::{actor::detached, mailbox::EntityRegistry},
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
    // The record does not say whether its settled time is an occurrence. Its stream is short.
    let mut chunks = kind.shared.journal.replay(&id, ReplayRange::ALL);
    while let Some(chunk) = chunks.next().await {
        for stored in chunk.map_err(AskError::journal)?.into_iter().map(|record| record.event) {
            let events = Recorded::decode(&stored.name, stored.schema_version, &stored.payload);
            for event in events.map_err(AskError::Codec)? {
                match event {
                    Recorded::Done { at } => (found.last, found.last_failed) = (Some(at), false),
                    Recorded::GivenUp { at } => (found.last, found.last_failed) = (Some(at), true),
                    _ => {}
                }
            }
        }
    }
    Ok(found)
}
