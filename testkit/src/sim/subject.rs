//! The commands sent to each entity, and the check of their replies against its journal.

#[cfg(test)]
mod tests;

use std::{
    any::{Any, type_name},
    collections::BTreeMap,
    sync::Arc,
};

use bytes::Bytes;
use duractor::{
    AskError, Command, EntityRef, Event, EventSourced, Handle, Node, RequestId, testing,
};
use duractor_journal::{EntityId, EventRecord, Seq, Tenant};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::history::{
    CommandOutcome, EntityViolation, HandlerContext, JournalModel, SentCommand, reply,
};

/// All entities that received commands, by kind and key. An upgrade can give an entity further
/// Rust types, each of which is a subject of its own.
#[derive(Default)]
pub(super) struct Subjects {
    all: Mutex<BTreeMap<(String, Tenant), Known>>,
}

/// An entity by its Rust type: as a `Subject`, and as `Any` for downcasting to that type.
type Known = BTreeMap<&'static str, (Arc<dyn Subject>, Arc<dyn Any + Send + Sync>)>;

impl Subjects {
    pub(super) fn of<E: EventSourced>(
        &self,
        tenant: &Tenant,
        key: &str,
    ) -> Result<Arc<TypedSubject<E>>, AskError> {
        let id = tenant.entity_id(E::KIND, key)?;
        let mut all = self.all.lock();
        let types = all.entry((id.to_string(), tenant.clone())).or_default();
        let version = types.len();
        let of = types.entry(type_name::<E>()).or_insert_with(|| {
            let of = Arc::new(TypedSubject::<E> { id, version, commands: Mutex::default() });
            (of.clone(), of)
        });
        // The names of types are not always unique.
        of.1.clone().downcast().map_err(|_| AskError::UnknownCommand {
            kind: E::KIND.to_owned(),
            command: "for two entity types with this kind name".to_owned(),
        })
    }

    pub(super) fn all(&self) -> Vec<Arc<dyn Subject>> {
        self.all
            .lock()
            .values()
            .flat_map(BTreeMap::values)
            .map(|(subject, _)| subject.clone())
            .collect()
    }
}

/// An entity to check at the end of a run.
pub(super) trait Subject: Send + Sync {
    fn id(&self) -> &EntityId;

    /// Returns whether a node has registered this Rust type.
    fn is_registered(&self, node: &Node) -> bool;

    /// Treats the commands that got their reply after this logical time as having an unknown
    /// outcome, because a restore may undo them.
    #[cfg(feature = "backup")]
    fn forget_replies_after(&self, time: u64);

    /// Returns the entity's journal from a node, once that node has caught up.
    fn journal<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, Result<Vec<EventRecord>, AskError>>;

    /// Returns the entity's revision and encoded in-memory state, from the node that runs it.
    fn state<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, Result<(Seq, Bytes), AskError>>;

    /// Returns whether the states that handlers saw can be reconstructed from a journal that ends
    /// at `last`. If the first events were deleted, that is possible from the first event that
    /// holds a complete state.
    fn is_known(&self, journal: &[EventRecord], last: Seq) -> bool;

    /// Checks the results of the commands sent from the logical time `since` against the journal,
    /// and returns their number.
    fn check(
        &self,
        node: &Node,
        journal: &[EventRecord],
        state: &[u8],
        since: u64,
    ) -> Result<u64, String>;
}

/// One entity and the commands sent to it.
pub(super) struct TypedSubject<E: EventSourced> {
    id: EntityId,
    /// The number of earlier types of this entity, which keeps their request ids apart.
    version: usize,
    commands: Mutex<Vec<SentCommand<E>>>,
}

impl<E: EventSourced> TypedSubject<E> {
    pub(super) fn id(&self) -> &EntityId {
        &self.id
    }

    /// Records a command before it is sent. Returns its number within this entity and its request
    /// id.
    pub(super) fn begin<C: Command>(&self, began: u64, payload: Bytes) -> (u64, RequestId)
    where
        E: Handle<C>,
    {
        let id = self.id.clone();
        let judge =
            move |entity: &E, state: &E::State, (revision, now, request): HandlerContext<'_>| {
                let context = testing::context(id.clone(), revision, now, Some(request.clone()));
                testing::decide(entity, state, C::decode(C::VERSION, &payload)?, &context)
            };
        let mut commands = self.commands.lock();
        let number = commands.len() as u64;
        let request = match self.version {
            0 => format!("sim-{number}"),
            version => format!("sim{}-{number}", version + 1),
        };
        // These formats are always valid request ids.
        let request = RequestId::new(&request).expect("the request id is valid");
        commands.push(SentCommand {
            name: C::NAME,
            request: request.clone(),
            began,
            settled: CommandOutcome::Unknown,
            seen: Vec::new(),
            judge: Arc::new(judge),
            reply: reply::<C>,
        });
        (number, request)
    }

    pub(super) fn end(&self, number: u64, settled: CommandOutcome) {
        self.commands.lock()[number as usize].settled = settled;
    }
}

impl<E: EventSourced> Subject for TypedSubject<E> {
    fn id(&self) -> &EntityId {
        &self.id
    }

    fn is_registered(&self, node: &Node) -> bool {
        self.entity(node).is_ok()
    }

    #[cfg(feature = "backup")]
    fn forget_replies_after(&self, time: u64) {
        for command in self.commands.lock().iter_mut() {
            if matches!(command.settled, CommandOutcome::Replied { at, .. } if at > time) {
                command.settled = CommandOutcome::Unknown;
            }
        }
    }

    fn journal<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, Result<Vec<EventRecord>, AskError>> {
        Box::pin(async move { testing::records(&self.entity(node)?).await })
    }

    fn state<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, Result<(Seq, Bytes), AskError>> {
        Box::pin(async move { testing::state_bytes(&self.entity(node)?).await })
    }

    fn is_known(&self, journal: &[EventRecord], last: Seq) -> bool {
        match journal.first() {
            None => last == Seq::ZERO,
            Some(first) => {
                first.seq.0 == 1
                    || testing::is_deletion(first)
                    || E::Event::is_whole_state() && journal.iter().any(|it| !testing::is_kept(it))
            }
        }
    }

    fn check(
        &self,
        node: &Node,
        journal: &[EventRecord],
        state: &[u8],
        since: u64,
    ) -> Result<u64, String> {
        let found = self.entity(node).map_err(|error| error.to_string())?;
        let (entity, settings) = (testing::shared(&found), testing::settings(&found));
        let book =
            JournalModel::<E>::read(journal, settings).map_err(|error| format!("S: {error}"))?;
        let mut commands = self.commands.lock();
        for command in commands.iter_mut() {
            command.seen = testing::seen(&self.id, &command.request);
        }
        let commands: Vec<_> =
            commands.iter().filter(|it| it.began >= since && book.has(it)).collect();
        let checked = book.check(&entity, &commands, state);
        checked.map_err(|EntityViolation { encoded, what, at }| {
            let (id, journal) = (&self.id, book.print(&self.id, at));
            format!("{encoded}: {id}: {what}\n{journal}")
        })
    }
}

impl<E: EventSourced> TypedSubject<E> {
    fn entity(&self, node: &Node) -> Result<EntityRef<E>, AskError> {
        node.tenant(Tenant::of(&self.id)).entity(self.id.local_key())
    }
}
