//! A command paired with its caller, which passes through the runtime as an [`Envelope`].

use std::{any::Any, mem};

use bytes::Bytes;
use duractor_journal::EntityId;
use tokio::{sync::oneshot, time::Instant};

use crate::{
    codec::{
        CodecError,
        command::{Command, decode_reply, encode_local_reply, encode_reply, oldest_reply},
    },
    entity::{
        context::Context,
        effect::{Effect, Handle, Redo, ReplySource},
        erased::{DynEntity, DynState},
        erased_effect::{BoxEnvelope, Envelope, ErasedEffect, Options, Sent, Source},
        error::AskError,
        rejection::Rejection,
        request::{Fields, is_error},
        system_state::Call,
    },
};

/// A [`Delivery`] that holds its reply. A caller in this process gets its envelope back, so that one
/// type of channel serves all commands without an allocation for the reply.
#[derive(Debug)]
pub(crate) struct Answered(Box<dyn Any + Send>);

/// The channel to a caller in this process.
pub(crate) type LocalReply = oneshot::Sender<Result<Answered, AskError>>;

/// The channel for sending a reply to the caller.
enum Reply {
    /// The caller is in this process.
    Local(LocalReply),
    /// The caller is on another node.
    Remote(RemoteReply),
}

type ReplyCallback = Box<dyn FnOnce(Result<Bytes, AskError>) + Send>;

/// A handle that sends an encoded reply to a caller on another node. If it is dropped unused, the
/// caller receives [`AskError::Lost`].
pub(crate) struct RemoteReply {
    entity: EntityId,
    callback: Option<ReplyCallback>,
}

impl RemoteReply {
    pub(crate) fn new(
        entity: EntityId,
        callback: impl FnOnce(Result<Bytes, AskError>) + Send + 'static,
    ) -> Self {
        Self { entity, callback: Some(Box::new(callback)) }
    }

    pub(crate) fn send(mut self, reply: Result<Bytes, AskError>) {
        if let Some(callback) = self.callback.take() {
            callback(reply);
        }
    }

    /// Creates a reply that is passed to the returned receiver, or discarded if that was dropped.
    pub(crate) fn channel(entity: EntityId) -> (Self, oneshot::Receiver<Result<Bytes, AskError>>) {
        let (sender, receiver) = oneshot::channel();
        (Self::new(entity, move |reply| drop(sender.send(reply))), receiver)
    }
}

impl Drop for RemoteReply {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback(Err(AskError::Lost { entity: self.entity.clone() }));
        }
    }
}

/// A command paired with its caller.
struct Delivery<E: Handle<C>, C: Command> {
    stage: Stage<E, C>,
    caller: Caller,
}

/// The part of a [`Delivery`] that is compiled once, rather than for each command.
struct Caller {
    options: Options,
    /// `None` for a command sent with `tell`.
    reply: Option<Reply>,
    /// The digest of the command, once it has been asked for.
    fields: Option<Fields>,
    /// The encoded command, which is stored if the command waits.
    encoded: Option<Box<Call>>,
    is_checked: bool,
}

impl Caller {
    /// Returns whether the caller is in this process, and its reply is checked for the first time.
    fn begin_check(&mut self) -> bool {
        matches!(self.reply, Some(Reply::Local(_))) && !mem::replace(&mut self.is_checked, true)
    }

    fn is_remote(&self) -> bool {
        matches!(self.reply, Some(Reply::Remote(_)))
    }

    /// Sends an encoded reply to a remote caller, and returns `sent` unless the caller is gone.
    fn send_encoded(&mut self, reply: Result<Bytes, AskError>, sent: Sent) -> Sent {
        if let Some(Reply::Remote(remote)) = self.reply.take() {
            remote.send(reply);
        }
        // A remote caller does not report that it stopped waiting, but it stops at its deadline.
        if self.options.is_expired(Instant::now()) { Sent::DeadLettered } else { sent }
    }

    fn send_error(&mut self, command: &str, error: AskError) -> Sent {
        let sent = Sent::Rejected(Rejection::of(&error));
        if self.is_remote() {
            return self.send_encoded(Err(error), sent);
        }
        let Some(Reply::Local(reply)) = self.reply.take() else {
            tracing::warn!(command, %error, "command sent without a waiting caller was rejected");
            return sent;
        };
        reply.send(Err(error)).map_or(Sent::DeadLettered, |()| sent)
    }
}

