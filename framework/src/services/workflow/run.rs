//! The entity that stores a workflow, with its command set and handlers.

use std::{
    any::{Any, TypeId},
    marker::PhantomData,
};

use duractor_journal::EntityId;

use super::{
    commands::{Answered, Cancel, Resume, Signal, Start, Status, Terminate, WorkflowStatus},
    definition::{CommandList, Visitor, Workflow},
    history::{Action, History, Record, StepError, StepResult},
    progress::{MAX_STEPS, MAX_VALUE_BYTES},
    replay::{Code, Replay},
    turn,
};
use crate::{
    codec::{
        CodecError, Schema,
        command::{Command, decode_reply, encode_reply},
        declare::CommandLayout,
    },
    entity::{
        activity_result::Finished,
        context::Context,
        effect::{Effect, Handle, ReplySource},
        erased_effect::ErasedEffect,
        error::AskError,
        event_sourced::{CommandSet, EventSourced},
        settings::EntitySettings,
        system_state::{Origin, SystemRequest},
    },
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

    fn apply(history: &mut History, record: &Record) {
        history.apply(record);
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings { multi_site: false, state_version: 1, ..W::settings() }
    }

    fn check_recovered(id: &EntityId, history: &History) -> Result<(), String> {
        if history.must_restart {
            return Ok(());
        }
        let fault = Replay::new(Code::of::<W>(), id, history).progress().fault.take();
        fault.map_or(Ok(()), |fault| Err(fault.reason))
    }
}

impl<W: Workflow> Run<W> {
    fn effect<R>(effect: ErasedEffect, reply: R) -> Effect<Self, R> {
        Effect { effect, reply: ReplySource::Ready(reply) }
    }

    fn reject<R>(error: AskError, reply: R) -> Effect<Self, R> {
        let requests = vec![SystemRequest::Invalid(error)];
        Self::effect(ErasedEffect { requests, ..ErasedEffect::default() }, reply)
    }

    /// Continues the function with a caller's event.
    fn accept(
        history: &History,
        event: Result<Record, CodecError>,
        context: &Context,
    ) -> Effect<Self, bool> {
        match event {
            Ok(event) => Self::effect(Self::turn(history, Some(event), context), true),
            Err(error) => Self::reject(AskError::Codec(error), false),
        }
    }

    /// Continues the function with the result of a call or a delivery, if that is still a step.
    fn end_step(
        history: &History,
        (action, number): (Action, u64),
        result: StepResult,
        context: &Context,
    ) -> Effect<Self, ()> {
        let is_step = |(_, recorded): &(u32, u64)| *recorded == number;
        let Some((step, _)) = history.steps(action).find(is_step) else { return Effect::reply(()) };
        let event = Record::Ended { at: context.now(), step, result };
        Self::effect(Self::turn(history, Some(event), context), ())
    }

    fn turn(history: &History, event: Option<Record>, context: &Context) -> ErasedEffect {
        turn::take(Code::of::<W>(), history, event, context)
    }
}

impl<W: Workflow> Handle<Start<W>> for Run<W> {
    fn handle(&self, history: &History, start: Start<W>, context: &Context) -> Effect<Self, bool> {
        if history.is_running() || history.end.is_some() {
            return Effect::reply(false);
        }
        let started = |input| Record::Started { at: context.now(), version: W::VERSION, input };
        Self::accept(history, start.encode().map(started), context)
    }
}

impl<W: Workflow, S: Command> Handle<Signal<S>> for Run<W> {
    fn handle(&self, history: &History, it: Signal<S>, context: &Context) -> Effect<Self, bool> {
        if history.end.is_some() {
            return Effect::reply(false);
        }
        let signals = history.records.iter().filter(|it| matches!(it, Record::Signalled { .. }));
        if signals.count() >= MAX_STEPS {
            let entity = context.id().clone();
            let error = AskError::LimitReached { entity, what: "signals".into(), limit: MAX_STEPS };
            return Self::reject(error, false);
        }
        let at = context.now();
        let signalled =
            |payload| Record::Signalled { at, name: S::NAME.into(), version: S::VERSION, payload };
        Self::accept(history, it.encode().map(signalled), context)
    }
}

