//! Type-erased commands and effects: what a handled command asks the runtime to do.

use std::{
    any::Any,
    error::Error,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{Ack, NewEvent, RequestId, Seq, ShardId};
use futures_util::future::BoxFuture;
use tokio::{sync::oneshot, time::Instant};
use tracing::Span;

use crate::{
    codec::CodecError,
    entity::{
        context::{Context, SideEffectContext},
        emitted::Emitted,
        erased::{DynEntity, DynState, Events},
        error::AskError,
        metadata::Metadata,
        rejection::Rejection,
        request::Fields,
        system_state::{AssignedNumbers, Call, Origin, SystemRequest, SystemState, waits::Wait},
        txn::{ReadySender, TxId},
    },
};

/// An error returned by a side effect. It is only logged.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Where a command comes from, and how it was sent.
#[derive(Debug, Clone, Default)]
pub(crate) enum Source {
    /// A caller that waits for the reply.
    #[default]
    Ask,
    /// A caller's `tell`.
    Tell,
    /// An effect's `send` on this node, which is a `tell` that no caller could retry.
    Send,
    /// An ask that has arrived from a client.
    ClientAsk,
    /// A `tell` that has arrived from a client.
    ClientTell,
    /// One of the entity's timers.
    Timer,
    /// Durable work, such as a delivery or a reminder, which is retried until it is handled.
    Durable(Box<Origin>),
}

/// A command's source, and the options that its caller set.
#[derive(Debug, Clone, Default)]
pub(crate) struct Options {
    pub(crate) source: Source,
    pub(crate) request_id: Option<RequestId>,
    pub(crate) expected_revision: Option<Seq>,
    /// When the command arrived on this node, if its latency is measured.
    pub(crate) arrived: Option<Instant>,
    /// Whether a read can skip confirming that this node is still the owner.
    pub(crate) lease_read: bool,
    /// The command is not started after this instant.
    pub(crate) deadline: Option<Instant>,
    /// Set if the command was admitted in its sender's order, which happens only in a cluster.
    pub(crate) ticket: Option<Arc<Ticket>>,
    pub(crate) metadata: Metadata,
    /// When the reply to a write is sent.
    pub(crate) ack: Ack,
}

impl From<Source> for Options {
    fn from(source: Source) -> Self {
        Self { source, ..Self::default() }
    }
}

impl Options {
    /// Returns the options of durable work.
    pub(crate) fn durable(origin: Origin, metadata: Metadata) -> Self {
        Self { metadata, ..Source::Durable(Box::new(origin)).into() }
    }

    /// Returns the identity of durable work.
    pub(crate) fn origin(&self) -> Option<&Origin> {
        if let Source::Durable(origin) = &self.source { Some(origin) } else { None }
    }

    pub(crate) fn is_tell(&self) -> bool {
        matches!(self.source, Source::Tell | Source::Send | Source::ClientTell)
    }

    /// Returns whether a client sent it, so that no node has counted it against its tenant's rate
    /// limit.
    pub(crate) fn is_from_client(&self) -> bool {
        matches!(self.source, Source::ClientAsk | Source::ClientTell)
    }

    /// Returns whether anyone receives the reply. The sender of a delivery does not always.
    pub(crate) fn wants_reply(&self) -> bool {
        matches!(self.source, Source::Ask | Source::ClientAsk)
            || self.origin().is_some_and(Origin::wants_reply)
    }

    /// Returns whether the caller has stopped waiting. A delivery never expires: its sender retries
    /// until it has a reply, and accepts the reply to an earlier attempt.
    pub(crate) fn is_expired(&self, now: Instant) -> bool {
        self.origin().is_none() && self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Returns whether the command must not be handled, because it would overtake a `tell` that
    /// has gone back to their sender.
    pub(crate) fn is_revoked(&self) -> bool {
        self.ticket.as_ref().is_some_and(|ticket| ticket.revoked.load(SeqCst))
    }

    /// Records that a `tell` goes back to its sender, which revokes the rest of its round.
    pub(crate) fn note_return(&self) {
        if let Some(ticket) = self.ticket.as_ref().filter(|_| self.is_tell()) {
            ticket.revoked.store(true, SeqCst);
        }
    }

    /// Records that the entity has refused the command, and continues with later ones.
    pub(crate) fn note_refusal(&self) {
        if let Some(ticket) = &self.ticket {
            ticket.is_refused.store(true, SeqCst);
        }
    }
}

/// What the router and the entity share about a command that was admitted in its sender's order.
#[derive(Debug, Default)]
pub(crate) struct Ticket {
    /// Set for all commands of a round once one of its tells has gone back to the sender.
    pub(crate) revoked: Arc<AtomicBool>,
    /// Whether it is settled if the mailbox had room for the command.
    pub(crate) is_decided: AtomicBool,
    pub(crate) is_refused: AtomicBool,
}

impl Ticket {
    /// Returns the error that makes a sender repeat a command behind its earlier ones.
    pub(crate) fn out_of_order(shard: ShardId) -> AskError {
        AskError::unavailable(shard, "an earlier command sent with `tell` must be accepted first")
    }
}

/// A transaction step at one participant. See [`step`](crate::entity::txn) for their purposes.
pub(crate) enum Step {
    /// Handles the command without writing, and locks the entity.
    Consider { command: BoxEnvelope, ready: ReadySender },
    /// Handles the command, persists the prepared result, and locks the entity.
    Prepare { tx: TxId, command: BoxEnvelope, patience_ms: u64 },
    /// Applies the decision. With a `number`, it applies only to that prepare.
    Decide { tx: TxId, number: Option<u64>, commit: bool },
}

/// A type-erased command that passes through an entity and then carries its reply back.
///
/// Calls occur in this order: [`handle`](Envelope::handle) any number of times (more than once if
/// the command is stashed); then [`settle`](Envelope::settle), [`recall`](Envelope::recall) or
/// [`reject`](Envelope::reject) to set the reply; and finally [`send`](Envelope::send) to return it
/// to the caller.
pub(crate) trait Envelope: Send {
    /// Returns the command's stable name.
    fn name(&self) -> &'static str;

    /// Returns the name of the command whose handler it runs.
    fn handler_name(&self) -> &'static str {
        self.name()
    }

    fn options(&self) -> &Options;

    /// Returns whether handling it resets the entity's idle time.
    fn is_use(&self) -> bool {
        true
    }

    /// Returns whether its purpose is to make the entity check for pending work.
    fn is_wake(&self) -> bool {
        false
    }

    /// Returns whether it inspects the entity or changes one of its calls. It counts as accepted
    /// work, because an operator needs it to free an entity whose mailbox is full.
    fn is_management(&self) -> bool {
        false
    }

    /// Returns whether it continues work that was already accepted. No capacity limit applies to
    /// such a command, and it counts against none, because the capacity that it would wait for may
    /// be held by work that waits for it.
    fn is_accepted_work(&self) -> bool {
        matches!(self.options().source, Source::Durable(_) | Source::Timer) || self.is_wake()
    }

    /// Returns whether its reply is encoded, so that sending it runs none of the application's code.
    fn has_encoded_reply(&self) -> bool {
        false
    }

    /// Returns whether it runs one of the entity's handlers.
    fn has_handler(&self) -> bool {
        false
    }

    /// Returns whether it has made a call or an ask, and waits for the reply that follows from the result.
    fn is_waiting(&self) -> bool {
        false
    }

    /// Returns the digest of the command's fields. The first call must precede
    /// [`handle`](Envelope::handle).
    fn fields(&mut self) -> Option<Fields> {
        None
    }

    /// Returns the encoded command. The first call must precede [`handle`](Envelope::handle).
    fn encoded(&mut self) -> Option<Call> {
        None
    }

    /// Returns whether the settled reply is the request's outcome although nothing was changed.
    /// `vetoes` is whether the handler has rejected the command.
    fn is_final(&self, vetoes: bool) -> bool {
        vetoes
    }

    /// Inspects the entity's system state before the command is handled.
    fn inspect(&mut self, _: &SystemState) {}

    /// Returns whether it is a transaction step. Steps take priority over commands.
    fn is_step(&self) -> bool {
        false
    }

    /// Returns whether it is a step that unlocks the entity.
    fn is_decision(&self) -> bool {
        false
    }

    /// Takes the step. Later calls return `None`.
    fn take_step(&mut self) -> Option<Step> {
        None
    }

    /// Takes the event of another site that it carries instead of a command.
    fn take_remote_event(&mut self) -> Option<NewEvent> {
        None
    }

    /// Returns the timer whose place in the mailbox it holds, if it is not a command itself.
    fn fired_timer(&self) -> Option<TimerId> {
        None
    }

    /// Runs the handler. May panic, because the handler is user code.
    fn handle(
        &mut self,
        entity: &dyn DynEntity,
        state: &dyn DynState,
        context: &Context,
    ) -> ErasedEffect;

    /// Computes the reply from the state after the events. May panic, because the closure is user
    /// code.
    fn settle(&mut self, state: &dyn DynState);

    /// Encodes the settled reply if the caller is on another node, so that a command whose reply
    /// cannot be sent fails before it takes effect.
    fn prepare_reply(&mut self) -> Result<(), CodecError> {
        Ok(())
    }

    /// Encodes the settled reply, to be stored with the request id.
    fn encode_reply(&self) -> Result<Bytes, CodecError>;

    /// Uses a stored reply as the reply.
    fn recall(&mut self, reply: &[u8]);

    /// Sets an encoded reply that a remote caller receives unchanged. `None` means that the command
    /// was already executed and its reply is unknown.
    fn repeat(&mut self, reply: Option<Bytes>);

    /// Sets an error as the reply.
    fn reject(&mut self, error: AskError);

    /// Sends the reply to the caller and returns the outcome. Returns `None` only if no reply was
    /// set, which is a bug in the runtime.
    fn send(self: Box<Self>) -> Option<Sent>;
}

pub(crate) type BoxEnvelope = Box<dyn Envelope>;

/// The channel that receives the result of a framework command.
pub(crate) type Completion = oneshot::Sender<Result<(), AskError>>;

/// The outcome of sending a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sent {
    Replied,
    Rejected(Rejection),
    /// The caller had stopped waiting.
    DeadLettered,
}

