//! Singleton actors, in an application that used ractor before it used Duractor.

use duractor::{
    NodeError, SchemaFile, Singleton,
    actor::{Accept, Fenced, Local, SingletonActor},
};
use futures_util::future::join_all;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};

use self::existing::{Collector, Counter, Log, Msg, Store};
use crate::common::*;

/// Plain ractor code. Its migration is the two lines that implement `Message`.
mod existing {
    use super::{Actor, ActorProcessingErr, ActorRef, Arc, Duration, Mutex, RpcReplyPort};

    pub(super) type Log = Arc<Mutex<Vec<String>>>;

    pub(super) enum Msg {
        AddAfter(Duration, RpcReplyPort<u64>),
        Reset,
        Panic(RpcReplyPort<()>),
    }
    impl ractor::Message for Msg {}

    pub(super) enum Store<T> {
        Put(T),
        Take(RpcReplyPort<Vec<T>>),
    }
    impl<T: Send + 'static> ractor::Message for Store<T> {}

    /// Counts, and logs under a label. It has a child.
    pub(super) struct Counter<const VARIANT: usize>(pub(super) Log, pub(super) u64);

    impl<const VARIANT: usize> Actor for Counter<VARIANT> {
        type Msg = Msg;
        type State = u64;
        type Arguments = Arc<()>;

        async fn pre_start(
            &self,
            myself: ActorRef<Msg>,
            alive: Arc<()>,
        ) -> Result<u64, ActorProcessingErr> {
            Actor::spawn_linked(None, Collector::default(), vec![alive], myself.get_cell()).await?;
            self.0.lock().unwrap().push(format!("start {}", self.1));
            Ok(0)
        }

        async fn handle(
            &self,
            _: ActorRef<Msg>,
            message: Msg,
            count: &mut u64,
        ) -> Result<(), ActorProcessingErr> {
            match message {
                Msg::AddAfter(delay, reply) => {
                    tokio::time::sleep(delay).await;
                    *count += 1;
                    let _ = reply.send(*count);
                }
                Msg::Reset => *count = 0,
                Msg::Panic(_reply) => panic!("a bug"),
            }
            Ok(())
        }

        async fn post_stop(&self, _: ActorRef<Msg>, _: &mut u64) -> Result<(), ActorProcessingErr> {
            self.0.lock().unwrap().push(format!("stop {}", self.1));
            Ok(())
        }
    }

    pub(super) struct Collector<T>(std::marker::PhantomData<fn(T)>);

    impl<T> Default for Collector<T> {
        fn default() -> Self {
            Self(std::marker::PhantomData)
        }
    }

    impl<T: Send + 'static> Actor for Collector<T> {
        type Msg = Store<T>;
        type State = Vec<T>;
        type Arguments = Vec<T>;

        async fn pre_start(
            &self,
            _: ActorRef<Store<T>>,
            all: Vec<T>,
        ) -> Result<Vec<T>, ActorProcessingErr> {
            Ok(all)
        }

        async fn handle(
            &self,
            _: ActorRef<Store<T>>,
            message: Store<T>,
            all: &mut Vec<T>,
        ) -> Result<(), ActorProcessingErr> {
            match message {
                Store::Put(item) => all.push(item),
                Store::Take(reply) => drop(reply.send(std::mem::take(all))),
            }
            Ok(())
        }
    }
}

commands! {
    struct AddAfter(u64) -> u64;
    struct Reset -> ();
    struct Panic -> ();
    struct Unlisted -> ();
}

type Anywhere = Counter<0>;
type Leading = Counter<1>;
/// An actor that no node registers.
type Absent = Counter<2>;
/// An actor that lists a command twice.
struct Twice;

impl<const VARIANT: usize> SingletonActor for Counter<VARIANT> {
    const NAME: &'static str = ["a/counter", "leading", "absent"][VARIANT];
    const ON_LEADER: bool = VARIANT == 1;
    type Commands = (AddAfter, Reset, Panic);
}

impl<const VARIANT: usize> Accept<AddAfter> for Counter<VARIANT> {
    fn message(AddAfter(ms): AddAfter, reply: RpcReplyPort<u64>) -> Msg {
        Msg::AddAfter(millis(ms), reply)
    }
}

impl<const VARIANT: usize> Accept<Reset> for Counter<VARIANT> {
    fn message(_: Reset, reply: RpcReplyPort<()>) -> Msg {
        let _ = reply.send(());
        Msg::Reset
    }
}

impl<const VARIANT: usize> Accept<Panic> for Counter<VARIANT> {
    fn message(_: Panic, reply: RpcReplyPort<()>) -> Msg {
        Msg::Panic(reply)
    }
}

impl Accept<Unlisted> for Anywhere {
    fn message(_: Unlisted, _: RpcReplyPort<()>) -> Msg {
        Msg::Reset
    }
}

/// What the instances of a counter leave behind.
#[derive(Clone, Default)]
struct Traces {
    log: Log,
    /// The child of each instance has a clone.
    alive: Arc<Mutex<Vec<std::sync::Weak<()>>>>,
}

