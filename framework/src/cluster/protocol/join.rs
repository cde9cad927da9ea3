//! The protocol before membership: checking whether a cluster exists, and requesting to join it
//! or deciding to form it.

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
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    census::{self, FIRST_FOUNDER, Obstacle},
    connect::Connect,
    discovery::{Discovered, Discovery, Finder, lookup_delays},
    rpc::RpcClient,
    wire::{Intent, Message, Reply, Request, decode},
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
    net::link::{JOINING_INCARNATION, is_client},
};

/// The timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The polling interval while waiting for peers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval at which a node that waits without a time limit logs the reason again.
pub(crate) const REMINDER_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum interval between two such messages.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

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
    inbox: Arc<Inbox>,
}

/// The receiver of a node that is not a member. It takes responses, and states the node's intent.
struct Inbox {
    calls: Weak<RpcClient>,
    intent: Mutex<Intent>,
}

impl Inbox {
    fn intent(&self) -> Intent {
        *self.intent.lock()
    }

    /// Records that a cluster exists. This process then never helps to form another one.
    fn saw_cluster(&self) {
        *self.intent.lock() = Intent::Join;
    }
}

impl Receiver for Inbox {
    fn event(&self, event: Event) {
        let Some(calls) = self.calls.upgrade() else { return };
        match event {
            Event::Frame { from, frame, .. } => match decode(&frame) {
                Ok(Message::Response { id, reply }) => calls.on_response(from, id, reply),
                Ok(Message::Ask { id, request: Request::Intent }) => {
                    calls.respond(from, id, Reply::Intent { intent: self.intent() });
                }
                _ => {}
            },
            Event::Down { peer, .. } => calls.on_disconnect(peer),
            Event::Up { .. } => {}
        }
    }
}

/// The last logged reason why a node is waiting.
struct WaitLog {
    reason: String,
    at: Instant,
}

impl WaitLog {
    /// Logs a reason if it is new, or was last logged a while ago.
    fn log(&mut self, reason: String) {
        if self.at.elapsed() >= if reason == self.reason { REMINDER_INTERVAL } else { LOG_INTERVAL }
        {
            tracing::warn!(reason, "waiting to form or join a cluster");
            *self = Self { reason, at: Instant::now() };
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
        intent: Intent,
    ) -> Self {
        let calls = Arc::new(RpcClient::new(transport.clone(), env.entropy.next_u64()));
        let inbox = Arc::new(Inbox { calls: Arc::downgrade(&calls), intent: Mutex::new(intent) });
        transport.listen(Channel::Cluster, inbox.clone());
        let (config, env) = (config.clone(), env.clone());
        let finder = Finder::new(sources);
        let reached = BTreeSet::new();
        Self { config, env, address, transport, calls, finder, extra, reached, inbox }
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
            self.reach(address);
        }
        found.len()
    }

    fn reach(&mut self, address: &str) {
        if self.reached.insert(address.to_owned()) {
            self.transport.reach(address);
        }
    }

    /// Returns the peers that may be cluster members, excluding clients and others that are also
    /// trying to join.
    fn members(&self) -> impl Iterator<Item = Member> + use<> {
        let is_member =
            |peer: &Member| peer.incarnation != JOINING_INCARNATION && !is_client(*peer);
        self.transport.peers().into_iter().filter(is_member)
    }

    /// Returns the peers that take precedence if they are bootstrapping too.
    fn rivals(&self) -> Vec<Member> {
        let mut peers = self.transport.peers();
        peers.retain(|peer| {
            peer.incarnation == JOINING_INCARNATION && peer.node < self.config.node_id()
        });
        peers
    }

    /// Returns how long a node looks for an existing cluster before it forms one.
    fn search_time(&self) -> Duration {
        Duration::from_millis(2 * self.config.timing.peer_timeout_ms)
    }

    fn is_resolving(&self, connect: &dyn Connect) -> bool {
        self.reached.iter().any(|address| connect.is_resolving(address))
    }

