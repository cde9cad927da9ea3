//! System commands, which inspect an entity, wake it, record that work is complete, retry a
//! delivery, or delete the entity.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{EntityId, Seq, Timestamp};
use futures_util::future::BoxFuture;
use tokio::{sync::oneshot, time::Instant};

use crate::{
    codec::CodecError,
    entity::{
        context::Context,
        erased::{DynEntity, DynState},
        erased_effect::{BoxEnvelope, Completion, Envelope, ErasedEffect, Options, Sent},
        error::AskError,
        event_sourced::EventSourced,
        system_state::{Origin, Reserved, SystemRequest, SystemState, retry::Retry},
    },
    runtime::mailbox::EntityRegistry,
};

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
    let (tell, receiver) = oneshot::channel();
    let read = Some(move |state: &dyn DynState, seq| read(state.typed::<E>(), seq));
    kind.offer(id, Box::new(InspectState { read, seen: None, options: Options::default(), tell }))?;
    receiver.await.unwrap_or_else(|_| Err(AskError::Lost { entity: id.clone() }))
}

/// Reads the entity's system state, like [`inspect`].
pub(crate) async fn inspect_system_state<T: Send + 'static>(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    read: impl FnOnce(&SystemState) -> T + Send + 'static,
) -> Result<T, AskError> {
    let (tell, receiver) = oneshot::channel();
    let inspect =
        InspectSystemState { read: Some(read), seen: None, options: Options::default(), tell };
    kind.offer(id, Box::new(inspect))?;
    receiver.await.unwrap_or_else(|_| Err(AskError::Lost { entity: id.clone() }))
}

/// Builds a command that loads the entity so that it checks for pending work.
pub(crate) fn wake(tell: Completion) -> BoxEnvelope {
    Box::new(NoOpCommand { wake: true, options: Options::default(), error: None, tell })
}

/// Builds a command that only records that the work identified by `origin` is complete.
pub(crate) fn note(origin: Origin, tell: Completion) -> BoxEnvelope {
    let options = Options { origin: Some(Box::new(origin)), ..Options::default() };
    Box::new(NoOpCommand { wake: false, options, error: None, tell })
}

/// Queues a command that retries an abandoned delivery. The future waits for its commit.
pub(crate) fn retry_delivery(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    (number, force): (u64, bool),
    deadline: Option<Instant>,
) -> BoxFuture<'static, Result<Retry, AskError>> {
    let ((tell, receiver), now) = (oneshot::channel(), kind.shared.env.clock.now());
    let options = Options { deadline, ..Options::default() };
    let retry =
        RetryDelivery { number, force, now, events: Vec::new(), result: None, options, tell };
    let (offered, entity) = (kind.offer(id, Box::new(retry)).map_err(AskError::from), id.clone());
    Box::pin(async move {
        offered?;
        receiver.await.unwrap_or(Err(AskError::Lost { entity }))
    })
}

/// Deletes the entity. Returns `false` if it did not exist.
pub(crate) async fn delete(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    deadline: Option<Instant>,
) -> Result<bool, AskError> {
    let (tell, receiver) = oneshot::channel();
    let options = Options { deadline, ..Options::default() };
    kind.offer(id, Box::new(Delete { marked: Seq::ZERO, result: None, options, tell }))?;
    receiver.await.unwrap_or_else(|_| Err(AskError::Lost { entity: id.clone() }))
}

pub(crate) fn not_stored(name: &'static str) -> CodecError {
    let reason = "a system command has no reply to store".to_owned();
    CodecError::Encode { name: name.to_owned(), reason }
}

pub(crate) fn tell<T>(
    to: oneshot::Sender<Result<T, AskError>>,
    outcome: Result<T, AskError>,
) -> Sent {
    let sent = Sent::of(&outcome);
    to.send(outcome).map_or(Sent::DeadLettered, |()| sent)
}

struct InspectState<F, T> {
    read: Option<F>,
    seen: Option<Result<T, AskError>>,
    options: Options,
    tell: oneshot::Sender<Result<T, AskError>>,
}

