//! An entity's part in a transaction: evaluating its command, holding the lock, and committing or
//! aborting.
//!
//! A locked entity's tentative events are not applied to its state. Other commands wait, so none
//! could observe them, and an abort has nothing to undo. The command's reply is computed on a copy
//! of the state, made by serializing it as for a snapshot.
//!
//! In a two-phase commit, the preparation is stored in the journal and in the
//! [`SystemState`](crate::entity::system_state::SystemState), so it outlives the incarnation. In a
//! single-shard transaction, the tentative events exist only in memory until one log entry writes
//! them together with those of the other participants. If the incarnation ends before it learns the
//! outcome, the next one reads it from the journal.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{
    AppendBatch, NewEvent, Request, RequestId, Term, Timestamp, check::check_batch,
};

use super::{
    Decision, Halt, PendingBatch, Rules, StateMachine, codec, crash, deletion::deletes,
    kept::Written, pipeline::ReplyKind, reject,
};
use crate::{
    codec::{CodecError, event::Event},
    entity::{
        erased::{BoxState, Events},
        erased_effect::{BoxEnvelope, ErasedEffect, Step, panic_text},
        error::AskError,
        request::is_veto,
        system_state::{Reserved, StoredEvent, deletion::DELETED},
        txn::{Decide, Prepare, Promise, ReadySender, Settled, Stopped, TxId},
        txn_envelope::set_reply,
    },
};

/// A command evaluated for a single-shard transaction, awaiting the transaction's outcome.
pub(super) struct TentativeCommand {
    events: Events,
    deletion: Option<Written>,
    request: Option<Request>,
    at: Timestamp,
    reply: Bytes,
    /// The waiting caller, which gets its reply when the transaction ends.
    envelope: BoxEnvelope,
}

/// The result of evaluating a transaction's command.
#[allow(clippy::large_enum_variant, reason = "it is returned once, and never stored")]
enum Proposal {
    /// `encoded` ends with the deletion, if there is one.
    Events {
        events: Events,
        deletion: Option<Written>,
        encoded: Vec<NewEvent>,
        reply: Bytes,
    },
    Veto(Bytes),
}

/// An entity's tentative batch, for the transaction to write together with the others.
pub(crate) struct Offer {
    /// `None` if there is nothing to write.
    pub(crate) draft: Option<PendingBatch>,
    pub(crate) reply: Bytes,
    pub(crate) ready: ReadySender,
}

/// A prepared transaction, and how long to wait before querying its decision.
pub(crate) struct Undecided {
    pub(crate) tx: TxId,
    pub(crate) number: u64,
    pub(crate) timeout: Duration,
}

impl StateMachine {
    /// Returns whether a transaction has locked the entity.
    pub(crate) fn is_held(&self) -> bool {
        self.considering.is_some() || self.meta.held().is_some()
    }

    /// Returns whether the entity is waiting in memory for the outcome of a single-shard
    /// transaction.
    pub(crate) fn is_considering(&self) -> bool {
        self.considering.is_some()
    }

    /// Discards the tentative command and returns its waiting caller.
    pub(crate) fn take_considered(&mut self) -> Option<BoxEnvelope> {
        self.considering.take().map(|considering| considering.envelope)
    }

    /// Executes a transaction step.
    pub(super) fn step(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        mut envelope: BoxEnvelope,
        id: Option<RequestId>,
    ) -> Decision {
        // A veto is stored with a digest even if the id has none, and the command is gone by then.
        if id.is_some() {
            envelope.fields();
        }
        let earlier = self.earlier_request(rules, &*envelope, id.as_ref());
        let step = envelope.take_step();
        match earlier {
            Some(Err(error)) => return self.reject(envelope, error),
            Some(Ok(earlier)) if is_veto(&earlier.id) => {
                return self.stop(envelope, Stopped::Vetoed(earlier.reply));
            }
            // The transaction was committed in one log entry. An empty reply is no longer known.
            Some(Ok(earlier)) if matches!(step, Some(Step::Consider { .. })) => {
                let promise = Promise::Prepared { number: 0, reply: earlier.reply };
                set_reply::<Prepare>(&mut envelope, &promise);
                return self.reply(ReplyKind::Repeat, envelope);
            }
            _ => {}
        }
        match step {
            Some(Step::Consider { command, ready }) => {
                self.consider(rules, now, (envelope, id), (command, ready))
            }
            Some(Step::Prepare { tx, command, patience_ms }) => {
                self.prepare(rules, now, envelope, (tx, command, patience_ms))
            }
            Some(Step::Decide { tx, number, commit }) => {
                self.end(rules, now, envelope, (&tx, number, commit))
            }
            None => self.reject(envelope, AskError::Lost { entity: self.context.entity.clone() }),
        }
    }

