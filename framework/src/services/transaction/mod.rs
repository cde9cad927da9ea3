//! Transactions: commands on several entities that are executed atomically.
//!
//! | module | contents |
//! |---|---|
//! | [`earlier_tells`] | waiting for the sender's earlier tells |
//! | [`error`] | transaction errors |
//! | [`remote`] | the transactions of clients, which a node drives for them |
//! | [`single_shard`] | single-shard transactions: one log entry, written by the shard's owner |
//! | [`two_phase`] | cross-shard transactions: two-phase commit, decided by a [coordinator](crate::entity::txn_coordinator) |
//!
//! The entity side is in `state_machine/transact.rs` and `actor/txn_lock.rs`, and the protocol
//! messages are in `txn/`. See `docs/guides/transactions.md` for guarantees and limits.

pub(crate) mod earlier_tells;
mod error;
pub(crate) mod remote;
mod single_shard;
mod two_phase;

use std::{marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{
    CommitStatus, EntityId, RequestId, Tenant,
    record::{MAX_REQUEST_ID_BYTES, MAX_TOGETHER},
    wait::Boxed,
};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_128;

pub use self::error::{TransactionError, Veto};
use self::{
    earlier_tells::{Follow, Sender},
    remote::Plan,
};
use crate::{
    codec::{
        CodecError,
        command::{Command, decode_reply},
    },
    entity::{
        effect::Handle,
        error::AskError,
        metadata::Metadata,
        txn::{DoTogether, Part},
        txn_coordinator::Coordinator,
    },
    runtime::{
        entity_ref::EntityRef,
        inbound::RateLimit,
        node_context::NodeContext,
        service::{Declarations, Service},
        system_commands::SystemCommand,
    },
    sharding::router::ClientAccess,
    support::task::{Backoff, deadline},
};

/// Default transaction timeout.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for all entities to prepare in one attempt, regardless of the transaction's timeout.
///
/// Prepared entities serve no other commands meanwhile. If the driver of a cross-shard transaction
/// dies, they wait this long before querying the coordinator.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);
/// The average delays after a conflict.
const BACKOFF: Backoff = Backoff::from_millis(4, 250);

/// A set of commands on several entities that are executed atomically. Created by
/// [`Node::transaction`](crate::Node::transaction).
///
/// The commands are ordinary commands with ordinary handlers. A handler that returns
/// [`Effect::veto`](crate::Effect::veto) aborts the whole transaction. In a transaction, an effect
/// may contain only events and a reply. An effect with side effects, timers, deliveries, a stash or
/// similar is rejected with [`AskError::NotInTransaction`].
///
/// While a transaction is in progress, other commands and reads on its entities wait, subject to
/// their callers' timeouts, so a partial result is never visible. Another transaction that needs
/// one of the entities does not wait, which rules out deadlocks: it aborts and is retried after a
/// backoff, within its own timeout.
///
/// # Examples
///
/// ```
/// # use duractor::prelude::*;
/// # #[derive(Event)]
/// # enum Booked { Moved { by: i64 } }
/// #[derive(Command)]
/// #[command(reply = Result<i64, String>)]
/// struct Book {
///     amount: i64,
/// }
/// # struct Account;
/// # impl EventSourced for Account {
/// #     const KIND: &'static str = "account";
/// #     type State = i64;
/// #     type Event = Booked;
/// #     type Commands = (Book,);
/// #     fn apply(state: &mut i64, event: &Booked) {
/// #         let Booked::Moved { by } = event;
/// #         *state += by;
/// #     }
/// # }
///
/// impl Handle<Book> for Account {
///     fn handle(&self, state: &i64, book: Book, _: &Context) -> Effect<Self, Result<i64, String>> {
///         if *state + book.amount < 0 {
///             return Effect::veto(Err("not enough money".to_owned()));
///         }
///         Effect::persist(Booked::Moved { by: book.amount }).reply(|state: &i64| Ok(*state))
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// let node = Node::builder(dir.path()).register(Account).start().await?;
/// let (ann, bob) = (node.entity::<Account>("ann")?, node.entity::<Account>("bob")?);
/// ann.ask(Book { amount: 10 }).await??;
///
/// let mut transfer = node.transaction();
/// let of_ann = transfer.ask(&ann, Book { amount: -7 });
/// let of_bob = transfer.ask(&bob, Book { amount: 7 });
/// let done = transfer.run().await?;
/// assert_eq!((done.reply(&of_ann)?, done.reply(&of_bob)?), (Ok(3), Ok(7)));
///
/// let mut transfer = node.transaction();
/// transfer.ask(&ann, Book { amount: -7 });
/// transfer.ask(&bob, Book { amount: 7 });
/// let duractor::TransactionError::Vetoed(veto) = transfer.run().await.unwrap_err() else { panic!() };
/// assert_eq!(veto.entity(), ann.id());
/// assert_eq!(veto.reply::<Book>(), Some(Err("not enough money".to_owned())));
/// # node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[must_use = "a transaction does nothing until it is run"]
pub struct Transaction {
    shared: Arc<NodeContext>,
    plan: Plan,
    /// Whether all of the entities deduplicate requests.
    all_deduplicate: bool,
    /// The tenant to which all of the entities must belong, if any.
    tenant: Option<Tenant>,
}

/// Key for looking up the reply to one command of a transaction.
#[derive(Debug)]
pub struct ReplyKey<C> {
    entity: EntityId,
    command: PhantomData<fn() -> C>,
}

/// The replies of a committed transaction.
#[derive(Debug, Clone)]
pub struct TransactionReplies {
    replies: Vec<(EntityId, Bytes)>,
}

impl TransactionReplies {
    /// Returns the reply to the command identified by `ticket`.
    ///
    /// # Errors
    ///
    /// Returns [`CodecError`] if the reply cannot be decoded. This happens, for example, if:
    ///
    /// - the request ID was already used for a transaction with different commands;
    /// - `ticket` belongs to another transaction;
    /// - this run is a duplicate and the entity [no longer remembers](Transaction::request_id) its
    ///   reply;
    /// - this run is a duplicate, and a command that was read-only in the first run vetoes in this
    ///   one.
    pub fn reply<C: Command>(&self, ticket: &ReplyKey<C>) -> Result<C::Reply, CodecError> {
        let reply = self.replies.iter().find(|(entity, _)| *entity == ticket.entity);
        decode_reply::<C>(reply.map_or(&[][..], |(_, reply)| reply))
    }
}

impl Transaction {
    pub(crate) fn new(shared: Arc<NodeContext>) -> Self {
        Self { shared, plan: Plan::default(), all_deduplicate: true, tenant: None }
    }

    /// Restricts the transaction to one tenant's entities.
    pub(crate) fn in_tenant(self, tenant: Tenant) -> Self {
        Self { tenant: Some(tenant), ..self }
    }

    /// Adds a command for `entity` and returns the key for looking up its reply.
    ///
    /// A transaction can have one command per entity, and at most 64 commands.
    pub fn ask<E: Handle<C>, C: Command>(
        &mut self,
        entity: &EntityRef<E>,
        command: C,
    ) -> ReplyKey<C> {
        self.all_deduplicate &= entity.kind.settings().dedup_count > 0;
        self.plan.ask::<E, C>(entity.id(), &command)
    }

    /// Sets a request ID, which makes the transaction safe to retry.
    ///
    /// If a transaction with the same ID and the same entities has already committed, the original
    /// replies are returned and nothing changes, even after a crash.
    ///
    /// A veto is final too. If a command's fields differ from those of the earlier run, the
    /// transaction fails with [`AskError::RequestIdReused`].
    ///
    /// A committed cross-shard transaction is remembered permanently, and any other outcome for
    /// [`dedup_age`](crate::EntitySettings::dedup_age). In the single-shard case, read-only commands
    /// are evaluated again.
    ///
    /// An error describes all finished runs with this ID. A run that could not reach the entities
    /// or the coordinator therefore fails with [`TransactionError::OutcomeUnknown`]. Whatever the
    /// error, another run that is still in progress may yet commit. An invalid transaction, such as
    /// one with a command that its entity does not accept, is rejected before any entity is
    /// contacted, and that error says nothing about other runs. Neither does
    /// [`AskError::RateLimited`].
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.plan.request_id = Some(id);
        self
    }

    /// Attaches metadata to every command. See [`Ask::metadata`](crate::entities::Ask::metadata).
    pub fn metadata(mut self, metadata: Metadata) -> Self {
        self.plan.metadata = metadata;
        self
    }

    /// Sets the timeout for the transaction, including all attempts. Defaults to 5 seconds.
    ///
    /// A transaction that is undecided at the timeout is aborted. In each attempt, entities stay
    /// locked for at most 5 seconds while waiting for all of them to prepare; after that, the
    /// transaction is retried.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.plan.timeout = timeout;
        self
    }

    /// Disables automatic retries.
    ///
    /// A conflict with another transaction is returned as [`TransactionError::Conflict`]. The
    /// transaction is not retried either if the entities do not prepare in time.
    pub fn without_retries(mut self) -> Self {
        self.plan.once = true;
        self
    }

    /// Executes the transaction, after this node's earlier tells to its entities.
    ///
    /// If this future is dropped, an attempt that has started still runs to completion, but no
    /// further attempt is made.
    ///
    /// # Errors
    ///
    /// - [`TransactionError::Vetoed`] if a handler vetoed the transaction.
    /// - [`TransactionError::Conflict`] if an entity is locked by another transaction and no retry
    ///   is left.
    /// - [`TransactionError::Failed`] if a command could not be executed.
    /// - [`TransactionError::Aborted`] if the transaction was not decided in time.
    /// - [`TransactionError::Invalid`] if it has no commands, too many, or two for one entity.
    /// - [`TransactionError::OutcomeUnknown`] if it may have committed.
    ///
    /// The error's [`effect`](TransactionError::commit_status) reports whether the transaction may
    /// have taken effect.
    pub async fn run(self) -> Result<TransactionReplies, TransactionError> {
        self.run_boxed().await
    }

    #[inline(never)]
    fn run_boxed(self) -> Boxed<'static, Result<TransactionReplies, TransactionError>> {
        Boxed::new(self.run_inner())
    }

    async fn run_inner(mut self) -> Result<TransactionReplies, TransactionError> {
        self.check()?;
        admit(&self.shared, &self.plan.parts)?;
        self.plan.metadata.join_current_trace(self.shared.tracer.as_ref());
        let deadline = deadline(self.plan.timeout);
        let shared = self.shared;
        self.plan.follow_tells(Sender::Node(&shared), deadline).await?;
        let parts = Arc::<[Part]>::from(self.plan.parts);
        let id = self.plan.request_id.map(|id| transaction_key(&id, &parts));
        let mut backoff = BACKOFF;
        let mut unknown = false;
        loop {
            let map = shared.map.get();
            let shard = map.of(&parts[0].entity);
            let together = parts.iter().all(|part| map.of(&part.entity) == shard);
            // On a single shard, an entity without deduplication would execute a retry again.
            let was_together =
                parts.iter().all(|part| part.entity.shard(map.initial()) == map.root(shard));
            let repeatable = id.is_some() && (!was_together || self.all_deduplicate);
            let work = (shared.clone(), parts.clone(), id.clone(), self.plan.metadata.clone());
            // Spawn a task, so that entities do not stay locked if the caller drops this future.
            // Use the node's runtime, because the caller's may shut down or be paused until its
            // next `block_on`.
            let attempt = shared.runtime.spawn(async move {
                let (shared, parts, id, metadata) = work;
                match together {
                    true => {
                        let tries = (repeatable, deadline);
                        single_shard::ask(&shared, (&parts[0], &parts), id, &metadata, tries).await
                    }
                    false => {
                        if was_together
                            && let Some(id) = &id
                            && let Some(replies) =
                                single_shard::committed_before_split(&shared, &parts, id, deadline)
                                    .await?
                        {
                            return Ok(replies);
                        }
                        two_phase::run(&shared, &parts, id, &metadata, deadline).await
                    }
                }
            });
            let error = match attempt.await {
                Ok(Ok(replies)) => {
                    let entities = parts.iter().map(|part| part.entity.clone());
                    return Ok(TransactionReplies { replies: entities.zip(replies).collect() });
                }
                Ok(Err(error)) => error,
                Err(_) => return Err(lost(&parts)),
            };
            unknown |= error.commit_status() == CommitStatus::Unknown;
            let wait = backoff.advance();
            // Wait at least half of `wait`, with jitter so that conflicting transactions do not
            // collide again.
            let random = shared.env.entropy.next_u64() % (wait.as_micros() as u64 + 1);
            let pause = wait / 2 + Duration::from_micros(random);
            let known = match &error {
                // Only the primary knows the outcome, so the caller must go there.
                TransactionError::OutcomeUnknown { error: AskError::Standby { .. } } => false,
                TransactionError::OutcomeUnknown { .. } => repeatable,
                _ => false,
            };
            let again = is_transient(&error) || known;
            if self.plan.once || !again || Instant::now() + pause >= deadline {
                // A veto proves that no earlier attempt has locked the entity or has committed.
                let is_certain = !together && matches!(error, TransactionError::Vetoed(_));
                // Only the entities know about an earlier run with this ID, and this run may not
                // have reached them.
                let is_open =
                    together && id.is_some() && !single_shard::all_checked_duplicate(&error);
                return Err(match (unknown && !is_certain) || is_open {
                    true => error.after_unknown(shard),
                    false => error,
                });
            }
            sleep(pause).await;
        }
    }

    fn check(&mut self) -> Result<(), TransactionError> {
        if let Some((entity, error)) = self.plan.invalid.take() {
            return Err(TransactionError::Failed { entity, error });
        }
        let invalid = |reason: String| Err(TransactionError::Invalid { reason });
        if self.plan.parts.is_empty() || self.plan.parts.len() > MAX_TOGETHER {
            let count = self.plan.parts.len();
            return invalid(format!("it has {count} commands, but must have 1 to {MAX_TOGETHER}"));
        }
        if let Some(tenant) = &self.tenant {
            self.plan.parts.iter().try_for_each(|part| check_owner(tenant, &part.entity))?;
        }
        // A retry that adds the commands in a different order is the same transaction.
        self.plan.parts.sort_by_cached_key(|part| part.entity.clone());
        if let Some(pair) = self.plan.parts.windows(2).find(|pair| pair[0].entity == pair[1].entity)
        {
            return invalid(format!("more than one command targets {}", pair[0].entity));
        }
        Ok(())
    }
}

