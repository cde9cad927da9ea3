//! Sending commands to entities in a simulated cluster.

use std::{future::IntoFuture, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor::{
    AskError, Command, CommitStatus, EventSourced, Handle, Node, RequestId,
    entities::Recipient,
    testing::{encode_reply, settings},
};
use duractor_journal::{EntityId, NodeId};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::{excerpt::is_traced, history::CommandOutcome, subject::TypedSubject, world::World};
use crate::{
    entity::tree::text,
    simulator::{
        machines::{Process, Site},
        rng::Rng,
    },
};

/// Default time for which a command is retried.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of one attempt.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Grace period beyond an attempt's timeout for the result to reach the caller.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// A reference to an entity in a simulated cluster, returned by [`World::entity`]. Cheap to clone.
pub struct SimEntity<E: EventSourced> {
    world: World,
    key: String,
    node: Option<u32>,
    timeout: Duration,
    _kind: std::marker::PhantomData<fn() -> E>,
}

impl<E: EventSourced> Clone for SimEntity<E> {
    fn clone(&self) -> Self {
        Self { world: self.world.clone(), key: self.key.clone(), ..*self }
    }
}

impl<E: EventSourced> SimEntity<E> {
    pub(super) fn new(world: &World, key: String) -> Self {
        let _kind = std::marker::PhantomData;
        Self { world: world.clone(), key, node: None, timeout: RETRY_TIMEOUT, _kind }
    }

    /// Sends commands only through this node. By default, any running node is used.
    #[must_use]
    pub fn at(mut self, node: u32) -> Self {
        self.node = Some(node);
        self
    }

    /// Sets how long a command is retried, in virtual time. Defaults to 20 s.
    #[must_use]
    pub fn retry_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Includes the entity in the final checks even if the test sends it no commands, for example
    /// because it only receives deliveries.
    pub fn watch(&self) {
        let (inner, kind, key) = (&self.world.inner, E::KIND, &self.key);
        if let Err(error) = inner.subjects.of::<E>(&self.world.tenant, key) {
            inner.violated(format!("failed to watch {kind}/{key}: {error}"));
        }
    }

    /// Sends a command, retrying until its outcome is known or the time runs out. Every attempt
    /// uses the same request id, so the command takes effect at most once. The final checks compare
    /// the outcome with the entity's journal.
    ///
    /// An entity without deduplication ([`dedup_count`](duractor::EntitySettings::dedup_count)
    /// is 0) would execute every attempt, so it is not retried once an attempt may have taken
    /// effect.
    ///
    /// # Errors
    ///
    /// Returns the last attempt's error. Its [`AskError::commit_status`] does not reflect earlier
    /// attempts that may have taken effect, but the final checks account for them.
    ///
    /// A command that can never be executed is also reported as a violation: an unknown kind, an
    /// invalid key, a command missing from `Commands`, or one that fails to encode.
    pub async fn ask<C: Command>(&self, command: C) -> Result<C::Reply, AskError>
    where
        E: Handle<C>,
    {
        let result = self.execute(command).await;
        if let Err(error) = &result
            && is_usage_error(error)
            && !self.is_due_to_upgrade(error)
        {
            // Otherwise a test that ignores its results would check nothing.
            let (kind, key, name) = (E::KIND, &self.key, C::NAME);
            self.world.inner.violated(format!("{kind}/{key} cannot execute {name}: {error}"));
        }
        result
    }

    /// Returns whether an upgrade explains why a node does not know the entity or the command.
    fn is_due_to_upgrade(&self, error: &AskError) -> bool {
        let inner = &self.world.inner;
        match error {
            AskError::NotRegistered { .. } => inner.upgrades.lock().begun > 0,
            AskError::UnknownCommand { .. } | AskError::Codec(_) => inner.is_upgrading(),
            _ => false,
        }
    }

    async fn execute<C: Command>(&self, command: C) -> Result<C::Reply, AskError>
    where
        E: Handle<C>,
    {
        let inner = &self.world.inner;
        // Commands sent by invariants are not checked.
        inner.recorder.add("commands_asked", u64::from(!inner.is_ending()));
        let subject = inner.subjects.of::<E>(&self.world.tenant, &self.key)?;
        let payload = command.encode().map_err(AskError::Codec)?;
        let began = inner.notes.tick();
        let (number, request) = subject.begin::<C>(began, payload.clone());
        let rng = inner.notes.fork_rng();
        let (asked, no_dedup) = (None, false);
        let mut way = RetryState { entity: self, rng, request, payload, number, asked, no_dedup };
        let (settled, result) = way.go::<C>(&subject).await;
        subject.end(number, settled);
        result
    }
}

impl<E: EventSourced> Recipient for SimEntity<E> {
    type Entity = E;
    type Error = AskError;
    type Ask<C: Command>
        = BoxFuture<'static, Result<C::Reply, AskError>>
    where
        E: Handle<C>;

    fn ask_of<C: Command>(this: &Self, command: C) -> Self::Ask<C>
    where
        E: Handle<C>,
    {
        let this = this.clone();
        Box::pin(async move { this.ask(command).await })
    }
}

/// Returns whether the error indicates a mistake in the test or application, not a fault.
pub(super) fn is_usage_error(error: &AskError) -> bool {
    use AskError as E;
    matches!(
        error,
        E::UnknownCommand { .. }
            | E::InvalidId(_)
            | E::NotRegistered { .. }
            | E::Codec(_)
            // The handler panicked or returned an effect that cannot be written. No fault causes
            // that.
            | E::Crashed { .. }
            | E::NotInTransaction { .. }
    )
}

/// Retry state of a command in flight.
struct RetryState<'a, E: EventSourced> {
    entity: &'a SimEntity<E>,
    rng: Rng,
    request: RequestId,
    payload: Bytes,
    number: u64,
    /// The node that received the latest attempt.
    asked: Option<NodeId>,
    /// Whether the entity has deduplication disabled.
    no_dedup: bool,
}

