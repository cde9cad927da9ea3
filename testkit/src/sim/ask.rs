//! Asking entities of a simulated cluster.

use std::{future::IntoFuture, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor::{
    AskError, Command, EventSourced, Handle, Node, RequestId, TookEffect,
    testing::{encode_reply, settings},
};
use duractor_journal::{EntityId, NodeId};
use tokio::time::{Instant, sleep};

use super::{history::Settled, subject::Of, world::World};
use crate::{
    entity::tree::text,
    simulator::{
        machines::{Process, Site},
        rng::Rng,
    },
};

/// How long a command is tried, unless it is told.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);
/// How long a try may take.
pub(super) const TRY: Duration = Duration::from_secs(2);
/// So much longer than its own time it may take until its caller hears.
pub(super) const LATER: Duration = Duration::from_secs(5);

/// An entity of a simulated cluster: [`World::entity`]. Cheap to clone.
pub struct SimEntity<E: EventSourced> {
    world: World,
    key: String,
    node: Option<u32>,
    patience: Duration,
    _kind: std::marker::PhantomData<fn() -> E>,
}

impl<E: EventSourced> Clone for SimEntity<E> {
    fn clone(&self) -> Self {
        let Self { world, key, node, patience, _kind } = self;
        let (world, key) = (world.clone(), key.clone());
        Self { world, key, node: *node, patience: *patience, _kind: *_kind }
    }
}

impl<E: EventSourced> SimEntity<E> {
    pub(super) fn new(world: &World, key: String) -> Self {
        let _kind = std::marker::PhantomData;
        Self { world: world.clone(), key, node: None, patience: PATIENCE, _kind }
    }

    /// Asks through this node only; through any that is up otherwise.
    #[must_use]
    pub fn at(mut self, node: u32) -> Self {
        self.node = Some(node);
        self
    }

    /// How long (in virtual time) a command is tried; 20 s unless set.
    #[must_use]
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// Has the entity checked in the end, though the test does not ask it: as one that only gets deliveries.
    pub fn watch(&self) {
        let (inner, kind, key) = (&self.world.inner, E::KIND, &self.key);
        if let Err(error) = inner.subjects.of::<E>(key) {
            inner.violated(format!("{kind}/{key} cannot be watched: {error}"));
        }
    }

    /// Sends a command until its outcome is known or time is up: each try has the same request id, so
    /// that it takes effect once. What came of it is checked in the end against the entity's journal.
    ///
    /// An entity that remembers no requests ([`dedup_count`](duractor::EntitySettings::dedup_count) is 0)
    /// would carry out each try. It is not asked again once one may have taken effect.
    ///
    /// # Errors
    /// The last try's. Where an earlier one may have taken effect, [`AskError::effect`] of this one does
    /// not tell; the final checks know. That nobody can carry the command out (no such kind or key, it is not
    /// in `Commands`, it does not encode) is a violation as well.
    pub async fn ask<C: Command>(&self, command: C) -> Result<C::Reply, AskError>
    where
        E: Handle<C>,
    {
        let result = self.carry_out(command).await;
        if let Err(error) = &result
            && is_mistaken(error)
        {
            // A test that drops its answers would check nothing.
            let (kind, key, name) = (E::KIND, &self.key, C::NAME);
            self.world.inner.violated(format!("{kind}/{key} cannot be asked {name}: {error}"));
        }
        result
    }

    async fn carry_out<C: Command>(&self, command: C) -> Result<C::Reply, AskError>
    where
        E: Handle<C>,
    {
        let inner = &self.world.inner;
        // What invariants ask is not checked.
        inner.notes.count("commands_asked", u64::from(!inner.is_ending()));
        let subject = inner.subjects.of::<E>(&self.key)?;
        let payload = command.encode().map_err(AskError::Codec)?;
        let began = inner.notes.tick();
        let (number, request) = subject.begin::<C>(began, payload.clone());
        let rng = inner.notes.fork_rng();
        let (asked, forgets) = (None, false);
        let mut way = Way { entity: self, rng, request, payload, number, asked, forgets };
        let (settled, result) = way.go::<C>(&subject).await;
        subject.end(number, settled);
        result
    }
}

/// Whether the test asked for what cannot be.
pub(super) fn is_mistaken(error: &AskError) -> bool {
    use AskError as E;
    matches!(
        error,
        E::UnknownCommand { .. }
            | E::InvalidId(_)
            | E::NotRegistered { .. }
            | E::Codec(_)
            // Its handler panics, or gives what cannot be written. No fault does that.
            | E::Crashed { .. }
            | E::NotInTransaction { .. }
    )
}

/// A command on its way.
struct Way<'a, E: EventSourced> {
    entity: &'a SimEntity<E>,
    rng: Rng,
    request: RequestId,
    payload: Bytes,
    number: u64,
    /// Whom the newest try went to.
    asked: Option<NodeId>,
    /// Whether the entity remembers no requests.
    forgets: bool,
}

