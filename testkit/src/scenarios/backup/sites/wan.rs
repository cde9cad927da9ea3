//! The sites of a run, and the slow, failing network between them.

use std::sync::Weak;

use bytes::Bytes;
use duractor_backup::site::{self, SiteError, SiteLink};

use super::{
    super::{
        run::Run,
        store::Bucket,
        world::{Extension, World},
    },
    entities,
};
use crate::scenarios::{deployment::Deployment, prelude::*};

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];
/// The time that a message takes in each direction, and how much longer some take.
const LATENCY_MS: u64 = 100;
const JITTER_MS: u64 = 20;
const LATE_MS: u64 = 4_000;
/// A time limit beyond those of the operations themselves.
const CALL_TIMEOUT: Duration = Duration::from_secs(40);

pub(super) struct Wan {
    pub(super) run: Arc<Run>,
    /// The number of nodes of each site.
    nodes: Vec<u32>,
    pub(super) bucket: Arc<Bucket>,
    /// Whether the last site reads the first one's backups.
    uses_bucket: bool,
    state: Lock<State>,
}

pub(super) struct State {
    rng: Rng,
    worlds: BTreeMap<usize, Arc<World>>,
    handles: BTreeMap<(usize, NodeId), (Arc<Process>, site::Site)>,
    /// The directions in which messages are lost.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// The site that a disaster has cut off.
    pub(super) isolated: Option<usize>,
    /// The probability that a message is lost, and that it is late.
    pub(super) loss: f64,
}

