//! Tests of deleting entities.

mod moved;
mod projected;
mod recovery;

use crate::common::*;

const SETTLE: Duration = millis(100);
const MINUTE: Duration = secs(60);

#[derive(Event)]
pub(crate) struct Added {
    by: i64,
}

commands! {
    pub(crate) struct Add(pub(crate) i64) -> i64;
    /// Adds 1 and handles the stashed commands.
    pub(crate) struct Open {} -> ();
    /// Adds an amount, replies with the total and deletes the entity.
    pub(crate) struct Close(pub(crate) i64) -> i64;
    /// Sets a reminder and a timer, which each add 1 after a minute.
    pub(crate) struct AddLater {} -> ();
    /// Delivers `AddWhenPositive` to another tally, and adds 1,000 when it has been executed.
    pub(crate) struct Pay(String) -> ();
    pub(crate) struct AddWhenPositive(i64) -> ();
}

outcomes! {
    pub(crate) struct Paid(Outcome<AddWhenPositive>) -> ();
}

#[derive(Default)]
pub(crate) struct Tally(pub(crate) EntitySettings);

impl EventSourced for Tally {
    const KIND: &'static str = "tally";
    type State = i64;
    type Event = Added;
    type Commands = (Add, Get, Open, Close, AddLater, Pay, AddWhenPositive, Paid);

