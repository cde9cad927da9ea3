//! Effect builder methods for side effects, messages, timers and other actions.
//!
//! Each method exists on both [`Effect`] and [`EffectBuilder`], so it can be called before or after
//! the reply is set.

use std::{future::Future, sync::Arc, time::Duration};

use duractor_journal::{EntityId, Timestamp};

use crate::{
    codec::{command::Command, event::Event},
    entity::{
        activity_result::Finished,
        call_options::CallOptions,
        command_set::check_known,
        context::SideEffectContext,
        delivery_outcome::{self, Outcome},
        effect::{Effect, EffectBuilder, Handle},
        emitted::Emitted,
        envelope::timed,
        erased_effect::{BoxError, SideEffect, Source, TimerChange},
        error::AskError,
        event_sourced::EventSourced,
        system_state::{Call, SystemRequest, Then, When, activities::CallFilter},
    },
};

/// Builds the request for a delivery.
pub(super) fn delivery<F: Handle<C>, C: Command>(
    key: &str,
    command: &C,
    then: Option<Result<Then, AskError>>,
) -> SystemRequest {
    let request = || {
        check_known::<F, C>()?;
        let to = EntityId::new(F::KIND, key)?;
        let call = Call::for_storage(command).map_err(AskError::Codec)?;
        Ok(SystemRequest::Deliver { to, call, then: then.transpose()? })
    };
    request().unwrap_or_else(SystemRequest::Invalid)
}

/// Describes the command that returns an outcome. Its payload is built when the outcome arrives, so
/// it must encode exactly like a lone `Outcome` field.
fn then<E: Handle<T>, C: Command, T: Command + From<Outcome<C>>>(
    key: &str,
) -> Result<Then, AskError> {
    check_known::<E, T>()?;
    let sample = || EntityId::new("sample", key);
    let is = T::from(Outcome::sample(sample()?)).encode().map_err(AskError::Codec)?;
    let wanted = delivery_outcome::payload(&sample()?, 0, Err(String::new()));
    if wanted.ok() != Some(is) {
        return Err(AskError::unencodable(T::NAME, "its only field must be an `Outcome`"));
    }
    Ok(Then { command: T::NAME.to_owned(), version: T::VERSION })
}

/// Builds the request for a reminder.
fn reminder<E: Handle<C>, C: Command>(
    name: String,
    when: When,
    period: Duration,
    command: &C,
) -> SystemRequest {
    let request = || {
        check_known::<E, C>()?;
        let call = Call::for_storage(command).map_err(AskError::Codec)?;
        Ok(SystemRequest::Remind { name, when, every_ms: millis(period), call })
    };
    request().unwrap_or_else(SystemRequest::Invalid)
}

