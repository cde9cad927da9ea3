//! A client's connection to a cluster: discovers members, learns the member list from them, and
//! keeps a link to each.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use duractor_journal::{
    Env, Member, ShardMap, SharedShardMap, Transport,
    transport::{Channel, Event, Receiver},
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    links,
    model::error::ClusterError,
    protocol::{
        connect::Connect,
        discovery::{Dialled, Discovery, Finder, lookup_delays},
        peer_filter::PeerFilter,
        wire::{Message, decode},
    },
};
use crate::{
    config::Config,
    net::link::{Certificates, random_client_id},
    support::task::{AbortOnDrop, spawn, until},
};

/// The components from which a client is started.
#[derive(Clone)]
pub struct ClientComponents {
    /// The configuration. A client uses `cluster.name`, `tls`, `net.insecure`, `discovery`, and the
    /// `timing` keys for links and joining.
    pub config: Config,
    /// The injectable dependencies. A client uses the clock and the entropy source.
    pub env: Env,
    /// The provider of the client's links.
    pub connect: Arc<dyn Connect>,
    /// The node discovery mechanisms.
    pub discovery: Vec<Arc<dyn Discovery>>,
}

impl ClientComponents {
    /// Creates the components for a client that connects over TCP as configured.
    ///
    /// # Errors
    ///
    /// - [`ClusterError::Config`] if the configuration is invalid.
    /// - [`ClusterError::Links`] if it names no node or no certificates.
    pub fn configured(config: Config, env: Env) -> Result<Self, ClusterError> {
        config.check()?;
        if links::is_alone(&config) {
            let reason = "no cluster nodes are configured; set discovery.seeds to their addresses"
                .to_owned();
            return Err(ClusterError::Links { reason });
        }
        let connect = links::configured(&config, &env)?;
        let discovery = links::discovery(&config, &connect);
        Ok(Self { config, env, connect, discovery })
    }
}

/// A client's links to the members of a cluster.
pub(crate) struct ClientConnection {
    gate: Arc<PeerFilter>,
    connect: Arc<dyn Connect>,
    known: Mutex<Known>,
    /// Held while a member list is applied, so that concurrent updates from two members do not
    /// interleave.
    update_lock: Mutex<()>,
    changed: Notify,
    discovery_task: Mutex<Option<AbortOnDrop>>,
}

#[derive(Default)]
struct Known {
    /// The cluster's id and shard count, as reported by the first member.
    cluster: Option<(u64, SharedShardMap)>,
    revision: u64,
    members: BTreeMap<Member, String>,
    /// The member addresses being dialed.
    reached: BTreeSet<String>,
    /// The latest discovery error.
    problem: Option<String>,
}

impl ClientConnection {
    /// Connects to one member, and afterwards to all of them. Also returns the number of shards.
    ///
    /// # Errors
    ///
    /// - [`ClusterError::TimedOut`] if no member was found within `timing.join_timeout_ms`.
    /// - [`ClusterError::Links`] if the links cannot start, for example because a node's
    ///   certificate was configured.
    pub(crate) async fn begin(
        parts: ClientComponents,
    ) -> Result<(Arc<Self>, SharedShardMap), ClusterError> {
        let ClientComponents { config, env, connect, discovery } = parts;
        let mut guard = DisconnectGuard { connect: connect.clone(), armed: true };
        let transport = connect.connect(random_client_id(&*env.entropy)).await?;
        let connection = Arc::new(Self {
            gate: PeerFilter::new(transport),
            connect,
            known: Mutex::default(),
            update_lock: Mutex::default(),
            changed: Notify::new(),
            discovery_task: Mutex::default(),
        });
        connection
            .gate
            .listen(Channel::Cluster, Arc::new(MemberListReceiver(Arc::downgrade(&connection))));
        let discovery_task =
            spawn(Box::pin(find(Arc::downgrade(&connection), (config.clone(), env), discovery)));
        *connection.discovery_task.lock() = Some(AbortOnDrop::new(&discovery_task));

        let after_ms = config.timing.join_timeout_ms;
        let linked = until(&connection.changed, || connection.shards());
        let linked = timeout(Duration::from_millis(after_ms), linked).await;
        guard.armed = false;
        match linked {
            Ok(shards) => Ok((connection, shards)),
            Err(_) => {
                let fallback = "no cluster member accepted this client; see the log for details";
                let last =
                    connection.known.lock().problem.take().unwrap_or_else(|| fallback.to_owned());
                connection.end().await;
                Err(ClusterError::TimedOut { what: "connecting to the cluster", after_ms, last })
            }
        }
    }

    fn shards(&self) -> Option<SharedShardMap> {
        self.known.lock().cluster.clone().map(|(_, map)| map)
    }

    /// Returns the transport to the members.
    pub(crate) fn transport(&self) -> Arc<dyn Transport> {
        self.gate.clone()
    }

