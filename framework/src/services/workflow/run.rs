//! The entity that stores a workflow, and its handlers.

use std::{marker::PhantomData, time::Duration};

use duractor_journal::{EntityId, Seq};

use super::{
    batch::{Batch, MAX_PER_TURN},
    commands::{
        Answered, Cancel, Expire, Promise, ReadProgress, Resume, Signal, Start, Status,
        WorkflowStatus,
    },
    definition::Workflow,
    ending,
    history::History,
    policy::WorkId,
    record::{MAX_VALUE_BYTES, Record, StepError, StepResult},
    replay::Code,
    requests,
    steps::{MAX_STEPS, MAX_STEPS_TO_END},
    suspended,
    turn::Turn,
    update::{Update, UpdateError},
};
use crate::{
    codec::{
        catalog::ReplyHistory,
        command::{Command, decode_reply, encode_reply},
    },
    entity::{
        activity_result::{ActivityFailure, Finished, Resumed},
        context::Context,
        effect::{Effect, Handle, ReplySource},
        erased_effect::ErasedEffect,
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
        system_state::{Call, Origin, SystemRequest},
    },
    net::framing::short,
};

/// The entity that stores one run of the workflow `W`: `node.entity::<Run<W>>(key)`.
pub struct Run<W>(PhantomData<fn() -> W>);