/// Counts a transaction against the rate limits of its tenants. It is admitted as a whole, so that an
/// overloaded tenant does not spend its rate on parts of transactions that then abort.
fn admit(shared: &NodeContext, parts: &[Part]) -> Result<(), TransactionError> {
    if let Some(first) = parts.first() {
        // The coordinator would accept the transaction however short memory is.
        shared.check_memory();
        shared.capacity.memory.admit().map_err(|error| failed(first, error))?;
    }
    for (at, part) in parts.iter().enumerate() {
        let is_of_tenant = |other: &&Part| other.entity.tenant() == part.entity.tenant();
        if !parts[..at].iter().any(|other| is_of_tenant(&other)) {
            let commands = parts.iter().filter(is_of_tenant).count() as u32;
            shared.admit_caller(&part.entity, commands).map_err(|error| failed(part, error))?;
        }
    }
    Ok(())
}

/// Returns the key under which the entities and the coordinator record a transaction with a request
/// ID.
///
/// The same ID with different entities is a different transaction. The key is stored, so its format
/// must never change.
fn transaction_key(id: &RequestId, parts: &[Part]) -> String {
    // Kinds and keys cannot contain line feeds.
    let entities: Vec<String> = parts.iter().map(|part| part.entity.to_string()).collect();
    let name = format!("{}/{:032x}", id.stored(), xxh3_128(entities.join("\n").as_bytes()));
    // The hash does not resist deliberate collisions, so each tenant has keys of its own. No other
    // key has this form.
    if let Some(tenant) = parts.first().and_then(|part| part.entity.tenant()) {
        return format!("{:032x}@{tenant}", xxh3_128(name.as_bytes()));
    }
    // The result must be valid both as a request ID and as the coordinator's key.
    if name.len() <= MAX_REQUEST_ID_BYTES && !name.contains(char::is_control) {
        return name;
    }
    format!("{:032x}", xxh3_128(name.as_bytes()))
}

