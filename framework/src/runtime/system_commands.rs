//! System commands, which inspect an entity, wake it, record that work is complete, retry or
//! discard a delivery, change a call, or delete the entity.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{EntityId, NewEvent, Seq, Timestamp};
use futures_util::future::BoxFuture;
use tokio::{sync::oneshot, time::Instant};

use crate::{
    codec::CodecError,
    entity::{
        context::Context,
        erased::{DynEntity, DynState},
        erased_effect::{
            BoxEnvelope, Completion, Envelope, ErasedEffect, Options, Sent, Source, TimerId,
        },
        error::AskError,
        event_sourced::EventSourced,
        system_state::{
            Origin, Reserved, SystemRequest, SystemState, activities::Stop, outbox::KeptOutcome,
            retry::Retry,
        },
    },
    runtime::mailbox::EntityRegistry,
};

/// A command of the framework that waits in an entity's mailbox. Its reply is never stored.
pub(crate) trait SystemCommand: Send + 'static {
    type Reply: Send;

    const NAME: &'static str;
    /// See [`Envelope::is_use`].
    const IS_USE: bool = true;
    /// See [`Envelope::is_wake`].
    const IS_WAKE: bool = false;
    /// See [`Envelope::is_management`].
    const IS_MANAGEMENT: bool = false;
    /// See [`Envelope::is_accepted_work`]. It always holds for a command with an origin.
    const IS_ACCEPTED_WORK: bool = Self::IS_WAKE || Self::IS_MANAGEMENT;

    /// See [`Envelope::inspect`].
    fn inspect(&mut self, _: &SystemState) {}

    /// See [`Envelope::take_remote_event`].
    fn take_remote_event(&mut self) -> Option<NewEvent> {
        None
    }

    /// See [`Envelope::fired_timer`].
    fn fired_timer(&self) -> Option<TimerId> {
        None
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        ErasedEffect::default()
    }

    /// Returns the reply to a command that was not rejected, or `None` if it was never handled.
    fn reply(self) -> Option<Self::Reply>;
}

type ReplySender<C> = oneshot::Sender<Result<<C as SystemCommand>::Reply, AskError>>;

/// Wraps a command. Without `tell`, its reply is discarded.
pub(crate) fn envelope<C: SystemCommand>(
    command: C,
    options: Options,
    tell: Option<ReplySender<C>>,
) -> BoxEnvelope {
    Box::new(SystemEnvelope { command, options, error: None, tell })
}

/// Queues a command at once, and returns a future that waits for its reply.
pub(crate) fn offer<C: SystemCommand>(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    command: C,
    deadline: Option<Instant>,
) -> Result<BoxFuture<'static, Result<C::Reply, AskError>>, AskError> {
    let (tell, receiver) = oneshot::channel();
    kind.offer(id, envelope(command, Options { deadline, ..Options::default() }, Some(tell)))?;
    let entity = id.clone();
    Ok(Box::pin(async move { receiver.await.unwrap_or(Err(AskError::Lost { entity })) }))
}

struct SystemEnvelope<C: SystemCommand> {
    command: C,
    options: Options,
    error: Option<AskError>,
    tell: Option<ReplySender<C>>,
}

impl<C: SystemCommand> Envelope for SystemEnvelope<C> {
    fn name(&self) -> &'static str {
        C::NAME
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn is_use(&self) -> bool {
        C::IS_USE
    }

    fn is_wake(&self) -> bool {
        C::IS_WAKE
    }

    fn is_management(&self) -> bool {
        C::IS_MANAGEMENT
    }

    fn is_accepted_work(&self) -> bool {
        C::IS_ACCEPTED_WORK || self.options.origin().is_some()
    }

    fn inspect(&mut self, meta: &SystemState) {
        self.command.inspect(meta);
    }

    fn take_remote_event(&mut self) -> Option<NewEvent> {
        self.command.take_remote_event()
    }

    fn fired_timer(&self) -> Option<TimerId> {
        self.command.fired_timer()
    }

    fn handle(
        &mut self,
        entity: &dyn DynEntity,
        state: &dyn DynState,
        context: &Context,
    ) -> ErasedEffect {
        self.command.handle(entity, state, context)
    }

    fn settle(&mut self, _: &dyn DynState) {}

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        let reason = "a system command has no reply to store".to_owned();
        Err(CodecError::Encode { name: C::NAME.to_owned(), reason })
    }

    fn recall(&mut self, _: &[u8]) {}

    fn repeat(&mut self, _: Option<Bytes>) {}

    fn reject(&mut self, error: AskError) {
        self.error = Some(error);
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        let result = match self.error {
            Some(error) => Err(error),
            None => Ok(self.command.reply()?),
        };
        let sent = Sent::of(&result);
        let is_abandoned = self.tell.is_some_and(|tell| tell.send(result).is_err());
        Some(if is_abandoned { Sent::DeadLettered } else { sent })
    }
}

