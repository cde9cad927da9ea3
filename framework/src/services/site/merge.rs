//! Passing the events of other sites to multi-site entities.

use duractor_journal::{EventRecord, NewEvent};

use super::runtime::{Pending, SiteRuntime};
use crate::{
    entity::error::AskError,
    runtime::system_commands::{SystemCommand, offer},
};

/// The number of events that wait in mailboxes at a time.
const EVENTS_AT_ONCE: usize = 256;

impl SiteRuntime {
    /// Merges events into entities that this node runs. It is safe to repeat this.
    #[must_use]
    pub fn merge(&self, records: Vec<EventRecord>) -> Pending<'_, ()> {
        Box::pin(async move {
            for records in records.chunks(EVENTS_AT_ONCE) {
                let mut merging = Vec::new();
                for EventRecord { entity, event, .. } in records {
                    let kind = self.shared.registry(entity.kind());
                    let kind = kind.filter(|it| it.settings().multi_site);
                    let kind =
                        kind.ok_or_else(|| AskError::unknown_command(entity.kind(), Merge::NAME))?;
                    merging.push(offer(&kind, entity, Merge(Some(event.clone())), None)?);
                }
                for merged in merging {
                    match merged.await {
                        Err(AskError::Erased { .. }) => {}
                        merged => merged?,
                    }
                }
            }
            Ok(())
        })
    }
}

/// A system command that carries another site's event.
struct Merge(Option<NewEvent>);

impl SystemCommand for Merge {
    type Reply = ();
    const NAME: &'static str = "(multi-site event)";
    const IS_ACCEPTED_WORK: bool = true;

    fn take_remote_event(&mut self) -> Option<NewEvent> {
        self.0.take()
    }

    fn reply(self) -> Option<()> {
        Some(())
    }
}
