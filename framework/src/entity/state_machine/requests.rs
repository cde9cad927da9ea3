//! Giving each request id one outcome: recognizing duplicates, and recording the outcomes that have
//! no events.

use std::time::Duration;

use bytes::Bytes;
use duractor_journal::{EventRecord, Request, RequestId, RequestSearch, Seq, Timestamp};
use tokio::time::Instant;

use super::{
    Halt, PendingBatch, Rules, StateMachine,
    window::{Bounds, CompletedRequest},
};
use crate::{
    codec::{CodecError, command::is_unpreserved_reply},
    entity::{
        erased_effect::Envelope,
        error::AskError,
        request::{Fields, differs, fingerprint, is_generated},
        system_state::Reserved,
    },
};

/// The most requests that an entity keeps if it has no reason to keep more.
const FEW: usize = 16;

/// What a node contributes to the bounds of its entities' windows.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Surroundings {
    /// The earliest that the present time can be, given the wall clock's recent steps.
    pub(crate) now: Timestamp,
    pub(crate) finds_requests_quickly: bool,
    /// Whether a member's release neither searches the journal nor knows [`Reserved::Answered`].
    pub(crate) has_older_member: bool,
}

impl Rules {
    pub(super) fn bounds(&self) -> Bounds {
        let settings = &self.settings;
        let Surroundings { now, finds_requests_quickly, has_older_member } =
            (self.surroundings)(settings.dedup_age);
        let before = |age: Duration| {
            Timestamp(now.0.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
        };
        let count = settings.dedup_count;
        let needs_many = settings.delete_events || !finds_requests_quickly;
        Bounds {
            lasting: before(settings.dedup_age),
            brief: before(settings.dedup_min_age.min(settings.dedup_age)),
            kept: if needs_many { count } else { count.min(FEW) },
            recent: if has_older_member || !finds_requests_quickly { count } else { 0 },
            stores_recent: has_older_member,
        }
    }

    /// Returns the id under which a command is remembered, if it has one. Call it before the handler
    /// consumes the command.
    pub(super) fn stored_id(&self, envelope: &mut dyn Envelope) -> Option<RequestId> {
        let options = envelope.options();
        let id = options.request_id.clone()?;
        if let Some(digest) = options.metadata.request_digest() {
            return Some(id.bind(digest));
        }
        let is_brief = |deadline: Instant| {
            deadline.saturating_duration_since(Instant::now()) <= self.settings.dedup_min_age
        };
        if self.settings.dedup_count == 0
            || is_generated(&id) && options.deadline.is_some_and(is_brief)
        {
            return Some(id);
        }
        Some(envelope.fields().map(Fields::text).map_or_else(|| id.clone(), |it| id.bind(&it)))
    }
}

fn completed(record: EventRecord) -> Option<CompletedRequest> {
    let Request { id, reply } = record.request?;
    // Copy the reply, because it is a slice of the whole read buffer and would keep that buffer in
    // memory.
    let reply = Bytes::copy_from_slice(&reply);
    Some(CompletedRequest { id, seq: record.seq, at: record.timestamp, reply })
}

/// Returns the error for a command whose request id belongs to another request.
pub(crate) fn reused_id(command: &str) -> AskError {
    let (expected, found) =
        (format!("{command:?} with other fields"), "an earlier request".to_owned());
    AskError::RequestIdReused(CodecError::OtherReply { expected, found })
}

impl StateMachine {
    /// Returns the search that must be made before a command with this id is handled, if any. It also
    /// covers the `next` ids.
    pub(crate) fn search(
        &self,
        rules: &Rules,
        id: &RequestId,
        next: impl FnOnce() -> Vec<RequestId>,
    ) -> Option<RequestSearch> {
        if !self.window.has_spilled() {
            return None;
        }
        let entity = &self.context.entity;
        let others = || next().iter().map(|id| fingerprint(id, entity)).collect();
        self.window.search(entity, fingerprint(id, entity), others, &rules.bounds())
    }

    /// Records the result of that search.
    pub(crate) fn searched(&mut self, fingerprints: &[u64], found: Vec<EventRecord>) {
        let found = found.into_iter().filter_map(completed).collect();
        self.window.searched(&self.context.entity, fingerprints, found);
    }