impl Wan {
    pub(super) fn new(run: &Arc<Run>, rng: &mut Rng) -> Arc<Self> {
        let nodes = (0..2 + rng.index(2)).map(|_| [1, 3][rng.index(2)]).collect();
        let (worlds, handles, cut) = Default::default();
        let state =
            Lock::new(State { rng: rng.fork(), worlds, handles, cut, isolated: None, loss: 0.0 });
        let (bucket, uses_bucket) = (Bucket::new(run, rng), rng.chance(0.2));
        Arc::new(Self { run: run.clone(), nodes, bucket, uses_bucket, state })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn sites(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    pub(super) fn worlds(&self) -> Vec<Arc<World>> {
        self.state().worlds.values().cloned().collect()
    }

    pub(super) fn world(&self, site: usize) -> Arc<World> {
        self.state().worlds[&site].clone()
    }

    /// Starts a site on empty machines, in place of any earlier one with its name.
    pub(super) async fn create(
        self: &Arc<Self>,
        site: usize,
        follows: Option<usize>,
        rng: &mut Rng,
    ) -> Checked {
        let urls = |site: usize| {
            (1..=self.nodes[site]).map(move |n| format!("{}=http://{site}:{n}", NAMES[site]))
        };
        let shards = 1 + rng.below(3) as u16;
        let reads_backups = self.uses_bucket && follows == Some(0) && site + 1 == self.nodes.len();
        // With a rate limit, a standby could never read backups that expire within seconds.
        let must_hurry = reads_backups && self.run.plan.backup.keep_ms < 10_000;
        let limit = if must_hurry { "0" } else { "16KiB" };
        let config = vec![
            ("site.name", NAMES[site].to_owned()),
            ("site.follow", follows.map_or("", |source| NAMES[source]).to_owned()),
            ("site.peers", self.sites().flat_map(urls).collect::<Vec<_>>().join(",")),
            ("site.interval_ms", ["100", "400"][rng.index(2)].to_owned()),
            ("site.delay_ms", if rng.chance(0.15) { "400" } else { "0" }.to_owned()),
            // The limit splits cuts into several frames.
            ("site.bytes_per_s", ["0", limit][rng.index(2)].to_owned()),
            ("site.compress", rng.chance(0.8).to_string()),
        ];
        self.run
            .recorder
            .log_step(91, || format!("{config:?}, {shards} shards, from backups: {reads_backups}"));
        let member = Member { wan: Arc::downgrade(self), site, shards, config, reads_backups };
        let bucket = (self.uses_bucket && follows.is_none()).then(|| self.bucket.clone());
        let world =
            World::extended(&self.run, self.nodes[site], bucket, Some(Box::new(member)), rng);
        let earlier = self.state().worlds.insert(site, world.clone());
        if let Some(earlier) = earlier {
            earlier.finish().await;
        }
        world.found(&world.ids()).await?;
        world.until_whole().await
    }

    pub(super) async fn finish(&self) {
        for world in self.worlds() {
            world.finish().await;
        }
        self.state().handles.clear();
    }

    /// Runs an operation on a random node of a site.
    pub(super) async fn operate<T: Send, F>(
        &self,
        site: usize,
        operation: impl FnOnce(site::Site) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, SiteError>> + Send,
    {
        let node = self.world(site).any_node(&mut self.state().rng);
        self.on((site, node), operation).await
    }

    async fn on<T: Send, F>(
        &self,
        at: (usize, NodeId),
        operation: impl FnOnce(site::Site) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, SiteError>> + Send,
    {
        let (process, handle) = self.state().handles.get(&at).cloned().ok_or("the node is down")?;
        let reply = self.world(at.0).call(&process, CALL_TIMEOUT, operation(handle)).await;
        reply.ok_or("the node is down")?.map_err(|error| error.to_string())
    }

    /// Carries a message, or fails like a connection that is reset.
    async fn travel(&self, from: usize, to: usize) -> Result<(), String> {
        let (ms, is_lost) = {
            let State { rng, loss, .. } = &mut *self.state();
            let most = if rng.chance(*loss) { LATE_MS } else { JITTER_MS };
            (LATENCY_MS + rng.below(most), rng.chance(*loss))
        };
        sleep(Duration::from_millis(ms)).await;
        let state = self.state();
        let is_cut =
            state.cut.contains(&(from, to)) || [Some(from), Some(to)].contains(&state.isolated);
        if is_cut || is_lost { Err("the connection was reset".to_owned()) } else { Ok(()) }
    }
}

/// What makes a deployment one of the sites.
struct Member {
    wan: Weak<Wan>,
    site: usize,
    shards: u16,
    config: Vec<(&'static str, String)>,
    reads_backups: bool,
}

impl Extension for Member {
    fn shards(&self) -> u16 {
        self.shards
    }

    fn config(&self) -> &[(&'static str, String)] {
        &self.config
    }

    fn register(&self, builder: NodeBuilder) -> NodeBuilder {
        entities::register(builder)
    }

    fn started(&self, process: Arc<Process>, node: &Node) {
        let Some(wan) = self.wan.upgrade() else { return };
        let link = Link { wan: self.wan.clone(), from: self.site, process: process.clone() };
        let backups = self
            .reads_backups
            .then(|| wan.bucket.location(node.env().clone(), Some(process.clone())));
        match site::Site::start(node, Arc::new(link), backups) {
            Ok(handle) => {
                drop(wan.state().handles.insert((self.site, process.node), (process, handle)))
            }
            Err(error) => wan.run.recorder.violated(format!("S: a site cannot start: {error}")),
        }
    }
}

struct Link {
    wan: Weak<Wan>,
    from: usize,
    process: Arc<Process>,
}

impl SiteLink for Link {
    fn call(&self, url: &str, request: Bytes) -> BoxFuture<'static, Result<Bytes, BoxError>> {
        let to = url.strip_prefix("http://").and_then(|it| it.split_once(':'));
        let to = to.and_then(|(site, node)| Some((site.parse().ok()?, NodeId(node.parse().ok()?))));
        let (wan, from) = (self.wan.upgrade().filter(|_| !self.process.is_dead()), self.from);
        // A request arrives even if its sender has stopped waiting.
        let exchange = tokio::spawn(async move {
            let (wan, to) = wan.zip(to).ok_or("the network is gone")?;
            wan.travel(from, to.0).await?;
            let reply = wan.on(to, |site| async move { site.answer(&request).await }).await;
            wan.travel(to.0, from).await.and(reply)
        });
        Box::pin(async move { Ok(exchange.await??) })
    }
}