impl<E: EventSourced> RetryState<'_, E> {
    async fn go<C: Command>(
        &mut self,
        subject: &Arc<TypedSubject<E>>,
    ) -> (CommandOutcome, Result<C::Reply, AskError>)
    where
        E: Handle<C>,
    {
        let (world, id) = (&self.entity.world, subject.id());
        let end = Instant::now() + self.entity.timeout;
        let mut settled = CommandOutcome::Nothing;
        loop {
            let result = self.once::<C>(id).await;
            self.note::<C>(id, &result);
            let error = match result {
                Ok(reply) => {
                    let encoded = encode_reply::<C>(&reply);
                    let at = world.inner.notes.tick();
                    return match encoded {
                        Ok(bytes) => {
                            let again = settled == CommandOutcome::Unknown;
                            (CommandOutcome::Replied { at, reply: bytes, again }, Ok(reply))
                        }
                        Err(error) => (CommandOutcome::Unknown, Err(AskError::Codec(error))),
                    };
                }
                Err(error) => error,
            };
            if error.commit_status() == CommitStatus::Unknown {
                settled = CommandOutcome::Unknown;
            }
            let is_last = self.no_dedup && settled == CommandOutcome::Unknown;
            let needs_other_version =
                matches!(error, AskError::NotRegistered { .. }) && world.inner.is_upgrading();
            if is_last || Instant::now() > end || !(error.is_transient() || needs_other_version) {
                return (settled, Err(error));
            }
            sleep(Duration::from_millis(1 + self.rng.below(40))).await;
        }
    }

    fn note<C: Command>(&self, id: &EntityId, result: &Result<C::Reply, AskError>) {
        if !is_traced() {
            return;
        }
        let (number, name) = (self.number, C::NAME);
        self.entity.world.inner.log_step(30 ^ number << 8, || {
            let node = self.asked.map_or("no node".into(), |node| format!("node {node}"));
            let came = match result {
                Ok(reply) => format!("replied {}", text(reply)),
                Err(error) => error.to_string(),
            };
            format!("{id}: {name} {} at {node}: {came}", self.request.as_str())
        });
    }

    /// Makes one attempt.
    async fn once<C: Command>(&mut self, id: &EntityId) -> Result<C::Reply, AskError>
    where
        E: Handle<C>,
    {
        let inner = &self.entity.world.inner;
        let found = self.node();
        self.asked = found.as_ref().map(|(process, _)| process.node);
        let Some((process, node)) = found else { return Err(AskError::ShuttingDown) };
        let command = C::decode(C::VERSION, &self.payload).map_err(AskError::Codec)?;
        let entity = node.tenant(self.entity.world.tenant.clone()).entity::<E>(&self.entity.key)?;
        self.no_dedup = settings(&entity).dedup_count == 0;
        let ask = entity.ask(command).request_id(self.request.clone()).timeout(ATTEMPT_TIMEOUT);
        match inner.call(&process, ATTEMPT_TIMEOUT + GRACE_PERIOD, ask.into_future()).await {
            Some(result) => result,
            None if process.is_dead() => Err(AskError::Lost { entity: id.clone() }),
            None => {
                inner.violated(format!(
                    "V: node {} never responded to a command for {id}",
                    process.node
                ));
                Err(AskError::Timeout { entity: id.clone() })
            }
        }
    }

    fn node(&mut self) -> Option<(Arc<Process>, Arc<Node>)> {
        let inner = &self.entity.world.inner;
        match self.entity.node {
            Some(node) => inner.process(NodeId(node)),
            None => inner.any_process(&mut self.rng),
        }
    }
}

impl World {
    /// Returns a reference that sends commands to an entity as an application would: through any
    /// node, retrying with the same request id until the outcome is known. The final checks verify
    /// its commands and replies.
    #[must_use]
    pub fn entity<E: EventSourced>(&self, key: impl Into<String>) -> SimEntity<E> {
        SimEntity::new(self, key.into())
    }

    /// Sends a command to an entity. Shorthand for `world.entity::<E>(key).ask(command)`.
    ///
    /// # Errors
    ///
    /// See [`SimEntity::ask`].
    pub async fn ask<E: Handle<C>, C: duractor::Command>(
        &self,
        key: impl Into<String>,
        command: C,
    ) -> Result<C::Reply, duractor::AskError> {
        self.entity::<E>(key).ask(command).await
    }
}
