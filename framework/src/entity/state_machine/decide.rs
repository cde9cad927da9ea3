//! Deciding one command: running its handler, and turning the effect into a batch.

use std::mem;

use duractor_journal::{
    Ack, JournalError, Limits, NewEvent, Request, RequestId, Timestamp, record::MAX_NAME_BYTES,
};

use super::{
    Halt, Outcome, PendingBatch, Rules, StateMachine, codec, crash, deletion, into_crash, reject,
};
use crate::entity::{
    erased::Events,
    erased_effect::{Envelope, ErasedEffect, TimerChange},
};

impl StateMachine {
    /// Runs the user's code for one command. If this fails or panics after the first `apply`, the
    /// state can no longer be trusted.
    pub(super) fn decide(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        envelope: &mut dyn Envelope,
        id: Option<RequestId>,
    ) -> Result<Outcome, Halt> {
        self.context.now = now;
        self.context.request_id.clone_from(&envelope.options().request_id);
        self.context.origin.clone_from(&envelope.options().origin);
        self.context.numbers = self.meta.last_numbers(now);
        self.context.has_waiters = self.meta.has_waiters();
        let is_multi_site = rules.settings.multi_site;
        if is_multi_site && let Some(event) = envelope.take_remote_event() {
            return self.merge(rules, now, event);
        }
        envelope.inspect(&self.meta);
        let mut effect = if self.is_outcome_dropped(self.context.origin.as_deref()) {
            envelope.repeat(None);
            ErasedEffect::default()
        } else {
            self.in_handler = true;
            envelope.handle(&*rules.entity, &*self.state, &self.context)
        };
        self.in_handler = false;
        if is_multi_site {
            self.check_multi_site(rules, &effect)?;
        }
        let mut marker = self.plan_deletion(rules, &mut effect)?;
        let is_marked = marker.is_some();
        let deletes = deletion::deletes(marker.as_ref());
        let is_accepted = envelope.is_accepted_work();
        if effect.stash && effect.lookup.is_none() && !is_accepted {
            self.check_stash(rules)?;
        }
        if !is_accepted {
            self.check_side_effects(rules, &effect.after)?;
        }
        if !effect.after.timers.is_empty() && !is_accepted {
            self.check_timers(&effect.after.timers, rules.settings.timers)?;
        }
        let mut wait = self.plan_wait(envelope, id.as_ref(), &mut effect)?;
        // A stashed command has not been executed yet, and one that waits has no reply yet.
        let origin = envelope.options().origin.clone();
        let origin = origin.filter(|it| !(effect.stash || wait.begins && it.wants_reply()));
        let kept = self.grant(rules, now, mem::take(&mut effect.requests), is_accepted)?;
        wait.note_call(&kept);
        let kept = kept.into_iter().map(|event| self.encode_system_event(rules, event));
        let kept = kept.collect::<Result<Vec<_>, _>>()?;
        if effect.events.is_empty() && kept.is_empty() && origin.is_none() && !deletes {
            envelope.settle(&*self.state);
            if effect.stash {
                return Ok(Outcome::new(None, effect, None));
            }
            let acts = !effect.changes_nothing();
            let id = id.filter(|_| acts || envelope.is_final(effect.veto));
            if acts || id.is_some() {
                envelope.prepare_reply().map_err(codec)?;
            }
            let draft = match id {
                Some(id) => {
                    let request = Request { id, reply: envelope.encode_reply().map_err(codec)? };
                    self.answer(rules, now, request)?
                }
                None => None,
            };
            return Ok(Outcome::new(draft, effect, None));
        }
        // The reply is not known yet and is added later.
        let done = origin.as_ref().map(|origin| origin.completion_event(None));
        let mut done = done.map(|event| self.encode_system_event(rules, event)).transpose()?;
        let waited = self.waiting_delivery(rules, &wait)?;
        let mut events = mem::take(&mut effect.events);
        let completions = usize::from(done.is_some()) + usize::from(waited.is_some());
        let system_events = kept.len() + completions + usize::from(is_marked);
        let (mut encoded, mut bytes) = self.encode(rules, &mut events, system_events)?;
        if is_multi_site {
            let reserved = done.iter_mut().chain(&mut marker).map(|(_, event)| event);
            self.stamp(rules, encoded.iter_mut().chain(reserved));
        }
        let reserved = kept.iter().chain(waited.iter().map(|it| &it.0)).chain(&done).chain(&marker);
        let reserved = reserved.map(|(_, event)| event);
        let size = self.check_capacity(rules, encoded.iter().chain(reserved))?;
        let expected = self.seq();
        let wanted = self.apply(rules, &events, &encoded)
            || self.wants_snapshot(&rules.settings, system_events);
        // The reply must come from the state that the snapshot preserves.
        let stored = if wanted && !deletes { self.store_state(rules) } else { None };
        envelope.settle(&*self.state);
        wait.take_reply(envelope);
        envelope.prepare_reply().map_err(crash)?;
        if system_events > 0 {
            let done = match done.zip(origin) {
                Some((done, origin)) if origin.wants_reply() => {
                    let reply = envelope.encode_reply().map_err(crash)?;
                    Some(self.add_reply(rules, Some(reply), &origin, done, size))
                }
                done => done.map(|(done, _)| done),
            };
            let waited = waited.map(|(it, of)| self.add_reply(rules, wait.reply(), &of, it, size));
            for event in kept.into_iter().chain(waited).chain(done).chain(marker) {
                bytes += self.apply_system_event(rules, now, event, &mut encoded);
            }
            self.note_overflow(rules, now);
            effect.after.kept = Some(self.meta.assigned_numbers());
        }
        let last = self.seq();
        let request = match self.waiting_request(rules, &wait, &encoded) {
            None if !effect.stash && !wait.begins => {
                self.request_of(rules, id, envelope, &encoded)?
            }
            request => request,
        };
        if let Some(request) = request.clone() {
            self.remember(rules, request, now);
        }
        let mut snapshot = stored.and_then(|state| self.image(rules, &state));
        if is_marked {
            snapshot = self.snapshot_after_marker(rules, &mut effect).or(snapshot);
        }
        let due = self.meta.due();
        let early = envelope.options().ack == Ack::Leader;
        let draft =
            PendingBatch { expected, last, timestamp: now, request, events: encoded, due, early };
        Ok(Outcome { draft: Some((draft, bytes)), effect, snapshot, wait })
    }