impl Traces {
    fn register<const VARIANT: usize>(&self, node: NodeBuilder) -> NodeBuilder {
        let traces = self.clone();
        node.singleton_actor(move |run: Singleton| {
            let alive = Arc::new(());
            traces.alive.lock().unwrap().push(Arc::downgrade(&alive));
            (Counter::<VARIANT>(traces.log.clone(), run.token()), alive)
        })
    }

    fn sim<const VARIANT: usize>(&self, nodes: u32) -> Sim {
        let traces = self.clone();
        Sim::new(move |node, _: &World| traces.register::<VARIANT>(node)).nodes(nodes).shards(3)
    }

    fn alive(&self) -> usize {
        self.alive.lock().unwrap().iter().filter(|it| it.strong_count() > 0).count()
    }

    fn log(&self) -> Vec<String> {
        self.log.lock().unwrap().clone()
    }
}

async fn add<const VARIANT: usize>(world: &World, node: u32, ms: u64) -> Fenced<u64> {
    let counter = world.node(node).unwrap().singleton_actor::<Counter<VARIANT>>();
    counter.timeout(secs(20)).ask(AddAfter(ms)).await.unwrap()
}

fn leader(world: &World, among: &[u32]) -> u32 {
    *among.iter().find(|node| world.node(**node).unwrap().leader().is_leader()).unwrap()
}

#[test]
fn actor_follows_the_leader_and_is_killed_on_a_deposed_one() {
    let traces = Traces::default();
    passes(traces.sim::<1>(3), 1, async |world: World| {
        let first = add::<1>(&world, 1, 0).await;
        for node in [2, 3] {
            let next = add::<1>(&world, node, 0).await;
            assert_eq!((next.reply, next.token), (node.into(), first.token));
        }
        assert_eq!(traces.log().last(), Some(&format!("start {}", first.token)));
        let old = leader(&world, &[1, 2, 3]);
        let others: Vec<_> = (1..=3).filter(|node| *node != old).collect();
        world.partition(&[old], &others);
        world.advance(secs(5)).await;
        let second = add::<1>(&world, others[0], 0).await;
        assert!(second.reply == 1 && second.token > first.token, "{second:?}");
        let new = world.node(leader(&world, &others)).unwrap();
        let token = new.leader().run_if_leader(async |it| it.token()).await.unwrap();
        assert_eq!((second.token >> 32, traces.alive()), (token, 1));
        assert!(!traces.log().contains(&format!("stop {}", first.token)));
        let cut_off = world.node(old).unwrap().singleton_actor::<Leading>().timeout(secs(1));
        let error = cut_off.ask(AddAfter(0)).await.unwrap_err();
        assert_mentions(&error.to_string(), &["shard 0"]);
        world.heal();
    });
}

#[test]
fn planned_move_answers_queued_commands_before_the_next_instance_starts() {
    let traces = Traces::default();
    passes(traces.sim::<1>(3), 1, async |world: World| {
        let first = add::<1>(&world, 1, 0).await.token;
        let old = leader(&world, &[1, 2, 3]);
        let other = old % 3 + 1;
        let queued = join_all([300; 3].map(|ms| add::<1>(&world, other, ms)));
        let moved = async {
            world.advance(millis(100)).await;
            let late = async {
                world.advance(millis(300)).await;
                add::<1>(&world, other, 0).await
            };
            tokio::join!(world.shut_down(old), late).1
        };
        let (queued, late) = tokio::join!(queued, moved);
        assert!(queued.iter().all(|it| it.token == first), "{queued:?}");
        assert!(late.reply == 1 && late.token > first, "{late:?}");
        let expected = [format!("stop {first}"), format!("start {}", late.token)];
        assert!(traces.log().ends_with(&expected), "{:?}", traces.log());
        world.restart(old);
    });
}

#[test]
fn actor_is_reached_from_every_node_after_splits() {
    passes(Traces::default().sim::<0>(3), 1, async |world: World| {
        for shard in 0..3 {
            world.cluster(1).unwrap().split(ShardId(shard), "a test").await.unwrap();
        }
        world.advance(secs(30)).await;
        let first = add::<0>(&world, 1, 0).await;
        for node in 1..=3 {
            let next = add::<0>(&world, node, 0).await;
            assert_eq!((next.reply - first.reply, next.token), (node.into(), first.token));
            let node = world.node(node).unwrap();
            let unlisted = node.singleton_actor::<Anywhere>().ask(Unlisted).await.unwrap_err();
            let absent = node.singleton_actor::<Absent>().ask(Reset).await.unwrap_err();
            for error in [unlisted, absent] {
                assert!(matches!(error, AskError::UnknownCommand { .. }), "{error}");
            }
        }
    });
}

async fn standalone(traces: &Traces) -> (Node, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (traces.register::<0>(Node::builder(dir.path())).start().await.unwrap(), dir)
}