/// Returns whether a retry may succeed soon.
fn is_transient(error: &TransactionError) -> bool {
    match error {
        TransactionError::Conflict { .. } | TransactionError::Aborted => true,
        TransactionError::Failed { error, .. } => matches!(
            error,
            AskError::NotOwner { .. }
                | AskError::Unavailable { .. }
                | AskError::Lost { .. }
                | AskError::OutcomeUnknown { .. }
                | AskError::Aborted { .. }
                | AskError::Busy { .. }
                | AskError::NodeBusy { .. }
                // These refer to the deadline of the attempt, not that of the transaction.
                | AskError::Timeout { .. }
                | AskError::Expired { .. }
        ),
        _ => false,
    }
}

/// Returns the error for an attempt whose task ended without a result because the runtime is
/// shutting down.
fn lost(parts: &[Part]) -> TransactionError {
    TransactionError::OutcomeUnknown { error: AskError::Lost { entity: parts[0].entity.clone() } }
}

/// Converts a command error to a transaction error, given that nothing can have committed.
fn failed(part: &Part, error: AskError) -> TransactionError {
    TransactionError::Failed { entity: part.entity.clone(), error }
}

/// Converts the error of a command that carried the whole transaction to a transaction error.
fn transaction_error(part: &Part, error: AskError) -> TransactionError {
    match error.commit_status() {
        CommitStatus::None => failed(part, error),
        CommitStatus::Unknown => TransactionError::OutcomeUnknown { error },
    }
}

