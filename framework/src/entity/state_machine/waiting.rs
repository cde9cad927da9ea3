//! Commands that wait for a call or a lookup, and the commands that wait for those.
//!
//! The system state records which command waits for a call, so that a retry joins the call instead
//! of making another. The batch that ends the call also stores that command's request id or delivery
//! number with the reply, after which a retry is an ordinary duplicate. The callers themselves wait
//! in the stash, under ranks of their own.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{CommitStatus, EntityId, NewEvent, Request, RequestId, Timestamp};
use futures_util::future::BoxFuture;

use super::{
    Decision, Halt, Rules, StateMachine,
    kept::Written,
    pipeline::ReplyKind,
    requests::reused_id,
    stash::{DEFERRED, LOOKING_UP, rank_of_call},
};
use crate::{
    codec::CodecError,
    entity::{
        context::Context,
        erased::{DynEntity, DynState},
        erased_effect::{BoxEnvelope, Envelope, ErasedEffect, Options, Sent},
        error::AskError,
        request::{Fields, differs},
        system_state::{
            DedupResult, Origin, Reserved,
            activities::{Sender, Waiter},
        },
    },
};

/// The waits that one command begins and ends. It does both if a command waits for a further call.
#[derive(Default)]
pub(super) struct Wait {
    pub(super) begins: bool,
    /// The number of the new call, once it is assigned.
    next: Option<u64>,
    /// The call that ends, and the command that has waited for it.
    ends: Option<(u64, Arc<Waiter>)>,
    /// The reply to that command, unless there is none or it cannot be encoded.
    reply: Option<Bytes>,
}

impl Wait {
    /// Returns the command that gets its reply now.
    fn answered(&self) -> Option<&Waiter> {
        self.ends.as_ref().filter(|_| !self.begins).map(|(_, waiter)| &**waiter)
    }

    pub(super) fn note_call(&mut self, granted: &[Reserved]) {
        self.next = granted.iter().find_map(|event| match event {
            Reserved::CallAwaited { number, .. } => Some(*number),
            _ => None,
        });
    }

    /// Takes the reply to a `Resumed`, and tags it as the reply to the command that has waited.
    pub(super) fn take_reply(&mut self, resumed: &dyn Envelope) {
        let Some(waiter) = self.answered().filter(|_| resumed.has_handler()) else { return };
        let retag = |reply: Bytes| {
            let (_, untagged) = postcard::take_from_bytes::<&str>(&reply).ok()?;
            Some([&postcard::to_stdvec(&waiter.command).ok()?, untagged].concat().into())
        };
        let warn = |error: &CodecError| {
            let command = &waiter.command;
            tracing::warn!(command, %error, "a command has waited for a call, but gets no reply");
        };
        self.reply = resumed.encode_reply().inspect_err(warn).ok().and_then(retag);
    }

    pub(super) fn reply(&self) -> Option<Bytes> {
        self.reply.clone()
    }
}

/// Returns the identity that a retry of this command would have.
fn sender(options: &Options) -> Option<Sender> {
    match options.origin.as_deref() {
        Some(Origin::Delivery { from, number, .. }) => {
            Some(Sender::Delivery { from: from.clone(), number: *number })
        }
        _ => options.request_id.clone().map(Sender::Request),
    }
}

fn is_ask(envelope: &dyn Envelope) -> bool {
    !envelope.is_accepted_work() && !envelope.options().is_tell
}

/// Commands that wait for a call.
impl StateMachine {
    /// Completes the record of a command that waits, and finds the command that this one answers.
    pub(super) fn plan_wait(
        &self,
        envelope: &dyn Envelope,
        id: Option<&RequestId>,
        effect: &mut ErasedEffect,
    ) -> Result<Wait, Halt> {
        let options = envelope.options();
        let mut wait = Wait::default();
        if let Some(Origin::Activity { number, failed: None, .. }) = options.origin.as_deref() {
            if !effect.stash {
                let waiter = self.meta.calls().get(number).and_then(|call| call.waiter.clone());
                wait.ends = waiter.map(|waiter| (*number, waiter));
            } else if effect.lookup.is_none() && self.meta.exclusive_call() == Some(*number) {
                let entity = self.context.entity.clone();
                let reason = "it stashed the result of an exclusive call, which no other command \
                              could unstash";
                return Err(Halt::Refuse(AskError::Crashed { entity, reason: reason.to_owned() }));
            }
        }
        let Some(waiter) = effect.waiter() else { return Ok(wait) };
        let command = wait.ends.as_ref().map_or(envelope.name(), |(_, earlier)| &earlier.command);
        if waiter.command != command {
            let missing = format!("Resumed<{command}, _>");
            let kind = self.context.entity.kind();
            return Err(Halt::Refuse(AskError::unknown_command(kind, &missing)));
        }
        (waiter.sender, waiter.digest) = match &wait.ends {
            Some((_, earlier)) => (earlier.sender.clone(), earlier.digest.clone()),
            None if !options.wants_reply() => (None, None),
            None => (sender(options), id.and_then(RequestId::digest).map(str::to_owned)),
        };
        waiter.metadata.clone_from(self.context.metadata.entries());
        Ok(Wait { begins: true, ..wait })
    }

