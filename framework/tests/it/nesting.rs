//! Tests of the limits on nesting. This binary is not optimized, so each level takes much stack.

use std::{hint::black_box, mem::ManuallyDrop};

use duractor::{
    Json, Shape,
    codec::command::{decode_reply, encode_reply},
};
use serde_json::Value;

use crate::common::*;

const LIMIT: usize = 1024;
const STORED_LIMIT: usize = 65_536;
const TOO_DEEP: &str = "nested too deeply";

/// A type with one level for each link.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Chain(Option<Box<Chain>>);

impl Chain {
    fn of(levels: usize) -> Self {
        (0..levels).fold(Self(None), |chain, _| Self(Some(Box::new(chain))))
    }

    fn bytes(levels: usize) -> Vec<u8> {
        [vec![1; levels], vec![0]].concat()
    }

    fn levels(&self) -> usize {
        std::iter::successors(self.0.as_deref(), |chain| chain.0.as_deref()).count()
    }
}

impl Storable for Chain {
    const KIND: &'static str = "chain";
}

#[derive(Event)]
struct Linked(Chain);

#[derive(Command)]
#[command(reply = Chain)]
struct Echo(Chain);

#[test]
fn new_values_may_have_exactly_the_limit() {
    let event = Linked(Chain::of(LIMIT)).encode().unwrap();
    assert_eq!(Linked::decode("Linked", 1, &event).unwrap()[0].0.levels(), LIMIT);
    let command = Echo(Chain::of(LIMIT)).encode().unwrap();
    assert_eq!(Echo::decode(1, &command).unwrap().0.levels(), LIMIT);
    let reply = encode_reply::<Echo>(&Chain::of(LIMIT)).unwrap();
    assert_eq!(decode_reply::<Echo>(&reply).unwrap().levels(), LIMIT);

    assert_err_contains(Linked(Chain::of(LIMIT + 1)).encode(), TOO_DEEP);
    assert_err_contains(Echo(Chain::of(LIMIT + 1)).encode(), TOO_DEEP);
    assert_err_contains(encode_reply::<Echo>(&Chain::of(LIMIT + 1)), TOO_DEEP);
}

#[test]
fn enums_and_collections_are_levels_but_structs_and_siblings_are_not() {
    #[derive(Clone, Serialize, Deserialize)]
    enum Tree {
        Leaf,
        List(Vec<(u8, Tree)>),
        Map { children: BTreeMap<u8, Tree> },
    }

    #[derive(Command)]
    #[command(reply = ())]
    struct Plant(Vec<Tree>);

    let wraps: [fn(Tree) -> Tree; 2] = [
        |tree| Tree::List(vec![(0, tree)]),
        |tree| Tree::Map { children: BTreeMap::from([(0, tree)]) },
    ];
    for wrap in wraps {
        // Each wrap adds two levels to those of the vector and the leaf.
        let tree = (0..LIMIT / 2 - 1).fold(Tree::Leaf, |tree, _| wrap(tree));
        assert!(Plant(vec![tree.clone(), tree.clone()]).encode().is_ok());
        assert_err_contains(Plant(vec![wrap(tree)]).encode(), TOO_DEEP);
    }
}

/// The limit counts levels, not bytes of stack, so optimized and unoptimized builds read the same
/// values.
#[test]
fn stored_values_decode_up_to_their_own_limit() {
    let read = |levels| Linked::decode("Linked", 1, &Chain::bytes(levels));
    // Dropping the value would overflow this thread's stack.
    let deepest = ManuallyDrop::new(read(STORED_LIMIT).unwrap());
    assert_eq!(deepest[0].0.levels(), STORED_LIMIT);
    assert_err_contains(read(STORED_LIMIT + 1), TOO_DEEP);
}

/// A type whose every level takes 40 KB of stack, as that of a large enum can without optimization.
#[derive(Debug, Serialize)]
struct Heavy(Vec<Heavy>);

impl<'de> Deserialize<'de> for Heavy {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let frame = [0_u8; 40_000];
        black_box(&frame);
        // Hiding the error must not hide that the stack was too small.
        Vec::deserialize(input).map(Self).map_err(serde::de::Error::custom)
    }
}

#[test]
fn limits_do_not_depend_on_the_stack_that_a_level_takes() {
    #[derive(Command)]
    #[command(reply = ())]
    struct Weigh(Heavy, Json<Heavy>);

    let heavy = |levels| (1..levels).fold(Heavy(Vec::new()), |heavy, _| Heavy(vec![heavy]));
    let bytes = Weigh(heavy(LIMIT), Json(heavy(127))).encode().unwrap();
    assert_eq!(Weigh::decode(1, &bytes).unwrap().encode().unwrap(), bytes);
    assert_err_contains(Weigh(heavy(LIMIT + 1), Json(heavy(1))).encode(), TOO_DEEP);
    assert!(Weigh(heavy(1), Json(heavy(128))).encode().is_err());
}

#[test]
fn deep_json_is_rejected_before_it_overflows_the_stack() {
    #[derive(Event)]
    struct Noted(Json<Value>);

    let value = (0..1 << 17).fold(Value::Null, |value, _| Value::Array(vec![value]));
    assert_err_contains(ManuallyDrop::new(Noted(Json(value))).encode(), TOO_DEEP);
}

#[test]
fn rendering_is_limited_by_depth() {
    let render = |levels: usize| Shape::of::<Heavy>().to_json(&Chain::bytes(levels - 1));
    assert_eq!(render(LIMIT).unwrap().to_string().len(), 2 * LIMIT);
    assert_err_contains(render(LIMIT + 1), TOO_DEEP);
}

