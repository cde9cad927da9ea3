//! The slow, failing network between the sites.

use std::sync::Weak;

use bytes::Bytes;
use duractor_backup::site::{self, SiteError, SiteLink};

use crate::scenarios::everything::prelude::*;

/// The time that a message takes in each direction, and how much longer some take.
const LATENCY_MS: u64 = 100;
const JITTER_MS: u64 = 20;
const LATE_MS: u64 = 4_000;
/// A time limit beyond those of the operations themselves.
const CALL_TIMEOUT: Duration = Duration::from_secs(40);

pub(crate) struct Wan(Mutex<State>);

pub(crate) struct State {
    rng: Rng,
    /// The deployment that each site's addresses lead to.
    pub(crate) worlds: BTreeMap<usize, Weak<World>>,
    /// The handle of each process, by its deployment.
    pub(crate) handles: BTreeMap<(usize, Boot), site::Site>,
    /// The directions in which messages are lost.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// The site that a disaster has cut off.
    pub(crate) isolated: Option<usize>,
    /// The probability that a message is lost, and that it is late.
    pub(crate) loss: f64,
}

impl Wan {
    pub(crate) fn new(rng: &mut Rng) -> Arc<Self> {
        let (worlds, handles, cut) = Default::default();
        let state = State { rng: rng.fork(), worlds, handles, cut, isolated: None, loss: 0.0 };
        Arc::new(Self(Mutex::new(state)))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(crate) fn link(self: &Arc<Self>, from: usize, process: &Arc<Process>) -> Arc<dyn SiteLink> {
        Arc::new(Link { wan: Arc::downgrade(self), from, process: process.clone() })
    }

    /// Runs an operation on a node of a site.
    pub(crate) async fn operate<T, F>(
        &self,
        world: &World,
        node: NodeId,
        operation: impl FnOnce(site::Site) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, SiteError>>,
    {
        let (process, _) = world.process(node).ok_or("the node is down")?;
        let handle = self.state().handles.get(&(world.number, process.boot)).cloned();
        let operation = operation(handle.ok_or("the node does not replicate")?);
        let reply = world.place(node).call(&process, CALL_TIMEOUT, operation).await;
        reply.ok_or("the node is down")?.map_err(|error| error.to_string())
    }

    /// Carries a message, or fails like a connection that is reset.
    async fn travel(&self, from: usize, to: usize) -> Result<(), String> {
        let (ms, is_lost) = {
            let State { rng, loss, .. } = &mut *self.state();
            let most = if rng.chance(*loss) { LATE_MS } else { JITTER_MS };
            (LATENCY_MS + rng.below(most), rng.chance(*loss))
        };
        wait(ms).await;
        let state = self.state();
        let is_cut =
            state.cut.contains(&(from, to)) || [Some(from), Some(to)].contains(&state.isolated);
        if is_cut || is_lost { Err("the connection was reset".to_owned()) } else { Ok(()) }
    }
}

struct Link {
    wan: Weak<Wan>,
    from: usize,
    process: Arc<Process>,
}

impl SiteLink for Link {
    /// Sends a request to `http://SITE:N`, which is the site's `N`th node, counting in a circle.
    fn call(&self, url: &str, request: Bytes) -> BoxFuture<'static, Result<Bytes, BoxError>> {
        let to = url.strip_prefix("http://").and_then(|it| it.split_once(':'));
        let to: Option<(usize, usize)> =
            to.and_then(|(site, node)| site.parse().ok().zip(node.parse().ok()));
        let (wan, from) = (self.wan.upgrade().filter(|_| !self.process.is_dead()), self.from);
        // A request arrives even if its sender has stopped waiting.
        let exchange = tokio::spawn(async move {
            let (wan, (to, node)) = wan.zip(to).ok_or("the network is gone")?;
            wan.travel(from, to).await?;
            let world = wan.state().worlds.get(&to).and_then(Weak::upgrade);
            let world = world.ok_or("the site does not exist")?;
            let node = world.ids()[node % world.ids().len()];
            let answer = |site: site::Site| async move { site.answer(&request).await };
            let reply = wan.operate(&world, node, answer).await;
            wan.travel(to, from).await.and(reply)
        });
        Box::pin(async move { Ok(exchange.await??) })
    }
}
