//! Effects with which a command waits for the outside world or another entity before it replies.

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    sync::Arc,
    thread,
};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::{
    codec::command::Command,
    entity::{
        activity_result::Resumed,
        answer::Answered,
        command_set::check_known,
        context::Context,
        effect::{Continuation, Effect, EffectBuilder, Handle, ReplySource},
        effect_builder::{call, delivery},
        erased::DynEntity,
        erased_effect::{ErasedEffect, Lookup},
        error::AskError,
        event_sourced::EventSourced,
        system_state::{
            Origin, SystemRequest, Then,
            waits::{Wait, Waiter},
        },
    },
};

/// A function that begins a lookup's step. The future yields `None` if the step has timed out.
type Step<T> =
    Box<dyn FnOnce(&dyn DynEntity) -> BoxFuture<'static, Option<thread::Result<T>>> + Send>;

impl<E: EventSourced> EffectBuilder<E> {
    /// Finishes the effect with a call for which the command waits. The events are committed before
    /// the call is made. See [`Effect::wait_for`].
    pub fn wait_for<C: Command, A: Command, R>(self, input: A) -> Effect<E, R>
    where
        E: Handle<Resumed<C, A>>,
    {
        self.wait(C::NAME, call::<E, Resumed<C, A>, A>(&input))
    }

    /// Finishes the effect with an ask for whose answer the command waits. The events are committed
    /// before it is sent. See [`Effect::ask`].
    pub fn ask<F: Handle<A>, C: Command, A: Command, R>(
        self,
        key: impl AsRef<str>,
        input: A,
    ) -> Effect<E, R>
    where
        E: Handle<Answered<C, A>>,
    {
        let then = Then { command: Answered::<C, A>::NAME.to_owned(), version: 1 };
        let then = check_known::<E, Answered<C, A>>().map(|()| then);
        self.wait(C::NAME, delivery::<F, A>(key.as_ref(), &input, Some(then)))
    }

    fn wait<R>(mut self, command: &str, work: SystemRequest) -> Effect<E, R> {
        let waiter =
            Waiter { command: command.to_owned(), is_exclusive: true, ..Waiter::default() };
        let wait = SystemRequest::Await(Box::new(Wait { waiter, command: None }));
        self.effect.requests.extend([work, wait]);
        Effect { effect: self.effect, reply: ReplySource::Elsewhere }
    }
}

impl<E: EventSourced, R> Effect<E, R> {
    /// Calls an [activity](crate::activity), and lets the command `C` wait for the result. The
    /// entity then handles [`Resumed<C, A>`](Resumed), whose reply goes to the caller of `C`. That
    /// handler may wait for another call.
    ///
    /// The call is as durable as any [other](Self::call), and continues if the caller stops
    /// waiting. A retry with the same [request id](crate::entities::Ask::request_id) makes no second call and
    /// gets the same reply, also after a failover. A caller without a request id gets
    /// [`AskError::Lost`] if the entity moves, restarts or is passivated in the meantime.
    ///
    /// The entity's other commands, reminders and timers wait until the call has ended, and
    /// transactions conflict with it, so the state does not change. Use
    /// [`interleave`](Self::interleave) to let them run.
    ///
    /// If the entity fails to handle the result, those commands keep waiting, and new asks fail
    /// with [`AskError::Blocked`]. If it is deleted in the meantime, the result is dropped, and the
    /// caller gets [`AskError::AlreadyExecuted`].
    ///
    /// The compiler infers `C`, unless several commands wait for `A`. Write
    /// `Effect::wait_for::<Withdraw, _>(input)` in that case.
    pub fn wait_for<C: Command, A: Command>(input: A) -> Self
    where
        E: Handle<Resumed<C, A>>,
    {
        Effect::nothing().wait_for::<C, A, R>(input)
    }

