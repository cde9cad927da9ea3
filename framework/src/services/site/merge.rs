//! Passing the events of other sites to multi-site entities.

use bytes::Bytes;
use duractor_journal::{EventRecord, NewEvent};
use tokio::sync::oneshot;

use super::runtime::{Pending, SiteRuntime};
use crate::{
    codec::CodecError,
    entity::{
        context::Context,
        erased::{DynEntity, DynState},
        erased_effect::{Completion, Envelope, ErasedEffect, Options, Sent},
        error::AskError,
    },
    runtime::system_commands::{not_stored, tell},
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
                    let kind = kind.filter(|it| it.settings().multi_site).ok_or_else(|| {
                        AskError::UnknownCommand {
                            kind: entity.kind().into(),
                            command: NAME.into(),
                        }
                    })?;
                    let ((done, merged), event) = (oneshot::channel(), Some(event.clone()));
                    let merge = Merge { event, result: Ok(()), options: Options::default(), done };
                    kind.offer(entity, Box::new(merge))?;
                    merging.push((entity, merged));
                }
                for (entity, merged) in merging {
                    match merged.await.map_err(|_| AskError::Lost { entity: entity.clone() })? {
                        Err(AskError::Erased { .. }) => {}
                        merged => merged?,
                    }
                }
            }
            Ok(())
        })
    }
}

const NAME: &str = "(multi-site event)";

/// A system command that carries another site's event.
struct Merge {
    event: Option<NewEvent>,
    result: Result<(), AskError>,
    options: Options,
    done: Completion,
}

impl Envelope for Merge {
    fn name(&self) -> &'static str {
        NAME
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn is_accepted_work(&self) -> bool {
        true
    }

    fn take_remote_event(&mut self) -> Option<NewEvent> {
        self.event.take()
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        ErasedEffect::default()
    }

    fn settle(&mut self, _: &dyn DynState) {}

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        Err(not_stored(NAME))
    }

    fn recall(&mut self, _: &[u8]) {}

    fn repeat(&mut self, _: Option<Bytes>) {}

    fn reject(&mut self, error: AskError) {
        self.result = Err(error);
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        Some(tell(self.done, self.result))
    }
}