    /// Evaluates a command whose events will be written together with those of other entities of
    /// the shard.
    fn consider(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        (envelope, id): (BoxEnvelope, Option<RequestId>),
        (mut command, ready): (BoxEnvelope, ReadySender),
    ) -> Decision {
        if self.is_held() || self.meta.waits().exclusive().is_some() {
            let considered = self.considering.as_ref().and_then(|it| it.request.as_ref());
            let same = considered.is_some_and(|request| Some(&request.id) == id.as_ref());
            return self.stop(envelope, if same { Stopped::UnderWay } else { Stopped::Conflict });
        }
        let proposed = self.propose(rules, now, &mut command);
        let (events, deletion, encoded, reply) = match proposed {
            Err(halt) => return self.halt(envelope, halt),
            Ok(Proposal::Veto(reply)) => return self.veto(rules, now, envelope, (command, reply)),
            Ok(Proposal::Events { events, deletion, encoded, reply }) => {
                (events, deletion, encoded, reply)
            }
        };
        let request = id.map(|id| Request { id, reply: reply.clone() });
        let expected = self.seq();
        let last = expected.plus(encoded.len() as u64);
        let draft = PendingBatch::new(expected, last, now, encoded);
        let draft = PendingBatch { request: request.clone(), due: self.meta.due(), ..draft };
        let draft = Some(draft).filter(|draft| !draft.events.is_empty());
        let held =
            TentativeCommand { events, deletion, request, at: now, reply: reply.clone(), envelope };
        self.considering = Some(held);
        Decision::Considered(Offer { draft, reply, ready })
    }

    /// Applies the outcome of a single-shard transaction. Returns true if the outcome is unknown,
    /// in which case this incarnation must end.
    pub(crate) fn settle(&mut self, rules: &Rules, settled: Settled) -> bool {
        let Some(considering) = self.considering.take() else { return false };
        let TentativeCommand { events, deletion, request, at, reply, mut envelope } = considering;
        match settled {
            Settled::Committed { last } => {
                let wrote = last.is_some();
                let mut wanted = wrote && self.apply(rules, &events, &[]);
                let effect = self.transaction_effect(deletion.is_some());
                if let Some(deletion) = deletion {
                    self.apply_system_event(rules, at, deletion, &mut Vec::new());
                    wanted |= self.takes_snapshot(false, &rules.settings);
                }
                debug_assert!(
                    last.is_none_or(|last| last == self.seq()),
                    "the batch was committed at the expected sequence number"
                );
                if let Some(request) = request.filter(|_| wrote) {
                    self.remember(rules, request, at);
                }
                let snapshot = if wanted { self.snapshot(rules) } else { None };
                set_reply::<Prepare>(&mut envelope, &Promise::Prepared { number: 0, reply });
                // A read-only participant waits for confirmation that no other node has written.
                let what = if wrote { ReplyKind::Repeat } else { ReplyKind::Read };
                self.hold(what, Some(envelope), effect, snapshot);
                false
            }
            Settled::Aborted => {
                self.stop(envelope, Stopped::Conflict);
                false
            }
            Settled::Unknown(error) => {
                envelope.reject(AskError::journal(error));
                self.reply(ReplyKind::Repeat, envelope);
                true
            }
        }
    }

