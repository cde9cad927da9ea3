//! Tests of cluster singletons: where they run, and what moves or stops them.

use crate::common::*;

/// Record of a singleton's runs.
#[derive(Default)]
struct Seen {
    running: AtomicUsize,
    /// The maximum number of concurrent runs.
    max_concurrent: AtomicUsize,
    /// Node and fencing token of each run.
    runs: Mutex<Vec<(u32, u64)>>,
}

impl Seen {
    fn runs(&self) -> Vec<(u32, u64)> {
        self.runs.lock().unwrap().clone()
    }
}

/// Guard that counts a run as active until it is dropped.
struct Running(Arc<Seen>);

impl Running {
    fn begin(seen: &Arc<Seen>, node: u32, singleton: &Singleton) -> Self {
        let running = seen.running.fetch_add(1, SeqCst) + 1;
        seen.max_concurrent.fetch_max(running, SeqCst);
        seen.runs.lock().unwrap().push((node, singleton.token()));
        Self(seen.clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

async fn start(view: &Arc<View>, node: u32, seen: &Arc<Seen>) -> Node {
    let seen = seen.clone();
    let run = move |singleton: Singleton| {
        let seen = seen.clone();
        async move {
            let _running = Running::begin(&seen, node, &singleton);
            assert!(singleton.is_current());
            singleton.ending().await;
            // Simulate cleanup that takes a while.
            sleep(secs(1)).await;
            Ok(())
        }
    };
    let builder = view.builder().register(Account::default());
    builder.singleton("worker", run).start().await.unwrap()
}

struct Pair {
    group: Arc<Group>,
    views: [Arc<View>; 2],
    nodes: [Node; 2],
    seen: Arc<Seen>,
}

impl Pair {
    async fn start() -> Self {
        let (group, seen) = (Group::new(), Arc::new(Seen::default()));
        let views = [View::new(&group, 1), View::new(&group, 2)];
        let nodes = [start(&views[0], 1, &seen).await, start(&views[1], 2, &seen).await];
        Self { group, views, nodes, seen }
    }

    async fn elect(&self, leader: usize) {
        self.group.elect(Some(&self.views[leader]), &[&self.views[0], &self.views[1]]);
        sleep(millis(20)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn singleton_runs_on_its_shard_owner() {
    let pair = Pair::start().await;
    sleep(secs(1)).await;
    assert!(pair.seen.runs().is_empty(), "the shard has no owner yet");
    for leader in [0, 1, 0, 1] {
        pair.elect(leader).await;
        assert_eq!(pair.seen.running.load(SeqCst), 1);
        assert_eq!(pair.seen.runs().last().unwrap().0, leader as u32 + 1);
    }
    assert_eq!(pair.seen.max_concurrent.load(SeqCst), 1, "runs must not overlap");
    let tokens: Vec<u64> = pair.seen.runs().iter().map(|(_, token)| *token).collect();
    assert!(tokens.windows(2).all(|two| two[0] < two[1]), "tokens must increase: {tokens:?}");
    finish_all(pair.nodes).await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_singleton_to_finish() {
    let pair = Pair::start().await;
    pair.elect(0).await;
    let began = Instant::now();
    pair.nodes[0].shutdown().await;
    assert_eq!(pair.seen.running.load(SeqCst), 0);
    assert!(began.elapsed() >= secs(1));
    pair.elect(1).await;
    assert_eq!(pair.seen.runs().last().unwrap().0, 2);
    assert_eq!(pair.seen.max_concurrent.load(SeqCst), 1);
    finish(pair.nodes[1].clone()).await;
}

#[tokio::test(start_paused = true)]
async fn killed_node_drops_its_singleton() {
    let pair = Pair::start().await;
    pair.elect(0).await;
    pair.nodes[0].kill().await;
    sleep(millis(20)).await;
    assert_eq!(pair.seen.running.load(SeqCst), 0);
    pair.elect(1).await;
    assert_eq!((pair.seen.running.load(SeqCst), pair.seen.max_concurrent.load(SeqCst)), (1, 1));
    finish(pair.nodes[1].clone()).await;
}

/// A singleton that fails, panics or returns is restarted with exponential backoff. Each run has a
/// higher token than the previous one.
#[tokio::test(start_paused = true)]
async fn finished_singleton_is_restarted() {
    let (group, seen) = (Group::new(), Arc::new(Seen::default()));
    let view = View::new(&group, 1);
    let (tries, runs) = (Arc::new(AtomicUsize::new(0)), seen.clone());
    let run = move |singleton: Singleton| {
        let (tries, runs) = (tries.clone(), runs.clone());
        async move {
            let _running = Running::begin(&runs, 1, &singleton);
            match tries.fetch_add(1, SeqCst) {
                0 => Err("no".into()),
                1 => panic!("planted"),
                2 => Ok(()),
                _ => {
                    singleton.entity::<Account>("a")?.ask(Add { by: 1 }).await?;
                    singleton.ending().await;
                    Ok(())
                }
            }
        }
    };
    let builder = view.builder().register(Account::default());
    let node = builder.singleton("worker", run).start().await.unwrap();
    group.elect(Some(&view), &[&view]);
    sleep(millis(50)).await;
    assert_eq!(seen.runs().len(), 1);
    for (after, runs) in [(100, 2), (200, 3), (400, 4), (5_000, 4)] {
        sleep(millis(after)).await;
        assert_eq!(seen.runs().len(), runs);
    }
    assert!(seen.runs().windows(2).all(|two| two[0].1 < two[1].1), "{:?}", seen.runs());
    assert_eq!(total(&node, "a").await, 1);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn names_are_checked() {
    let world = World::new();
    let idle = |_: Singleton| std::future::ready(Ok(()));
    let twice = world.builder().singleton("a", idle).singleton("a", idle).start().await;
    assert!(matches!(twice, Err(NodeError::DuplicateSingleton { name }) if name == "a"));
    assert_err!(world.builder().singleton("", idle).start().await, NodeError::InvalidId(_));
}

#[tokio::test(start_paused = true)]
async fn singleton_runs_on_single_node() {
    let (world, seen) = (World::new(), Arc::new(Seen::default()));
    let runs = seen.clone();
    let run = move |singleton: Singleton| {
        let running = Running::begin(&runs, 1, &singleton);
        async move {
            let _running = running;
            singleton.ending().await;
            Ok(())
        }
    };
    let node = world.builder().singleton("worker", run).start().await.unwrap();
    sleep(millis(5)).await;
    assert_eq!(seen.running.load(SeqCst), 1);
    assert!(seen.runs()[0].1 >= 1);
    finish(node).await;
    assert_eq!(seen.running.load(SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn workers_spread_over_shards_and_shard_workers_run_once_per_shard() {
    type Running = Arc<Mutex<Vec<(String, usize, u16)>>>;
    type Ran = Result<(), BoxError>;
    fn work(running: &Running) -> impl Fn(Singleton) -> BoxFuture<'static, Ran> + use<> {
        let running = running.clone();
        move |worker: Singleton| {
            let running = running.clone();
            Box::pin(async move {
                let entry = (worker.name().to_owned(), worker.index(), worker.shard().0);
                assert!(worker.is_current() && worker.token() > 0);
                running.lock().unwrap().push(entry);
                worker.ending().await;
                Ok(())
            })
        }
    }
    let (mail, each) = (Running::default(), Running::default());
    let view = View::leading();
    let builder = view.builder().workers("mail", 6, work(&mail)).shard_workers("each", work(&each));
    let node = builder.start().await.unwrap();
    sleep(millis(50)).await;
    let mut mail = mail.lock().unwrap().clone();
    mail.sort();
    let names: Vec<_> = mail.iter().map(|(name, index, _)| format!("{name}/{index}")).collect();
    assert_eq!(names, ["mail-0/0", "mail-1/1", "mail-2/2", "mail-3/3", "mail-4/4", "mail-5/5"]);
    for shard in 0..group::SHARDS {
        let here = mail.iter().filter(|(_, _, at)| *at == shard).count();
        assert!((1..=2).contains(&here), "6 workers on 4 shards: {mail:?}");
    }
    let mut each = each.lock().unwrap().clone();
    each.sort();
    let of = |shard: u16| (format!("each@{shard}"), usize::from(shard), shard);
    assert_eq!(each, (0..group::SHARDS).map(of).collect::<Vec<_>>());
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn node_with_failed_log_runs_no_singleton() {
    let seen = Arc::new(Seen::default());
    let view = View::leading();
    let runs = seen.clone();
    let run = move |singleton: Singleton| {
        let running = Running::begin(&runs, 1, &singleton);
        async move {
            let _running = running;
            std::future::pending().await
        }
    };
    let builder = view.builder().register(Account::default()).singleton("worker", run);
    let node = builder.start().await.unwrap();
    sleep(millis(20)).await;
    assert_eq!(seen.running.load(SeqCst), 1);
    view.fail_writes(Some(JournalError::Failed { cause: "planted".into() }));
    account(&node, "a").ask(Add { by: 1 }).await.unwrap_err();
    sleep(millis(20)).await;
    assert_eq!(seen.running.load(SeqCst), 0);
    node.kill().await;
}
