//! Commands that wait for a call, an answer or a lookup, and the commands that wait for those.
//!
//! The system state records which command waits for which work, so that a retry joins the wait
//! instead of beginning another. The batch that ends the work also stores that command's request id
//! or delivery number with the reply, after which a retry is an ordinary duplicate. The callers
//! themselves wait in the stash, under ranks of their own.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{CommitStatus, EntityId, NewEvent, Request, RequestId, Timestamp};
use futures_util::future::BoxFuture;

use super::{
    Decision, Halt, Rules, StateMachine,
    kept::Written,
    pipeline::ReplyKind,
    requests::reused_id,
    stash::{DEFERRED, LOOKING_UP, rank_of},
};
use crate::{
    codec::{CodecError, command::retag_reply},
    entity::{
        context::Context,
        erased::{DynEntity, DynState},
        erased_effect::{BoxEnvelope, Envelope, ErasedEffect, Options, Sent},
        error::AskError,
        request::{Fields, differs},
        system_state::{
            Call, DedupResult, Origin, Reserved, SystemRequest,
            waits::{Awaited, Sender, Wait, Waiter},
        },
    },
};

/// The size of the largest command that is stored with its wait for a call.
const MAX_COMMAND_BYTES: usize = 256 << 10;

/// A wait that a command ends.
type Ended = (Awaited, Arc<Wait>);

/// What becomes of a command once its handler has run.
pub(super) enum Completion {
    /// It gets its reply.
    Replies,
    /// It is handled again later.
    Stashed,
    /// It waits. If it is the result of other work, the callers who waited for that keep waiting.
    Waits { next: Awaited, ended: Option<Awaited> },
    /// It is the result of awaited work, and its reply goes to the command that has waited.
    Resumes { ended: Awaited, wait: Arc<Wait>, reply: Option<Bytes> },
}

impl Completion {
    pub(super) fn of(effect: &ErasedEffect, granted: &[Reserved], ended: Option<Ended>) -> Self {
        let next = granted.iter().find_map(|event| match event {
            Reserved::CallAwaited { number, .. } => Some(Awaited::Call(*number)),
            Reserved::Waiting { awaited, .. } => Some(*awaited),
            _ => None,
        });
        match (next, ended) {
            _ if effect.stash => Self::Stashed,
            (Some(next), ended) => Self::Waits { next, ended: ended.map(|it| it.0) },
            (None, Some((ended, wait))) => Self::Resumes { ended, wait, reply: None },
            (None, None) => Self::Replies,
        }
    }

    /// Returns whether the command's batch records that the work of its origin is done.
    pub(super) fn completes(&self, origin: &Origin) -> bool {
        match self {
            Self::Replies | Self::Resumes { .. } => true,
            Self::Waits { .. } => !origin.wants_reply(),
            Self::Stashed => false,
        }
    }

    /// Returns the command that gets its reply now, after it has waited.
    fn waiter(&self) -> Option<&Waiter> {
        if let Self::Resumes { wait, .. } = self { Some(&wait.waiter) } else { None }
    }

    /// Takes the reply to that command from the one that continues it.
    pub(super) fn take_reply(&mut self, resumed: &dyn Envelope) {
        let Self::Resumes { wait, reply, .. } = self else { return };
        let command = &wait.waiter.command;
        match resumed.has_handler().then(|| resumed.encode_reply()) {
            Some(Ok(encoded)) => *reply = retag_reply(&encoded, command),
            Some(Err(error)) => {
                tracing::warn!(command, %error, "a command has waited, but gets no reply");
            }
            None => {}
        }
    }

    /// Returns that reply, unless there is none or it cannot be encoded.
    pub(super) fn reply(&self) -> Option<Bytes> {
        if let Self::Resumes { reply, .. } = self { reply.clone() } else { None }
    }
}

/// Returns the identity that a retry of this command would have.
fn sender(options: &Options) -> Option<Sender> {
    match options.origin() {
        Some(Origin::Delivery { from, number, .. }) => {
            Some(Sender::Delivery { from: from.clone(), number: *number })
        }
        _ => options.request_id.clone().map(Sender::Request),
    }
}

fn has_caller(envelope: &dyn Envelope) -> bool {
    !envelope.is_accepted_work() && !envelope.options().is_tell()
}