    fn apply(total: &mut i64, added: &Added) {
        *total += added.by;
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Tally, Add, |_, Add(by), _| Self::persist(Added { by }).reply(|total| *total));
handler!(Tally, Get, |total, _, _| Effect::reply(*total));
handler!(Tally, Open, |_, _, _| Self::persist(Added { by: 1 }).unstash().no_reply());

handler!(Tally, Close, |_, Close(by), _| {
    Self::persist(Added { by }).delete().reply(|total| *total)
});

handler!(Tally, AddLater, |_, _, _| {
    Effect::reply(()).remind_after("r", MINUTE, Add(1)).timer("t", MINUTE, Add(1))
});

handler!(Tally, Pay, |_, Pay(to), _| {
    Effect::reply(()).deliver_then::<Tally, _, Paid>(to, AddWhenPositive(10))
});

handler!(Tally, AddWhenPositive, |total, add, _| {
    if *total > 0 { Self::persist(Added { by: add.0 }).no_reply() } else { Effect::stash(add) }
});

handler!(Tally, Paid, |_, _, _| Self::persist(Added { by: 1000 }).no_reply());

async fn start(world: &World, settings: EntitySettings) -> Node {
    let env = env_with(WallClock::starting_at(1_000_000));
    world.builder().env(env).register(Tally(settings)).start().await.unwrap()
}

pub(crate) fn tally(node: &Node, key: &str) -> EntityRef<Tally> {
    node.entity(key).unwrap()
}

pub(crate) async fn keys<E: EventSourced>(node: &Node) -> Vec<String> {
    let mut keys = node.keys::<E>(None, 1000).await.unwrap();
    keys.sort();
    keys
}

#[tokio::test(start_paused = true)]
async fn deleted_entity_is_gone_and_its_key_can_be_used_again() {
    let (world, settings) = (World::new(), EntitySettings::default().snapshot_every(2));
    let node = start(&world, settings.clone()).await;
    let (a, b) = (tally(&node, "a"), tally(&node, "b"));
    for entity in [&a, &a, &a, &b] {
        entity.ask(Add(5)).await.unwrap();
        sleep(SETTLE).await;
    }
    a.ask(AddLater {}).await.unwrap();
    assert_eq!(a.ask(Close(1)).request_id(request("close")).await.unwrap(), 16);
    assert_eq!(keys::<Tally>(&node).await, ["b"]);
    sleep(SETTLE).await;
    assert_eq!(active::<Tally>(&node), 1);
    let head = world.journal.head(a.id()).await.unwrap();
    assert_eq!(head, Head { last_seq: Seq(6), deleted_to: Seq(5) });
    assert_eq!(world.snapshots.load(a.id(), Criteria::up_to(Seq(5))).await.unwrap(), None);
    sleep(2 * MINUTE).await;
    assert_eq!(a.ask(Get {}).await.unwrap(), 0, "neither the reminder nor the timer has fired");
    assert!(node.inspect().entity(a.id()).await.unwrap().unwrap().is_deleted);
    assert!(!a.delete().await.unwrap() && !tally(&node, "new").delete().await.unwrap());
    assert_eq!(world.journal.head(a.id()).await.unwrap(), head);
    node.kill().await;

    let node = start(&world, settings).await;
    let a = tally(&node, "a");
    assert_eq!(a.ask(Add(2)).await.unwrap(), 2);
    assert_eq!(a.ask(Close(1)).request_id(request("close")).await.unwrap(), 16, "a retry");
    assert_eq!(keys::<Tally>(&node).await, ["a", "b"]);
    let history = a.history(Seq(1), 10).await.unwrap();
    assert_eq!(history.iter().map(|it| (it.seq, it.event.by)).collect::<Vec<_>>(), [(Seq(7), 2)]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn commands_behind_a_deletion_see_the_default_state() {
    let node = start(&World::new(), EntitySettings::default()).await;
    let a = tally(&node, "a");
    a.tell(Add(5)).unwrap();
    a.tell(AddLater {}).unwrap();
    a.tell(Close(0)).unwrap();
    a.tell(AddLater {}).unwrap();
    assert_eq!(a.ask(Add(1)).await.unwrap(), 1);
    sleep(2 * MINUTE).await;
    assert_eq!(a.ask(Get {}).await.unwrap(), 3, "the new reminder and timer have fired");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn delivery_outlives_its_sender_without_creating_it_again() {
    for restarts in [false, true] {
        let world = World::new();
        let mut node = start(&world, EntitySettings::default()).await;
        tally(&node, "a").ask(Pay("b".into())).await.unwrap();
        sleep(SETTLE).await;
        assert!(tally(&node, "a").delete().await.unwrap());
        sleep(SETTLE).await;
        let id = tally(&node, "a").id().clone();
        assert_eq!(world.journal.head(&id).await.unwrap().deleted_to, Seq::ZERO);
        if restarts {
            node.kill().await;
            node = start(&world, EntitySettings::default()).await;
        }
        tally(&node, "b").ask(Open {}).await.unwrap();
        sleep(MINUTE).await;
        assert_eq!(tally(&node, "b").ask(Get {}).await.unwrap(), 11);
        assert_eq!(keys::<Tally>(&node).await, ["b"]);
        assert_eq!(world.journal.head(&id).await.unwrap().deleted_to, Seq(1));
        assert_eq!(tally(&node, "a").ask(Get {}).await.unwrap(), 0, "the outcome is dropped");
        assert_eq!(tally(&node, "a").pending_work().await.unwrap().deliveries, []);
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_deletes_atomically_on_one_shard_and_across_shards() {
    let world = World::new();
    let node = start(&world, EntitySettings::default()).await;
    let shard = |key: &str| -> ShardId { tally(&node, key).id().shard(world.journal.shards()) };
    for is_local in [true, false] {
        let fits = |key: &String| (shard(key) == shard("a")) == is_local;
        let other = (0..).map(|n: u32| n.to_string()).find(fits).unwrap();
        let (a, b) = (tally(&node, "a"), tally(&node, &other));
        a.ask(Add(7)).await.unwrap();
        a.ask(AddLater {}).await.unwrap();
        let mut transaction = node.transaction();
        let closed = transaction.ask(&a, Close(0));
        transaction.ask(&b, Add(7));
        assert_eq!(transaction.run().await.unwrap().reply(&closed).unwrap(), 7);
        sleep(2 * MINUTE).await;
        assert_eq!(keys::<Tally>(&node).await, [other]);

        // A transaction that only reads the entity leaves it deleted.
        let mut transaction = node.transaction();
        let read = transaction.ask(&a, Get {});
        transaction.ask(&b, Close(0));
        assert_eq!(transaction.run().await.unwrap().reply(&read).unwrap(), 0);
        sleep(SETTLE).await;
        assert_eq!(keys::<Tally>(&node).await, [""; 0]);
    }
    finish(node).await;
}

struct Setting;

impl DurableState for Setting {
    const KIND: &'static str = "setting";
    type State = i64;
    type Commands = (Add,);

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(1)
    }
}

handler!(Setting, Add, |value, Add(by), _| Self::replace(value + by).reply(|value| *value));

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn durable_state_stays_deleted_in_segments_and_in_sealed_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = LogConfig::new(dir.path().join("log"));
    config.segment_bytes = 1 << 20;
    let log = LogJournal::open(config, Env::production()).await.unwrap();
    let node = Node::builder(dir.path()).journal(log.clone()).register(Setting);
    let node = node.start().await.unwrap();
    let setting = |key| node.entity::<Setting>(key).unwrap();
    for key in ["kept", "deleted", "again"] {
        setting(key).ask(Add(5)).await.unwrap();
    }
    assert!(setting("deleted").delete().await.unwrap() && setting("again").delete().await.unwrap());
    assert_eq!(keys::<Setting>(&node).await, ["kept"]);
    log.maintain().await.unwrap();
    assert_eq!(keys::<Setting>(&node).await, ["kept"]);
    assert_eq!(setting("again").ask(Add(1)).await.unwrap(), 1);
    assert_eq!(keys::<Setting>(&node).await, ["again", "kept"]);
    log.maintain().await.unwrap();
    assert_eq!(keys::<Setting>(&node).await, ["again", "kept"]);
    finish(node).await;
}