impl<W: Workflow> Handle<Cancel> for Run<W> {
    fn handle(&self, history: &History, _: Cancel, context: &Context) -> Effect<Self, bool> {
        let is_cancelled = history.records.iter().any(|it| matches!(it, Record::Cancelled { .. }));
        if is_cancelled || !history.is_running() {
            return Effect::reply(is_cancelled);
        }
        Self::accept(history, Ok(Record::Cancelled { at: context.now() }), context)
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

impl<W: Workflow, A: Command> Handle<Finished<A>> for Run<W> {
    fn handle(&self, history: &History, done: Finished<A>, context: &Context) -> Effect<Self, ()> {
        let Some(Origin::Activity { number, .. }) = context.origin.as_deref() else {
            return Effect::reply(());
        };
        let result = match done.result.map(|reply| encode_reply::<A>(&reply)) {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => return Self::reject(AskError::Codec(error), ()),
            Err(failure) => Err(StepError::Activity(failure)),
        };
        Self::end_step(history, (Action::Call, *number), result, context)
    }
}

impl<W: Workflow> Handle<Answered> for Run<W> {
    fn handle(&self, history: &History, it: Answered, context: &Context) -> Effect<Self, ()> {
        let Answered(_, number, result) = it;
        let result = match result {
            Ok(reply) if reply.is_empty() || reply.len() > MAX_VALUE_BYTES => {
                Err(StepError::ReplyLost)
            }
            result => result.map_err(StepError::Undelivered),
        };
        Self::end_step(history, (Action::Ask, number), result, context)
    }
}

impl<W: Workflow> Handle<Resume> for Run<W> {
    fn handle(&self, history: &History, _: Resume, context: &Context) -> Effect<Self, ()> {
        Self::effect(Self::turn(history, None, context), ())
    }
}

impl<W: Workflow> Handle<Terminate> for Run<W> {
    fn handle(&self, history: &History, it: Terminate, _: &Context) -> Effect<Self, bool> {
        match history.is_running() {
            true => Self::effect(turn::terminate(it.reason), true),
            false => Effect::reply(false),
        }
    }
}

/// A command that a run accepts.
struct Accepted {
    id: TypeId,
    schema: Schema,
    layout: CommandLayout,
    door: fn(&str) -> Option<Box<dyn Any>>,
}

/// A visitor that lists the commands of `Run<W>`.
struct Listing<W> {
    commands: Vec<Accepted>,
    /// The activities, whose replies are stored in the history.
    activities: Vec<CommandLayout>,
    is_signal: bool,
    workflow: PhantomData<W>,
}

impl<W: Workflow> Listing<W> {
    fn new() -> Self {
        let (commands, activities) = Default::default();
        let mut listing = Self { commands, activities, is_signal: false, workflow: PhantomData };
        listing.add::<Start<W>>();
        listing.add::<Cancel>();
        listing.add::<Status<W>>();
        listing.add::<Resume>();
        listing.add::<Answered>();
        listing.add::<Terminate>();
        W::Activities::visit(&mut listing);
        listing.is_signal = true;
        W::Signals::visit(&mut listing);
        listing
    }

    fn add<C: Command>(&mut self)
    where
        Run<W>: Handle<C>,
    {
        self.commands.push(Accepted {
            id: TypeId::of::<C>(),
            schema: C::schema(),
            layout: CommandLayout::of::<C>(),
            door: <(C,) as CommandSet<Run<W>>>::door,
        });
    }
}

impl<W: Workflow> Visitor for Listing<W> {
    fn visit<C: Command>(&mut self) {
        if self.is_signal {
            return self.add::<Signal<C>>();
        }
        self.add::<Finished<C>>();
        self.activities.push(CommandLayout::of::<C>());
    }
}

impl<W: Workflow> CommandSet<Self> for Run<W> {
    fn contains(command: TypeId) -> bool {
        Listing::<W>::new().commands.iter().any(|it| it.id == command)
    }

    fn schemas() -> Vec<Schema> {
        Listing::<W>::new().commands.iter().map(|it| it.schema).collect()
    }

    fn layouts() -> Vec<CommandLayout> {
        let Listing { commands, activities, .. } = Listing::<W>::new();
        commands.iter().map(|it| it.layout).chain(activities).collect()
    }

    fn door(name: &str) -> Option<Box<dyn Any>> {
        Listing::<W>::new().commands.iter().find_map(|it| (it.door)(name))
    }
}
