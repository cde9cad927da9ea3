//! Effects: values that describe what a command handler decided.
//!
//! A handler either builds an [`Effect`] directly with [`Effect::reply`], or starts from events
//! with [`Effect::persist`], which returns an [`EffectBuilder`]. That builder holds everything
//! except the reply, and becomes an effect only through a method such as
//! [`reply`](EffectBuilder::reply) or [`no_reply`](EffectBuilder::no_reply). A handler that forgets
//! to reply therefore fails to compile.

use std::marker::PhantomData;

use crate::{
    codec::command::Command,
    entity::{
        context::Context, erased::Events, erased_effect::ErasedEffect, event_sourced::EventSourced,
    },
};

/// A handler for one command type of an entity.
///
/// A handler that does not reply fails to compile:
///
/// ```compile_fail,E0308
/// # use duractor::prelude::*;
/// # #[derive(Event)] enum Changed { Added { by: i64 } }
/// # #[derive(Command)] #[command(reply = i64)] struct Add { by: i64 }
/// # struct Counter;
/// # impl EventSourced for Counter {
/// #     const KIND: &'static str = "counter";
/// #     type State = i64;
/// #     type Event = Changed;
/// #     type Commands = (Add,);
/// #     fn apply(_: &mut i64, _: &Changed) {}
/// # }
/// impl Handle<Add> for Counter {
///     fn handle(&self, _: &i64, add: Add, _: &Context) -> Effect<Self, i64> {
///         Effect::persist(Changed::Added { by: add.by })
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not handle `{C}`",
    label = "add a `#[handle]` method that takes it, or `impl Handle<{C}> for {Self}`"
)]
pub trait Handle<C: Command>: EventSourced {
    /// Decides what the command does.
    ///
    /// `state` includes the events of all earlier commands, whether or not they are committed yet.
    /// If they fail to commit, this command's effect is discarded too.
    ///
    /// If this method panics, the caller receives [`AskError::Crashed`](crate::AskError::Crashed)
    /// and the entity reloads its state from its stored events, unless it has done so in the last
    /// second. Its stash, timers and other work are unaffected.
    fn handle(&self, state: &Self::State, command: C, context: &Context) -> Effect<Self, C::Reply>;

    /// Returns whether a reply that changes nothing is remembered with the request id. If that is not
    /// known, only a veto or an `Err` is.
    #[doc(hidden)]
    fn is_final(_: &C::Reply) -> Option<bool> {
        None
    }
}

/// The result of a command handler: the events to persist, the reply, and any other actions.
#[must_use = "an effect does nothing until a handler returns it"]
pub struct Effect<E: EventSourced, R> {
    pub(crate) effect: ErasedEffect,
    pub(crate) reply: ReplySource<E, R>,
}

type ReplyOn<S, R> = dyn FnOnce(&S) -> R + Send;

/// The source of the caller's reply.
pub(crate) enum ReplySource<E: EventSourced, R> {
    Ready(R),
    /// Computed from the state after the events.
    From(Box<ReplyOn<E::State, R>>),
    /// Deferred: the command is stashed and will be handled again.
    Stashed(Box<dyn Redo<E, R>>),
    /// The state machine provides it: the command waits for a call, or is rejected.
    Elsewhere,
}

/// A stashed command, type-erased except for its reply type.
pub(crate) trait Redo<E: EventSourced, R>: Send {
    fn redo(self: Box<Self>, entity: &E, state: &E::State, context: &Context) -> Effect<E, R>;
}

impl<E: Handle<C>, C: Command> Redo<E, C::Reply> for C {
    fn redo(self: Box<Self>, entity: &E, state: &E::State, cx: &Context) -> Effect<E, C::Reply> {
        entity.handle(state, *self, cx)
    }
}

/// A function that continues a stashed command.
pub(crate) struct Continuation<F>(pub(crate) F);

impl<E: EventSourced, R, F> Redo<E, R> for Continuation<F>
where
    F: FnOnce(&E, &E::State, &Context) -> Effect<E, R> + Send,
{
    fn redo(self: Box<Self>, entity: &E, state: &E::State, cx: &Context) -> Effect<E, R> {
        self.0(entity, state, cx)
    }
}

impl<E: EventSourced, T: 'static, X: 'static> Effect<E, Result<T, X>> {
    /// Converts a decision that uses `?` into an effect. An error becomes the reply, and
    /// [vetoes](Self::veto) the enclosing transaction, if there is one.
    ///
    /// The attribute [`entity`](macro@crate::entity) does this for a method that returns a `Result`.
    pub fn from_result(decided: Result<Effect<E, T>, X>) -> Self {
        let Effect { effect, reply } = match decided {
            Ok(effect) => effect,
            Err(error) => return Self::veto(Err(error)),
        };
        let reply = match reply {
            ReplySource::Ready(reply) => ReplySource::Ready(Ok(reply)),
            ReplySource::From(reply) => ReplySource::From(Box::new(|state| Ok(reply(state)))),
            ReplySource::Stashed(command) => ReplySource::Stashed(Box::new(Continuation(
                |entity: &E, state: &E::State, cx: &Context| {
                    Self::from_result(Ok(command.redo(entity, state, cx)))
                },
            ))),
            ReplySource::Elsewhere => ReplySource::Elsewhere,
        };
        Self { effect, reply }
    }
}

