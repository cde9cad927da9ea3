//! A [`Stage`] of real processes. Each node is another instance of the test binary.

use std::{
    collections::BTreeMap,
    future::{Future, IntoFuture},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use duractor::{AskError, Client, Command, Handle, NodeBuilder, RequestId};
use futures_util::{
    FutureExt,
    future::{BoxFuture, LocalBoxFuture},
};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{
    runtime::Runtime,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

use super::Stage;
use crate::{
    process::{
        Application, Cluster, Cut, Failure, Setup, WholeNode,
        child::{NODE_OF_A_TEST, Program},
        whole,
    },
    sim::Passes,
};

/// How long a command is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between attempts.
const PAUSE: Duration = Duration::from_millis(20);
/// Time limit for the cluster to recover after a script ends.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

type App = Arc<dyn Fn(NodeBuilder) -> NodeBuilder + Send + Sync>;

/// A test on real processes. The [`process_test`](super::process_test) attribute builds one from a
/// function.
///
/// The test binary is started once per node to run only this test. There it acts as the node and
/// never reaches the script. Any code before the call to [`test`](Self::test), such as a custom
/// `fn main`, therefore also runs in each node.
#[derive(Clone)]
pub struct OnProcesses {
    app: App,
    nodes: u32,
    shards: u16,
    config: Vec<(String, String)>,
}

impl OnProcesses {
    /// Creates a test of an application. `app` registers the application with each node. Defaults
    /// to three nodes and three shards.
    pub fn new(app: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static) -> Self {
        Self { app: Arc::new(app), nodes: 3, shards: 3, config: Vec::new() }
    }

    /// Sets the number of nodes: 1, or at least 3.
    #[must_use]
    pub fn nodes(mut self, nodes: u32) -> Self {
        self.nodes = nodes;
        self
    }

    /// Sets the number of shards.
    #[must_use]
    pub fn shards(mut self, shards: u16) -> Self {
        self.shards = shards;
        self
    }

    /// Sets a [configuration](duractor::config) key on every node.
    #[must_use]
    pub fn config(mut self, key: &str, value: impl std::fmt::Display) -> Self {
        self.config.push((key.to_owned(), value.to_string()));
        self
    }

    /// Runs the script on a new cluster in a temporary directory. `name` is the test's name, as
    /// passed to `cargo test`.
    ///
    /// # Panics
    ///
    /// Panics if the script fails or a node process exits unexpectedly. Also panics if, after all
    /// nodes are restarted and the network is healed, some shard is not served by all of its
    /// replicas within a minute.
    pub fn test<T: Passes>(&self, name: &str, script: impl AsyncFn(Processes) -> T) {
        self.test_erased(name, &|processes| Box::pin(script(processes).map(T::wrong)));
    }

    fn test_erased(&self, name: &str, script: &Script<'_>) {
        let runtime = Runtime::new()
            .unwrap_or_else(|error| panic!("failed to create a Tokio runtime: {error}"));
        if let Ok(config) = std::env::var(NODE_OF_A_TEST) {
            let ended = runtime.block_on(whole::run(&config, Arc::new(Tested(self.app.clone()))));
            if let Err(error) = &ended {
                eprintln!("a node of {name}: {error}");
            }
            std::process::exit(i32::from(ended.is_err()));
        }
        if let Err(failure) = runtime.block_on(self.run(name, script)) {
            panic!("{name}: {failure}");
        }
    }

    async fn run(&self, name: &str, script: &Script<'_>) -> Result<(), Failure> {
        let dir = tempfile::tempdir()?;
        let mut setup = Setup::new(dir.path())?;
        setup.program = Program::Test { path: std::env::current_exe()?, name: name.to_owned() };
        (setup.nodes, setup.shards) = (self.nodes, self.shards);
        (setup.proxied, setup.whole) = (true, Some(self.config.clone()));
        let processes = Processes::start(setup).await?;
        match script(processes.clone()).await {
            Some(wrong) => Err(wrong.into()),
            None => processes.end().await,
        }
    }
}

/// A test's script with its type erased. The future returns the test's error, if any.
type Script<'a> = dyn Fn(Processes) -> LocalBoxFuture<'a, Option<String>> + 'a;

/// The application under test, inside a node process.
struct Tested(App);

impl Application for Tested {
    fn register(&self, builder: NodeBuilder) -> NodeBuilder {
        (self.0)(builder)
    }

    fn handle(
        self: Arc<Self>,
        _: Arc<WholeNode>,
        _: Value,
    ) -> BoxFuture<'static, Result<Value, Failure>> {
        Box::pin(async { Err("test nodes do not handle program-specific requests".into()) })
    }
}

/// A test's handle to a cluster of real processes. Cheap to clone.
///
/// The test is a [`Client`] of the cluster. The nodes are linked by mutual TLS through a local
/// proxy, which implements partitions. Partitions work only on Linux, because elsewhere the proxy
/// cannot identify the source of a connection.
#[derive(Clone)]
pub struct Processes {
    inner: Arc<Inner>,
}

struct Inner {
    cluster: Arc<Cluster>,
    client: Client,
    asked: AtomicU64,
    tasks: Mutex<JoinSet<()>>,
    /// Whether the script has ended.
    ending: AtomicBool,
    /// Nodes that are starting.
    starting: Mutex<BTreeMap<u32, JoinHandle<()>>>,
    wrong: Mutex<Vec<String>>,
}

impl Processes {
    async fn start(setup: Setup) -> Result<Self, Failure> {
        let cluster = Cluster::start(setup).await?;
        let client = cluster.client().await?;
        let inner = Inner {
            cluster,
            client,
            asked: AtomicU64::new(0),
            tasks: Mutex::default(),
            ending: AtomicBool::new(false),
            starting: Mutex::default(),
            wrong: Mutex::default(),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns a client of the cluster, like the one an external application would use.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.inner.client
    }

    /// Heals the cluster and runs the final checks after a script.
    async fn end(&self) -> Result<(), Failure> {
        let Inner { cluster, client, ending, .. } = self.inner.as_ref();
        ending.store(true, Ordering::Relaxed);
        self.heal();
        cluster.nodes().for_each(|node| self.restart(node));
        let mut tasks = std::mem::take(&mut *self.inner.tasks.lock());
        let all = async {
            while tasks.join_next().await.transpose()?.is_some() {}
            Ok(())
        };
        let ended: Result<(), tokio::task::JoinError> = timeout(RECOVERY_TIMEOUT, all)
            .await
            .map_err(|_| "a task spawned by the test never finished")?;
        ended?;
        for node in cluster.nodes() {
            self.started(node).await;
        }
        let fallen = cluster.fallen().await;
        let fallen = fallen.into_iter().map(|(node, how)| format!("node {node} ended: {how}"));
        let wrong = std::mem::take(&mut *self.inner.wrong.lock());
        if let Some(wrong) = wrong.into_iter().chain(fallen).next() {
            return Err(wrong.into());
        }
        cluster.wait_whole(RECOVERY_TIMEOUT).await?;
        client.shutdown().await;
        cluster.shutdown().await
    }

    /// Waits for a node that is starting.
    async fn started(&self, node: u32) {
        let starting = self.inner.starting.lock().remove(&node);
        if let Some(starting) = starting {
            // The task records its own failure.
            let _ = starting.await;
        }
    }

    fn record_failure(&self, what: String) {
        self.inner.wrong.lock().push(what);
    }
}

impl Stage for Processes {
    fn nodes(&self) -> u32 {
        self.inner.cluster.setup().nodes
    }

    async fn ask<E: Handle<C>, C: Command>(
        &self,
        key: &str,
        command: C,
    ) -> Result<C::Reply, AskError> {
        let entity = self.inner.client.entity::<E>(key);
        let entity = entity.unwrap_or_else(|error| panic!("invalid key {key:?}: {error}"));
        let number = self.inner.asked.fetch_add(1, Ordering::Relaxed);
        let request = RequestId::new(&format!("test-{number}"));
        let request = request.unwrap_or_else(|error| unreachable!("{error}"));
        let payload = command.encode().map_err(AskError::Codec)?;
        let end = Instant::now() + RETRY_TIMEOUT;
        loop {
            let command = C::decode(C::VERSION, &payload).map_err(AskError::Codec)?;
            let ask = entity.ask(command).request_id(request.clone()).timeout(ATTEMPT_TIMEOUT);
            match ask.into_future().await {
                Err(error) if error.is_transient() && Instant::now() < end => sleep(PAUSE).await,
                result => return result,
            }
        }
    }

    fn advance(&self, time: Duration) -> impl Future<Output = ()> + Send {
        sleep(time)
    }

    async fn until(&self, what: &str, within: Duration, mut is: impl AsyncFnMut() -> bool) {
        let end = Instant::now() + within;
        while !is().await {
            assert!(Instant::now() < end, "timed out after {within:?} waiting until {what}");
            sleep(PAUSE).await;
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.inner.tasks.lock().spawn(task);
    }

    fn clients<F: Future<Output = ()> + Send + 'static>(
        &self,
        count: usize,
        client: impl Fn(Self, usize) -> F + Send + Sync + 'static,
    ) {
        let client = Arc::new(client);
        for number in 0..count {
            let (stage, client) = (self.clone(), client.clone());
            self.spawn(async move {
                while !stage.inner.ending.load(Ordering::Relaxed) {
                    client(stage.clone(), number).await;
                    sleep(PAUSE).await;
                }
            });
        }
    }

    async fn kill(&self, node: u32) {
        let starting = self.inner.starting.lock().remove(&node);
        if let Some(starting) = starting {
            // Aborting the task also kills its process.
            starting.abort();
            let _ = starting.await;
        }
        let child = self.inner.cluster.node(node);
        if let Err(error) = self.inner.cluster.kill(&[node]).await {
            self.record_failure(format!("failed to kill node {node}: {error}"));
        }
        // Report a process that had already exited by itself.
        if let Some(child) = child
            && let Ok(Some(status)) = child.fell().await
        {
            self.record_failure(format!("node {node} ended: {status}"));
        }
    }

    async fn shut_down(&self, node: u32) {
        self.started(node).await;
        if let Err(error) = self.inner.cluster.stop(node).await {
            self.record_failure(format!("node {node} failed to shut down: {error}"));
        }
    }

    fn restart(&self, node: u32) {
        let mut starting = self.inner.starting.lock();
        let cluster = &self.inner.cluster;
        if cluster.node(node).is_some() || starting.get(&node).is_some_and(|one| !one.is_finished())
        {
            return;
        }
        let stage = self.clone();
        let start = async move {
            if let Err(error) = stage.inner.cluster.restart(node).await {
                stage.record_failure(format!("node {node} failed to start:{error}"));
            }
        };
        starting.insert(node, tokio::spawn(start));
    }

    fn cut(&self, from: u32, to: u32) {
        if let Some(proxy) = self.inner.cluster.proxy() {
            proxy.cut(from, to, Cut::Stall);
        }
    }

    fn freeze(&self, node: u32, time: Duration) {
        let Some(child) = self.inner.cluster.node(node) else { return };
        if let Err(error) = child.freeze() {
            return self.record_failure(format!("failed to freeze node {node}: {error}"));
        }
        tokio::spawn(async move {
            sleep(time).await;
            // The process may have exited.
            let _ = child.thaw();
        });
    }

    fn heal(&self) {
        let cluster = &self.inner.cluster;
        if let Some(proxy) = cluster.proxy() {
            proxy.heal();
        }
        for child in cluster.nodes().filter_map(|node| cluster.node(node)) {
            // The process may have exited.
            let _ = child.thaw();
        }
    }
}
