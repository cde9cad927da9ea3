//! Handling of an entity's system state while a command is decided.

use bytes::Bytes;
use duractor_journal::{
    EntityId, JournalError, NewEvent, Request, Seq, ShardId, Timestamp, check::bytes_of,
};

use super::{Halt, Rules, StateMachine, pipeline::ReplyKind, reject};
use crate::{
    codec::event::Event,
    entity::{
        call_key,
        erased_effect::BoxEnvelope,
        error::AskError,
        full_outbox::outbox_id,
        system_state::{DedupResult, Denied, Origin, Reserved, SystemRequest},
        txn_coordinator::COORDINATOR,
    },
};

/// A system event and its encoded form.
pub(super) type Written = (Reserved, NewEvent);

impl StateMachine {
    /// Returns whether a command from this origin is stashed.
    pub(crate) fn is_stashed(&self, origin: &Origin) -> bool {
        self.stash.as_ref().is_some_and(|stash| stash.contains(origin))
    }

    /// Replies to a delivery or reminder that was already executed or cannot be executed.
    pub(super) fn reply_if_duplicate(&self, envelope: &mut BoxEnvelope) -> Option<ReplyKind> {
        let options = envelope.options();
        let origin = options.origin()?;
        match self.meta.classify(origin) {
            DedupResult::Repeat(reply) => {
                envelope.repeat(reply);
                return Some(ReplyKind::Repeat);
            }
            // The sender retried while the first attempt is stashed, and that attempt suffices.
            _ if self.is_stashed(origin) => {
                let entity = self.context.entity.clone();
                let waiting = self.stash.as_ref().map_or(0, |stash| stash.len());
                envelope.reject(AskError::Busy { entity, waiting });
                return Some(ReplyKind::Read);
            }
            DedupResult::New => {}
            DedupResult::TooEarly => {
                envelope.reject(AskError::Busy { entity: self.context.entity.clone(), waiting: 1 });
                return Some(ReplyKind::Read);
            }
            DedupResult::TooLate => {
                let entity = self.context.entity.clone();
                envelope.reject(AskError::Forgotten { entity });
                return Some(ReplyKind::Read);
            }
        }
        None
    }