impl<E: EventSourced> Effect<E, ()> {
    /// Starts an effect that persists one event. The event is applied immediately, and the rest of
    /// the effect waits for its commit.
    ///
    /// If the closure passed to `reply` needs to know the state's type, use `Self::persist` instead
    /// (see [`Persist`]).
    pub fn persist(event: E::Event) -> EffectBuilder<E> {
        EffectBuilder::new(Events::one(event))
    }

    /// Starts an effect that persists several events atomically. An empty list is equivalent to
    /// [`nothing`](Self::nothing).
    pub fn persist_all(events: Vec<E::Event>) -> EffectBuilder<E> {
        EffectBuilder::new(Events::many(events))
    }

    /// Starts an effect without events, for a command that only has side effects, timers or similar
    /// actions.
    pub fn nothing() -> EffectBuilder<E> {
        Self::persist_all(Vec::new())
    }
}

/// [`Effect::persist`] as an associated function of the entity type, so that closures can infer the
/// state's type: `Self::persist(event).reply(|state| state.total)`.
pub trait Persist: EventSourced {
    /// Starts an effect that persists one event. See [`Effect::persist`].
    fn persist(event: Self::Event) -> EffectBuilder<Self> {
        Effect::persist(event)
    }

    /// Starts an effect that persists several events atomically. See [`Effect::persist_all`].
    fn persist_all(events: Vec<Self::Event>) -> EffectBuilder<Self> {
        Effect::persist_all(events)
    }
}

impl<E: EventSourced> Persist for E {}

impl<E: EventSourced, R> Effect<E, R> {
    /// Replies without changing anything. The reply is sent once the events that the handler saw
    /// are committed.
    pub fn reply(reply: R) -> Self {
        Self { effect: ErasedEffect::default(), reply: ReplySource::Ready(reply) }
    }

    /// Replies without changing anything, like [`reply`](Self::reply), and vetoes the enclosing
    /// [transaction](crate::transaction::Transaction), if there is one.
    ///
    /// No command of a vetoed transaction takes effect. Its caller receives the reply in
    /// [`TransactionError::Vetoed`](crate::TransactionError::Vetoed).
    pub fn veto(reply: R) -> Self {
        let effect = ErasedEffect { veto: true, ..ErasedEffect::default() };
        Self { effect, reply: ReplySource::Ready(reply) }
    }

    /// Stashes the command until a later effect calls [`unstash`](EffectBuilder::unstash). The
    /// command is then handled as if it had just arrived. Its caller keeps waiting.
    ///
    /// Stashed commands are held in memory. If the entity restarts or is passivated, they return to
    /// the front of its mailbox. An entity with stashed commands does not count as idle.
    ///
    /// Any other action in this effect, such as a delivery, is performed each time the command is
    /// handled and stashed, including for a retry with the same request id.
    pub fn stash<C>(command: C) -> Self
    where
        C: Command<Reply = R>,
        E: Handle<C>,
    {
        let effect = ErasedEffect { stash: true, ..ErasedEffect::default() };
        Self { effect, reply: ReplySource::Stashed(Box::new(command)) }
    }
}

/// A builder for an [`Effect`] that still needs its reply.
#[must_use = "finish it with `reply` or `no_reply` and return it"]
pub struct EffectBuilder<E: EventSourced> {
    pub(crate) effect: ErasedEffect,
    entity: PhantomData<fn() -> E>,
}

impl<E: EventSourced> EffectBuilder<E> {
    fn new(events: Events) -> Self {
        Self { effect: ErasedEffect { events, ..ErasedEffect::default() }, entity: PhantomData }
    }

    /// Finishes the effect with a reply computed from the state after the events.
    pub fn reply<R>(self, reply: impl FnOnce(&E::State) -> R + Send + 'static) -> Effect<E, R> {
        Effect { effect: self.effect, reply: ReplySource::From(Box::new(reply)) }
    }

    /// Finishes the effect with the given reply.
    pub fn reply_with<R>(self, reply: R) -> Effect<E, R> {
        Effect { effect: self.effect, reply: ReplySource::Ready(reply) }
    }

    /// Finishes the effect with the reply `()`, which only acknowledges completion.
    pub fn no_reply(self) -> Effect<E, ()> {
        self.reply_with(())
    }
}

impl<E: EventSourced> From<EffectBuilder<E>> for Effect<E, ()> {
    fn from(effect: EffectBuilder<E>) -> Self {
        effect.no_reply()
    }
}
