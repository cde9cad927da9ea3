//! Tests that a corrected `apply` corrects the entities that have snapshots.

use std::collections::HashSet;

use duractor::Env;
use duractor_journal::{__private::Inline, env::Offload};
use futures_util::{FutureExt, future::BoxFuture};

use super::*;

/// Runs jobs at once, in a program with this hash.
struct Program(u64);

impl Offload for Program {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        Inline.run(job);
    }

    fn worker(&self, name: &str, work: BoxFuture<'static, ()>) {
        Inline.worker(name, work);
    }

    fn program(&self) -> Option<u64> {
        Some(self.0)
    }
}

#[derive(Event)]
struct Used(u64);

#[derive(Default, Serialize, Deserialize)]
struct Usage {
    sum: u64,
    /// Its order differs between a snapshot and a replay.
    seen: HashSet<u64>,
}

/// The release with the bug ignores large amounts.
struct Meter<const HAS_BUG: bool>(EntitySettings);

commands! {
    struct Use(u64) -> ();
    struct Sum -> u64;
}

impl<const HAS_BUG: bool> EventSourced for Meter<HAS_BUG> {
    const KIND: &'static str = "meter";
    type State = Usage;
    type Event = Used;
    type Commands = (Use, Sum);

    fn apply(usage: &mut Usage, Used(units): &Used) {
        usage.sum += if HAS_BUG && *units > 100 { 0 } else { *units };
        usage.seen.extend(0..20);
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone().snapshot_every(2)
    }
}

impl<const HAS_BUG: bool> Handle<Use> for Meter<HAS_BUG> {
    fn handle(&self, _: &Usage, Use(units): Use, _: &Context) -> Effect<Self, ()> {
        Self::persist(Used(units)).no_reply()
    }
}

impl<const HAS_BUG: bool> Handle<Sum> for Meter<HAS_BUG> {
    fn handle(&self, usage: &Usage, _: Sum, _: &Context) -> Effect<Self, u64> {
        Effect::reply(usage.sum)
    }
}

struct Deployment {
    world: World,
    dir: tempfile::TempDir,
    settings: EntitySettings,
}

impl Deployment {
    /// Lets the release with the bug write 20 meters, of which one has a large amount.
    async fn new(settings: EntitySettings) -> Self {
        let it = Self { world: World::new(), dir: tempfile::tempdir().unwrap(), settings };
        let node = it.start::<true>(1).await;
        for key in 0..20 {
            for units in [1, if key == 7 { 500 } else { 1 }, 1, 1] {
                node.entity::<Meter<true>>(&key.to_string())
                    .unwrap()
                    .ask(Use(units))
                    .await
                    .unwrap();
            }
        }
        stop(node).await;
        it
    }

    async fn start<const HAS_BUG: bool>(&self, program: u64) -> Node {
        let env = Env { offload: Arc::new(Program(program)), ..Env::production() };
        let builder = Node::builder(self.dir.path()).env(env).journal(self.world.journal.clone());
        let builder = builder.snapshots(self.world.snapshots.clone());
        builder.register(Meter::<HAS_BUG>(self.settings.clone())).start().await.unwrap()
    }

    /// Runs a release for a while, and returns the sum of the meter with the large amount.
    async fn run<const HAS_BUG: bool>(&self, program: u64) -> u64 {
        let node = self.start::<HAS_BUG>(program).await;
        let meter = node.entity::<Meter<HAS_BUG>>("7").unwrap();
        // The entity is in memory while its snapshot is compared.
        meter.ask(Sum).await.unwrap();
        sleep(secs(5)).await;
        let sum = meter.ask(Sum).await.unwrap();
        stop(node).await;
        sum
    }
}

#[tokio::test(start_paused = true)]
async fn corrected_apply_rebuilds_the_kind_once() {
    let deployment = Deployment::new(EntitySettings::default()).await;
    let (log, _guard) = Log::capture();
    assert_eq!(deployment.run::<true>(2).await, 3);
    assert_eq!(log.take(), "", "a release with the same `apply` keeps the snapshots");
    assert_eq!(deployment.run::<false>(2).await, 3, "a restart compares nothing");
    assert_eq!(deployment.run::<false>(3).await, 503);
    assert_mentions(&log.take(), &["differs from a replay", "meter/7"]);
    for program in [3, 4] {
        assert_eq!(deployment.run::<false>(program).await, 503);
    }
    assert_eq!(log.take(), "");
}

#[tokio::test(start_paused = true)]
async fn snapshot_whose_events_are_deleted_is_kept() {
    let mut deployment = Deployment::new(EntitySettings::default()).await;
    let trimmed = EntityId::new("meter", "3").unwrap();
    deployment.world.delete_to(&trimmed, 2).await;
    for deletes in [true, false] {
        deployment.settings = EntitySettings::default().delete_events(deletes);
        let sum = deployment.run::<false>(2 + u64::from(deletes)).await;
        assert_eq!(sum, if deletes { 3 } else { 503 });
        assert!(deployment.world.snapshots.load(&trimmed, Criteria::ALL).await.unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn compared_program_is_stored_as_before() {
    let deployment = Deployment::new(EntitySettings::default()).await;
    let stored = std::fs::read_to_string(deployment.dir.path().join("program")).unwrap();
    assert_eq!(stored.trim_end(), "{\"format\":1,\"program\":1}\ncrc32c 77ef37f1");
}

/// A store whose saves take much longer than its loads, like one that batches them.
struct Batching(Arc<MemorySnapshots>);

type Call<T> = BoxFuture<'static, Result<T, SnapshotError>>;

impl SnapshotStore for Batching {
    fn save(&self, snapshots: Vec<Snapshot>, retention: Retention) -> Call<Vec<Saved>> {
        let store = self.0.clone();
        sleep(secs(2)).then(move |()| store.save(snapshots, retention)).boxed()
    }

    fn load(&self, entity: &EntityId, criteria: Criteria) -> Call<Option<Snapshot>> {
        let found = self.0.load(entity, criteria);
        sleep(millis(10)).then(|()| found).boxed()
    }

    fn delete(&self, entity: &EntityId, criteria: Criteria) -> Call<u64> {
        self.0.delete(entity, criteria)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.0.shutdown()
    }
}

#[tokio::test(start_paused = true)]
async fn write_before_the_rebuild_leaves_no_snapshot_of_the_old_state() {
    let Deployment { world, dir, settings } = Deployment::new(EntitySettings::default()).await;
    let env = Env { offload: Arc::new(Program(2)), ..Env::production() };
    let builder = Node::builder(dir.path()).env(env).journal(world.journal.clone());
    let builder = builder.snapshots(Arc::new(Batching(world.snapshots.clone())));
    let node = builder.register(Meter::<false>(settings)).start().await.unwrap();
    let meter = node.entity::<Meter<false>>("7").unwrap();
    for _ in 0..2 {
        meter.ask(Use(1)).await.unwrap();
    }
    assert_eq!(meter.ask(Sum).await.unwrap(), 5, "the difference is not found yet");
    sleep(secs(5)).await;
    assert_eq!(meter.ask(Sum).await.unwrap(), 505);
    finish(node).await;
}