/// Returns an envelope to its caller in this process, if there is one.
fn send_answered(reply: Option<Reply>, answered: Answered) -> Sent {
    let Some(Reply::Local(reply)) = reply else { return Sent::Replied };
    reply.send(Ok(answered)).map_or(Sent::DeadLettered, |()| Sent::Replied)
}

/// Takes the reply from an envelope that [`asked`] created with the same types.
pub(crate) fn into_reply<E: Handle<C>, C: Command>(mut answered: Answered) -> C::Reply {
    if let Some(Delivery::<E, C> { stage, .. }) = answered.0.downcast_mut()
        && let Stage::Settled(reply) = mem::replace(stage, Stage::Empty)
    {
        return reply;
    }
    unreachable!("the envelope holds no reply to this command")
}

enum Stage<E: Handle<C>, C: Command> {
    Fresh(C),
    /// The command was stashed.
    Stashed(Box<dyn Redo<E, C::Reply>>),
    /// The command was handled; its reply needs the state after the events.
    Decided(ReplySource<E, C::Reply>),
    Settled(C::Reply),
    Rejected(AskError),
    /// The reply for a remote caller, if it is known. A duplicate gets the original reply.
    Encoded(Option<Bytes>),
    /// A placeholder while user code runs. It remains if that code panics.
    Empty,
}

/// Wraps a command whose caller waits in this process.
pub(crate) fn asked<E: Handle<C>, C: Command>(
    command: C,
    options: Options,
    reply: LocalReply,
) -> BoxEnvelope {
    Delivery::<E, C>::boxed(command, options, Some(Reply::Local(reply)))
}

/// Wraps a command whose caller waits on another node.
pub(crate) fn remote<E: Handle<C>, C: Command>(
    command: C,
    mut options: Options,
    reply: RemoteReply,
) -> BoxEnvelope {
    options.arrived = Some(Instant::now());
    Delivery::<E, C>::boxed(command, options, Some(Reply::Remote(reply)))
}

/// Wraps a command that has no caller waiting for a reply.
pub(crate) fn unattended<E: Handle<C>, C: Command>(command: C, options: Options) -> BoxEnvelope {
    Delivery::<E, C>::boxed(command, Options { arrived: Some(Instant::now()), ..options }, None)
}

/// Wraps a timer's command.
pub(crate) fn timed<E: Handle<C>, C: Command>(command: C) -> BoxEnvelope {
    Delivery::<E, C>::boxed(command, Source::Timer.into(), None)
}

impl<E: Handle<C>, C: Command> Delivery<E, C> {
    fn boxed(command: C, options: Options, reply: Option<Reply>) -> BoxEnvelope {
        Box::new(Self {
            stage: Stage::Fresh(command),
            caller: Caller { options, reply, fields: None, encoded: None, is_checked: false },
        })
    }

    /// Refuses a reply to a caller in this process if it could not reach one on another node.
    fn check_local_reply(&mut self) -> Result<(), CodecError> {
        match &self.stage {
            Stage::Settled(reply) if C::has_json_reply() && self.caller.begin_check() => {
                encode_reply::<C>(reply).map(drop)
            }
            _ => Ok(()),
        }
    }

    fn decide(
        &mut self,
        entity: &E,
        state: &E::State,
        cx: &Context,
    ) -> Option<Effect<E, C::Reply>> {
        match mem::replace(&mut self.stage, Stage::Empty) {
            Stage::Fresh(command) => Some(entity.handle(state, command, cx)),
            Stage::Stashed(command) => Some(command.redo(entity, state, cx)),
            decided => {
                self.stage = decided;
                None
            }
        }
    }
}

