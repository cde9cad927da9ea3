//! Method calls in place of commands: on a run from outside, and on an entity from a workflow.

use std::marker::PhantomData;

use super::{
    commands::{Cancel, Signal, Start, Status},
    definition::Workflow,
    flow::Flow,
    record::StepError,
    run::Run,
    step::Step,
    update::Update,
};
use crate::{
    codec::command::Command,
    entity::{
        caller::{Recipient, TryAsk},
        effect::Handle,
        event_sourced::EventSourced,
    },
};

/// The commands of a run, as methods of a reference to it. That can be a reference from a node, a
/// client, a simulation or [another workflow](Flow::entity).
pub trait RunCommands<W: Workflow>: Recipient<Entity = Run<W>> {
    /// Sends [`Start`].
    #[track_caller]
    #[must_use = "the command is not sent until this is awaited"]
    fn start(&self, input: W) -> Self::Ask<Start<W>> {
        Self::ask_of(self, Start(input))
    }

    /// Sends a [`Signal`].
    #[track_caller]
    #[must_use = "the command is not sent until this is awaited"]
    fn signal<S: Command>(&self, signal: S) -> Self::Ask<Signal<S>> {
        Self::ask_of(self, Signal(signal))
    }

    /// Sends an [`Update`], and waits for the function's reply.
    #[track_caller]
    fn update<S: Command>(&self, signal: S) -> TryAsk<Self::Ask<Update<S>>> {
        TryAsk::new(Self::ask_of(self, Update(signal)))
    }

    /// Sends [`Cancel`].
    #[track_caller]
    #[must_use = "the command is not sent until this is awaited"]
    fn cancel(&self) -> Self::Ask<Cancel> {
        Self::ask_of(self, Cancel)
    }

    /// Asks for the [`Status`].
    #[track_caller]
    #[must_use = "the command is not sent until this is awaited"]
    fn status(&self) -> Self::Ask<Status<W>> {
        Self::ask_of(self, Status::default())
    }
}

impl<W: Workflow, R: Recipient<Entity = Run<W>>> RunCommands<W> for R {}

/// A workflow's reference to an entity. Each method that the attribute
/// [`entity`](macro@crate::entity) generates begins a step, like [`Flow::ask`].
pub struct FlowRef<E> {
    flow: Flow,
    key: String,
    entity: PhantomData<fn() -> E>,
}

impl Flow {
    /// Returns a reference to an entity of the same tenant, whose commands are methods:
    /// `flow.entity::<Stock>(sku).reserve(2).await?`.
    #[must_use]
    pub fn entity<E: EventSourced>(&self, key: &str) -> FlowRef<E> {
        FlowRef { flow: self.clone(), key: key.to_owned(), entity: PhantomData }
    }
}

impl<E: EventSourced> Recipient for FlowRef<E> {
    type Entity = E;
    type Error = StepError;
    type Ask<C: Command>
        = Step<C::Reply>
    where
        E: Handle<C>;

    #[track_caller]
    fn ask_of<C: Command>(this: &Self, command: C) -> Step<C::Reply>
    where
        E: Handle<C>,
    {
        this.flow.ask::<E, C>(&this.key, command)
    }
}

impl<T, X> Step<Result<T, X>> {
    /// Merges the error in the reply with [`StepError`], so that one `?` handles both.
    pub fn flatten(self) -> TryAsk<Self> {
        TryAsk::new(self)
    }
}