    /// Evaluates a command and persists the result as a preparation. The coordinator makes the
    /// decision.
    fn prepare(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        mut envelope: BoxEnvelope,
        (tx, mut command, patience_ms): (TxId, BoxEnvelope, u64),
    ) -> Decision {
        if let Some(held) = self.meta.held() {
            if held.id != tx.id {
                return self.stop(envelope, Stopped::Conflict);
            }
            if held.attempt != tx.attempt {
                return self.stop(envelope, Stopped::UnderWay);
            }
            let (number, reply) = (held.number, held.reply.clone());
            set_reply::<Prepare>(&mut envelope, &Promise::Prepared { number, reply });
            return self.reply(ReplyKind::Repeat, envelope);
        }
        if self.considering.is_some() || self.meta.waits().exclusive().is_some() {
            return self.stop(envelope, Stopped::Conflict);
        }
        let proposed = self.propose(rules, now, &mut command);
        let (encoded, reply) = match proposed {
            Err(halt) => return self.halt(envelope, halt),
            Ok(Proposal::Veto(reply)) => return self.veto(rules, now, envelope, (command, reply)),
            Ok(Proposal::Events { encoded, reply, .. }) => (encoded, reply),
        };
        let number = self.meta.last_held() + 1;
        if let Err(halt) = self.can_commit(rules, now, &encoded, number) {
            return self.halt(envelope, halt);
        }
        let event = Reserved::Prepared {
            number,
            id: tx.id,
            attempt: tx.attempt,
            patience_ms,
            events: encoded.into_iter().map(StoredEvent::from).collect(),
            reply: reply.clone(),
        };
        set_reply::<Prepare>(&mut envelope, &Promise::Prepared { number, reply });
        self.write(rules, now, envelope, (Vec::new(), event))
    }

    /// Applies the coordinator's decision.
    fn end(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        mut envelope: BoxEnvelope,
        (tx, number, commit): (&TxId, Option<u64>, bool),
    ) -> Decision {
        set_reply::<Decide>(&mut envelope, &());
        let held = self.meta.held().filter(|held| {
            (&held.id, held.attempt) == (&tx.id, tx.attempt)
                // A commit applies only to this exact preparation. An abort may apply to any
                // preparation of the attempt.
                && number.map_or(!commit, |number| number == held.number)
        });
        let Some(held) = held else {
            // The attempt has already ended here or never began. In the latter case it can no
            // longer begin and commit. A coordinator may forget a commit on the strength of this
            // reply, so it must not come from a deposed owner that has missed the preparation.
            return self.reply(if commit { ReplyKind::Read } else { ReplyKind::Repeat }, envelope);
        };
        let number = held.number;
        let events = if commit { held.events.clone() } else { Vec::new() };
        self.write(rules, now, envelope, (events, Reserved::Decided { number, committed: commit }))
    }