impl Sent {
    /// Returns the outcome if the caller receives this result.
    pub(crate) fn of<T>(result: &Result<T, AskError>) -> Self {
        result.as_ref().err().map_or(Self::Replied, |error| Self::Rejected(Rejection::of(error)))
    }
}

/// The actions that a handler requested, without the reply.
#[derive(Default)]
pub(crate) struct ErasedEffect {
    pub(crate) events: Events,
    /// Changes to the system state, persisted in the same batch as the events.
    pub(crate) requests: Vec<SystemRequest>,
    /// Whether to abort the transaction that contains this command.
    pub(crate) veto: bool,
    /// Whether to stash the command, which is back in the envelope.
    pub(crate) stash: bool,
    /// The async step after which the stashed command continues.
    pub(crate) lookup: Option<Lookup>,
    /// Whether to handle the stashed commands next.
    pub(crate) unstash: bool,
    /// Limits `unstash` to the commands with these ranks, or gives a stashed command the first of
    /// them. The stash is ordered by rank, which defaults to 0.
    pub(crate) ranks: Option<RangeInclusive<u64>>,
    /// Whether to passivate the entity once this command completes.
    pub(crate) passivate: bool,
    /// Whether to delete the entity after the events.
    pub(crate) delete: bool,
    pub(crate) after: PostCommit,
}

