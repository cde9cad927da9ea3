//! A command paired with its caller, which passes through the runtime as an [`Envelope`].

use std::mem;

use bytes::Bytes;
use duractor_journal::EntityId;
use tokio::{sync::oneshot, time::Instant};

use crate::{
    codec::{
        CodecError,
        command::{Command, decode_reply, encode_local_reply, encode_reply},
    },
    entity::{
        context::Context,
        effect::{Effect, Handle, Redo, ReplySource},
        erased::{DynEntity, DynState},
        erased_effect::{BoxEnvelope, Envelope, ErasedEffect, Options, Sent},
        error::AskError,
    },
};

/// The channel for sending a reply to the caller.
pub(crate) enum Reply<C: Command> {
    /// The caller is in this process.
    Local(oneshot::Sender<Result<C::Reply, AskError>>),
    /// The caller is on another node.
    RemoteReply(RemoteReply),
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
pub(crate) struct Delivery<E: Handle<C>, C: Command> {
    stage: Stage<E, C>,
    options: Options,
    /// `None` for a command sent with `tell`.
    reply: Option<Reply<C>>,
}

enum Stage<E: Handle<C>, C: Command> {
    Fresh(C),
    /// The command was stashed.
    Stashed(Box<dyn Redo<E, C::Reply>>),
    /// The command was handled; its reply needs the state after the events.
    Decided(ReplySource<E, C::Reply>),
    Settled(Result<C::Reply, AskError>),
    /// The reply for a remote caller, if it is known. A duplicate gets the original reply.
    Encoded(Option<Bytes>),
    /// A placeholder while user code runs. It remains if that code panics.
    Empty,
}

/// Wraps a command whose caller waits in this process.
pub(crate) fn asked<E: Handle<C>, C: Command>(
    command: C,
    options: Options,
    reply: oneshot::Sender<Result<C::Reply, AskError>>,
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
    Delivery::<E, C>::boxed(command, options, Some(Reply::RemoteReply(reply)))
}

/// Wraps a command that has no caller waiting for a reply.
pub(crate) fn unattended<E: Handle<C>, C: Command>(command: C, options: Options) -> BoxEnvelope {
    Delivery::<E, C>::boxed(command, Options { arrived: Some(Instant::now()), ..options }, None)
}

/// Wraps a timer's command.
pub(crate) fn timed<E: Handle<C>, C: Command>(command: C) -> BoxEnvelope {
    Delivery::<E, C>::boxed(command, Options { timer: true, ..Options::default() }, None)
}

impl<E: Handle<C>, C: Command> Delivery<E, C> {
    fn boxed(command: C, options: Options, reply: Option<Reply<C>>) -> BoxEnvelope {
        Box::new(Self { stage: Stage::Fresh(command), options, reply })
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
        &self.options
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
        effect
    }

    fn settle(&mut self, state: &dyn DynState) {
        let state = state.typed::<E>();
        match mem::replace(&mut self.stage, Stage::Empty) {
            Stage::Decided(ReplySource::Ready(reply)) => self.stage = Stage::Settled(Ok(reply)),
            Stage::Decided(ReplySource::From(reply)) => {
                self.stage = Stage::Settled(Ok(reply(state)))
            }
            other => self.stage = other,
        }
    }

    fn prepare_reply(&mut self) -> Result<(), CodecError> {
        // The sender of a delivery does not always need the reply.
        let is_wanted = self.options.origin.as_ref().is_none_or(|origin| origin.wants_reply());
        if let (Stage::Settled(Ok(reply)), Some(Reply::RemoteReply(_))) = (&self.stage, &self.reply)
        {
            self.stage = Stage::Encoded(match encode_reply::<C>(reply) {
                Err(error) if is_wanted => return Err(error),
                reply => reply.ok(),
            });
        }
        Ok(())
    }

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        match &self.stage {
            Stage::Encoded(Some(reply)) => Ok(reply.clone()),
            // A caller in this process receives the value itself, even if a retry could not.
            Stage::Settled(Ok(reply)) if !matches!(self.reply, Some(Reply::RemoteReply(_))) => {
                encode_local_reply::<C>(reply).map(|(bytes, _)| bytes)
            }
            Stage::Settled(Ok(reply)) => encode_reply::<C>(reply),
            _ => {
                let reason = "the command has no reply yet".to_owned();
                Err(CodecError::Encode { name: C::NAME.to_owned(), reason })
            }
        }
    }

    fn recall(&mut self, reply: &[u8]) {
        self.stage = match (decode_reply::<C>(reply), &self.reply) {
            (Ok(_), Some(Reply::RemoteReply(_))) => {
                Stage::Encoded(Some(Bytes::copy_from_slice(reply)))
            }
            (reply, _) => Stage::Settled(reply.map_err(AskError::RequestIdReused)),
        };
    }

    fn repeat(&mut self, reply: Option<Bytes>) {
        self.stage = Stage::Encoded(reply);
    }

    fn reject(&mut self, error: AskError) {
        self.stage = Stage::Settled(Err(error));
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        // A remote caller does not report that it stopped waiting, but it stops at its deadline.
        let is_late = || self.options.is_expired(Instant::now());
        let reply_result = match self.stage {
            Stage::Settled(reply_result) => reply_result,
            Stage::Encoded(reply) => {
                if let Some(Reply::RemoteReply(remote)) = self.reply {
                    remote.send(Ok(reply.unwrap_or_default()));
                }
                return Some(if is_late() { Sent::DeadLettered } else { Sent::Replied });
            }
            _ => return None,
        };
        let sent = Sent::of(&reply_result);
        match (self.reply, reply_result) {
            (Some(Reply::Local(reply)), reply_result) => {
                Some(reply.send(reply_result).map_or(Sent::DeadLettered, |()| sent))
            }
            (Some(Reply::RemoteReply(remote)), reply_result) => {
                // The reply of a command that has any effect is already encoded.
                let encode = |reply| encode_reply::<C>(&reply).map_err(AskError::Codec);
                remote.send(reply_result.and_then(encode));
                Some(if is_late() { Sent::DeadLettered } else { sent })
            }
            (None, Ok(_)) => Some(sent),
            (None, Err(error)) => {
                tracing::warn!(command = C::NAME, %error, "command sent without a waiting caller \
                                                           was rejected");
                Some(sent)
            }
        }
    }
}
