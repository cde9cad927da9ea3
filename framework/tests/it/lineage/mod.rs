//! Tests of restored directories, and of the lineages that restores and forced clusters begin.

mod clusters;
mod standalone;
mod target;

use duractor::cluster::Lineage;

use crate::common::*;

const SHARDS: u16 = 2;
/// An upper bound for every wait. Only a failing test reaches it.
const TIMEOUT: Duration = secs(60);

/// An entity whose old events are deleted, so that it needs its snapshot.
struct Counter;

#[derive(Event)]
struct Counted {
    by: u64,
}

commands! {
    struct Count { by: u64 } -> u64;
    /// Delivers a count of 10 to the counter `receiver`, and sets a reminder that counts 100.
    struct StartWork -> ();
}

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Event = Counted;
    type Commands = (Count, StartWork);

    fn apply(total: &mut u64, Counted { by }: &Counted) {
        *total += by;
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(2).keep_snapshots(1).delete_events(true)
    }
}

handler!(Counter, Count, |total, Count { by }, _| {
    if by == 0 { Effect::reply(*total) } else { Self::persist(Counted { by }).reply(|it| *it) }
});

handler!(Counter, StartWork, |_, _, _| {
    let effect = Effect::nothing().deliver::<Self, _>("receiver", Count { by: 10 });
    effect.remind_after("soon", Duration::ZERO, Count { by: 100 }).no_reply()
});

fn with_kinds(builder: NodeBuilder) -> NodeBuilder {
    builder.register(Counter).register(Account::default())
}

async fn count(node: &Node, key: &str, by: u64) -> u64 {
    let counter = node.entity::<Counter>(key).unwrap();
    counter.ask(Count { by }).with_generated_request_id().timeout(TIMEOUT).await.unwrap()
}

async fn until(what: &str, is_done: impl AsyncFn() -> bool) {
    until_within(TIMEOUT, what, is_done).await;
}

/// Returns a lock's token and the leader's token.
async fn tokens(node: &Node) -> [u64; 2] {
    let guard = node.lock("fence").unwrap().try_acquire(TIMEOUT).await.unwrap();
    let lock = guard.token();
    guard.release().await.unwrap();
    [lock, node.leader().run_if_leader(async |leadership| leadership.token()).await.unwrap()]
}

#[track_caller]
fn assert_higher(after: [u64; 2], before: [u64; 2]) {
    assert!(after[0] > before[0] && after[1] > before[1], "{after:?} follow {before:?}");
    assert!(after[0] < 1 << 53 && after[1] < 1 << 31, "{after:?}");
}

fn plan(shards: u16) -> RestorePlan {
    let mut plan = RestorePlan::new("test", shards, Timestamp(1_700_000_000_000));
    plan.segment_bytes = 64 << 10;
    plan
}

/// The data of an idle node.
#[derive(Clone)]
struct Backup {
    plan: RestorePlan,
    entities: Vec<Vec<EventRecord>>,
    deleted: Vec<Snapshot>,
    /// The number of times that it was used as a restorer.
    uses: Arc<AtomicUsize>,
}

impl Backup {
    async fn of(node: &Node) -> Self {
        let (journal, mut entities, mut deleted) = (node.journal(), Vec::new(), Vec::new());
        for shard in (0..journal.shards()).map(ShardId) {
            let all = journal.entities(shard, None, 1000).await.unwrap();
            for id in all.into_iter().filter(RestoreTarget::keeps) {
                entities.push(journal.replay(&id, ReplayRange::ALL).try_concat().await.unwrap());
                if journal.head(&id).await.unwrap().deleted_to > Seq::ZERO {
                    deleted.extend(node.snapshots().load(&id, Criteria::ALL).await.unwrap());
                }
            }
        }
        let mut plan = plan(journal.shards());
        plan.after_lineage = node.lineage().number();
        Self { plan, entities, deleted, uses: Arc::default() }
    }

    /// Returns a backup in which the counters `0` to `7` are at 5, and have deleted events.
    async fn of_counters() -> Self {
        let node = World::new().builder().register(Counter).start().await.unwrap();
        for key in (0..8).map(|key| key.to_string()) {
            for _ in 0..5 {
                count(&node, &key, 1).await;
            }
        }
        until("the deletions", async || Self::of(&node).await.deleted.len() == 8).await;
        let backup = Self::of(&node).await;
        node.shutdown().await;
        backup
    }

    async fn restore_into(&self, dir: &Path) -> Result<Lineage, BoxError> {
        let target = RestoreTarget::open(dir, Env::production(), self.plan.clone()).await?;
        let (journal, shards) = (target.journal(), self.plan.shards);
        for records in self.entities.iter().filter(|records| !records.is_empty()) {
            journal.import(records.clone(), target.epoch(records[0].entity.shard(shards))).await?;
        }
        for snapshot in &self.deleted {
            let epoch = target.epoch(snapshot.entity.shard(shards));
            target.snapshots().save(vec![snapshot.clone()], Retention::All).await?;
            journal.skip_to(&snapshot.entity, snapshot.seq, epoch).await?;
        }
        Ok(target.finish().await?)
    }
}

impl Restorer for Backup {
    fn restore(&self, dir: PathBuf, _: Env) -> BoxFuture<'static, Result<bool, BoxError>> {
        self.uses.fetch_add(1, SeqCst);
        let backup = self.clone();
        Box::pin(async move { backup.restore_into(&dir).await.map(|_| true) })
    }
}

async fn check_counters(node: &Node) {
    for key in 0..8 {
        assert_eq!(count(node, &key.to_string(), 0).await, 5, "counter {key}");
    }
}