    /// Writes the stored user events, if any, followed by one system event and any marker.
    fn write(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        envelope: BoxEnvelope,
        (mut stored, event): (Vec<StoredEvent>, Reserved),
    ) -> Decision {
        let expected = self.seq();
        let deleted = stored.pop_if(|last| last.name == DELETED).is_some();
        let mut marker = match self.marker(rules, (deleted, !stored.is_empty()), false) {
            Ok(marker) => marker,
            Err(halt) => return self.halt(envelope, halt),
        };
        let decode = |stored: &StoredEvent| {
            rules.entity.decode_event(&stored.name, stored.schema_version, &stored.payload)
        };
        let decoded = match stored.iter().map(decode).collect::<Result<Vec<_>, CodecError>>() {
            Ok(decoded) => decoded,
            // Nothing is changed. The transaction stays prepared until its events can be decoded.
            Err(error) => return self.reject(envelope, AskError::Codec(error)),
        };
        let metadata = self.meta.prepared_metadata();
        let restore = |stored: StoredEvent| NewEvent {
            metadata: metadata.entries().clone(),
            ..NewEvent::from(stored)
        };
        let mut encoded: Vec<_> = stored.into_iter().map(restore).collect();
        if let Some((_, deletion)) = marker.as_mut().filter(|_| deleted) {
            deletion.metadata.clone_from(metadata.entries());
        }
        // The batch that unlocks the entity may use the last free space, because the entity cannot
        // be read until then.
        let unlocks = matches!(event, Reserved::Decided { .. });
        let event = self.encode_system_event(rules, event).and_then(|event| {
            let all = encoded.iter().chain([&event.1]).chain(marker.iter().map(|it| &it.1));
            let checked = match unlocks {
                true => self.check_size(rules, None, all),
                false => self.check_capacity(rules, all),
            };
            checked.map(|_| event)
        });
        let event = match event {
            Ok(event) => event,
            Err(halt) => return self.halt(envelope, halt),
        };
        let written = catch_unwind(AssertUnwindSafe(|| {
            let mut wanted = false;
            for events in decoded {
                for event in events.iter() {
                    self.state.apply(event, None);
                }
                self.context.revision = self.seq().next();
                let all = events.iter();
                wanted |= all.fold(false, |wanted, event| {
                    wanted | rules.entity.wants_snapshot(&*self.state, event, self.seq())
                });
            }
            let system_bytes = self.apply_system_event(rules, now, event, &mut encoded);
            if let Some(marker) = marker {
                self.apply_system_event(rules, now, marker, &mut encoded);
            }
            let bytes =
                system_bytes + encoded.iter().map(|event| event.payload.len()).sum::<usize>();
            (bytes, self.takes_snapshot(wanted, &rules.settings))
        }));
        let (bytes, wanted) = match written {
            Ok(written) => written,
            Err(panic) => return Decision::Crashed(envelope, panic_text(panic.as_ref())),
        };
        let snapshot = if wanted { self.snapshot(rules) } else { None };
        let last = self.seq();
        let due = self.meta.due();
        let effect = self.transaction_effect(deleted);
        self.hold(ReplyKind::Write(bytes), Some(envelope), effect, snapshot);
        Decision::Submit(PendingBatch { due, ..PendingBatch::new(expected, last, now, encoded) })
    }

    /// Runs the command's handler on the state, and computes its reply on a copy with the events
    /// applied. Changes nothing.
    fn propose(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        command: &mut BoxEnvelope,
    ) -> Result<Proposal, Halt> {
        if rules.settings.multi_site {
            return Err(self.not_multi_site("take part in a transaction"));
        }
        self.context.now = now;
        // The request id and origin in the options belong to the transaction.
        self.context.request_id = None;
        self.context.origin = None;
        let proposed = catch_unwind(AssertUnwindSafe(|| {
            let context = self.context.clone();
            let mut effect = command.handle(&*rules.entity, &*self.state, &context);
            if context.unstored.is_used() {
                let (entity, what) = (context.entity, "unstored state");
                return Err(Halt::Refuse(AskError::NotInTransaction { entity, what }));
            }
            if effect.veto {
                command.settle(&*self.state);
                return Ok(Proposal::Veto(command.encode_reply().map_err(codec)?));
            }
            self.check_allowed_in_transaction(&effect)?;
            let deletion = self.plan_deletion(rules, &mut effect)?.filter(|it| deletes(Some(it)));
            let mut events = effect.events;
            let (mut encoded, _) =
                self.encode(rules, &mut events, 1 + usize::from(deletion.is_some()))?;
            encoded.extend(deletion.iter().map(|(_, event)| event.clone()));
            if events.is_empty() {
                command.settle(&*self.state);
            } else {
                let mut copy = self.copy(rules)?;
                events.iter().for_each(|event| copy.apply(event, None));
                command.settle(&*copy);
            }
            let reply = command.encode_reply().map_err(codec)?;
            Ok(Proposal::Events { events, deletion, encoded, reply })
        }));
        proposed.unwrap_or_else(|panic| Err(crash(panic_text(panic.as_ref()))))
    }