/// Rejects an entity that is outside a transaction's tenant.
pub(crate) fn check_owner(tenant: &Tenant, entity: &EntityId) -> Result<(), TransactionError> {
    if tenant.owns(entity) {
        return Ok(());
    }
    let reason = format!("{entity} does not belong to the tenant {tenant}");
    Err(TransactionError::Invalid { reason })
}

pub(super) struct TransactionService;

impl Service for TransactionService {
    fn declare(&self, node: &mut Declarations) {
        node.kind(Coordinator);
        node.state(two_phase::SharedCoordinators::default());
        // The transaction admits its own commands.
        node.raw_command(
            remote::Transact::NAME,
            ClientAccess::ApplicationEntities,
            RateLimit::Exempt,
            Box::new(remote::inbound),
        );
        let follow = Box::new(earlier_tells::inbound);
        node.raw_command(
            Follow::NAME,
            ClientAccess::ApplicationEntities,
            RateLimit::Exempt,
            follow,
        );
        let together = Box::new(single_shard::inbound);
        node.raw_command(DoTogether::NAME, ClientAccess::Denied, RateLimit::Counted, together);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These keys are stored in journals and shared by all releases. Never change the expected
    /// values.
    #[test]
    fn transaction_key_is_stable() {
        let part = |key: &str| {
            let (entity, command) = (EntityId::new("purse", key).unwrap(), "Move".to_owned());
            Part { entity, command, version: 1, payload: Bytes::new() }
        };
        let name = |id: &str, keys: [&str; 2]| {
            transaction_key(&RequestId::new(id).unwrap(), &keys.map(part))
        };
        assert_eq!(name("t-17", ["a", "b"]), "t-17/531ca4a64c9cabc7b3d9b0986021c4de");
        assert_eq!(name("t-17", ["a", "c"]), "t-17/cc78d8e601a432b698669e60c9778f50");
        assert_eq!(name("t\n17", ["a", "b"]), "d88762c5d3bd53905b5e42bbf3afbe8f");
        assert_eq!(name(&"t".repeat(96), ["a", "b"]), "a2e0dcec79aa73cdd0a8a094e5da53ab");
    }
}
