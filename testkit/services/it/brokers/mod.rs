//! Sources and publishers with the simulated broker. This file has the entity that they share.

mod letters;
mod positions;
mod publishing;
mod records;
mod stalls;

use std::cell::Cell;

use duractor::broker::*;

use crate::common::*;

const IN: &str = "in";
const TIMEOUT: Duration = secs(60);
/// The handler panics on this number while [`IS_BROKEN`] is set.
const POISON: u64 = 666;

thread_local! {
    static IS_BROKEN: Cell<bool> = const { Cell::new(true) };
}

/// A list of numbers.
struct List;

#[derive(Event)]
struct Pushed {
    number: u64,
}

commands! {
    struct Push(u64) -> ();
    /// Waits until the list is not empty.
    struct PushLater(u64) -> ();
    struct Read -> Vec<u64>;
    struct Clear -> ();
}

impl EventSourced for List {
    const KIND: &'static str = "list";
    type State = Vec<u64>;
    type Event = Pushed;
    type Commands = (Push, PushLater, Read, Clear);

    fn apply(list: &mut Vec<u64>, event: &Pushed) {
        list.push(event.number);
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().idle_timeout(secs(5))
    }
}

handler!(List, Push, |_, Push(number), _| {
    if number == POISON && IS_BROKEN.get() {
        // The simulator would report a panic that reaches the hook.
        std::panic::resume_unwind(Box::new("this number is poison"));
    }
    Self::persist(Pushed { number }).unstash().no_reply()
});
handler!(List, PushLater, |list, PushLater(number), _| match list.is_empty() {
    true => Effect::stash(PushLater(number)),
    false => Self::persist(Pushed { number }).no_reply(),
});
handler!(List, Read, |list, Read, _| Effect::reply(list.clone()));
handler!(List, Clear, |_, Clear, _| Effect::nothing().delete().no_reply());

fn json(world: &World) -> Source {
    Source::json::<List, Push>(world.broker(), IN)
}

/// Creates the topic with one partition, when the first node starts.
fn one_partition(world: &World) -> &World {
    let broker = world.broker();
    world.shared("topic", || broker.create_topic(IN, 1));
    world
}

fn sim_of(source: impl Fn(&World) -> Source + Send + Sync + 'static) -> Sim {
    Sim::new(move |node, world: &World| node.register(List).source(source(world))).shards(2)
}

/// Runs a script on one node with the JSON source, whose topic has one partition.
fn on_one_node(script: impl AsyncFn(World) + Sync) {
    passes(sim_of(|world| json(one_partition(world))).nodes(1), 1, async |world: World| {
        world.broker().set_fault_rate(0.0);
        script(world).await;
    });
}

fn send(world: &World, key: &str, numbers: impl IntoIterator<Item = u64>) {
    numbers.into_iter().for_each(|it| _ = world.broker().send(IN, key, it.to_string()));
}

fn sources(world: &World) -> Sources {
    (1..=world.nodes()).find_map(|node| world.node(node)).unwrap().sources()
}

async fn list(world: &World, key: &str) -> Vec<u64> {
    world.node(1).unwrap().entity::<List>(key).unwrap().ask(Read).timeout(TIMEOUT).await.unwrap()
}

/// Returns the source's first status that satisfies a condition.
async fn status(world: &World, what: &str, is: impl Fn(&SourceStatus) -> bool) -> SourceStatus {
    let mut found = None;
    let is_found = async || {
        found = sources(world).status(IN).await.ok().filter(&is);
        found.is_some()
    };
    world.until(what, TIMEOUT, is_found).await;
    found.unwrap()
}

/// Waits until the source has passed all records.
async fn caught_up(world: &World) -> SourceStatus {
    let records = world.broker().records(IN);
    let ends: BTreeMap<_, _> = records.iter().map(|it| (it.partition, it.offset)).collect();
    status(world, "the source has caught up", |status| {
        let is_past =
            |at, last| status.partitions.iter().any(|it| it.partition == at && it.position > last);
        !status.partitions.is_empty()
            && status.lag() == 0
            && ends.iter().all(|(at, last)| is_past(*at, *last))
    })
    .await
}

async fn assert_list(world: &World, key: &str, expected: impl IntoIterator<Item = u64>) {
    caught_up(world).await;
    assert_eq!(list(world, key).await, Vec::from_iter(expected), "{key}");
}