impl<E: Handle<C>, C: Command> Envelope for Delivery<E, C> {
    fn name(&self) -> &'static str {
        C::NAME
    }

    fn options(&self) -> &Options {
        &self.caller.options
    }

    fn has_encoded_reply(&self) -> bool {
        matches!(self.stage, Stage::Encoded(_))
    }

    fn has_handler(&self) -> bool {
        true
    }

    fn fields(&mut self) -> Option<Fields> {
        if let (Stage::Fresh(command), None) = (&self.stage, self.caller.fields) {
            self.caller.fields = Fields::of(command);
        }
        self.caller.fields
    }

    fn encoded(&mut self) -> Option<Call> {
        if let (Stage::Fresh(command), None) = (&self.stage, &self.caller.encoded) {
            self.caller.encoded = Call::of(command).ok().map(Box::new);
        }
        self.caller.encoded.as_deref().cloned()
    }

    fn is_final(&self, vetoes: bool) -> bool {
        let Stage::Settled(reply) = &self.stage else { return false };
        <E as Handle<C>>::is_final(reply).unwrap_or_else(|| vetoes || is_error(reply))
    }

    fn handle(
        &mut self,
        entity: &dyn DynEntity,
        state: &dyn DynState,
        context: &Context,
    ) -> ErasedEffect {
        let entity = entity.typed::<E>();
        let state = state.typed::<E>();
        context.note();
        let Some(Effect { mut effect, reply }) = self.decide(entity, state, context) else {
            return ErasedEffect::default();
        };
        self.stage = match reply {
            ReplySource::Stashed(command) => Stage::Stashed(command),
            reply => Stage::Decided(reply),
        };
        effect.stash = matches!(self.stage, Stage::Stashed(_));
        if effect.stash {
            super::call_key::of_stashed(context, &mut effect.requests);
        }
        effect
    }

    fn settle(&mut self, state: &dyn DynState) {
        let state = state.typed::<E>();
        self.stage = match mem::replace(&mut self.stage, Stage::Empty) {
            Stage::Decided(ReplySource::Ready(reply)) => Stage::Settled(reply),
            Stage::Decided(ReplySource::From(reply)) => Stage::Settled(reply(state)),
            other => other,
        };
    }

    fn prepare_reply(&mut self) -> Result<(), CodecError> {
        self.check_local_reply()?;
        if let Stage::Settled(reply) = &self.stage
            && self.caller.is_remote()
        {
            self.stage = Stage::Encoded(match encode_reply::<C>(reply) {
                Err(error) if self.caller.options.wants_reply() => return Err(error),
                reply => reply.ok().map(oldest_reply::<C>),
            });
        }
        Ok(())
    }

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        match &self.stage {
            Stage::Encoded(Some(reply)) => Ok(reply.clone()),
            Stage::Settled(reply) if self.caller.is_remote() => {
                encode_reply::<C>(reply).map(oldest_reply::<C>)
            }
            // The sender of a `tell` needs no reply, so one that cannot be preserved is no error.
            Stage::Settled(reply) => Ok(oldest_reply::<C>(encode_local_reply::<C>(reply)?.0)),
            _ => {
                let reason = "the command has no reply yet".to_owned();
                Err(CodecError::Encode { name: C::NAME.to_owned(), reason })
            }
        }
    }

    fn recall(&mut self, reply: &[u8]) {
        self.stage = match decode_reply::<C>(reply) {
            Ok(_) if self.caller.is_remote() => Stage::Encoded(Some(Bytes::copy_from_slice(reply))),
            Ok(reply) => Stage::Settled(reply),
            Err(error) => Stage::Rejected(AskError::RequestIdReused(error)),
        };
    }

    fn repeat(&mut self, reply: Option<Bytes>) {
        self.stage = Stage::Encoded(reply);
    }

    fn reject(&mut self, error: AskError) {
        self.stage = Stage::Rejected(error);
    }

    fn send(mut self: Box<Self>) -> Option<Sent> {
        if let Err(error) = self.check_local_reply() {
            self.stage = Stage::Rejected(AskError::Codec(error));
        }
        if matches!(self.stage, Stage::Settled(_)) && !self.caller.is_remote() {
            let reply = self.caller.reply.take();
            return Some(send_answered(reply, Answered(self)));
        }
        let encoded = match mem::replace(&mut self.stage, Stage::Empty) {
            // The reply of a command that has any effect is already encoded.
            Stage::Settled(reply) => {
                encode_reply::<C>(&reply).map(oldest_reply::<C>).map_err(AskError::Codec)
            }
            Stage::Encoded(reply) => Ok(reply.unwrap_or_default()),
            Stage::Rejected(error) => Err(error),
            _ => return None,
        };
        Some(match encoded {
            Ok(reply) => self.caller.send_encoded(Ok(reply), Sent::Replied),
            Err(error) => self.caller.send_error(C::NAME, error),
        })
    }
}
