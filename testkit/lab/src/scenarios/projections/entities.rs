//! The workload's entities. Each state lists the numbers that were written, in order, so it shows
//! the committed events even if the journal has deleted them.

use duractor::{DurableState, Replace, projection::ConsistencyToken, query::EventQuery};

use crate::scenarios::prelude::*;

const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of entities of each kind.
const KEYS: usize = 3;
/// A draft deletes itself when it has this many numbers.
const DRAFT_LEN: usize = 4;
/// The tags, each with the divisor of the numbers that have it.
const TAGS: [(&str, u64); 2] = [("third", 3), ("fourth", 4)];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Keeps its events.
    Kept,
    /// Deletes the events behind its snapshots.
    Trimmed,
    /// Has durable state.
    Card,
    /// Deletes itself every few writes, and is then used again.
    Draft,
}

impl Kind {
    pub(super) const ALL: [Kind; 4] = [Kind::Kept, Kind::Trimmed, Kind::Card, Kind::Draft];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Kind::Kept => "kept",
            Kind::Trimmed => "trimmed",
            Kind::Card => "card",
            Kind::Draft => "draft",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entity {
    pub(super) kind: Kind,
    pub(super) key: usize,
}

/// The numbers of each entity, in a state or in a read model.
pub(super) type Lists = BTreeMap<Entity, Vec<u64>>;

macro_rules! with_entity {
    ($node:ident, $entity:ident, $it:ident => $call:expr) => {{
        let key = $entity.key.to_string();
        match $entity.kind {
            Kind::Kept => with_entity!($node.entity::<Kept>(&key)?, $it, $call),
            Kind::Trimmed => with_entity!($node.entity::<Trimmed>(&key)?, $it, $call),
            Kind::Card => with_entity!($node.entity::<Card>(&key)?, $it, $call),
            Kind::Draft => with_entity!($node.entity::<Draft>(&key)?, $it, $call),
        }
    }};
    ($reference:expr, $it:ident, $call:expr) => {{
        let $it = $reference;
        $call
    }};
}

impl Entity {
    pub(super) fn all() -> impl Iterator<Item = Entity> {
        Kind::ALL.into_iter().flat_map(|kind| (0..KEYS).map(move |key| Entity { kind, key }))
    }

    pub(super) fn of(id: &EntityId) -> Entity {
        let is_it = |it: &Entity| it.kind.name() == id.kind() && id.key().parse() == Ok(it.key);
        Entity::all().find(is_it).expect("queries select only the workload's entities")
    }

    pub(super) fn id(self) -> EntityId {
        EntityId::new(self.kind.name(), &self.key.to_string()).expect("the id is valid")
    }

    /// Returns whether the entity's state is the list of all its events.
    pub(super) fn is_log(self) -> bool {
        matches!(self.kind, Kind::Kept | Kind::Trimmed)
    }

    pub(super) async fn add(
        self,
        node: &Node,
        numbers: Vec<u64>,
    ) -> Result<ConsistencyToken, AskError> {
        let add = Add(numbers);
        with_entity!(node, self, it => Ok(it.ask(add).timeout(ASK_TIMEOUT).with_token().await?.1))
    }

    pub(super) async fn read(self, node: &Node) -> Result<Vec<u64>, AskError> {
        with_entity!(node, self, it => it.ask(Read).timeout(ASK_TIMEOUT).await)
    }
}

/// The event type of the queries.
#[derive(Debug, Clone)]
pub(super) enum Fact {
    Added(u64),
    Replaced(Vec<u64>),
}

impl Fact {
    /// The order-sensitive fold that every read model computes.
    pub(super) fn fold_into(&self, list: &mut Vec<u64>) {
        match self {
            Fact::Added(number) => list.push(*number),
            Fact::Replaced(state) => list.clone_from(state),
        }
    }
}

/// Returns the query for some kinds, optionally limited to events that have a tag.
pub(super) fn query(kinds: &[Kind], is_tagged: bool) -> EventQuery<Fact> {
    let added: fn(Added) -> Fact = |event| Fact::Added(event.number);
    let query = kinds.iter().fold(EventQuery::new(), |query, kind| match kind {
        Kind::Kept => query.kind::<Kept>(added),
        Kind::Trimmed => query.kind::<Trimmed>(added),
        Kind::Card => query.kind::<Card>(|event| Fact::Replaced(event.into_state())),
        Kind::Draft => query.kind::<Draft>(added),
    });
    TAGS.iter().filter(|_| is_tagged).fold(query, |query, (tag, _)| query.tag(*tag))
}

pub(super) fn has_tag(number: u64) -> bool {
    TAGS.iter().any(|(_, divisor)| number.is_multiple_of(*divisor))
}

pub(super) fn register(builder: NodeBuilder, snapshot_every: u64) -> NodeBuilder {
    let settings = EntitySettings::default().snapshot_every(snapshot_every).keep_snapshots(1);
    builder
        .register::<Kept>(List(settings.clone()))
        .register::<Trimmed>(List(settings.clone().delete_events(true)))
        .register::<Draft>(List(settings.clone()))
        .register(Card(settings))
}

#[derive(Event)]
#[event(name = "added")]
pub(super) struct Added {
    pub(super) number: u64,
}

commands! {
    pub(super) struct Add(Vec<u64>) -> ();
    pub(super) struct Read -> Vec<u64>;
}

/// An event-sourced kind, given by its index in [`Kind::ALL`].
pub(super) struct List<const KIND: usize>(EntitySettings);

pub(super) type Kept = List<{ Kind::Kept as usize }>;
type Trimmed = List<{ Kind::Trimmed as usize }>;
type Draft = List<{ Kind::Draft as usize }>;

impl<const KIND: usize> EventSourced for List<KIND> {
    const KIND: &'static str = Kind::ALL[KIND].name();
    type State = Vec<u64>;
    type Event = Added;
    type Commands = (Add, Read);

    fn apply(list: &mut Vec<u64>, event: &Added) {
        list.push(event.number);
    }

    fn tags(&self, event: &Added) -> Vec<String> {
        let tags = TAGS.iter().filter(|(_, divisor)| event.number.is_multiple_of(*divisor));
        tags.map(|(tag, _)| (*tag).to_owned()).collect()
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

impl<const KIND: usize> Handle<Add> for List<KIND> {
    fn handle(&self, list: &Vec<u64>, Add(numbers): Add, _: &Context) -> Effect<Self, ()> {
        let deletes = Kind::ALL[KIND] == Kind::Draft && list.len() + numbers.len() >= DRAFT_LEN;
        let effect =
            Self::persist_all(numbers.into_iter().map(|number| Added { number }).collect());
        if deletes { effect.delete().no_reply() } else { effect.no_reply() }
    }
}

impl<const KIND: usize> Handle<Read> for List<KIND> {
    fn handle(&self, list: &Vec<u64>, _: Read, _: &Context) -> Effect<Self, Vec<u64>> {
        Effect::reply(list.clone())
    }
}

struct Card(EntitySettings);

impl DurableState for Card {
    const KIND: &'static str = Kind::Card.name();
    type State = Vec<u64>;
    type Commands = (Add, Read);

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Card, Add, |list, Add(numbers), _| {
    Self::update(list, |list| list.extend(numbers)).no_reply()
});

handler!(Card, Read, |list, _, _| Effect::reply(list.clone()));