    /// Restores a record's request, if it has one, during recovery.
    pub(crate) fn replay_request(&mut self, rules: &Rules, record: EventRecord) {
        if let Some(request) = completed(record) {
            let (seq, bounds) = (request.seq, rules.bounds());
            self.window.insert(&self.context.entity, request, &bounds);
            self.window.committed(seq, bounds.recent);
        }
    }

    /// Remembers the request of the batch that has just been applied.
    pub(super) fn remember(&mut self, rules: &Rules, request: Request, at: Timestamp) {
        let request =
            CompletedRequest { id: request.id, seq: self.seq(), at, reply: request.reply };
        self.window.insert(&self.context.entity, request, &rules.bounds());
    }

    /// Returns the earlier request with a command's id. `stored` is the id that the command would get.
    pub(super) fn earlier_request(
        &self,
        rules: &Rules,
        envelope: &dyn Envelope,
        stored: Option<&RequestId>,
    ) -> Option<Result<CompletedRequest, AskError>> {
        let id = envelope.options().request_id.as_ref()?;
        let earlier =
            self.window.find((id, fingerprint(id, &self.context.entity)), &rules.bounds())?;
        let is_other = differs(earlier.id.digest(), stored.and_then(RequestId::digest));
        Some(if is_other { Err(reused_id(envelope.handler_name())) } else { Ok(earlier) })
    }

    /// Gives a command the outcome of the earlier request with its id.
    pub(super) fn repeat(
        &self,
        envelope: &mut dyn Envelope,
        earlier: Result<CompletedRequest, AskError>,
    ) {
        match earlier.map(|earlier| earlier.reply) {
            Err(error) => envelope.reject(error),
            Ok(reply) if reply.is_empty() || is_unpreserved_reply(envelope.name(), &reply) => {
                envelope.reject(AskError::AlreadyExecuted { entity: self.context.entity.clone() });
            }
            Ok(reply) => envelope.recall(&reply),
        }
    }

    /// Records the outcome of a command that writes no event, if the entity can. Returns the batch
    /// that carries the request, and its size.
    pub(super) fn answer(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        request: Request,
    ) -> Result<Option<(PendingBatch, usize)>, Halt> {
        let has_older_member = rules.bounds().stores_recent;
        let event = match (self.is_deleted(), self.context.is_unborn()) {
            _ if rules.settings.dedup_count == 0 => return Ok(None),
            (true, _) => Reserved::StillDeleted {},
            (_, true) if has_older_member => return Ok(None),
            (_, true) => Reserved::Absent {},
            // No delivery has this number, so the event changes nothing for any release.
            _ if has_older_member => Reserved::Delivered { number: 0 },
            _ => Reserved::Answered {},
        };
        let mut event = self.encode_system_event(rules, event)?;
        if rules.settings.multi_site {
            self.stamp(rules, [&mut event.1].into_iter());
        }
        self.check_size(rules, Some(&request), [&event.1])?;
        let bytes = self.check_capacity(rules, [&event.1])?;
        let (expected, mut events) = (self.seq(), Vec::new());
        self.apply_system_event(rules, now, event, &mut events);
        self.remember(rules, request.clone(), now);
        let draft = PendingBatch::new(expected, self.seq(), now, events);
        Ok(Some((PendingBatch { request: Some(request), due: self.meta.due(), ..draft }, bytes)))
    }

    /// Returns the last event that the entity would delete if no request needed it.
    fn last_unwanted_event(&self, rules: &Rules) -> Option<Seq> {
        let all = rules.settings.delete_events && !self.context.is_unborn();
        if all { Some(Seq::MAX) } else { self.meta.obsolete_to() }
    }

    /// Returns how long spilled requests still keep the entity from deleting its events.
    pub(crate) fn deletion_delay(&self, rules: &Rules) -> Option<Duration> {
        let to = self.last_unwanted_event(rules).filter(|_| self.window.has_spilled())?;
        self.window.holds_for(to, &rules.bounds())
    }

    /// Returns whether a snapshot would delete events that only expired requests have kept.
    pub(super) fn has_released_events(&mut self, rules: &Rules) -> bool {
        if self.window.has_spilled() {
            self.window.expire(&rules.bounds());
        }
        self.window.has_released() && self.last_unwanted_event(rules).is_some()
    }
}