/// Reads the state with a closure that is queued like a command.
///
/// The closure runs after earlier commands, and the result waits for the commit of the events that
/// it saw. This starts an entity that is not in memory, but does not reset the idle time of one
/// that is.
pub(crate) async fn inspect<E: EventSourced, T: Send + 'static>(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    read: impl FnOnce(&E::State, Seq) -> T + Send + 'static,
) -> Result<T, AskError> {
    let read = Box::new(move |state: &dyn DynState, seq| read(state.typed::<E>(), seq));
    offer(kind, id, InspectState { read: Some(read), seen: None }, None)?.await
}

type ReadState<T> = Box<dyn FnOnce(&dyn DynState, Seq) -> T + Send>;

struct InspectState<T> {
    read: Option<ReadState<T>>,
    seen: Option<T>,
}

impl<T: Send + 'static> SystemCommand for InspectState<T> {
    type Reply = T;
    const NAME: &'static str = "(look)";
    const IS_MANAGEMENT: bool = true;
    const IS_USE: bool = false;

    fn handle(&mut self, _: &dyn DynEntity, state: &dyn DynState, cx: &Context) -> ErasedEffect {
        self.seen = self.read.take().map(|read| read(state, cx.revision()));
        ErasedEffect::default()
    }

    fn reply(self) -> Option<T> {
        self.seen
    }
}

/// Reads the entity's system state, like [`inspect`].
pub(crate) async fn inspect_system_state<T: Send + 'static>(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    read: impl FnOnce(&SystemState) -> T + Send + 'static,
) -> Result<T, AskError> {
    offer(kind, id, InspectSystemState { read: Some(Box::new(read)), seen: None }, None)?.await
}

type ReadSystemState<T> = Box<dyn FnOnce(&SystemState) -> T + Send>;

struct InspectSystemState<T> {
    read: Option<ReadSystemState<T>>,
    seen: Option<T>,
}

impl<T: Send + 'static> SystemCommand for InspectSystemState<T> {
    type Reply = T;
    const NAME: &'static str = "(look at meta)";
    const IS_MANAGEMENT: bool = true;
    const IS_USE: bool = false;

    fn inspect(&mut self, meta: &SystemState) {
        self.seen = self.read.take().map(|read| read(meta));
    }

    fn reply(self) -> Option<T> {
        self.seen
    }
}

/// Builds a command that loads the entity so that it checks for pending work.
pub(crate) fn wake(tell: Completion) -> BoxEnvelope {
    envelope(Wake, Options::default(), Some(tell))
}

struct Wake;

impl SystemCommand for Wake {
    type Reply = ();
    const NAME: &'static str = "(wake)";
    const IS_USE: bool = false;
    const IS_WAKE: bool = true;

    fn reply(self) -> Option<()> {
        Some(())
    }
}

/// Builds a command that only records that the work identified by `origin` is complete.
pub(crate) fn note(origin: Origin, tell: Completion) -> BoxEnvelope {
    envelope(Note, Source::Durable(Box::new(origin)).into(), Some(tell))
}

struct Note;

impl SystemCommand for Note {
    type Reply = ();
    const NAME: &'static str = "(note)";

    fn reply(self) -> Option<()> {
        Some(())
    }
}

/// Stores the outcome of a pending delivery, which the entity then handles as separate work. With
/// `if_unsent`, that happens only while the delivery is behind another. Returns whether it has.
pub(crate) async fn keep_outcome(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    number: u64,
    outcome: KeptOutcome,
    if_unsent: bool,
) -> Result<bool, AskError> {
    let decide = move |meta: &SystemState| {
        let (_, head) = meta.queue_of(number)?;
        (head != number || !if_unsent).then(|| writing(Reserved::OutcomeKept { number, outcome }))
    };
    change(kind, id, decide).await
}

/// Returns the effect that writes one system event.
pub(crate) fn writing(event: Reserved) -> ErasedEffect {
    ErasedEffect { requests: vec![SystemRequest::Write(event)], ..ErasedEffect::default() }
}

/// Carries out the effect that `decide` returns for the system state. Returns whether there was one.
pub(crate) async fn change(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    decide: impl FnOnce(&SystemState) -> Option<ErasedEffect> + Send + 'static,
) -> Result<bool, AskError> {
    offer(kind, id, Change { decide: Some(Box::new(decide)), effect: None, acts: false }, None)?
        .await
}

struct Change {
    decide: Option<ReadSystemState<Option<ErasedEffect>>>,
    effect: Option<ErasedEffect>,
    acts: bool,
}

impl SystemCommand for Change {
    type Reply = bool;
    const NAME: &'static str = "(change)";
    const IS_MANAGEMENT: bool = true;
    const IS_USE: bool = false;

    fn inspect(&mut self, meta: &SystemState) {
        self.effect = self.decide.take().and_then(|decide| decide(meta));
        self.acts = self.effect.is_some();
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        self.effect.take().unwrap_or_default()
    }

    fn reply(self) -> Option<bool> {
        Some(self.acts)
    }
}

