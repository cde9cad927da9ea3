//! The protocol before membership: checking whether a cluster exists, and requesting to join it.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use duractor_journal::{
    Env, Member, Transport,
    transport::{Channel, Event, ProtocolVersion, Receiver},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;

use super::{
    connect::Connect,
    discovery::{Discovered, Discovery, Finder},
    rpc::RpcClient,
    wire::{Message, Reply, Request, decode},
};
use crate::{
    cluster::{
        data_dir::{
            identity::{Identity, Stage},
            misplaced,
        },
        model::{
            error::{ClusterError, RejectReason},
            event::LEVEL,
            properties::{MemberReport, Properties},
        },
    },
    config::Config,
    net::link::JOINING_INCARNATION,
};

/// The timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The polling interval while waiting for peers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A node that is not yet a member of any cluster.
pub(crate) struct Joiner {
    config: Config,
    env: Env,
    address: String,
    transport: Arc<dyn Transport>,
    calls: Arc<RpcClient>,
    finder: Finder,
    extra: BTreeSet<String>,
    reached: BTreeSet<String>,
}

struct ResponseReceiver(Weak<RpcClient>);

impl Receiver for ResponseReceiver {
    fn event(&self, event: Event) {
        let Some(calls) = self.0.upgrade() else { return };
        match event {
            Event::Frame { from, frame, .. } => {
                if let Ok(Message::Response { id, reply }) = decode(&frame) {
                    calls.on_response(from, id, reply);
                }
            }
            Event::Down { peer, .. } => calls.on_disconnect(peer),
            Event::Up { .. } => {}
        }
    }
}

impl Joiner {
    /// Creates a joining node. `extra` holds known addresses in addition to the discovered ones.
    pub(crate) fn new(
        (config, env): (&Config, &Env),
        address: String,
        transport: Arc<dyn Transport>,
        sources: &[Arc<dyn Discovery>],
        extra: BTreeSet<String>,
    ) -> Self {
        let calls = Arc::new(RpcClient::new(transport.clone(), env.entropy.next_u64()));
        transport.listen(Channel::Cluster, Arc::new(ResponseReceiver(Arc::downgrade(&calls))));
        let (config, env) = (config.clone(), env.clone());
        let (finder, reached) = (Finder::new(sources), BTreeSet::new());
        Self { config, env, address, transport, calls, finder, extra, reached }
    }

    /// Dials the discovered addresses that are new, and returns the number of addresses found.
    fn dial(&mut self, (mut found, errors): Discovered) -> usize {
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
        self.transport.peers().into_iter().filter(|peer| peer.incarnation != JOINING_INCARNATION)
    }

    /// Fails if a node that can be reached within a short time belongs to a cluster. Unreachable
    /// nodes are ignored.
    pub(crate) async fn expect_no_cluster(
        &mut self,
        connect: &dyn Connect,
    ) -> Result<(), ClusterError> {
        self.finder.find().await;
        let discovered = self.finder.finish().await;
        if self.dial(discovered) == 0 {
            return Ok(());
        }
        let wait = Duration::from_millis(2 * self.config.timing.peer_timeout_ms);
        let mut until = Instant::now() + wait;
        let (mut asked, mut responses) = (BTreeSet::new(), FuturesUnordered::new());
        while Instant::now() < until || !responses.is_empty() {
            // The wait begins after the name lookups, which can take much longer.
            if self.reached.iter().any(|address| connect.is_resolving(address)) {
                until = Instant::now() + POLL_INTERVAL + wait;
            }
            for peer in self.members().filter(|peer| asked.insert(*peer)) {
                let calls = self.calls.clone();
                responses.push(async move {
                    (peer, calls.ask(peer, Request::Which, REQUEST_TIMEOUT).await)
                });
            }
            tokio::select! {
                biased;
                Some((peer, Ok(Reply::Cluster { cluster, .. }))) = responses.next() => {
                    let address = format!("node {}", peer.node);
                    return Err(ClusterError::ClusterExists { cluster, address });
                }
                () = tokio::time::sleep(POLL_INTERVAL) => {}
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
        let still_up_timeout = Duration::from_millis(5 * timing.peer_timeout_ms);
        let discovery = &self.config.discovery;
        let (mut pause, longest) = (discovery.retry_min_ms, discovery.retry_max_ms);
        let began = Instant::now();
        let mut discover_at = began;
        let (mut last, mut logged) = (String::new(), BTreeSet::new());
        while began.elapsed() < Duration::from_millis(limit_ms) {
            if Instant::now() >= discover_at {
                let discovered = self.finder.find().await;
                self.dial(discovered);
                let jitter = self.env.entropy.next_u64() % (pause / 2 + 1);
                discover_at = Instant::now() + Duration::from_millis(pause + jitter);
                pause = (pause * 2).min(longest);
            }
            for peer in self.members() {
                match self.ask(peer, token).await {
                    Ok(identity) => return Ok(identity),
                    Err(RejectReason::NotLeader { address: Some(address) }) => {
                        if self.reached.insert(address.clone()) {
                            self.transport.reach(&address);
                        }
                        last = format!("the cluster leader at {address} does not respond");
                    }
                    Err(RejectReason::WouldReplaceDisk { .. }) => {
                        return Err(misplaced::error(&self.config));
                    }
                    Err(rejection @ RejectReason::OtherCluster { .. }) => {
                        return Err(rejection.into());
                    }
                    Err(rejection @ RejectReason::StillUp { .. })
                        if began.elapsed() > still_up_timeout =>
                    {
                        return Err(rejection.into());
                    }
                    Err(rejection) => {
                        last = rejection.to_string();
                        if logged.insert(last.clone()) {
                            tracing::info!(%peer, reason = last, "this node has not been admitted to the cluster yet");
                        }
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if last.is_empty() {
            last = self.no_response_reason(connect);
        }
        Err(ClusterError::TimedOut { what: "joining the cluster", after_ms: limit_ms, last })
    }

    /// Explains why joining failed when no member has responded.
    fn no_response_reason(&self, connect: &dyn Connect) -> String {
        let what = if self.transport.peers().is_empty() {
            let reason = |at: &String| match connect.is_resolving(at) {
                true => Some(format!("; {at}: the name lookup has not finished")),
                false => Some(format!("; {at}: {}", connect.unreached(at)?)),
            };
            let reason: String = self.reached.iter().filter_map(reason).collect();
            format!("no other node can be reached{reason}")
        } else {
            "all reachable nodes are also waiting to join".to_owned()
        };
        format!("{what}. If this cluster was never formed, start one node, once, with `bootstrap`")
    }

    async fn ask(&self, peer: Member, token: u64) -> Result<Identity, RejectReason> {
        let (node, address) = (self.config.node_id(), self.address.clone());
        let about = MemberReport::initial(Properties::of(&self.config), LEVEL);
        let only_if_new = misplaced::is_possible(&self.config, &self.env).await;
        // The first release would ignore the condition.
        if only_if_new && self.transport.version(peer) == ProtocolVersion::V1 {
            return Err(RejectReason::WouldReplaceDisk { node });
        }
        let request = Request::Join { node, address, token, about: Some(about), only_if_new };
        match self.calls.ask(peer, request, REQUEST_TIMEOUT).await? {
            Reply::Welcome { cluster_id, incarnation, shards, members } => {
                let mut identity =
                    Identity::new(&self.config, cluster_id, incarnation, Stage::Member);
                identity.shards = shards;
                identity.peers = members;
                Ok(identity)
            }
            _ => Err(RejectReason::NotNow {
                reason: "unexpected response to the join request".into(),
            }),
        }
    }
}