    /// Sends a command to the entity of kind `F` with this key, and lets the command `C` wait for
    /// the answer. This entity then handles [`Answered<C, A>`](Answered), whose reply goes to the
    /// caller of `C`. That handler may wait again.
    ///
    /// The ask is a [delivery](Self::deliver): it is executed exactly once, after this entity's
    /// earlier deliveries to the same receiver. Retries of `C`, and this entity's other commands,
    /// behave as in [`wait_for`](Self::wait_for).
    ///
    /// If entities wait for each other in a cycle, one of the asks is not executed, and ends with
    /// [`DeliveryError::Cycle`](crate::entities::DeliveryError::Cycle).
    ///
    /// Write `Effect::ask::<Wallet, _, _>(key, input)`. If several commands send `A`, name this
    /// one: `Effect::ask::<Wallet, Post, _>(key, input)`.
    pub fn ask<F: Handle<A>, C: Command, A: Command>(key: impl AsRef<str>, input: A) -> Self
    where
        E: Handle<Answered<C, A>>,
    {
        Effect::nothing().ask::<F, C, A, R>(key, input)
    }

    /// Lets other commands run while this one waits for its [call](Self::wait_for) or its
    /// [answer](Self::ask). The handler that continues it must then expect another state. Has no
    /// effect on a command that does not wait.
    pub fn interleave(mut self) -> Self {
        if let Some(wait) = self.effect.wait() {
            wait.waiter.is_exclusive = false;
        }
        self
    }

    /// Runs an async step, and then lets `decide` handle the command with the step's output. The
    /// attribute [`entity`](macro@crate::entity) does this for a `#[lookup]` parameter.
    ///
    /// The step must change nothing. It is not stored, and runs again if the command is retried
    /// before it has taken effect. The entity's later commands wait for it.
    ///
    /// If the step outlasts the caller's timeout, the command has no effect. A command without a
    /// caller has the entity's [`ask_timeout`](crate::EntitySettings::ask_timeout) instead.
    /// Transactions and stale reads reject a command that has a lookup.
    pub fn lookup<F>(
        step: impl FnOnce(Arc<E>) -> F + Send + 'static,
        decide: impl FnOnce(&E, &E::State, F::Output, &Context) -> Self + Send + 'static,
    ) -> Self
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let begin = |entity: &dyn DynEntity| {
            let entity = entity.typed::<E>().clone();
            AssertUnwindSafe(async move { step(entity).await }).catch_unwind().map(Some).boxed()
        };
        Self::after_step(Box::new(begin), decide)
    }

    /// Stashes the command until a step has ended.
    fn after_step<T: Send + 'static>(
        begin: Step<T>,
        decide: impl FnOnce(&E, &E::State, T, &Context) -> Self + Send + 'static,
    ) -> Self {
        let (sender, mut receiver) = oneshot::channel();
        let lookup: Lookup = Box::new(|entity| {
            begin(entity).map(|output| drop(output.map(|it| sender.send(it)))).boxed()
        });
        let resume = move |entity: &E, state: &E::State, cx: &Context| match receiver.try_recv() {
            Ok(Ok(output)) => decide(entity, state, output, cx),
            Ok(Err(panic)) => resume_unwind(panic),
            // The entity has restarted, and the step that its predecessor began still runs.
            Err(TryRecvError::Empty) => {
                Self::after_step(Box::new(|_| receiver.map(Result::ok).boxed()), decide)
            }
            Err(TryRecvError::Closed) => {
                let entity = cx.id().clone();
                let error = match cx.origin.as_deref() {
                    // The call records only an error that is not transient.
                    Some(Origin::Activity { .. }) => {
                        let reason = "its lookup took longer than `ask_timeout`".to_owned();
                        AskError::Crashed { entity, reason }
                    }
                    _ => AskError::Expired { entity },
                };
                let requests = vec![SystemRequest::Invalid(error)];
                let effect = ErasedEffect { requests, ..ErasedEffect::default() };
                Self { effect, reply: ReplySource::Elsewhere }
            }
        };
        let effect = ErasedEffect { stash: true, lookup: Some(lookup), ..ErasedEffect::default() };
        Self { effect, reply: ReplySource::Stashed(Box::new(Continuation(resume))) }
    }
}