/// Commands that wait for a call or an answer.
impl StateMachine {
    /// Completes the record of a command that waits, and returns the wait that this one ends.
    pub(super) fn plan_wait(
        &self,
        rules: &Rules,
        (envelope, encoded, id): (&dyn Envelope, Option<Call>, Option<&RequestId>),
        effect: &mut ErasedEffect,
    ) -> Result<Option<Ended>, Halt> {
        let (options, waits) = (envelope.options(), self.meta.waits());
        let ends = options.origin().and_then(Origin::ends);
        let ended = ends.and_then(|awaited| Some((awaited, waits.get(awaited)?.clone())));
        let fail = |reason: &str| {
            let (entity, reason) = (self.context.entity.clone(), reason.to_owned());
            Err(Halt::Refuse(AskError::Crashed { entity, reason }))
        };
        if effect.stash && effect.lookup.is_none() && ends.is_some() && ends == waits.exclusive() {
            return fail(
                "it stashed the result of an exclusive wait, which no other command could unstash",
            );
        }
        let is_ask =
            |it: &[_; 2]| matches!(it, [SystemRequest::Deliver { .. }, SystemRequest::Await(_)]);
        let is_ask = effect.requests.array_windows().any(is_ask);
        let Some(Wait { waiter, command }) = effect.wait() else { return Ok(ended) };
        let earlier = ended.as_ref().map(|(_, wait)| &**wait);
        let name = earlier.map_or(envelope.name(), |it| &it.waiter.command);
        if waiter.command != name {
            let missing = format!("{}<{name}, _>", if is_ask { "Answered" } else { "Resumed" });
            let kind = self.context.entity.kind();
            return Err(Halt::Refuse(AskError::unknown_command(kind, &missing)));
        }
        (waiter.sender, waiter.digest) = match earlier {
            Some(Wait { waiter, .. }) => (waiter.sender.clone(), waiter.digest.clone()),
            None if !options.wants_reply() => (None, None),
            None => (sender(options), id.and_then(RequestId::digest).map(str::to_owned)),
        };
        *command = earlier.map_or(encoded, |it| it.command.clone());
        if is_ask && command.is_none() {
            return fail("it asks another entity, but the command that waits is not stored");
        } else if !is_ask {
            command.take_if(|it| it.payload.len() > MAX_COMMAND_BYTES || rules.has_older_member());
            waiter.metadata.clone_from(self.context.metadata.entries());
        }
        Ok(ended)
    }

    /// Sets aside a command that has begun to wait. Returns it if no caller needs its reply.
    pub(super) fn begin_waiting(
        &mut self,
        next: Awaited,
        mut envelope: BoxEnvelope,
    ) -> Option<BoxEnvelope> {
        if !envelope.options().wants_reply() {
            envelope.repeat(None);
            return Some(envelope);
        }
        let waiting = Waiting { command: envelope, entity: self.context.entity.clone() };
        self.stash.get_or_insert_default().push(Box::new(waiting), rank_of(next));
        None
    }

    /// Returns the work for which an earlier attempt of this command waits.
    pub(super) fn awaited_by(&self, envelope: &dyn Envelope) -> Option<Awaited> {
        let options = envelope.options();
        let awaited = self.meta.waits().of_sender(|| sender(options))?;
        let is_overlooked = match awaited {
            Awaited::Call(_) => planted!(RetryCallsAgain),
            Awaited::Ask(_) => planted!(RetryAsksAgain),
        };
        // One attempt of a delivery suffices, and it never expires.
        let is_stashed = options.origin().is_some_and(|origin| self.is_stashed(origin));
        (!is_stashed && !is_overlooked).then_some(awaited)
    }

    /// Lets a retry wait for the work of an earlier attempt.
    pub(super) fn join_wait(
        &mut self,
        rules: &Rules,
        awaited: Awaited,
        envelope: BoxEnvelope,
        id: Option<&RequestId>,
    ) -> Decision {
        let is_other = |wait: &Arc<Wait>| {
            wait.waiter.command != envelope.name()
                || differs(wait.waiter.digest.as_deref(), id.and_then(RequestId::digest))
        };
        if self.meta.waits().get(awaited).is_some_and(is_other) {
            let error = reused_id(envelope.name());
            return self.reject(envelope, error);
        }
        self.set_aside(rules, envelope, Some(awaited), rank_of(awaited))
    }

    /// Returns the completion of a delivery that has waited, still without its reply.
    pub(super) fn waiting_delivery(
        &self,
        rules: &Rules,
        completion: &Completion,
    ) -> Result<Option<(Written, Origin)>, Halt> {
        let Some(Sender::Delivery { from, number }) =
            completion.waiter().and_then(|it| it.sender.clone())
        else {
            return Ok(None);
        };
        let origin = Origin::Delivery { from, number, since: Timestamp(0), wants_reply: true };
        // The sender may have abandoned it, and continued with later ones.
        if matches!(self.meta.classify(&origin), DedupResult::Repeat(_)) {
            return Ok(None);
        }
        Ok(Some((self.encode_system_event(rules, origin.completion_event(None))?, origin)))
    }

    /// Returns the id and the reply of a request that has waited, to be written with these events.
    /// A reply that does not fit is left out, so a retry learns only that the command was executed.
    pub(super) fn waiting_request(
        &self,
        rules: &Rules,
        completion: &Completion,
        events: &[NewEvent],
    ) -> Option<Request> {
        let Waiter { sender: Some(Sender::Request(id)), digest, .. } = completion.waiter()? else {
            return None;
        };
        let id = digest.as_ref().map_or_else(|| id.clone(), |digest| id.bind(digest));
        let request = Request { id, reply: completion.reply().unwrap_or_default() };
        let fits = self.check_size(rules, Some(&request), events).is_ok();
        Some(if fits { request } else { Request { reply: Bytes::new(), ..request } })
    }