    /// Sets aside a command that has made its call. Returns it if no caller needs its reply.
    pub(super) fn begin_waiting(
        &mut self,
        wait: &Wait,
        mut envelope: BoxEnvelope,
    ) -> Option<BoxEnvelope> {
        let Some(number) = wait.next else { return Some(envelope) };
        if !envelope.options().wants_reply() {
            envelope.repeat(None);
            return Some(envelope);
        }
        let waiting = Waiting { command: envelope, entity: self.context.entity.clone() };
        self.stash.get_or_insert_default().push(Box::new(waiting), rank_of_call(number));
        None
    }

    /// Returns the call for which an earlier attempt of this command waits.
    pub(super) fn awaited_call(&self, envelope: &dyn Envelope) -> Option<u64> {
        let options = envelope.options();
        let number = self.meta.awaited_call(|| sender(options))?;
        // One attempt of a delivery suffices, and it never expires.
        let is_stashed = options.origin.as_deref().is_some_and(|origin| self.is_stashed(origin));
        (!is_stashed && !planted!(RetryCallsAgain)).then_some(number)
    }

    /// Lets a retry wait for the call of an earlier attempt.
    pub(super) fn join_call(
        &mut self,
        number: u64,
        envelope: BoxEnvelope,
        id: Option<&RequestId>,
    ) -> Decision {
        let is_other = |waiter: &Waiter| {
            waiter.command != envelope.name()
                || differs(waiter.digest.as_deref(), id.and_then(RequestId::digest))
        };
        if self.meta.calls().get(&number).and_then(|it| it.waiter.as_deref()).is_some_and(is_other)
        {
            let error = reused_id(envelope.name());
            return self.reject(envelope, error);
        }
        self.set_aside(envelope, Some(number), rank_of_call(number))
    }

    /// Returns the completion of a delivery that has waited, still without its reply.
    pub(super) fn waiting_delivery(
        &self,
        rules: &Rules,
        wait: &Wait,
    ) -> Result<Option<(Written, Origin)>, Halt> {
        let Some(Sender::Delivery { from, number }) =
            wait.answered().and_then(|it| it.sender.clone())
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
        wait: &Wait,
        events: &[NewEvent],
    ) -> Option<Request> {
        let Waiter { sender: Some(Sender::Request(id)), digest, .. } = wait.answered()? else {
            return None;
        };
        let id = digest.as_ref().map_or_else(|| id.clone(), |digest| id.bind(digest));
        let request = Request { id, reply: wait.reply().unwrap_or_default() };
        let fits = self.check_size(rules, Some(&request), events).is_ok();
        Some(if fits { request } else { Request { reply: Bytes::new(), ..request } })
    }

    /// Replies to the callers that have waited for a call, or lets them wait for the next one.
    pub(super) fn end_waiting(&mut self, wait: Wait) {
        let (Some((number, _)), Some(stash)) = (wait.ends, &mut self.stash) else { return };
        let callers = stash.take_ranks(&(rank_of_call(number)..=rank_of_call(number)));
        if let Some(next) = wait.next {
            return callers.into_iter().for_each(|it| stash.push(it, rank_of_call(next)));
        }
        for mut caller in callers {
            match &wait.reply {
                Some(reply) => caller.recall(reply),
                None if caller.options().origin.is_some() => caller.repeat(None),
                None => {
                    caller.reject(AskError::AlreadyExecuted { entity: self.context.entity.clone() })
                }
            }
            self.reply(ReplyKind::Repeat, caller);
        }
    }
}

/// Commands that wait for another command's call or lookup.
impl StateMachine {
    /// Returns whether a command or a timer must wait for a lookup or for an exclusive call.
    pub(crate) fn must_defer(&self, envelope: &dyn Envelope) -> bool {
        let is_other = |call| {
            let origin = envelope.options().origin.as_deref();
            !matches!(origin, Some(Origin::Activity { number, .. }) if *number == call)
        };
        (self.stash.as_ref().is_some_and(|stash| stash.is_looking_up)
            || self.meta.exclusive_call().is_some_and(is_other))
            && (envelope.has_handler() || envelope.fired_timer().is_some())
    }

    /// Sets such a command aside.
    pub(crate) fn defer(&mut self, envelope: BoxEnvelope) -> Decision {
        self.set_aside(envelope, self.meta.exclusive_call(), DEFERRED)
    }

    /// Stashes a command that waits for a call or a lookup. An ask fails instead if the call is
    /// unlikely to end without an operator.
    fn set_aside(&mut self, envelope: BoxEnvelope, call: Option<u64>, rank: u64) -> Decision {
        if let Some(call) = call.and_then(|number| self.meta.calls().get(&number))
            && let Some(reason) = call.last_rejection().filter(|_| is_ask(&*envelope))
        {
            let (entity, activity) = (self.context.entity.clone(), call.input.command.clone());
            return self.reject(envelope, AskError::Blocked { entity, activity, reason });
        }
        self.stash.get_or_insert_default().push(envelope, rank);
        Decision::Held
    }

    /// Takes the oldest command that no longer has to wait.
    pub(crate) fn next_deferred(&mut self) -> Option<BoxEnvelope> {
        let stash = self.stash.as_mut().filter(|stash| !stash.is_looking_up)?;
        let last = if self.meta.exclusive_call().is_some() { LOOKING_UP } else { DEFERRED };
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

/// A command that has made its call. No later error may claim that it has had no effect, because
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
