//! A standalone node in a new lineage: its tokens, its projections and its paused work.

use super::*;

fn node(dir: &Path) -> NodeBuilder {
    with_kinds(Node::builder(dir))
}

#[tokio::test]
async fn tokens_exceed_those_issued_after_the_restore_point() {
    let home = tempfile::tempdir().unwrap();
    let (sender, mut singleton_tokens) = mpsc::unbounded_channel();
    let start = async |name: &str| {
        let sender = sender.clone();
        let run = move |singleton: Singleton| {
            sender.send((singleton.token(), singleton.lineage())).unwrap();
            async move {
                singleton.ending().await;
                Ok(())
            }
        };
        // A restored directory keeps its own number of shards.
        let shards = if name == "0" { SHARDS } else { SHARDS + 1 };
        node(&home.path().join(name)).shards(shards).singleton("one", run).start().await.unwrap()
    };
    let mut current = start("0").await;
    assert_eq!((current.lineage().number(), tokens(&current).await[0]), (0, 1));
    let (mut singleton, _) = singleton_tokens.recv().await.unwrap();
    for name in ["1", "2"] {
        let backup = Backup::of(&current).await;
        tokens(&current).await;
        let before = tokens(&current).await;
        current.shutdown().await;
        let lineage = backup.restore_into(&home.path().join(name)).await.unwrap();
        assert!(lineage.number() > current.lineage().number());
        current = start(name).await;
        assert_eq!(current.lineage(), lineage);
        assert_eq!(lineage.restore_point(), Some(backup.plan.point));
        assert_higher(tokens(&current).await, before);
        let (token, seen) = singleton_tokens.recv().await.unwrap();
        assert!(token > singleton && token < 1 << 63 && seen == lineage, "{token}");
        singleton = token;
    }
    current.shutdown().await;
}

#[tokio::test]
async fn paused_work_waits_across_restarts_until_it_is_resumed() {
    let dir = tempfile::tempdir().unwrap();
    let mut backup = Backup::of_counters().await;
    backup.plan.paused = true;
    backup.restore_into(dir.path()).await.unwrap();
    let occurrences = Arc::new(AtomicUsize::new(0));
    let start = async || {
        let occurrences = occurrences.clone();
        let run = move |_: Occurrence| {
            occurrences.fetch_add(1, SeqCst);
            async { Ok(()) }
        };
        node(dir.path()).scheduled("often", "* * * * * *", run).start().await.unwrap()
    };
    let done = async |node: &Node| {
        let counts = (count(node, "sender", 0).await, count(node, "receiver", 0).await);
        (counts, occurrences.load(SeqCst) > 0)
    };
    let first = start().await;
    first.entity::<Counter>("sender").unwrap().ask(StartWork).await.unwrap();
    check_counters(&first).await;
    first.shutdown().await;

    let second = start().await;
    // This is the time in which the work would have run.
    sleep(millis(1200)).await;
    assert_eq!((second.is_work_paused(), done(&second).await), (true, ((0, 0), false)));
    assert!(second.resume_work().await.unwrap());
    until("the work", async || done(&second).await == ((100, 10), true)).await;
    second.shutdown().await;

    let third = start().await;
    assert!(!third.is_work_paused() && !third.resume_work().await.unwrap());
    third.shutdown().await;
}

/// A read model with a total for each shard.
#[derive(Clone, Default)]
pub(super) struct Totals {
    shards: Arc<Mutex<BTreeMap<ShardId, (i64, Position)>>>,
    stores_position: bool,
    ignores_reset: bool,
    pub(super) resets: Arc<AtomicUsize>,
}

impl Totals {
    pub(super) fn total(&self) -> i64 {
        self.shards.lock().unwrap().values().map(|(total, _)| total).sum()
    }
}

impl Projection for Totals {
    const NAME: &'static str = "totals";
    type Entity = Account;