#[tokio::test]
async fn failed_actor_restarts_with_a_higher_token_and_gets_no_command_twice() {
    let traces = Traces::default();
    let (node, _dir) = standalone(&traces).await;
    let counter = node.singleton_actor::<Anywhere>().timeout(secs(60));
    let first = counter.ask(AddAfter(0)).await.unwrap();
    counter.ask(Reset).await.unwrap();
    assert_eq!(counter.ask(AddAfter(0)).await.unwrap(), first);

    let error = counter.ask(Panic).await.unwrap_err();
    assert!(matches!(error, AskError::Lost { .. }), "{error}");
    let second = counter.ask(AddAfter(0)).await.unwrap();
    assert!(second.reply == 1 && second.token > first.token, "{second:?}");
    node.shutdown().await;
    let [first, second] = [first.token, second.token];
    let expected = [format!("start {first}"), format!("start {second}"), format!("stop {second}")];
    assert_eq!(traces.log(), expected);
    assert!(matches!(counter.ask(Reset).await, Err(AskError::ShuttingDown)));
}

#[test]
fn commands_count_against_the_limit_after_their_callers_time_out() {
    passes(Traces::default().sim::<0>(1), 1, async |world: World| {
        add::<0>(&world, 1, 0).await;
        let counter = world.node(1).unwrap().singleton_actor::<Anywhere>().timeout(secs(1));
        let delays = std::iter::once(5_000).chain([0; 1_023]);
        let mut asks = Vec::new();
        for ms in delays {
            let counter = counter.clone();
            asks.push(tokio::spawn(async move { counter.ask(AddAfter(ms)).await }));
            world.advance(millis(if ms > 0 { 100 } else { 0 })).await;
        }
        for result in join_all(asks).await {
            assert!(matches!(result, Ok(Err(AskError::Timeout { .. }))), "{result:?}");
        }
        let error = counter.ask(AddAfter(0)).await.unwrap_err();
        assert!(matches!(error, AskError::Busy { waiting: 1_024, .. }), "{error}");
        world.advance(secs(6)).await;
        assert_eq!(add::<0>(&world, 1, 0).await.reply, 1_026);
    });
}

/// An actor that ignores messages of any type.
struct Ignoring<M>(std::marker::PhantomData<fn(M)>);

macro_rules! ignore_messages {
    ($message:ty) => {
        type Msg = $message;
        type State = ();
        type Arguments = ();

        async fn pre_start(&self, _: ActorRef<$message>, (): ()) -> Result<(), ActorProcessingErr> {
            Ok(())
        }
    };
}

impl<M: ractor::Message> Actor for Ignoring<M> {
    ignore_messages!(M);
}

impl Actor for Twice {
    ignore_messages!(Local<()>);
}

impl SingletonActor for Twice {
    const NAME: &'static str = "twice";
    type Commands = (Reset, Reset);
}

impl Accept<Reset> for Twice {
    fn message(_: Reset, _: RpcReplyPort<()>) -> Local<()> {
        Local(())
    }
}

#[tokio::test]
async fn node_does_not_start_with_a_duplicate_name_or_command() {
    let dir = tempfile::tempdir().unwrap();
    let task = Node::builder(dir.path()).singleton("leading", async |_| Ok(()));
    let error = Traces::default().register::<1>(task).start().await.err().unwrap();
    assert!(matches!(error, NodeError::DuplicateSingleton { .. }), "{error}");
    let twice = Node::builder(dir.path()).singleton_actor(|_| (Twice, ()));
    assert_mentions(&twice.start().await.err().unwrap().to_string(), &["twice", "Reset"]);
}

#[test]
fn schema_file_has_the_commands_of_an_actor() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("schemas.jsonl");
    SchemaFile::new(&path).singleton_actor::<Leading>().update(true).check().unwrap();
    let text = std::fs::read_to_string(path).unwrap();
    assert_mentions(&text, &["duractor.actor.leading", "AddAfter", "Panic"]);
}

/// Sends a message to a new actor, and returns whether ractor announces it to other processes.
async fn is_announced<M: ractor::Message>(message: M) -> bool {
    let (actor, _) = Actor::spawn(None, Ignoring::<M>(Default::default()), ()).await.unwrap();
    assert!(actor.cast(message).is_ok());
    actor.drain_and_wait(None).await.unwrap();
    actor.supports_remoting()
}

#[tokio::test]
async fn existing_actors_run_beside_a_node() {
    let (node, _dir) = standalone(&Traces::default()).await;
    // The items are neither serializable nor `Sync`.
    let (store, _) = Actor::spawn(None, Collector::default(), Vec::new()).await.unwrap();
    assert!(store.cast(Store::Put(std::cell::Cell::new(7))).is_ok());
    let taken = store.call(Store::Take, None).await.ok().unwrap().unwrap();
    assert_eq!(taken, [std::cell::Cell::new(7)]);
    store.stop(None);

    assert!(!is_announced(Msg::Reset).await && !is_announced(Store::Put(1)).await);
    assert!(!is_announced(Local(secs(1))).await && !is_announced(Local((1_usize, ()))).await);
    assert!(is_announced(()).await && is_announced(1_u64).await);
    assert!(is_announced(String::new()).await && is_announced(vec![true]).await);
    assert!(!is_announced(Local(())).await);
    node.shutdown().await;
}