    /// Rejects an effect with anything other than events, a deletion and a reply. The rest is allowed only
    /// outside transactions.
    fn check_allowed_in_transaction(&self, effect: &ErasedEffect) -> Result<(), Halt> {
        let parts = [
            (effect.lookup.is_some(), "a lookup"),
            (effect.stash, "stash"),
            (effect.unstash, "unstash"),
            (effect.passivate, "passivate"),
            (!effect.requests.is_empty(), "deliveries, reminders or calls"),
            (!effect.after.side_effects.is_empty(), "side effects"),
            (!effect.after.timers.is_empty(), "timers"),
        ];
        let Some((_, what)) = parts.into_iter().find(|(is, _)| *is) else { return Ok(()) };
        let entity = self.context.entity.clone();
        Err(Halt::Refuse(AskError::NotInTransaction { entity, what }))
    }

    fn copy(&self, rules: &Rules) -> Result<BoxState, Halt> {
        let failed = |reason| codec(CodecError::Encode { name: "state".to_owned(), reason });
        self.round_trip(rules).map(|(_, state)| state).map_err(failed)
    }

    /// Checks that the journal will accept the batch that a commit writes. It must not be rejected
    /// after other participants have committed.
    fn can_commit(
        &self,
        rules: &Rules,
        now: Timestamp,
        events: &[NewEvent],
        number: u64,
    ) -> Result<(), Halt> {
        let decided = Reserved::Decided { number, committed: true };
        let schema = decided.schema();
        let payload = decided.encode().map_err(codec)?;
        let decided = NewEvent::new(schema.name, schema.version, payload);
        let batch = AppendBatch {
            entity: self.context.entity.clone(),
            epoch: Term(0),
            expected_seq: self.seq(),
            timestamp: now,
            request: None,
            events: events.iter().cloned().chain([decided]).collect(),
        };
        check_batch(&batch, &rules.limits).map_err(reject)
    }

    /// Replies with a veto, which is final if the transaction has a request id.
    fn veto(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        mut envelope: BoxEnvelope,
        (mut command, reply): (BoxEnvelope, Bytes),
    ) -> Decision {
        // An older release would take the record for that of a commit.
        let id = envelope.options().request_id.as_ref().filter(|_| !rules.bounds().stores_recent);
        let request = id
            .zip(command.fields())
            .map(|(id, fields)| Request { id: id.bind(&fields.vetoed()), reply: reply.clone() });
        match request
            .map(|request| self.answer(rules, now, request))
            .transpose()
            .map(Option::flatten)
        {
            Err(halt) => self.halt(envelope, halt),
            Ok(None) => self.stop(envelope, Stopped::Vetoed(reply)),
            Ok(Some((draft, bytes))) => {
                set_reply::<Prepare>(&mut envelope, &Promise::Stopped(Stopped::Vetoed(reply)));
                self.reply(ReplyKind::Write(bytes), envelope);
                Decision::Submit(draft)
            }
        }
    }

    fn stop(&mut self, mut envelope: BoxEnvelope, reason: Stopped) -> Decision {
        set_reply::<Prepare>(&mut envelope, &Promise::Stopped(reason));
        self.reply(ReplyKind::Read, envelope)
    }

    pub(super) fn reject(&mut self, mut envelope: BoxEnvelope, error: AskError) -> Decision {
        envelope.options().note_refusal();
        envelope.reject(error);
        self.reply(ReplyKind::Read, envelope)
    }

    pub(super) fn halt(&mut self, envelope: BoxEnvelope, halt: Halt) -> Decision {
        match halt {
            Halt::Refuse(error) => self.reject(envelope, error),
            Halt::Crash(reason) => Decision::Crashed(envelope, reason),
        }
    }

    /// Returns the prepared transaction that still awaits its decision, if any.
    pub(crate) fn undecided(&self) -> Option<Undecided> {
        let held = self.meta.held()?;
        let tx = TxId { id: held.id.clone(), attempt: held.attempt };
        let timeout = Duration::from_millis(held.patience_ms);
        Some(Undecided { tx, number: held.number, timeout })
    }

    /// Drops the prepared transaction, for a planted bug.
    pub(crate) fn forget_prepared(&mut self) {
        self.meta.forget_held();
    }

    /// Returns whether a batch was rejected, which ends this incarnation.
    pub(crate) fn has_failed(&self) -> bool {
        self.pipeline.failed().is_some()
    }
}