    /// Fails if a node that can be reached within a short time belongs to a cluster, or is about to
    /// form one. Unreachable nodes are ignored.
    pub(crate) async fn expect_no_cluster(
        &mut self,
        connect: &dyn Connect,
    ) -> Result<(), ClusterError> {
        self.finder.find().await;
        let discovered = self.finder.finish().await;
        if self.dial(discovered) == 0 {
            return Ok(());
        }
        let wait = self.search_time();
        let mut until = Instant::now() + wait;
        let mut asked = BTreeSet::new();
        let mut responses = FuturesUnordered::new();
        while Instant::now() < until || !responses.is_empty() {
            // The wait begins after the name lookups, which can take much longer.
            if self.is_resolving(connect) {
                until = Instant::now() + POLL_INTERVAL + wait;
            }
            for peer in self.members().chain(self.rivals()).filter(|peer| asked.insert(*peer)) {
                let calls = self.calls.clone();
                let is_member = peer.incarnation != JOINING_INCARNATION;
                let request = if is_member { Request::Which } else { Request::Intent };
                responses
                    .push(async move { (peer, calls.ask(peer, request, REQUEST_TIMEOUT).await) });
            }
            tokio::select! {
                biased;
                Some((peer, Ok(reply))) = responses.next() => match reply {
                    Reply::Cluster { cluster, .. } => {
                        let address = format!("node {}", peer.node);
                        return Err(ClusterError::ClusterExists { cluster, address });
                    }
                    Reply::Intent { intent: Intent::Bootstrap } => {
                        return Err(ClusterError::FormingElsewhere { node: peer.node });
                    }
                    _ => {}
                },
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
        Ok(())
    }

    /// Requests to join until the node is admitted. Returns the identity for the data directory.
    ///
    /// An empty node with `cluster.bootstrap_expect` has no time limit, and may instead return the
    /// identity of a new cluster.
    pub(crate) async fn join(&mut self, connect: &dyn Connect) -> Result<Identity, ClusterError> {
        let token = self.env.entropy.next_u64().max(1);
        let timing = &self.config.timing;
        let limit_ms = timing.join_timeout_ms;
        // This node's previous process can count as up until its exit is detected.
        let still_up_timeout = Duration::from_millis(5 * timing.peer_timeout_ms);
        let mut next_delay = lookup_delays(&self.config);
        let began = Instant::now();
        let mut discover_at = began;
        let mut still_up_since = None;
        let expect = match self.inbox.intent() {
            Intent::Empty { expect, .. } => expect,
            Intent::Join | Intent::Bootstrap => 0,
        };
        let mut search_until = began + self.search_time();
        let mut search_error = None;
        let mut waiting = WaitLog { reason: String::new(), at: began };
        let mut last = String::new();
        let mut logged = BTreeSet::new();
        while expect > 0 || began.elapsed() < Duration::from_millis(limit_ms) {
            if Instant::now() >= discover_at {
                let discovered = self.finder.find().await;
                search_error = discovered.1.first().map(ToString::to_string);
                self.dial(discovered);
                discover_at = Instant::now() + next_delay(&self.env);
            }
            for peer in self.members() {
                // This precedes the request, so a node that says it is empty cannot be admitted yet.
                self.inbox.saw_cluster();
                match self.ask(peer, token).await {
                    Ok(identity) => return Ok(identity),
                    Err(RejectReason::NotLeader { address: Some(address) }) => {
                        self.reach(&address);
                        last = format!("the cluster leader at {address} does not respond");
                    }
                    Err(RejectReason::WouldReplaceDisk { .. }) => {
                        return Err(misplaced::error(&self.config));
                    }
                    Err(rejection @ RejectReason::OtherCluster { .. }) => {
                        return Err(rejection.into());
                    }
                    Err(rejection @ RejectReason::StillUp { .. })
                        if still_up_since.get_or_insert_with(Instant::now).elapsed()
                            > still_up_timeout =>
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
            // With no other founder to ask, the search is the only check, so it must have worked.
            let is_blind = expect == 1
                && (search_error.is_some()
                    || self.finder.is_waiting()
                    || self.is_resolving(connect));
            if expect > 0 && self.inbox.intent() == Intent::Join {
                waiting.log(format!("a cluster exists, and has not admitted this node: {last}"));
            } else if is_blind {
                search_until = Instant::now() + self.search_time();
                let cause = search_error.as_deref().unwrap_or("a name lookup has not finished");
                waiting.log(format!("cannot search for an existing cluster: {cause}"));
            } else if expect > 0 && Instant::now() >= search_until {
                match census::take(&*self.transport, &self.calls, expect).await {
                    Ok(()) if self.members().next().is_none() => return Ok(self.found(expect)),
                    Ok(()) => {}
                    Err(missing @ Obstacle::Missing { .. }) => {
                        waiting.log(format!("{missing}{}", self.unreached(connect)));
                    }
                    Err(obstacle) => waiting.log(obstacle.to_string()),
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if last.is_empty() {
            last = self.no_response_reason(connect);
        }
        Err(ClusterError::TimedOut { what: "joining the cluster", after_ms: limit_ms, last })
    }

    /// Returns the identity of the first member of a new cluster.
    fn found(&self, expect: u32) -> Identity {
        if expect == 1 && !self.reached.is_empty() {
            tracing::warn!(
                "with cluster.bootstrap_expect = 1, node {FIRST_FOUNDER} forms a second cluster if \
                 it loses its disk while the others are unreachable; set it to the number of nodes"
            );
        }
        Identity::new(&self.config, self.env.entropy.next_u64(), 1, Stage::Founding)
    }

    /// Lists the dialed addresses that have no link, each after a semicolon and with the cause.
    fn unreached(&self, connect: &dyn Connect) -> String {
        if self.reached.is_empty() {
            return "; discovery has found no other address".to_owned();
        }
        let reason = |at: &String| match connect.is_resolving(at) {
            true => Some(format!("; {at}: the name lookup has not finished")),
            false => Some(format!("; {at}: {}", connect.unreached(at)?)),
        };
        self.reached.iter().filter_map(reason).collect()
    }

    /// Explains why joining failed when no member has responded.
    fn no_response_reason(&self, connect: &dyn Connect) -> String {
        let what = if self.transport.peers().is_empty() {
            format!("no other node can be reached{}", self.unreached(connect))
        } else {
            "all reachable nodes are also waiting to join".to_owned()
        };
        format!(
            "{what}. If this cluster was never formed, start one node, once, with `bootstrap`, or \
                 set cluster.bootstrap_expect on all nodes"
        )
    }

    async fn ask(&self, peer: Member, token: u64) -> Result<Identity, RejectReason> {
        let node = self.config.node_id();
        let address = self.address.clone();
        let about = MemberReport::initial(Properties::of(&self.config), LEVEL);
        let only_if_new = misplaced::is_possible(&self.config, &self.env).await;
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