impl<W> Default for Run<W> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<W: Workflow> EventSourced for Run<W> {
    const KIND: &'static str = W::KIND;
    type State = History;
    type Event = Record;
    type Commands = Self;
    const REPLY_HISTORY: Option<ReplyHistory> = Some(ReplyHistory {
        status: Status::<W>::NAME,
        output: W::NAME,
        cleared_by: &["finished", "terminated", "continued"],
    });
    const METADATA_SCOPE: Option<(&'static str, &'static [&'static str])> =
        Some(("started", &["finished", "terminated"]));

    fn apply(history: &mut History, record: &Record) {
        history.apply(record);
    }

    fn settings(&self) -> EntitySettings {
        let own = W::settings();
        // A full outbox would reject a cancellation that has something to compensate.
        let outbox = own.outbox.max(2 * MAX_STEPS_TO_END);
        // Each update that waits takes a place, and must leave room for the other commands.
        let mailbox = own.mailbox.saturating_add(MAX_STEPS);
        EntitySettings { multi_site: false, state_version: 1, outbox, mailbox, ..own }
    }

    fn wants_snapshot(&self, history: &History, record: &Record, _: Seq) -> bool {
        matches!(record, Record::Continued { .. }) && history.is_worth_a_snapshot()
    }

    fn check_recovered(id: &EntityId, history: &History) -> Result<(), String> {
        if history.must_restart || !history.is_running() {
            return Ok(());
        }
        let replay = suspended::resume(Code::of::<W>(), id, history);
        let fault = replay.execution().fault.take();
        fault.map_or(Ok(()), |fault| Err(fault.reason))?;
        suspended::suspend(replay, history, Vec::new());
        Ok(())
    }
}

impl<W: Workflow> Run<W> {
    /// Changes the run without its function.
    pub(super) fn batch<R>(
        history: &History,
        context: &Context,
        change: impl FnOnce(&mut Batch<'_>) -> R,
    ) -> Effect<Self, R> {
        let mut batch = Batch::new(&history.ownership, context);
        let reply = ReplySource::Ready(change(&mut batch));
        Effect { effect: batch.into_effect(), reply }
    }

    pub(super) fn reject<R>(error: AskError, reply: R) -> Effect<Self, R> {
        let requests = vec![SystemRequest::Invalid(error)];
        let effect = ErasedEffect { requests, ..ErasedEffect::default() };
        Effect { effect, reply: ReplySource::Ready(reply) }
    }

    /// Passes an event to the function. Replies with the default if that has returned.
    pub(super) fn turn<R: Default>(
        history: &History,
        context: &Context,
        event: impl FnOnce(&mut Turn<'_>) -> R,
    ) -> Effect<Self, R> {
        if history.end.is_some() {
            return Effect::reply(R::default());
        }
        let mut turn = Turn::begin(Code::of::<W>(), history, context);
        let reply = if turn.has_returned() { R::default() } else { event(&mut turn) };
        Effect { effect: turn.finish(), reply: ReplySource::Ready(reply) }
    }

    /// Handles the result of a call or a child, which may outlast its history or its run.
    pub(super) fn end_work(
        history: &History,
        context: &Context,
        (id, result): (WorkId, StepResult),
    ) -> Effect<Self, ()> {
        // A terminated child stays a part of the tree, because its own children may still run.
        let is_kept = matches!(&result, Err(StepError::ChildTerminated(reason)) if !ending::is_removal(reason));
        let release = |batch: &mut Batch<'_>| {
            if !is_kept {
                batch.release(id);
            }
        };
        if history.end.is_some() {
            return Self::batch(history, context, release);
        }
        let mut turn = Turn::begin(Code::of::<W>(), history, context);
        turn.end_step(id, result);
        release(&mut turn.batch);
        Effect { effect: turn.finish(), reply: ReplySource::Ready(()) }
    }

    /// Passes a signal to the function, as an update if it has the name of a command that waits.
    /// Replies `false` if the run has ended.
    fn signal<S: Command>(
        (history, context): (&History, &Context),
        signal: &S,
        waiting: Option<&str>,
    ) -> Effect<Self, bool> {
        let Call { command: name, version, payload } = match Call::for_storage(signal) {
            Ok(call) => call,
            Err(error) => return Self::reject(AskError::Codec(error), false),
        };
        let mut refusal = None;
        let effect = Self::turn(history, context, |turn| {
            let (entity, at) = (context.id().clone(), context.now());
            if turn.replay().ledger.signals >= MAX_STEPS {
                let (what, limit) = ("signals".into(), MAX_STEPS);
                refusal = Some(AskError::LimitReached { entity, what, limit });
            } else if turn.is_behind() {
                // The signal would win over a deadline that has passed.
                refusal = Some(AskError::Busy { entity, waiting: MAX_PER_TURN });
            } else if let Some(number) = waiting.map(|command| turn.promise(command)) {
                turn.feed(Record::Requested { at, name, version, payload, number });
            } else {
                turn.feed(Record::Signalled { at, name, version, payload });
            }
            true
        });
        refusal.map_or(effect, |error| Self::reject(error, false))
    }
}

impl<W: Workflow> Handle<Start<W>> for Run<W> {
    fn handle(&self, history: &History, start: Start<W>, context: &Context) -> Effect<Self, bool> {
        if history.has_started() {
            return Effect::reply(false);
        }
        match Call::for_storage(&start) {
            Ok(call) => Self::turn(history, context, |turn| {
                turn.start((call.version, call.payload), None);
                true
            }),
            Err(error) => Self::reject(AskError::Codec(error), false),
        }
    }
}

impl<W: Workflow, S: Command> Handle<Signal<S>> for Run<W> {
    fn handle(&self, history: &History, it: Signal<S>, context: &Context) -> Effect<Self, bool> {
        Self::signal((history, context), &it, None)
    }
}

type Updated<S> = Result<<S as Command>::Reply, UpdateError>;

impl<W: Workflow, S: Command> Handle<Update<S>> for Run<W> {
    fn handle(&self, history: &History, it: Update<S>, cx: &Context) -> Effect<Self, Updated<S>> {
        if !history.is_running() {
            return Effect::reply(Err(UpdateError::Ended));
        }
        let mut effect = Self::signal((history, cx), &Signal(it.0), Some(Update::<S>::NAME)).effect;
        let reply = match effect.wait() {
            Some(_) => ReplySource::Elsewhere,
            None => ReplySource::Ready(Err(UpdateError::Ended)),
        };
        Effect { effect, reply }
    }
}

impl<W: Workflow, S: Command> Handle<Resumed<Update<S>, Promise>> for Run<W> {
    fn handle(
        &self,
        history: &History,
        it: Resumed<Update<S>, Promise>,
        _: &Context,
    ) -> Effect<Self, Updated<S>> {
        Effect::reply(match (it.result, &history.end) {
            (Ok(Some(reply)), _) => decode_reply::<S>(&reply).or(Err(UpdateError::Unanswered)),
            (Err(ActivityFailure::Cancelled), Some(Ok(_))) => Err(UpdateError::Ended),
            _ => Err(UpdateError::Unanswered),
        })
    }
}

impl<W: Workflow> Handle<Cancel> for Run<W> {
    fn handle(&self, history: &History, _: Cancel, context: &Context) -> Effect<Self, bool> {
        if !history.is_running() {
            return Effect::reply(false);
        }
        Self::turn(history, context, |turn| {
            turn.cancel();
            true
        })
    }
}

impl<W: Workflow> Handle<Status<W>> for Run<W> {
    fn handle(
        &self,
        history: &History,
        _: Status<W>,
        _: &Context,
    ) -> Effect<Self, WorkflowStatus<W::Reply>> {
        Effect::reply(match &history.end {
            None if history.is_running() => WorkflowStatus::Running,
            None => WorkflowStatus::NotStarted,
            Some(Err(reason)) => WorkflowStatus::Terminated(reason.clone()),
            Some(Ok(reply)) => match decode_reply::<W>(reply) {
                Ok(reply) => WorkflowStatus::Finished(reply),
                Err(error) => return Self::reject(AskError::Codec(error), WorkflowStatus::Running),
            },
        })
    }
}

impl<W: Workflow> Handle<ReadProgress> for Run<W> {
    fn handle(&self, run: &History, _: ReadProgress, _: &Context) -> Effect<Self, Option<String>> {
        Effect::reply(run.progress().map(str::to_owned))
    }
}

impl<W: Workflow, A: Command> Handle<Finished<A>> for Run<W> {
    fn handle(&self, history: &History, done: Finished<A>, context: &Context) -> Effect<Self, ()> {
        let Some(Origin::Activity { number, .. }) = context.origin.as_deref() else {
            return Effect::reply(());
        };
        let result = match done.result.map(|reply| encode_reply::<A>(&reply)) {
            Ok(Ok(reply)) if reply.len() > MAX_VALUE_BYTES => Err(StepError::ReplyLost),
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => return Self::reject(AskError::Codec(error), ()),
            Err(failure) => Err(StepError::Activity(failure)),
        };
        Self::end_work(history, context, (WorkId::Call(*number), result))
    }
}

impl<W: Workflow> Handle<Answered> for Run<W> {
    fn handle(&self, history: &History, it: Answered, context: &Context) -> Effect<Self, ()> {
        let Answered(by, number, result) = it;
        let is_erased = |reason: &String| *reason == short(AskError::Erased { entity: by.clone() });
        let is_erased = result.as_ref().is_err_and(is_erased);
        let result = match result {
            Ok(reply) if reply.is_empty() || reply.len() > MAX_VALUE_BYTES => {
                Err(StepError::ReplyLost)
            }
            result => result.map_err(StepError::Undelivered),
        };
        // A child that has received its start sends the result itself.
        let undelivered = matches!(result, Err(StepError::Undelivered(_)));
        if undelivered && history.ownership.work.contains_key(&WorkId::Child(number)) {
            return Self::end_work(history, context, (WorkId::Child(number), result));
        }
        Self::turn(history, context, |turn| {
            if undelivered {
                turn.end_step(WorkId::Child(number), result.clone());
            }
            turn.end_step(WorkId::Ask(number), result);
            if is_erased {
                turn.lose_child(&by);
            }
        })
    }
}

impl<W: Workflow> Handle<Resume> for Run<W> {
    fn handle(&self, history: &History, _: Resume, context: &Context) -> Effect<Self, ()> {
        match history.end {
            Some(_) => Self::batch(history, context, |batch| {
                ending::resume(Code::of::<W>(), history, batch)
            }),
            None => Self::turn(history, context, |_| ()),
        }
    }
}

impl<W: Workflow> Handle<Expire> for Run<W> {
    fn handle(&self, history: &History, _: Expire, context: &Context) -> Effect<Self, ()> {
        let mut effect = ErasedEffect::default();
        // A deletion would end the sweep, and drop the replies to updates.
        match history.ownership.sweep.is_some() || context.has_waiters {
            true => effect.requests.push(requests::expire(Duration::from_secs(1))),
            false => effect.delete = history.end.is_some(),
        }
        Effect { effect, reply: ReplySource::Ready(()) }
    }
}
