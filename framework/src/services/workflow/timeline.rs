//! Reading one page of a run's timeline.

use duractor_journal::{EntityId, Seq};

use super::{
    entry::Entry,
    narration::Narration,
    runs::{Describe, RunInfo},
};
use crate::{
    Command,
    entity::error::AskError,
    services::{
        inspect::{EventInfo, EventRange, Inspector},
        schemas::StoredSchemas,
    },
};

/// The most reads after a page that look for the results of its steps, and the events in each.
const LOOK_AHEAD: (usize, usize) = (32, 1_000);

/// One page of a run's timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeline {
    /// The run, unless it is deleted.
    pub run: Option<RunInfo>,
    /// The entries that begin in the page's events, oldest first. There may be none.
    pub entries: Vec<Entry>,
    /// The events up to this sequence number are deleted, and so are their entries.
    pub deleted_to: Seq,
    /// The page's first event, if there are earlier ones.
    pub previous: Option<Seq>,
    /// The first event after the page, if there is one.
    pub next: Option<Seq>,
}

impl Inspector {
    /// Returns the timeline of up to `limit` of a run's events, or `None` if nothing is stored.
    /// Without `payloads`, it has no inputs, results, or text from the application or an operator.
    ///
    /// This reads on until each step of the page has its result, but at most 32,000 events or
    /// 32 MiB further. The kind need not be registered, and the run may be quarantined.
    ///
    /// # Errors
    ///
    /// Fails like [`entity`](Self::entity), and with [`AskError::UnknownCommand`] if the kind is not
    /// a workflow.
    pub async fn workflow_timeline(
        &self,
        entity: &EntityId,
        range: EventRange,
        limit: usize,
        payloads: bool,
    ) -> Result<Option<Timeline>, AskError> {
        let schemas = StoredSchemas::of(&self.shared).await?;
        if !schemas.workflows().contains(&entity.kind()) {
            return Err(AskError::unknown_command(entity.kind(), Describe::NAME));
        }
        let Some(page) = self.page(entity, (range, limit), true).await? else { return Ok(None) };
        let (revision, deleted_to) = (page.revision, page.deleted_to);
        let after = |events: &[EventInfo]| {
            events.last().filter(|last| last.seq < revision).map(|last| last.seq.next())
        };
        let previous = page.events.first().map(|it| it.seq).filter(|seq| *seq > deleted_to.next());
        let next = after(&page.events);
        let narration = Narration::new(entity.kind(), payloads.then_some(schemas), next);
        let mut narration = self.narrate(narration, page.events).await?;
        let mut unread = next;
        for _ in 0..LOOK_AHEAD.0 {
            let Some(from) = unread.filter(|_| narration.has_open_steps()) else { break };
            let more = self.page(entity, (EventRange::From(from), LOOK_AHEAD.1), true).await?;
            // A step's result may be among events that were deleted meanwhile.
            let Some(more) = more.filter(|more| more.deleted_to < from) else { break };
            unread = after(&more.events);
            narration = self.narrate(narration, more.events).await?;
        }
        let run = self.read_command(self.shard_of(entity), &Describe(entity.clone())).await?.0;
        let entries = narration.finish(unread.is_none());
        Ok(Some(Timeline { run, entries, deleted_to, previous, next }))
    }

    /// Adds events off the runtime's threads, because their payloads can be large.
    async fn narrate(
        &self,
        mut narration: Narration,
        events: Vec<EventInfo>,
    ) -> Result<Narration, AskError> {
        let add = move || {
            events.iter().for_each(|event| narration.add(event));
            narration
        };
        self.shared.env.offload(add).await.ok_or(AskError::ShuttingDown)
    }
}