    async fn project(&self, chunk: Chunk<Moved>, _: &Singleton) -> Result<(), BoxError> {
        let mut shards = self.shards.lock().unwrap();
        let (total, position) = shards.entry(chunk.shard).or_default();
        assert_eq!(*position, chunk.after);
        for one in chunk.events {
            *total += if let Moved::Added { by } = one.event { by } else { 0 };
        }
        *position = chunk.through;
        Ok(())
    }

    async fn resume(&self, worker: &Singleton) -> Result<Resume, BoxError> {
        let stored = self.shards.lock().unwrap().get(&worker.shard()).map(|(_, at)| *at);
        let stored = Resume::After(stored.unwrap_or_default());
        Ok(if self.stores_position { stored } else { Resume::Recorded })
    }

    async fn reset(&self, worker: &Singleton) -> Result<(), BoxError> {
        self.resets.fetch_add(1, SeqCst);
        if !self.ignores_reset {
            self.shards.lock().unwrap().remove(&worker.shard());
        }
        Ok(())
    }
}

async fn rebuild(stores_position: bool, ignores_reset: bool) {
    let home = tempfile::tempdir().unwrap();
    let totals = Totals { stores_position, ignores_reset, ..Totals::default() };
    let start = async |name: &str| {
        node(&home.path().join(name)).shards(1).projection(totals.clone()).start().await.unwrap()
    };
    let add = async |node: &Node, by, total| {
        account(node, "a").ask(Add { by }).await.unwrap();
        until("the projection", async || totals.total() == total).await;
    };
    let original = start("original").await;
    add(&original, 1, 1).await;
    let backup = Backup::of(&original).await;
    add(&original, 10, 11).await;
    original.shutdown().await;
    assert_eq!(totals.resets.load(SeqCst), 0);

    backup.restore_into(&home.path().join("restored")).await.unwrap();
    let restored = start("restored").await;
    if ignores_reset {
        until("the worker to fail twice", async || totals.resets.load(SeqCst) > 2).await;
        assert_eq!(totals.total(), 11);
        totals.shards.lock().unwrap().clear();
    }
    add(&restored, 100, 101).await;
    restored.shutdown().await;
    let resets = totals.resets.load(SeqCst);
    assert!(ignores_reset || resets == 1, "{resets}");

    let restarted = start("restored").await;
    add(&restarted, 1000, 1101).await;
    assert_eq!(totals.resets.load(SeqCst), resets);
    restarted.shutdown().await;
}

#[tokio::test]
async fn read_model_is_reset_once_and_rebuilt() {
    tokio::join!(rebuild(false, false), rebuild(true, false));
}

#[tokio::test]
async fn projection_with_a_position_of_the_old_lineage_stops_until_it_is_cleared() {
    rebuild(true, true).await;
}

/// A restorer that writes nothing.
struct Fixed(Result<bool, &'static str>);

impl Restorer for Fixed {
    fn restore(&self, _: PathBuf, _: Env) -> BoxFuture<'static, Result<bool, BoxError>> {
        Box::pin(std::future::ready(self.0.map_err(Into::into)))
    }
}

#[tokio::test]
async fn restore_at_startup_needs_an_empty_directory() {
    let home = tempfile::tempdir().unwrap();
    let backup = Arc::new(Backup::of_counters().await);
    let start = |name: &str, restorer: Arc<dyn Restorer>| {
        node(&home.path().join(name)).shards(1).restore_if_empty(restorer).start()
    };
    let error = start("a", Arc::new(Fixed(Err("no access")))).await.err().unwrap();
    assert!(matches!(error, NodeError::Restore(RestoreError::Failed { .. })), "{error}");
    assert!(error.to_string().contains("no access"), "{error}");
    for added in [0, 1] {
        let node = start("a", backup.clone()).await.unwrap();
        check_counters(&node).await;
        assert_eq!(count(&node, "new", 1).await, added + 1);
        node.shutdown().await;
    }
    start("b", Arc::new(Fixed(Ok(false)))).await.unwrap().shutdown().await;
    let node = start("b", backup.clone()).await.unwrap();
    assert_eq!((count(&node, "0", 0).await, backup.uses.load(SeqCst)), (0, 1));
    node.shutdown().await;
}
