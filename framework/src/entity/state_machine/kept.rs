//! What the framework keeps of an entity, where a command is decided.

use duractor_journal::{JournalError, NewEvent, Request, Timestamp, check::bytes_of};

use super::{Core, Halt, Rules, crash, pipeline::What, refuse};
use crate::{
    codec::event::Event,
    entity::{
        erased_effect::{BoxEnvelope, Envelope},
        error::AskError,
        event_sourced::EventSourced,
        system_state::{Denied, Judgement, Origin, Reserved, Wish},
        txn_coordinator::COORDINATOR,
    },
};

/// An event of the framework, and what is written of it.
pub(super) type Written = (Reserved, NewEvent);

impl<E: EventSourced> Core<E> {
    /// Answers a command of the framework's that was carried out before, or cannot be.
    pub(super) fn answer_known(
        &self,
        rules: &Rules<E>,
        now: Timestamp,
        envelope: &mut BoxEnvelope<E>,
    ) -> Option<What> {
        let options = envelope.options();
        let origin = options.origin.as_ref()?;
        // Its sender asks again while the first one waits in the stash: that one is enough.
        if self.stash.iter().any(|stashed| stashed.options().origin == options.origin) {
            let (entity, waiting) = (self.context.entity.clone(), self.stash.len());
            envelope.refuse(AskError::Busy { entity, waiting });
            return Some(What::Read);
        }
        match self.meta.judge(origin, now, &rules.settings) {
            Judgement::New => {}
            Judgement::Repeat(reply) => {
                envelope.repeat(reply);
                return Some(What::Repeat);
            }
            Judgement::TooLate => {
                let entity = self.context.entity.clone();
                envelope.refuse(AskError::Forgotten { entity });
                return Some(What::Read);
            }
            // There will be room, by itself or by another setting: the sender is to try until then.
            Judgement::Full => {
                let (entity, senders) = (self.context.entity.clone(), rules.settings.senders);
                tracing::warn!(%entity, senders, "a delivery waits: no more senders are told apart");
                envelope.refuse(AskError::Busy { entity, waiting: self.stash.len() });
                return Some(What::Read);
            }
        }
        None
    }

    /// The framework's events that come of the wishes.
    pub(super) fn grant(
        &self,
        rules: &Rules<E>,
        now: Timestamp,
        wishes: Vec<Wish>,
        origin: Option<&Origin>,
    ) -> Result<Vec<Reserved>, Halt> {
        if wishes.is_empty() {
            return Ok(Vec::new());
        }
        self.meta.grant(wishes, origin, now, &rules.settings).map_err(|denied| match denied {
            // There will be room, by itself or by another setting: what comes by itself is tried until then.
            Denied::Full(what, limit) if self.context.origin.is_some() => {
                let entity = self.context.entity.clone();
                tracing::warn!(%entity, what, limit, "a delivery or reminder waits for room");
                Halt::Refuse(AskError::Busy { entity, waiting: self.stash.len() })
            }
            Denied::Full(what, limit) | Denied::Limit(what, limit) => self.limit(what, limit),
            Denied::Error(error) => Halt::Refuse(error),
        })
    }

    /// Encodes one event of the framework, where it fits into the journal. Changes nothing.
    pub(super) fn write_down(&self, rules: &Rules<E>, event: Reserved) -> Result<Written, Halt> {
        let payload = event.encode().map_err(|error| Halt::Refuse(AskError::Codec(error)))?;
        let (bytes, limit) = (payload.len(), rules.limits.max_payload_bytes);
        if bytes > limit {
            let (entity, what) = (self.context.entity.clone(), "event payload");
            return Err(refuse(JournalError::TooLarge { entity, what, bytes, limit }));
        }
        let schema = event.schema();
        Ok((event, NewEvent::new(schema.name, schema.version, payload)))
    }

    /// Refuses a batch that is too large for the journal, whose own refusal would end the incarnation, and others'
    /// commands with it. Returns its bytes.
    pub(super) fn check_size<'a>(
        &self,
        rules: &Rules<E>,
        request: Option<&Request>,
        events: impl IntoIterator<Item = &'a NewEvent>,
    ) -> Result<usize, Halt> {
        let bytes = bytes_of(&self.context.entity, request, events);
        let limit = rules.limits.max_batch_bytes;
        if bytes > limit {
            let (entity, what) = (self.context.entity.clone(), "batch");
            return Err(refuse(JournalError::TooLarge { entity, what, bytes, limit }));
        }
        Ok(bytes)
    }

    /// As [`check_size`](Self::check_size), before anything is changed: refuses also what there is no room for now.
    pub(super) fn check_room<'a>(
        &self,
        rules: &Rules<E>,
        events: impl IntoIterator<Item = &'a NewEvent>,
    ) -> Result<usize, Halt> {
        let bytes = self.check_size(rules, None, events)?;
        match &self.shortage {
            // Entities that are held for a transaction wait for what its coordinator writes.
            Some(short) if bytes > short.bytes && E::KIND != COORDINATOR => {
                Err(refuse(short.error.clone()))
            }
            _ => Ok(bytes),
        }
    }

    /// Adds the reply to what is written of a command from elsewhere, where its sender wants it and it fits into
    /// the batch, which has so many bytes without. One that does not fit is given and not kept: a repeat hears
    /// that the command was carried out, and no more.
    pub(super) fn add_reply(
        &self,
        rules: &Rules<E>,
        envelope: &dyn Envelope<E>,
        origin: &Origin,
        done: Written,
        bytes: usize,
    ) -> Result<Written, Halt> {
        if !origin.wants_reply() {
            return Ok(done);
        }
        let reply = envelope.encode_reply().map_err(crash)?;
        match self.write_down(rules, origin.carried_out(Some(reply))) {
            Ok(whole) if bytes + whole.1.payload.len() <= rules.limits.max_batch_bytes => Ok(whole),
            _ => Ok(done),
        }
    }

    /// Takes in one event of the framework and adds it to the batch. Returns its bytes.
    pub(super) fn keep(
        &mut self,
        rules: &Rules<E>,
        now: Timestamp,
        (event, written): Written,
        encoded: &mut Vec<NewEvent>,
    ) -> usize {
        let bytes = written.payload.len();
        encoded.push(written);
        self.meta.apply(event, now, &rules.settings);
        self.context.revision = self.seq().next();
        bytes
    }
}
