//! Deciding one command, in three steps. The *plan* runs its handler and checks the effect. The
//! effect is then *encoded* and checked against the journal's limits. Only *applying* it changes
//! the state.

use std::mem;

use duractor_journal::{
    Ack, JournalError, Limits, NewEvent, Request, RequestId, Timestamp, record::MAX_NAME_BYTES,
};

use super::{
    Halt, Outcome, PendingBatch, Rules, StateMachine, codec, crash, deletion::deletes, into_crash,
    kept::Written, reject, waiting::Completion,
};
use crate::entity::{
    erased::Events,
    erased_effect::{Envelope, ErasedEffect, TimerChange},
    system_state::{Origin, Reserved},
};

/// What a command has decided.
struct Plan {
    effect: ErasedEffect,
    completion: Completion,
    /// The events for the effect's deliveries, reminders and calls.
    kept: Vec<Written>,
    /// The work that the batch completes, unless the command is a caller's or is not finished.
    origin: Option<Origin>,
    marker: Option<Written>,
}

/// The batch of a plan, which fits in the journal.
struct Encoded {
    events: Events,
    /// Those events, and the size of their payloads.
    stored: (Vec<NewEvent>, usize),
    /// The completion of the plan's origin, without the reply.
    done: Option<Written>,
    /// The same for a delivery that has waited for this command.
    waited: Option<(Written, Origin)>,
    system_events: usize,
    /// The size of the whole batch.
    size: usize,
}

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
        self.context.origin = envelope.options().origin().cloned().map(Box::new);
        self.context.numbers = self.meta.last_numbers(now);
        self.context.has_waiters = !self.meta.waits().is_empty();
        if rules.settings.multi_site
            && let Some(event) = envelope.take_remote_event()
        {
            return self.merge(rules, now, event);
        }
        let mut plan = self.plan(rules, envelope, id.as_ref())?;
        let Plan { effect, kept, origin, marker, .. } = &plan;
        if effect.events.is_empty()
            && kept.is_empty()
            && origin.is_none()
            && !deletes(marker.as_ref())
        {
            return self.apply_reply(rules, plan, envelope, id);
        }
        let encoded = self.encode_plan(rules, &mut plan)?;
        self.apply_plan(rules, (plan, encoded), envelope, id)
    }

    /// Runs the handler, and checks its effect against the entity's limits.
    fn plan(
        &mut self,
        rules: &Rules,
        envelope: &mut dyn Envelope,
        id: Option<&RequestId>,
    ) -> Result<Plan, Halt> {
        envelope.inspect(&self.meta);
        let command = rules.may_wait(envelope.name()).then(|| envelope.encoded()).flatten();
        let mut effect = if self.is_outcome_dropped(self.context.origin.as_deref()) {
            envelope.repeat(None);
            ErasedEffect::default()
        } else {
            self.in_handler = true;
            envelope.handle(&*rules.entity, &*self.state, &self.context)
        };
        self.in_handler = false;
        if rules.settings.multi_site {
            self.check_multi_site(rules, &effect)?;
        }
        let marker = self.plan_marker(rules, &mut effect)?;
        let is_accepted = envelope.is_accepted_work();
        if !is_accepted {
            if effect.stash && effect.lookup.is_none() {
                self.check_stash(rules)?;
            }
            self.check_side_effects(rules, &effect.after)?;
            self.check_timers(&effect.after.timers, rules.settings.timers)?;
        }
        let ended = self.plan_wait(rules, (envelope, command, id), &mut effect)?;
        let requests = mem::take(&mut effect.requests);
        let kept = self.grant(rules, self.context.now, requests, is_accepted)?;
        let completion = Completion::of(&effect, &kept, ended);
        let origin = envelope.options().origin().filter(|it| completion.completes(it)).cloned();
        let kept = kept.into_iter().map(|event| self.encode_system_event(rules, event));
        let kept = kept.collect::<Result<_, _>>()?;
        Ok(Plan { effect, completion, kept, origin, marker })
    }

    fn encode_plan(&self, rules: &Rules, plan: &mut Plan) -> Result<Encoded, Halt> {
        let Plan { effect, completion, kept, origin, marker } = plan;
        let done = origin.as_ref().map(|origin| origin.completion_event(None));
        let mut done = done.map(|event| self.encode_system_event(rules, event)).transpose()?;
        let waited = self.waiting_delivery(rules, completion)?;
        let mut events = mem::take(&mut effect.events);
        let system_events =
            kept.len() + waited.iter().len() + done.iter().len() + marker.iter().len();
        let mut stored = self.encode(rules, &mut events, system_events)?;
        if rules.settings.multi_site {
            let reserved = done.iter_mut().chain(marker.as_mut()).map(|(_, event)| event);
            self.stamp(rules, stored.0.iter_mut().chain(reserved));
        }
        let reserved =
            kept.iter().chain(waited.iter().map(|it| &it.0)).chain(&done).chain(&*marker);
        let size = self.check_capacity(rules, stored.0.iter().chain(reserved.map(|it| &it.1)))?;
        Ok(Encoded { events, stored, done, waited, system_events, size })
    }

    /// Applies a plan without events. Only its reply may have to be written.
    fn apply_reply(
        &mut self,
        rules: &Rules,
        Plan { effect, completion, .. }: Plan,
        envelope: &mut dyn Envelope,
        id: Option<RequestId>,
    ) -> Result<Outcome, Halt> {
        envelope.settle(&*self.state);
        let mut draft = None;
        if let Completion::Replies = completion {
            let acts = !effect.changes_nothing();
            let id = id.filter(|_| acts || envelope.is_final(effect.veto));
            if acts || id.is_some() {
                envelope.prepare_reply().map_err(codec)?;
            }
            if let Some(id) = id {
                let request = Request { id, reply: envelope.encode_reply().map_err(codec)? };
                draft = self.answer(rules, self.context.now, request)?;
            }
        }
        Ok(Outcome { draft, effect, snapshot: None, completion })
    }

    /// Applies a plan's events, and adds the replies to its batch.
    fn apply_plan(
        &mut self,
        rules: &Rules,
        (plan, encoded): (Plan, Encoded),
        envelope: &mut dyn Envelope,
        id: Option<RequestId>,
    ) -> Result<Outcome, Halt> {
        let Plan { mut effect, mut completion, kept, origin, marker } = plan;
        let Encoded { events, stored: (mut batch, mut bytes), done, waited, system_events, size } =
            encoded;
        let (expected, now) = (self.seq(), self.context.now);
        let wanted = self.apply(rules, &events, &batch)
            || self.wants_snapshot(&rules.settings, system_events);
        let is_absent = matches!(marker, Some((Reserved::Absent {}, _)));
        let is_deleted = marker.is_some() && !is_absent;
        // The reply must come from the state that the snapshot preserves.
        let takes_snapshot = wanted && !is_absent && !deletes(marker.as_ref());
        let state = if takes_snapshot { self.store_state(rules) } else { None };
        envelope.settle(&*self.state);
        completion.take_reply(envelope);
        envelope.prepare_reply().map_err(crash)?;
        if system_events > 0 {
            let done = match done.zip(origin) {
                Some((done, origin)) if origin.wants_reply() => {
                    let reply = envelope.encode_reply().map_err(crash)?;
                    Some(self.add_reply(rules, Some(reply), &origin, done, size))
                }
                done => done.map(|(done, _)| done),
            };
            let waited =
                waited.map(|(it, of)| self.add_reply(rules, completion.reply(), &of, it, size));
            for event in kept.into_iter().chain(waited).chain(done).chain(marker) {
                bytes += self.apply_system_event(rules, now, event, &mut batch);
            }
            self.note_overflow(rules, now);
            effect.after.kept = Some(self.meta.assigned_numbers());
        }
        let request = match &completion {
            Completion::Replies => self.request_of(rules, id, envelope, &batch)?,
            completion => self.waiting_request(rules, completion, &batch),
        };
        if let Some(request) = request.clone() {
            self.remember(rules, request, now);
        }
        let mut snapshot = state.and_then(|state| self.image(rules, &state));
        if is_deleted {
            snapshot = self.snapshot_after_marker(rules, &mut effect).or(snapshot);
        }
        let (due, early) = (self.meta.due(), envelope.options().ack == Ack::Leader);
        let draft = PendingBatch {
            request,
            due,
            early,
            ..PendingBatch::new(expected, self.seq(), now, batch)
        };
        Ok(Outcome { draft: Some((draft, bytes)), effect, snapshot, completion })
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
        if !changes.is_empty() && self.timers.get_or_insert_default().would_exceed(changes, limit) {
            return Err(self.limit("timers", limit));
        }
        Ok(())
    }
}