/// Queues a command that retries an abandoned delivery. The future waits for its commit.
pub(crate) fn retry_delivery(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    (number, force): (u64, bool),
    deadline: Option<Instant>,
) -> BoxFuture<'static, Result<Retry, AskError>> {
    let now = kind.shared.env.clock.now();
    let retry = RetryDelivery { number, force, now, events: Vec::new(), result: None };
    let offered = offer(kind, id, retry, deadline);
    Box::pin(async move { offered?.await })
}

struct RetryDelivery {
    number: u64,
    force: bool,
    now: Timestamp,
    events: Vec<Reserved>,
    result: Option<Retry>,
}

impl SystemCommand for RetryDelivery {
    type Reply = Retry;
    const NAME: &'static str = "(retry)";

    fn inspect(&mut self, meta: &SystemState) {
        let (retry, events) = meta.retry(self.number, self.force, self.now);
        self.result = Some(retry);
        self.events = events;
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        let requests = self.events.drain(..).map(SystemRequest::Write).collect();
        ErasedEffect { requests, ..ErasedEffect::default() }
    }

    fn reply(self) -> Option<Retry> {
        self.result
    }
}

/// Discards the abandoned delivery with this number, or all. Returns how many there were.
pub(crate) async fn discard_deliveries(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    number: Option<u64>,
    deadline: Option<Instant>,
) -> Result<usize, AskError> {
    // The batch of a deleted entity also has a marker.
    let limit = kind.shared.limits.max_batch_events.saturating_sub(1).clamp(1, 256);
    let mut total = 0;
    loop {
        let command = DiscardDeliveries { number, limit, events: Vec::new() };
        let discarded = offer(kind, id, command, deadline)?.await?;
        total += discarded;
        if discarded < limit {
            return Ok(total);
        }
    }
}

struct DiscardDeliveries {
    number: Option<u64>,
    limit: usize,
    events: Vec<Reserved>,
}

impl SystemCommand for DiscardDeliveries {
    type Reply = usize;
    const NAME: &'static str = "(discard)";

    fn inspect(&mut self, meta: &SystemState) {
        self.events = meta.discard(self.number, self.limit);
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        let requests = self.events.iter().cloned().map(SystemRequest::Write).collect();
        ErasedEffect { requests, ..ErasedEffect::default() }
    }

    fn reply(self) -> Option<usize> {
        Some(self.events.len())
    }
}

/// Makes a call due at once, and stops it if `stop` is set. Returns `false` if it is not pending.
pub(crate) async fn change_call(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    (number, stop): (u64, Option<Stop>),
    deadline: Option<Instant>,
) -> Result<bool, AskError> {
    offer(kind, id, ChangeCall { number, stop, is_pending: None }, deadline)?.await
}

struct ChangeCall {
    number: u64,
    stop: Option<Stop>,
    is_pending: Option<bool>,
}

impl SystemCommand for ChangeCall {
    type Reply = bool;
    const NAME: &'static str = "(change call)";
    const IS_MANAGEMENT: bool = true;

    fn inspect(&mut self, meta: &SystemState) {
        self.is_pending = Some(meta.calls().contains_key(&self.number));
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        let change = SystemRequest::ChangeCall { number: self.number, stop: self.stop.take() };
        let requests = (self.is_pending == Some(true)).then_some(change).into_iter().collect();
        ErasedEffect { requests, ..ErasedEffect::default() }
    }

    fn reply(self) -> Option<bool> {
        self.is_pending
    }
}

/// The way in which an entity is removed from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    Deletion,
    Erasure,
}

/// The function that lets an entity tell others of its removal, just before that happens. A service
/// declares it as its state.
pub(crate) struct BeforeRemoval(
    pub(crate) for<'a> fn(&'a Arc<EntityRegistry>, &'a EntityId, Removal) -> Announcing<'a>,
);

type Announcing<'a> = BoxFuture<'a, Result<(), AskError>>;

/// Runs [`BeforeRemoval`].
pub(crate) async fn announce_removal(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    removal: Removal,
) -> Result<(), AskError> {
    (kind.shared.state::<BeforeRemoval>().0)(kind, id, removal).await
}

/// Deletes the entity. Returns `false` if it did not exist.
pub(crate) async fn delete(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    deadline: Option<Instant>,
) -> Result<bool, AskError> {
    offer(kind, id, Delete { marked: Seq::ZERO, existed: None }, deadline)?.await
}

struct Delete {
    /// The last revision at which the entity did not exist.
    marked: Seq,
    existed: Option<bool>,
}

impl SystemCommand for Delete {
    type Reply = bool;
    const NAME: &'static str = "(delete)";

    fn inspect(&mut self, meta: &SystemState) {
        self.marked = meta.last_deletion().map_or(Seq::ZERO, |deletion| deletion.marked);
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, context: &Context) -> ErasedEffect {
        self.existed = Some(context.revision() > self.marked);
        ErasedEffect { delete: true, ..ErasedEffect::default() }
    }

    fn reply(self) -> Option<bool> {
        self.existed
    }
}
