//! The protocol before membership: checking whether a cluster exists, and requesting to join it.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use duractor_journal::{
    Env, Member, Transport,
    transport::{Channel, Event, Receiver},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;

use super::{
    connect::Connect,
    discovery::{Discovery, find_all},
    rpc::Calls,
    wire::{Message, Reply, Request, decode},
};
use crate::{
    cluster::{
        data_dir::identity::{Identity, Stage},
        model::{
            error::{ClusterError, Refusal},
            event::LEVEL,
            properties::{About, Properties},
        },
    },
    config::Config,
    net::link::ASKING,
};

/// The timeout for one request.
const ANSWER: Duration = Duration::from_secs(3);
/// The polling interval while waiting for peers.
const LOOK: Duration = Duration::from_millis(50);

/// A node that is not yet a member of any cluster.
pub(crate) struct Asker {
    config: Config,
    env: Env,
    address: String,
    transport: Arc<dyn Transport>,
    calls: Arc<Calls>,
    ways: Vec<Arc<dyn Discovery>>,
    extra: BTreeSet<String>,
    reached: BTreeSet<String>,
}

struct Answers(Weak<Calls>);

impl Receiver for Answers {
    fn event(&self, event: Event) {
        let Some(calls) = self.0.upgrade() else { return };
        match event {
            Event::Frame { from, frame, .. } => {
                if let Ok(Message::Answer { id, reply }) = decode(&frame) {
                    calls.answered(from, id, reply);
                }
            }
            Event::Down { peer, .. } => calls.gone(peer),
            Event::Up { .. } => {}
        }
    }
}

impl Asker {
    /// Creates a joining node. `extra` holds known addresses in addition to the discovered ones.
    pub(crate) fn new(
        (config, env): (&Config, &Env),
        address: String,
        transport: Arc<dyn Transport>,
        ways: Vec<Arc<dyn Discovery>>,
        extra: BTreeSet<String>,
    ) -> Self {
        let calls = Arc::new(Calls::new(transport.clone(), env.entropy.next_u64()));
        transport.listen(Channel::Cluster, Arc::new(Answers(Arc::downgrade(&calls))));
        let (config, env) = (config.clone(), env.clone());
        let reached = BTreeSet::new();
        Self { config, env, address, transport, calls, ways, extra, reached }
    }

    /// Runs discovery, dials any new addresses, and returns the number of addresses found.
    async fn look(&mut self) -> usize {
        let (mut found, errors) = find_all(&self.ways).await;
        for error in errors {
            tracing::warn!(%error, "node discovery failed");
        }
        found.extend(self.extra.iter().cloned());
        found.remove(&self.address);
        found.remove(&self.config.net.listen);
        for address in &found {
            if self.reached.insert(address.clone()) {
                self.transport.reach(address);
            }
        }
        found.len()
    }

    /// Returns the peers that may be cluster members, excluding others that are also trying to
    /// join.
    fn members(&self) -> impl Iterator<Item = Member> + use<> {
        self.transport.peers().into_iter().filter(|peer| peer.incarnation != ASKING)
    }

    /// Fails if a node that can be reached within a short time belongs to a cluster. Unreachable
    /// nodes are ignored.
    pub(crate) async fn expect_no_cluster(&mut self) -> Result<(), ClusterError> {
        if self.look().await == 0 {
            return Ok(());
        }
        // Start the deadline only now, because DNS lookups can take longer.
        let until = Instant::now() + Duration::from_millis(2 * self.config.timing.peer_timeout_ms);
        let (mut asked, mut answers) = (BTreeSet::new(), FuturesUnordered::new());
        while Instant::now() < until || !answers.is_empty() {
            for peer in self.members().filter(|peer| asked.insert(*peer)) {
                let calls = self.calls.clone();
                answers.push(async move { (peer, calls.ask(peer, Request::Which, ANSWER).await) });
            }
            tokio::select! {
                biased;
                Some((peer, Ok(Reply::Cluster { cluster, .. }))) = answers.next() => {
                    let address = format!("node {}", peer.node);
                    return Err(ClusterError::ClusterExists { cluster, address });
                }
                () = tokio::time::sleep(LOOK) => {}
            }
        }
        Ok(())
    }

    /// Requests to join until the node is admitted. Returns the identity for the data directory.
    pub(crate) async fn join(&mut self, connect: &dyn Connect) -> Result<Identity, ClusterError> {
        let token = self.env.entropy.next_u64().max(1);
        let timing = &self.config.timing;
        let limit_ms = timing.join_timeout_ms;
        // This node's previous process can count as up until its exit is detected.
        let patience = Duration::from_millis(5 * timing.peer_timeout_ms);
        let discovery = &self.config.discovery;
        let (mut pause, longest) = (discovery.retry_min_ms, discovery.retry_max_ms);
        let began = Instant::now();
        let mut look_at = began;
        let (mut last, mut told) = (String::new(), BTreeSet::new());
        while began.elapsed() < Duration::from_millis(limit_ms) {
            if Instant::now() >= look_at {
                self.look().await;
                let jitter = self.env.entropy.next_u64() % (pause / 2 + 1);
                look_at = Instant::now() + Duration::from_millis(pause + jitter);
                pause = (pause * 2).min(longest);
            }
            for peer in self.members() {
                match self.ask(peer, token).await {
                    Ok(identity) => return Ok(identity),
                    Err(Refusal::NotLeader { address: Some(address) }) => {
                        if self.reached.insert(address.clone()) {
                            self.transport.reach(&address);
                        }
                        last = format!("the cluster leader at {address} does not respond");
                    }
                    Err(refusal @ Refusal::OtherCluster { .. }) => return Err(refusal.into()),
                    Err(refusal @ Refusal::StillUp { .. }) if began.elapsed() > patience => {
                        return Err(refusal.into());
                    }
                    Err(refusal) => {
                        last = refusal.to_string();
                        if told.insert(last.clone()) {
                            tracing::info!(%peer, why = last, "this node has not been admitted to the cluster yet");
                        }
                    }
                }
            }
            tokio::time::sleep(LOOK).await;
        }
        if last.is_empty() {
            last = self.nobody(connect);
        }
        Err(ClusterError::TimedOut { what: "joining the cluster", after_ms: limit_ms, last })
    }

    /// Explains why joining failed when no member has responded.
    fn nobody(&self, connect: &dyn Connect) -> String {
        let what = if self.transport.peers().is_empty() {
            let why = |at: &String| Some(format!("; {at}: {}", connect.unreached(at)?));
            let why: String = self.reached.iter().filter_map(why).collect();
            format!("no other node can be reached{why}")
        } else {
            "all reachable nodes are also waiting to join".to_owned()
        };
        format!("{what}. If this cluster was never formed, start one node, once, with `bootstrap`")
    }

    async fn ask(&self, peer: Member, token: u64) -> Result<Identity, Refusal> {
        let (node, address) = (self.config.node_id(), self.address.clone());
        let about = About::silent(Properties::of(&self.config), LEVEL);
        let request = Request::Join { node, address, token, about: Some(about) };
        match self.calls.ask(peer, request, ANSWER).await? {
            Reply::Welcome { cluster_id, incarnation, shards, members } => {
                let mut identity =
                    Identity::new(&self.config, cluster_id, incarnation, Stage::Member);
                identity.shards = shards;
                identity.peers = members;
                Ok(identity)
            }
            _ => Err(Refusal::NotNow { reason: "unexpected response to the join request".into() }),
        }
    }
}
