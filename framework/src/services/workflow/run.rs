//! The entity that stores a workflow, and its handlers.

use std::marker::PhantomData;

use duractor_journal::{EntityId, Seq};

use super::{
    commands::{
        Adopt, Answered, Cancel, CancelChild, ChildEnded, Expire, ReadProgress, Resume, Signal,
        Start, Status, Terminate, WorkflowStatus,
    },
    committed::on_commit,
    definition::Workflow,
    history::History,
    record::{Action, MAX_VALUE_BYTES, Record, StepError},
    replay::Code,
    requests::{answer, termination},
    steps::{MAX_STEPS, MAX_STEPS_TO_END},
    suspended,
    turn::{MAX_PER_TURN, Turn},
};
use crate::{
    codec::{
        catalog::ReplyHistory,
        command::{Command, decode_reply, encode_reply},
    },
    entity::{
        activity_result::Finished,
        context::Context,
        effect::{Effect, Handle, ReplySource},
        erased::Events,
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
        EntitySettings { multi_site: false, state_version: 1, outbox, ..own }
    }

    fn wants_snapshot(&self, _: &History, record: &Record, _: Seq) -> bool {
        matches!(record, Record::Continued { .. })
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
    fn effect<R>(records: Vec<Record>, requests: Vec<SystemRequest>, reply: R) -> Effect<Self, R> {
        let (after, events) = (on_commit(&records), Events::many(records));
        let effect = ErasedEffect { events, requests, after, ..ErasedEffect::default() };
        Effect { effect, reply: ReplySource::Ready(reply) }
    }

    fn reject<R>(error: AskError, reply: R) -> Effect<Self, R> {
        Self::effect(Vec::new(), vec![SystemRequest::Invalid(error)], reply)
    }

    /// Passes an event to the function. Replies with the default if that has returned.
    fn turn<R: Default>(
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
}

fn cancel(turn: &mut Turn<'_>, context: &Context) {
    if !turn.replay().ledger.is_cancelled {
        turn.feed(Record::Cancelled { at: context.now() });
    }
}

/// Returns the sender and the number of the delivery that is being handled.
fn delivery(context: &Context) -> Option<(&EntityId, u64)> {
    let Origin::Delivery { from, number, .. } = context.origin.as_deref()? else { return None };
    Some((from, *number))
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
        let Call { command: name, version, payload } = match Call::for_storage(&it) {
            Ok(call) => call,
            Err(error) => return Self::reject(AskError::Codec(error), false),
        };
        let mut refusal = None;
        let effect = Self::turn(history, context, |turn| {
            let entity = context.id().clone();
            if turn.replay().ledger.signals >= MAX_STEPS {
                let (what, limit) = ("signals".into(), MAX_STEPS);
                refusal = Some(AskError::LimitReached { entity, what, limit });
            } else if turn.is_behind() {
                // The signal would win over a deadline that has passed.
                refusal = Some(AskError::Busy { entity, waiting: MAX_PER_TURN });
            } else {
                turn.feed(Record::Signalled { at: context.now(), name, version, payload });
            }
            true
        });
        refusal.map_or(effect, |error| Self::reject(error, false))
    }
}

impl<W: Workflow> Handle<Cancel> for Run<W> {
    fn handle(&self, history: &History, _: Cancel, context: &Context) -> Effect<Self, bool> {
        if !history.is_running() {
            return Effect::reply(false);
        }
        Self::turn(history, context, |turn| {
            cancel(turn, context);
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
        Self::turn(history, context, |turn| turn.end_step((Action::Call, *number), result))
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
        Self::turn(history, context, |turn| {
            // A child that has received its start sends the result itself.
            if let Err(StepError::Undelivered(_)) = result {
                turn.end_step((Action::Child, number), result.clone());
            }
            turn.end_step((Action::Ask, number), result);
            if is_erased {
                turn.lose_child(&by);
            }
        })
    }
}

impl<W: Workflow> Handle<Adopt> for Run<W> {
    fn handle(&self, history: &History, it: Adopt, context: &Context) -> Effect<Self, ()> {
        let Adopt(seed, version, input) = it;
        let Some((parent, number)) = delivery(context) else { return Effect::reply(()) };
        let adopted = Record::Adopted { parent: parent.clone(), number, seed };
        if !history.has_started() {
            if let Err(error) = W::decode(version, &input) {
                return Self::reject(AskError::Codec(error), ());
            }
            return Self::turn(history, context, |turn| {
                turn.feed(adopted);
                turn.start((version, input), Some(seed));
            });
        }
        // A parent that has lost the step in a restore takes it again, with the same seed.
        let is_own = history.parent().is_some_and(|it| (&it.id, it.seed) == (parent, seed));
        let result = match history.end.clone() {
            _ if !is_own => Err(StepError::AlreadyStarted),
            Some(end) => end.map_err(StepError::ChildTerminated),
            None => return Self::effect(vec![adopted], Vec::new(), ()),
        };
        Self::effect(Vec::new(), vec![answer(parent, number, result)], ())
    }
}

impl<W: Workflow> Handle<CancelChild> for Run<W> {
    fn handle(&self, history: &History, it: CancelChild, context: &Context) -> Effect<Self, ()> {
        let Some((parent, _)) = delivery(context) else { return Effect::reply(()) };
        if history.parent().is_some_and(|own| (&own.id, own.number) == (parent, it.0)) {
            return Self::turn(history, context, |turn| cancel(turn, context));
        }
        let deleted = Err(StepError::ChildTerminated("it was deleted".to_owned()));
        Self::effect(Vec::new(), vec![answer(parent, it.0, deleted)], ())
    }
}

impl<W: Workflow> Handle<ChildEnded> for Run<W> {
    fn handle(&self, history: &History, it: ChildEnded, context: &Context) -> Effect<Self, ()> {
        Self::turn(history, context, |turn| turn.end_step((Action::Child, it.0), it.1))
    }
}

impl<W: Workflow> Handle<Resume> for Run<W> {
    fn handle(&self, history: &History, _: Resume, context: &Context) -> Effect<Self, ()> {
        match &history.end {
            // An operator has terminated the run while it was quarantined.
            Some(Err(reason)) => {
                Self::effect(Vec::new(), termination(Code::of::<W>(), history, reason), ())
            }
            _ => Self::turn(history, context, |_| ()),
        }
    }
}

impl<W: Workflow> Handle<Terminate> for Run<W> {
    fn handle(&self, history: &History, it: Terminate, _: &Context) -> Effect<Self, bool> {
        if !history.is_running() {
            return Effect::reply(false);
        }
        let requests = termination(Code::of::<W>(), history, &it.reason);
        Self::effect(vec![Record::Terminated { reason: it.reason }], requests, true)
    }
}

impl<W: Workflow> Handle<Expire> for Run<W> {
    fn handle(&self, history: &History, _: Expire, _: &Context) -> Effect<Self, ()> {
        let effect = ErasedEffect { delete: history.end.is_some(), ..ErasedEffect::default() };
        Effect { effect, reply: ReplySource::Ready(()) }
    }
}