impl ErasedEffect {
    /// Returns whether the handler requested no actions.
    pub(crate) fn changes_nothing(&self) -> bool {
        let Self {
            events,
            requests,
            veto: _,
            stash,
            lookup: _,
            unstash,
            ranks: _,
            passivate,
            delete,
            after,
        } = self;
        let asked = *stash || *unstash || *passivate || *delete;
        events.is_empty() && requests.is_empty() && !asked && after.is_empty()
    }

    /// Returns the record of the command, if it waits.
    pub(crate) fn wait(&mut self) -> Option<&mut Wait> {
        self.requests.iter_mut().find_map(|request| match request {
            SystemRequest::Await(wait) => Some(&mut **wait),
            _ => None,
        })
    }
}

/// A function that begins a lookup. The future passes the result to the command itself.
pub(crate) type Lookup = Box<dyn FnOnce(&dyn DynEntity) -> BoxFuture<'static, ()> + Send>;

/// The actions that run once everything that the command depends on is committed.
#[derive(Default)]
pub(crate) struct PostCommit {
    /// The side effects, each with its command's span for logging.
    pub(crate) side_effects: Vec<(Span, SideEffect)>,
    pub(crate) timers: Vec<TimerChange>,
    /// Set if system state was persisted: deliveries and reminders up to these numbers are decided.
    pub(crate) kept: Option<AssignedNumbers>,
    /// Whether the command deleted the entity.
    pub(crate) deleted: bool,
    /// Whether to passivate the entity if it is deleted and has no work left.
    pub(crate) retire: bool,
}

impl PostCommit {
    /// Returns whether there are no side effects or timer changes.
    pub(crate) fn is_empty(&self) -> bool {
        let Self { side_effects, timers, kept: _, deleted: _, retire: _ } = self;
        side_effects.is_empty() && timers.is_empty()
    }

    /// Returns whether anything at all follows the commit.
    pub(crate) fn has_work(&self) -> bool {
        !self.is_empty() || self.kept.is_some() || self.deleted || self.retire
    }

    /// Adds a side effect of the command that is being handled.
    pub(crate) fn side(&mut self, side: SideEffect) {
        self.side_effects.push((Span::current(), side));
    }
}

type SideEffectTask =
    dyn FnOnce(SideEffectContext) -> BoxFuture<'static, Result<(), BoxError>> + Send;
type SideEffectCall = dyn FnOnce(&SideEffectContext) -> Result<(), BoxError> + Send;

pub(crate) enum SideEffect {
    /// Runs in its own task.
    Task(Box<SideEffectTask>),
    /// Runs inline.
    Call(Box<SideEffectCall>),
    /// Goes to the entity's subscribers.
    Emit(Emitted),
}

pub(crate) enum TimerChange {
    Set { name: String, after: Duration, command: BoxEnvelope },
    Cancel { name: String },
}

/// The identity of a started timer. Timers fire in the order of their ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerId {
    pub(crate) due: Instant,
    /// Counts the entity's timers from 1.
    pub(crate) number: u64,
}

/// Extracts the message from a panic payload.
pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|s| (*s).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}