/// Builds the request for a call to an activity, whose result returns as the command `T`.
pub(super) fn call<E: Handle<T>, T: Command, A: Command>(input: &A) -> SystemRequest {
    let request = || {
        check_known::<E, T>()?;
        let input = Call::for_storage(input).map_err(AskError::Codec)?;
        Ok(SystemRequest::Call { key: None, input })
    };
    request().unwrap_or_else(SystemRequest::Invalid)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Defines the builder methods that both effect types share.
macro_rules! parts {
    ($($type:tt)*) => {
        /// Calls an [activity](crate::activity) once the events are committed, and returns its
        /// result to this entity, exactly once, as the command [`Finished<A>`](Finished).
        ///
        /// The call is stored atomically with this effect's events, and is attempted until it ends,
        /// even if the entity crashes or moves. Calls are independent, and have no order. They
        /// count toward [`outbox`](crate::EntitySettings::outbox) like deliveries.
        pub fn call<A: Command>(mut self, input: A) -> Self
        where
            E: Handle<Finished<A>>,
        {
            self.effect.requests.push(call::<E, Finished<A>, A>(&input));
            self
        }

        /// Gives its own timeouts, retries, key and priority to the call that this effect has added
        /// last, with [`call`](Self::call) or [`wait_for`](Effect::wait_for). Does nothing if there
        /// is none.
        pub fn with_options(mut self, options: CallOptions) -> Self {
            let requests = &mut self.effect.requests;
            let is_call = |it: &SystemRequest| {
                matches!(it, SystemRequest::Call { .. } | SystemRequest::Configure(_))
            };
            if let Some(at) = requests.iter().rposition(is_call) {
                requests.insert(at + 1, SystemRequest::Configure(options));
            }
            self
        }

        /// Cancels the [calls](Self::call) of earlier commands whose input `matches`.
        ///
        /// They get no further attempt, and each finishes with
        /// [`Cancelled`](crate::activity::ActivityFailure::Cancelled). An attempt that is running
        /// is [notified](crate::activity::Attempt::interrupted) but continues, and if it ends its
        /// call, the entity receives that result instead.
        pub fn cancel_calls<A: Command>(
            mut self,
            matches: impl Fn(&A) -> bool + Send + Sync + 'static,
        ) -> Self
        where
            E: Handle<Finished<A>>,
        {
            let filter = move |input: &Call| {
                input.command == A::NAME
                    && A::decode(input.version, &input.payload).is_ok_and(|it| matches(&it))
            };
            self.effect.requests.push(SystemRequest::CancelCalls(CallFilter(Arc::new(filter))));
            self
        }

        /// Runs a side effect once the events are committed. For work that must not be lost, use
        /// [`call`](Self::call).
        ///
        /// The side effect runs at most once: it is not repeated after a crash, and does not run at
        /// all if the node dies first. A failure is logged. The reply does not wait for it, but the
        /// entity stays in memory until it finishes. While four times as many are running as its
        /// [`mailbox`](crate::EntitySettings::mailbox) holds, a caller's command that would start
        /// another is rejected with [`AskError::Busy`](crate::AskError::Busy).
        ///
        /// A retry with the same [request id](crate::entities::Ask::request_id) does not run it again. If the
        /// effect has no events, this holds only until the entity is removed from memory, for
        /// example when its shard moves.
        pub fn then<F>(mut self, side: impl FnOnce(SideEffectContext) -> F + Send + 'static) -> Self
        where
            F: Future<Output = Result<(), BoxError>> + Send + 'static,
        {
            let task = SideEffect::Task(Box::new(move |context| Box::pin(side(context))));
            self.effect.after.side(task);
            self
        }

        /// Sends a value to the entity's current [subscribers](crate::watch::Subscription) once the
        /// events are committed. The value is never stored, and each receives it at most once.
        ///
        /// A value of more than 64 KiB rejects the command.
        pub fn emit<V: Event>(mut self, value: V) -> Self {
            match Emitted::of(&value) {
                Ok(value) => self.effect.after.side(SideEffect::Emit(value)),
                Err(error) => {
                    self.effect.requests.push(SystemRequest::Invalid(AskError::Codec(error)));
                }
            }
            self
        }

        /// Sends a command to another entity, on any node, once the events are committed. Delivery
        /// is at most once.
        ///
        /// It is sent like a [`tell`](crate::EntityRef::tell) from this entity's node, so one
        /// receiver handles the commands in commit order, unless the sender has moved in between.
        /// On any node, up to 1,024 of them wait for a receiver whose mailbox is full.
        ///
        /// The reply is discarded, and a rejection is logged. Retries are deduplicated as described
        /// for [`then`](Self::then).
        pub fn send<F, C>(mut self, key: impl Into<String>, command: C) -> Self
        where
            F: Handle<C>,
            C: Command,
        {
            let key = key.into();
            let call = move |cx: &SideEffectContext| {
                Ok(cx.entity::<F>(&key)?.tell_as(command, Source::Send)?)
            };
            self.effect.after.side(SideEffect::Call(Box::new(call)));
            self
        }

        /// Delivers a command to another entity, on any node, *effectively once*.
        ///
        /// The delivery is stored atomically with this effect's events (a transactional outbox).
        /// After the commit, it is resent until the receiver has executed it, even if either entity
        /// crashes or moves. The receiver detects duplicates from a record stored with its own
        /// events. Deliveries from one entity to another arrive in order.
        ///
        /// The reply is discarded; use [`deliver_then`](Self::deliver_then) to receive it. A
        /// rejection by the receiver's business rules is a reply, and completes the delivery. If
        /// the receiver cannot handle the command, for example because it does not know it or the
        /// handler fails, the delivery waits for a release that can, unless you set
        /// [`delivery_attempts`](crate::EntitySettings::delivery_attempts). See
        /// [`EntityRef::pending_work`](crate::EntityRef::pending_work).
        ///
        /// If [`outbox`](crate::EntitySettings::outbox) deliveries are already pending, here or at
        /// the receiver, a caller's command is rejected with
        /// [`AskError::Busy`](crate::AskError::Busy). A command that came from a delivery, a
        /// reminder or a timer never is, so deliveries may form cycles.
        pub fn deliver<F, C>(mut self, key: impl AsRef<str>, command: C) -> Self
        where
            F: Handle<C>,
            C: Command,
        {
            self.effect.requests.push(delivery::<F, C>(key.as_ref(), &command, None));
            self
        }

        /// Delivers a command like [`deliver`](Self::deliver), and returns the outcome to this
        /// entity, effectively once, as a command `T`. The only field of `T` must be an
        /// [`Outcome`](crate::Outcome).
        pub fn deliver_then<F, C, T>(mut self, key: impl AsRef<str>, command: C) -> Self
        where
            F: Handle<C>,
            C: Command,
            E: Handle<T>,
            T: Command + From<Outcome<C>>,
        {
            let then = then::<E, C, T>(key.as_ref());
            self.effect.requests.push(delivery::<F, C>(key.as_ref(), &command, Some(then)));
            self
        }

        /// Sets a durable reminder, which sends a command to this entity at the given time.
        /// Replaces any reminder with the same name.
        ///
        /// The reminder fires whether or not the entity is in memory, and survives restarts and
        /// moves. Its completion is written in the same batch as its handler's events, so it takes
        /// effect once. It fires as soon as possible after `at`, and never earlier, by the wall
        /// clock of the node that runs the entity. Reminders fire in the order of their times, and
        /// otherwise in the order in which they were set, but do not wait for one that fails or is
        /// stashed.
        ///
        /// If the entity would have more than [`reminders`](crate::EntitySettings::reminders), a
        /// caller's command is rejected with
        /// [`AskError::LimitReached`](crate::AskError::LimitReached). A command that came from a
        /// delivery, a reminder or a timer never is.
        pub fn remind_at<C>(mut self, name: impl Into<String>, at: Timestamp, command: C) -> Self
        where
            E: Handle<C>,
            C: Command,
        {
            let request = reminder::<E, C>(name.into(), When::At(at), Duration::ZERO, &command);
            self.effect.requests.push(request);
            self
        }

        /// Sets a durable reminder that fires after the given delay, measured from now. See
        /// [`remind_at`](Self::remind_at).
        pub fn remind_after<C>(
            mut self,
            name: impl Into<String>,
            after: Duration,
            command: C,
        ) -> Self
        where
            E: Handle<C>,
            C: Command,
        {
            let when = When::After(millis(after));
            let request = reminder::<E, C>(name.into(), when, Duration::ZERO, &command);
            self.effect.requests.push(request);
            self
        }

        /// Sets a durable reminder that fires every `period` until it is cancelled. See
        /// [`remind_after`](Self::remind_after).
        ///
        /// Missed occurrences are skipped: the next one is the first that is still in the future.
        /// The minimum period is 1 ms.
        ///
        /// If the wall clock is set back by more than the period, the series moves back with it and
        /// continues. A smaller step can delay one occurrence. No occurrence is repeated.
        pub fn remind_every<C>(
            mut self,
            name: impl Into<String>,
            period: Duration,
            command: C,
        ) -> Self
        where
            E: Handle<C>,
            C: Command,
        {
            let period = period.max(Duration::from_millis(1));
            let when = When::After(millis(period));
            self.effect.requests.push(reminder::<E, C>(name.into(), when, period, &command));
            self
        }

        /// Cancels a reminder. It does not fire once this effect is committed.
        pub fn cancel_reminder(mut self, name: impl Into<String>) -> Self {
            self.effect.requests.push(SystemRequest::CancelReminder { name: name.into() });
            self
        }

        /// Sets an in-memory timer, which sends a command to this entity after a delay measured
        /// from the commit. Replaces any timer with the same name.
        ///
        /// Timers fire in the order in which they are due, and then in the order in which they were
        /// set. An entity with timers does not count as idle.
        ///
        /// [`passivate`](Self::passivate) and [`delete`](Self::delete) cancel all timers. They are
        /// also lost if a write of the entity fails, its node stops or its shard moves. To
        /// restore timers, set them again from the state, for example in the handler of a command
        /// that is sent at startup.
        pub fn timer<C>(mut self, name: impl Into<String>, after: Duration, command: C) -> Self
        where
            E: Handle<C>,
            C: Command,
        {
            let command = timed::<E, C>(command);
            let change = TimerChange::Set { name: name.into(), after, command };
            self.effect.after.timers.push(change);
            self
        }

        /// Cancels a timer.
        ///
        /// The command of a timer that is cancelled or replaced is never handled after this one,
        /// even if it is already due. A command that its handler has stashed is no longer a
        /// timer's, and stays in the stash.
        pub fn cancel_timer(mut self, name: impl Into<String>) -> Self {
            self.effect.after.timers.push(TimerChange::Cancel { name: name.into() });
            self
        }

        /// Handles the stashed commands next, in the order in which they were stashed.
        pub fn unstash(mut self) -> Self {
            self.effect.unstash = true;
            self
        }

        /// Deletes the entity, atomically with this effect's events, deliveries and reply. The
        /// reply is computed before the deletion, from the state after the events.
        ///
        /// The entity returns to its default state and leaves the [key
        /// listing](crate::Node::keys). Its reminders and timers are cancelled, including those of
        /// this effect, and [projections](crate::Projection::deleted) are notified. Its deliveries
        /// and calls are still made, but their outcomes are dropped. Duplicate requests and
        /// deliveries are still recognized. The stashed commands are handled next, unless this
        /// command stashes itself, and the timers of those and of later commands fire as usual.
        ///
        /// A later event or reminder creates the entity again, with continuing sequence numbers.
        /// Deleting an entity that does not exist writes nothing. A transaction may delete
        /// entities.
        pub fn delete(mut self) -> Self {
            self.effect.delete = true;
            self
        }

        /// Passivates the entity once this command completes, which it does not while it stashes
        /// itself.
        ///
        /// All timers are cancelled, including those of this effect and those that are already due.
        /// Use a [reminder](Self::remind_after) for a command that must arrive after a passivation.
        ///
        /// Later commands wait for the next incarnation, which recovers immediately if there are
        /// any. It handles the stashed commands again, in their order, and then the queued ones.
        pub fn passivate(mut self) -> Self {
            self.effect.passivate = true;
            self
        }
    };
}

impl<E: EventSourced, R> Effect<E, R> {
    parts!();
}

impl<E: EventSourced> EffectBuilder<E> {
    parts!();
}