    /// Replies to the callers that have waited, or lets them wait for the next work.
    pub(super) fn end_waiting(&mut self, completion: Completion) {
        let (Completion::Resumes { ended, .. } | Completion::Waits { ended: Some(ended), .. }) =
            completion
        else {
            return;
        };
        let Some(stash) = &mut self.stash else { return };
        let callers = stash.take_ranks(&(rank_of(ended)..=rank_of(ended)));
        if let Completion::Waits { next, .. } = completion {
            return callers.into_iter().for_each(|it| stash.push(it, rank_of(next)));
        }
        for mut caller in callers {
            match completion.reply() {
                Some(reply) => caller.recall(&reply),
                None if caller.options().origin().is_some() => caller.repeat(None),
                None => {
                    caller.reject(AskError::AlreadyExecuted { entity: self.context.entity.clone() })
                }
            }
            self.reply(ReplyKind::Repeat, caller);
        }
    }
}

/// Commands that wait for another command's wait or lookup.
impl StateMachine {
    /// Returns whether a command or a timer must wait for a lookup or for an exclusive wait.
    pub(crate) fn must_defer(&self, envelope: &dyn Envelope) -> bool {
        let ends = || envelope.options().origin().and_then(Origin::ends);
        (self.stash.as_ref().is_some_and(|stash| stash.is_looking_up)
            || self.meta.waits().exclusive().is_some_and(|awaited| ends() != Some(awaited)))
            && (envelope.has_handler() || envelope.fired_timer().is_some())
    }

    /// Sets such a command aside. An outcome could hold up an ask to the same entity, so it returns
    /// to its task with `Busy`, to be [kept](Reserved::OutcomeKept) first.
    pub(crate) fn defer(&mut self, rules: &Rules, envelope: BoxEnvelope) -> Decision {
        if let Some(Origin::Outcome { number, .. }) = envelope.options().origin()
            && rules.keeps_outcomes()
            && self.meta.outbox().is_some_and(|outbox| !outbox.outcomes().contains_key(number))
        {
            let entity = self.context.entity.clone();
            return self.reject(envelope, AskError::Busy { entity, waiting: 1 });
        }
        self.set_aside(rules, envelope, self.meta.waits().exclusive(), DEFERRED)
    }

    /// Stashes a command that waits. One with a caller fails instead if the awaited work is unlikely
    /// to end without an operator.
    fn set_aside(
        &mut self,
        rules: &Rules,
        envelope: BoxEnvelope,
        awaited: Option<Awaited>,
        rank: u64,
    ) -> Decision {
        let rejection =
            awaited.filter(|_| has_caller(&*envelope)).and_then(|awaited| match awaited {
                Awaited::Call(number) => {
                    let call = self.meta.calls().get(&number)?;
                    Some((call.last_rejection()?, call.input.command.clone()))
                }
                Awaited::Ask(number) => {
                    let ask = self.meta.outbox()?.pending().get(&number)?;
                    Some((
                        (rules.rejection)(&self.context.entity, number)?,
                        ask.call.command.clone(),
                    ))
                }
            });
        if let Some((reason, activity)) = rejection {
            let entity = self.context.entity.clone();
            return self.reject(envelope, AskError::Blocked { entity, activity, reason });
        }
        self.stash.get_or_insert_default().push(envelope, rank);
        Decision::Held
    }

    /// Takes the oldest command that no longer has to wait.
    pub(crate) fn next_deferred(&mut self) -> Option<BoxEnvelope> {
        let stash = self.stash.as_mut().filter(|stash| !stash.is_looking_up)?;
        let last = if self.meta.waits().exclusive().is_some() { LOOKING_UP } else { DEFERRED };
        stash.pop(&(LOOKING_UP..=last))
    }

    /// Takes the lookup that the last command has begun.
    pub(crate) fn take_lookup(&mut self) -> Option<BoxFuture<'static, ()>> {
        self.stash.as_mut()?.lookup.take()
    }

    pub(crate) fn end_lookup(&mut self) {
        self.stash.iter_mut().for_each(|stash| stash.is_looking_up = false);
    }
}

/// A command that has begun to wait. No later error may claim that it has had no effect, because
/// its sender would then send it again.
struct Waiting {
    command: BoxEnvelope,
    entity: EntityId,
}

impl Envelope for Waiting {
    fn name(&self) -> &'static str {
        self.command.name()
    }

    fn options(&self) -> &Options {
        self.command.options()
    }

    fn is_waiting(&self) -> bool {
        true
    }

    fn fields(&mut self) -> Option<Fields> {
        self.command.fields()
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        ErasedEffect::default()
    }

    fn settle(&mut self, _: &dyn DynState) {}

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        self.command.encode_reply()
    }

    fn recall(&mut self, reply: &[u8]) {
        self.command.recall(reply);
    }

    fn repeat(&mut self, reply: Option<Bytes>) {
        self.command.repeat(reply);
    }

    fn reject(&mut self, error: AskError) {
        let entity = self.entity.clone();
        self.command.reject(match error {
            AskError::Expired { .. } => AskError::Timeout { entity },
            error if error.commit_status() == CommitStatus::None => AskError::Lost { entity },
            error => error,
        });
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        self.command.send()
    }
}