    /// Returns the most recently reported members and their addresses.
    pub(crate) fn members(&self) -> BTreeMap<Member, String> {
        self.known.lock().members.clone()
    }

    /// Returns the certificates in use.
    pub(crate) fn certificates(&self) -> Option<Certificates> {
        self.connect.certificates()
    }

    /// Closes all links and waits until they are closed.
    pub(crate) async fn end(&self) {
        drop(self.discovery_task.lock().take());
        self.connect.disconnect().await;
    }

    /// Applies a member list received from a member.
    fn apply_member_list(
        &self,
        (from, session): (Member, u64),
        (id, map): (u64, ShardMap),
        revision: u64,
        members: Vec<(Member, String)>,
    ) {
        let _update_guard = self.update_lock.lock();
        let mut known = self.known.lock();
        let (expected, shards) =
            known.cluster.get_or_insert_with(|| (id, SharedShardMap::new(&map))).clone();
        if (expected, shards.initial()) != (id, map.initial()) {
            drop(known);
            tracing::error!(%from, "ignoring node: its cluster has id {id:016x}, but this client \
                                    is connected to a cluster of the same name with id \
                                    {expected:016x}");
            return self.gate.expel(from);
        }
        // A partitioned member may send an outdated list.
        shards.update(&map);
        if revision >= known.revision {
            known.revision = revision;
            known.members = members.into_iter().collect();
        }
        let members = known.members.clone();
        let wanted: BTreeSet<String> = members.values().cloned().collect();
        let reached = std::mem::replace(&mut known.reached, wanted.clone());
        drop(known);
        self.gate.redial(&reached, &wanted);
        for removed in self.gate.peers().iter().filter(|peer| !members.contains_key(peer)) {
            self.gate.expel(*removed);
        }
        if members.contains_key(&from) {
            self.gate.admit(from, session);
        }
        self.changed.notify_waiters();
    }
}

/// Closes the links of a client that was dropped without being shut down. Each link counts against
/// its node's limit on clients.
impl Drop for ClientConnection {
    fn drop(&mut self) {
        // `discovery_task` is set until `end` is called.
        let discovery_task = self.discovery_task.get_mut();
        drop(DisconnectGuard { connect: self.connect.clone(), armed: discovery_task.is_some() });
    }
}

/// Guard that closes the links if the connection attempt is cancelled.
struct DisconnectGuard {
    connect: Arc<dyn Connect>,
    armed: bool,
}

impl Drop for DisconnectGuard {
    fn drop(&mut self) {
        // Links cannot exist without a runtime.
        if let (true, Ok(runtime)) = (self.armed, tokio::runtime::Handle::try_current()) {
            let connect = self.connect.clone();
            runtime.spawn(async move { connect.disconnect().await });
        }
    }
}

/// Runs discovery for as long as the client lives, because all members may change their addresses
/// while it is disconnected.
async fn find(
    connection: Weak<ClientConnection>,
    (config, env): (Config, Env),
    discoveries: Vec<Arc<dyn Discovery>>,
) {
    let mut next_delay = lookup_delays(&config);
    let mut dialled = Dialled::default();
    let mut finder = Finder::new(&discoveries);
    loop {
        let (found, errors) = finder.find().await;
        let Some(connection) = connection.upgrade() else { return };
        let is_resolving = |address: &String| connection.connect.is_resolving(address);
        let is_waiting = finder.is_waiting() || found.iter().any(is_resolving);
        let slow = is_waiting.then(|| "a name lookup has not finished".to_owned());
        connection.known.lock().problem = errors.first().map(ToString::to_string).or(slow);
        let is_unreachable =
            |address: &str| errors.is_empty() && connection.connect.unreached(address).is_some();
        let is_member = |address: &str| connection.members().values().any(|known| known == address);
        dialled.follow(found, &connection.gate, is_unreachable, is_member);
        drop(connection);
        sleep(next_delay(&env)).await;
    }
}

/// Receiver of messages from members.
struct MemberListReceiver(Weak<ClientConnection>);

impl Receiver for MemberListReceiver {
    fn event(&self, event: Event) {
        let Some(connection) = self.0.upgrade() else { return };
        match event {
            Event::Up { .. } => {}
            Event::Down { peer, .. } => connection.gate.expel(peer),
            Event::Frame { from, session, frame } => match decode(&frame) {
                Ok(Message::Members { cluster_id, shards, revision, members, splits }) => {
                    let Ok(map) = ShardMap::try_from((shards, splits)) else {
                        return tracing::warn!(%from, "received an invalid shard map");
                    };
                    connection.apply_member_list(
                        (from, session),
                        (cluster_id, map),
                        revision,
                        members,
                    );
                }
                // Messages between members do not concern clients.
                Ok(_) => {}
                Err(reason) => tracing::warn!(%from, reason, "cannot decode a cluster message"),
            },
        }
    }
}