    /// Encodes a batch and checks it against the journal's limits before any state is changed. The
    /// events are replaced with their stored values.
    pub(super) fn encode(
        &self,
        rules: &Rules,
        events: &mut Events,
        system_events: usize,
    ) -> Result<(Vec<NewEvent>, usize), Halt> {
        let entity = || self.context.entity.clone();
        let Limits { max_payload_bytes, max_batch_events, max_batch_bytes } = rules.limits;
        let count = events.len() + system_events;
        if count > max_batch_events {
            let reason =
                format!("the batch has {count} events, but the limit is {max_batch_events}");
            return Err(reject(JournalError::InvalidBatch { entity: entity(), reason }));
        }
        let mut encoded = Vec::with_capacity(count);
        let mut total = 0;
        while let Some(stored) = events.store(encoded.len()) {
            let (schema, payload, event) = stored.map_err(codec)?;
            let bytes = payload.len();
            total += bytes;
            let too_large = |what, bytes, limit| {
                Err(reject(JournalError::TooLarge { entity: entity(), what, bytes, limit }))
            };
            if bytes > max_payload_bytes {
                return too_large("event payload", bytes, max_payload_bytes);
            }
            if total > max_batch_bytes {
                return too_large("batch", total, max_batch_bytes);
            }
            let tags = rules.entity.tags(event);
            if let Some(tag) = tags.iter().find(|tag| tag.len() > MAX_NAME_BYTES) {
                let reason =
                    format!("a tag has {} bytes, but the limit is {MAX_NAME_BYTES}", tag.len());
                return Err(reject(JournalError::InvalidBatch { entity: entity(), reason }));
            }
            encoded.push(NewEvent {
                name: rules.name(schema.name),
                schema_version: schema.version,
                tags,
                metadata: self.context.metadata.entries().clone(),
                payload,
            });
        }
        Ok((encoded, total))
    }

    /// Returns the command's request id and reply, to be written with these events.
    fn request_of(
        &self,
        rules: &Rules,
        id: Option<RequestId>,
        envelope: &dyn Envelope,
        events: &[NewEvent],
    ) -> Result<Option<Request>, Halt> {
        let Some(id) = id else { return Ok(None) };
        let reply = envelope.encode_reply().map_err(crash)?;
        let request = Request { id, reply };
        self.check_size(rules, Some(&request), events).map_err(into_crash)?;
        Ok(Some(request))
    }

    /// Rejects a caller's command if it would result in too many timers.
    fn check_timers(&mut self, changes: &[TimerChange], limit: usize) -> Result<(), Halt> {
        if self.timers.get_or_insert_default().would_exceed(changes, limit) {
            return Err(self.limit("timers", limit));
        }
        Ok(())
    }
}