impl<E: EventSourced> Way<'_, E> {
    async fn go<C: Command>(
        &mut self,
        subject: &Arc<Of<E>>,
    ) -> (Settled, Result<C::Reply, AskError>)
    where
        E: Handle<C>,
    {
        let (world, id) = (&self.entity.world, subject.id());
        let end = Instant::now() + self.entity.patience;
        let mut settled = Settled::Nothing;
        loop {
            let result = self.once::<C>(id).await;
            self.note::<C>(id, &result);
            let error = match result {
                Ok(reply) => {
                    let encoded = encode_reply::<C>(&reply);
                    let at = world.inner.notes.tick();
                    return match encoded {
                        Ok(bytes) => {
                            let again = settled == Settled::Unknown;
                            (Settled::Replied { at, reply: bytes, again }, Ok(reply))
                        }
                        Err(error) => (Settled::Unknown, Err(AskError::Codec(error))),
                    };
                }
                Err(error) => error,
            };
            if error.effect() == TookEffect::Unknown {
                settled = Settled::Unknown;
            }
            let is_last = self.forgets && settled == Settled::Unknown;
            if is_last || Instant::now() > end || !error.may_pass() {
                return (settled, Err(error));
            }
            sleep(Duration::from_millis(1 + self.rng.below(40))).await;
        }
    }

    fn note<C: Command>(&self, id: &EntityId, result: &Result<C::Reply, AskError>) {
        let (number, name) = (self.number, C::NAME);
        self.entity.world.inner.say(30 ^ number << 8, || {
            let node = self.asked.map_or("no node".into(), |node| format!("node {node}"));
            let came = match result {
                Ok(reply) => format!("answered {}", text(reply)),
                Err(error) => error.to_string(),
            };
            format!("{id}: {name} sim-{number} at {node}: {came}")
        });
    }

    /// One try.
    async fn once<C: Command>(&mut self, id: &EntityId) -> Result<C::Reply, AskError>
    where
        E: Handle<C>,
    {
        let inner = &self.entity.world.inner;
        let found = self.node();
        self.asked = found.as_ref().map(|(process, _)| process.node);
        let Some((process, node)) = found else { return Err(AskError::ShuttingDown) };
        let command = C::decode(C::VERSION, &self.payload).map_err(AskError::Codec)?;
        let entity = node.entity::<E>(&self.entity.key)?;
        self.forgets = settings(&entity).dedup_count == 0;
        let ask = entity.ask(command).request_id(self.request.clone()).timeout(TRY).into_future();
        match inner.call(&process, TRY + LATER, ask).await {
            Some(result) => result,
            None if process.is_dead() => Err(AskError::Lost { entity: id.clone() }),
            None => {
                inner.violated(format!("V: node {} does not answer {id} at all", process.node));
                Err(AskError::Timeout { entity: id.clone() })
            }
        }
    }

    fn node(&mut self) -> Option<(Arc<Process>, Arc<Node>)> {
        let inner = &self.entity.world.inner;
        match self.entity.node {
            Some(node) => inner.process(NodeId(node)),
            None => inner.any(&mut self.rng),
        }
    }
}

impl World {
    /// An entity, to be asked as an application would: through any node, again and again with one
    /// request id until the outcome is known. What it is asked and answers is checked in the end.
    #[must_use]
    pub fn entity<E: EventSourced>(&self, key: impl Into<String>) -> SimEntity<E> {
        SimEntity::new(self, key.into())
    }

    /// Asks an entity: `world.entity::<E>(key).ask(command)`.
    ///
    /// # Errors
    /// As [`SimEntity::ask`].
    pub async fn ask<E: Handle<C>, C: duractor::Command>(
        &self,
        key: impl Into<String>,
        command: C,
    ) -> Result<C::Reply, duractor::AskError> {
        self.entity::<E>(key).ask(command).await
    }
}