    /// Returns the system events for the deliveries and reminder changes that an effect requests.
    pub(super) fn grant(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        mut requests: Vec<SystemRequest>,
        is_accepted: bool,
    ) -> Result<Vec<Reserved>, Halt> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        // An effect is built without its context, so it names receivers by kind and key only.
        if let Some(tenant) = self.context.entity.tenant() {
            for request in &mut requests {
                let SystemRequest::Deliver { to, .. } = request else { continue };
                let receiver = EntityId::in_tenant(tenant, to.kind(), to.key());
                *to = receiver.map_err(|error| Halt::Refuse(error.into()))?;
            }
        }
        call_key::of_executed(&self.context, &self.meta, &mut requests);
        for request in &mut requests {
            if let SystemRequest::Call { key, .. } = request {
                key.get_or_insert_with(&rules.call_key);
            }
        }
        let limits = (!is_accepted || planted!(OutboxBlocksWork)).then_some(&rules.settings);
        let granted = self.meta.grant(requests, now, limits).map_err(|denied| match denied {
            Denied::OutboxFull(waiting) => {
                let entity = outbox_id(&self.context.entity, self.meta.blocking_receiver());
                Halt::Refuse(AskError::Busy { entity, waiting })
            }
            Denied::Limit(what, limit) => self.limit(what, limit),
            Denied::Error(error) => Halt::Refuse(error),
        })?;
        let is_new = |it: &_| matches!(it, Reserved::Waiting { .. } | Reserved::CallPlaced { .. });
        if granted.iter().any(is_new) && rules.has_older_member() {
            let reason = "asks between entities, and the keys and priorities of calls, need cluster \
                          level 10; upgrade all members";
            return Err(Halt::Refuse(AskError::unavailable(ShardId(0), reason)));
        }
        self.check_backlogs(rules, &granted, is_accepted)?;
        Ok(granted)
    }

    /// Encodes one system event if it fits within the journal's limits. Changes nothing.
    pub(super) fn encode_system_event(
        &self,
        rules: &Rules,
        event: Reserved,
    ) -> Result<Written, Halt> {
        let payload = event.encode().map_err(|error| Halt::Refuse(AskError::Codec(error)))?;
        let bytes = payload.len();
        let limit = rules.limits.max_payload_bytes;
        if bytes > limit {
            let entity = self.context.entity.clone();
            let what = "event payload";
            return Err(reject(JournalError::TooLarge { entity, what, bytes, limit }));
        }
        let schema = event.schema();
        let mut encoded = NewEvent::new(schema.name, schema.version, payload);
        encoded.metadata = event.metadata(&self.context.metadata, &self.meta);
        Ok((event, encoded))
    }

    /// Returns the size of a batch in bytes, or rejects it if it is too large. A rejection by the
    /// journal itself would end the incarnation and abort other commands too.
    pub(super) fn check_size<'a>(
        &self,
        rules: &Rules,
        request: Option<&Request>,
        events: impl IntoIterator<Item = &'a NewEvent>,
    ) -> Result<usize, Halt> {
        let bytes = bytes_of(&self.context.entity, request, events);
        let limit = rules.limits.max_batch_bytes;
        if bytes > limit {
            let entity = self.context.entity.clone();
            let what = "batch";
            return Err(reject(JournalError::TooLarge { entity, what, bytes, limit }));
        }
        Ok(bytes)
    }

    /// Like [`check_size`](Self::check_size), but also rejects a batch that the journal currently
    /// has no space for. Must be called before any state is changed.
    pub(super) fn check_capacity<'a>(
        &self,
        rules: &Rules,
        events: impl IntoIterator<Item = &'a NewEvent>,
    ) -> Result<usize, Halt> {
        let bytes = self.check_size(rules, None, events)?;
        match &self.shortage {
            // The coordinator is exempt, because entities locked by a transaction wait for its
            // writes.
            Some(short) if bytes > short.bytes && rules.entity.kind() != COORDINATOR => {
                Err(reject(short.error.clone()))
            }
            _ => Ok(bytes),
        }
    }

    /// Adds the reply to the completion event of a delivery, if it fits in the batch. `bytes` is
    /// the batch's size without the reply. A reply that does not fit is sent but not stored, so a
    /// duplicate learns only that the command was executed.
    pub(super) fn add_reply(
        &self,
        rules: &Rules,
        reply: Option<Bytes>,
        origin: &Origin,
        done: Written,
        bytes: usize,
    ) -> Written {
        match self.encode_system_event(rules, origin.completion_event(reply)) {
            Ok(whole) if bytes + whole.1.payload.len() <= rules.limits.max_batch_bytes => {
                (whole.0, NewEvent { payload: whole.1.payload, ..done.1 })
            }
            _ => done,
        }
    }

    /// Keeps or drops the metadata that the entity's work shares, if this event says so.
    pub(super) fn share_metadata(&mut self, rules: &Rules, event: &NewEvent) {
        let Some((first, last)) = rules.entity.metadata_scope() else { return };
        if *event.name == *first {
            self.meta.set_shared_metadata(event.metadata.clone());
        } else if last.contains(&&*event.name) {
            self.meta.set_shared_metadata(Default::default());
        }
    }

    /// Applies one system event and appends it to the batch. Returns its size in bytes.
    pub(super) fn apply_system_event(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        (event, written): Written,
        encoded: &mut Vec<NewEvent>,
    ) -> usize {
        let bytes = written.payload.len();
        self.observe(rules, &written);
        self.apply_reserved(rules, (event, &written), self.seq().next(), now);
        encoded.push(written);
        self.context.revision = self.seq().next();
        bytes
    }

    /// Applies a system event that is new or replayed, except that the revision stays.
    pub(super) fn apply_reserved(
        &mut self,
        rules: &Rules,
        (event, stored): (Reserved, &NewEvent),
        seq: Seq,
        at: Timestamp,
    ) {
        match event {
            Reserved::Answered {} => return self.context.note_answer(seq),
            Reserved::Absent {} => return self.context.answered = (seq, Seq::ZERO),
            _ => {}
        }
        self.apply_marker(rules, &event, seq);
        self.meta.inherit(&event, &stored.metadata);
        self.meta.apply(event, at, &rules.settings);
    }
}