impl<F, T> Envelope for InspectState<F, T>
where
    F: FnOnce(&dyn DynState, Seq) -> T + Send,
    T: Send,
{
    fn name(&self) -> &'static str {
        "(look)"
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn is_use(&self) -> bool {
        false
    }

    fn handle(
        &mut self,
        _: &dyn DynEntity,
        state: &dyn DynState,
        context: &Context,
    ) -> ErasedEffect {
        self.seen = self.read.take().map(|read| Ok(read(state, context.revision())));
        ErasedEffect::default()
    }

    fn settle(&mut self, _: &dyn DynState) {}

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        Err(not_stored("(look)"))
    }

    fn recall(&mut self, _: &[u8]) {}

    fn repeat(&mut self, _: Option<Bytes>) {}

    fn reject(&mut self, error: AskError) {
        self.seen = Some(Err(error));
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        Some(tell(self.tell, self.seen?))
    }
}

struct InspectSystemState<F, T> {
    read: Option<F>,
    seen: Option<Result<T, AskError>>,
    options: Options,
    tell: oneshot::Sender<Result<T, AskError>>,
}

impl<F, T> Envelope for InspectSystemState<F, T>
where
    F: FnOnce(&SystemState) -> T + Send,
    T: Send,
{
    fn name(&self) -> &'static str {
        "(look at meta)"
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn is_use(&self) -> bool {
        false
    }

    fn inspect(&mut self, meta: &SystemState) {
        self.seen = self.read.take().map(|read| Ok(read(meta)));
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        ErasedEffect::default()
    }

    fn settle(&mut self, _: &dyn DynState) {}

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        Err(not_stored("(look at meta)"))
    }

    fn recall(&mut self, _: &[u8]) {}

    fn repeat(&mut self, _: Option<Bytes>) {}

    fn reject(&mut self, error: AskError) {
        self.seen = Some(Err(error));
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        Some(tell(self.tell, self.seen?))
    }
}

struct NoOpCommand {
    wake: bool,
    options: Options,
    error: Option<AskError>,
    tell: Completion,
}

impl Envelope for NoOpCommand {
    fn name(&self) -> &'static str {
        if self.wake { "(wake)" } else { "(note)" }
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn is_use(&self) -> bool {
        !self.wake
    }

    fn is_wake(&self) -> bool {
        self.wake
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        ErasedEffect::default()
    }

    fn settle(&mut self, _: &dyn DynState) {}

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        Err(not_stored("(note)"))
    }

    fn recall(&mut self, _: &[u8]) {}

    fn repeat(&mut self, _: Option<Bytes>) {}

    fn reject(&mut self, error: AskError) {
        self.error = Some(error);
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        let result = self.error.map_or(Ok(()), Err);
        Some(tell(self.tell, result))
    }
}

struct RetryDelivery {
    number: u64,
    force: bool,
    now: Timestamp,
    events: Vec<Reserved>,
    result: Option<Result<Retry, AskError>>,
    options: Options,
    tell: oneshot::Sender<Result<Retry, AskError>>,
}

impl Envelope for RetryDelivery {
    fn name(&self) -> &'static str {
        "(retry)"
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn inspect(&mut self, meta: &SystemState) {
        let (retry, events) = meta.retry(self.number, self.force, self.now);
        (self.result, self.events) = (Some(Ok(retry)), events);
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        let requests = self.events.drain(..).map(SystemRequest::Write).collect();
        ErasedEffect { requests, ..ErasedEffect::default() }
    }

    fn settle(&mut self, _: &dyn DynState) {}

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        Err(not_stored("(retry)"))
    }

    fn recall(&mut self, _: &[u8]) {}

    fn repeat(&mut self, _: Option<Bytes>) {}

    fn reject(&mut self, error: AskError) {
        self.result = Some(Err(error));
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        Some(tell(self.tell, self.result?))
    }
}

struct Delete {
    /// The last revision at which the entity did not exist.
    marked: Seq,
    result: Option<Result<bool, AskError>>,
    options: Options,
    tell: oneshot::Sender<Result<bool, AskError>>,
}

impl Envelope for Delete {
    fn name(&self) -> &'static str {
        "(delete)"
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn inspect(&mut self, meta: &SystemState) {
        self.marked = meta.last_deletion().map_or(Seq::ZERO, |deletion| deletion.marked);
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, context: &Context) -> ErasedEffect {
        self.result = Some(Ok(context.revision() > self.marked));
        ErasedEffect { delete: true, ..ErasedEffect::default() }
    }

    fn settle(&mut self, _: &dyn DynState) {}

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        Err(not_stored("(delete)"))
    }

    fn recall(&mut self, _: &[u8]) {}

    fn repeat(&mut self, _: Option<Bytes>) {}

    fn reject(&mut self, error: AskError) {
        self.result = Some(Err(error));
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        Some(tell(self.tell, self.result?))
    }
}