/// A command that is encoded without a limit, as a hostile client or an earlier release does it.
struct Unchecked(usize);

impl Command for Unchecked {
    type Reply = ();
    const NAME: &'static str = "Unchecked";
    const VERSION: u16 = 1;

    fn encode(&self) -> Result<Bytes, CodecError> {
        Ok(Chain::bytes(self.0).into())
    }

    fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError> {
        Echo::decode(version, payload).map(|Echo(chain)| Self(chain.levels()))
    }
}

commands! {
    /// Returns the levels of the state, and those of the last `Unchecked`.
    struct Measure -> (usize, usize);
    struct Grow -> ();
    struct Remind(usize) -> ();
}

#[derive(Event)]
enum Changed {
    Replaced(Chain),
    Grown,
    Received(usize),
}

struct Chains;

impl EventSourced for Chains {
    const KIND: &'static str = "chains";
    type State = (Chain, usize);
    type Event = Changed;
    type Commands = (Measure, Grow, Remind, Unchecked, Echo);

    fn apply((chain, received): &mut Self::State, event: &Changed) {
        match event {
            Changed::Replaced(new) => *chain = new.clone(),
            Changed::Grown => *chain = Chain(Some(Box::new(std::mem::take(chain)))),
            Changed::Received(levels) => *received = *levels,
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(1)
    }
}

handler!(Chains, Measure, |state, _, _| Effect::reply((state.0.levels(), state.1)));
handler!(Chains, Echo, |_, echo, _| Effect::reply(echo.0));
handler!(Chains, Grow, |_, _, _| Self::persist(Changed::Grown).no_reply());
handler!(Chains, Unchecked, |_, sent, _| Self::persist(Changed::Received(sent.0)).no_reply());
handler!(Chains, Remind, |_, remind, _| {
    Effect::nothing().remind_after("later", SECOND, Unchecked(remind.0)).no_reply()
});

async fn start_with_chain(world: &World, levels: usize) -> (Node, EntityRef<Chains>) {
    world.write("chains", "a", NewEvent::new("Replaced", 1, Chain::bytes(levels))).await;
    let node = world.builder().register(Chains).start().await.unwrap();
    let entity = node.entity("a").unwrap();
    (node, entity)
}

/// At this depth, cloning and dropping the value need a larger stack too.
#[tokio::test(start_paused = true)]
async fn entity_recovers_from_an_event_of_an_earlier_release() {
    let (node, entity) = start_with_chain(&World::new(), 40_000).await;
    entity.ask(Grow).await.unwrap();
    assert_eq!(entity.ask(Measure).await.unwrap().0, 40_001);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn state_beyond_the_limit_gets_no_snapshot() {
    let world = World::new();
    let (node, entity) = start_with_chain(&world, LIMIT - 1).await;
    // No snapshot is taken while the one after recovery is being saved.
    entity.ask(Measure).await.unwrap();
    sleep(SECOND).await;
    for _ in 0..2 {
        entity.ask(Grow).await.unwrap();
        sleep(SECOND).await;
        let snapshot = world.snapshots.load(entity.id(), Criteria::ALL).await.unwrap();
        assert_eq!(snapshot.unwrap().seq, seq(2));
    }
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn commands_that_arrive_are_new_values_but_reminders_are_stored_ones() {
    let env = env_with(WallClock::starting_at(1_000_000));
    let app = |node: NodeBuilder, _| node.env(env.clone()).register(Chains);
    let cluster = MockCluster::start(2, millis(200), app).await.led().await;
    let entity = cluster.nodes[1].entity::<Chains>("a").unwrap();
    entity.ask(Unchecked(LIMIT)).await.unwrap();
    assert_err_contains(entity.ask(Unchecked(LIMIT + 1)).await, TOO_DEEP);
    entity.ask(Remind(3 * LIMIT)).await.unwrap();
    sleep(secs(3)).await;
    assert_eq!(entity.ask(Measure).await.unwrap().1, 3 * LIMIT);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn imported_events_are_new_values() {
    let node = World::new().builder().register(Chains).start().await.unwrap();
    let import = async |key: &str, levels| {
        let hex = "01".repeat(levels) + "00";
        let line = json!({ "kind": "chains", "key": key, "name": "Replaced", "payload_hex": hex });
        let read = Import::read(line.to_string().as_bytes(), || Ok(Cursor::new(Vec::<u8>::new())));
        node.import(read.unwrap()).await
    };
    import("a", LIMIT).await.unwrap();
    assert_err_contains(import("b", LIMIT + 1).await, TOO_DEEP);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn limit_applies_on_the_entitys_own_node_too() {
    let (node, entity) = start_with_chain(&World::new(), 0).await;
    assert_eq!(entity.ask(Echo(Chain::of(LIMIT))).await.unwrap().levels(), LIMIT);
    assert_err_contains(entity.ask(Echo(Chain::of(LIMIT + 1))).await.map(drop), TOO_DEEP);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn store_returns_a_value_that_it_would_no_longer_save() {
    let world = World::new();
    let saved = [vec![1, 0, 1], Chain::bytes(3 * LIMIT)].concat();
    world.write("chain", "old", NewEvent::new("saved", 1, saved)).await;
    let node = world.builder().store::<Chain>().start().await.unwrap();
    let store = node.store::<Chain>().unwrap();
    assert_eq!(store.get("old").await.unwrap().unwrap().value.levels(), 3 * LIMIT);
    store.save("new", Chain::of(LIMIT - 1)).await.unwrap();
    assert_err_contains(store.save("new", Chain::of(LIMIT)).await, TOO_DEEP);
    finish(node).await;
}
