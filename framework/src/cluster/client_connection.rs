//! A client's connection to a cluster: discovers members, learns the member list from them, and
//! keeps a link to each.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use duractor_journal::{
    Env, Member, Transport,
    transport::{Channel, Event, Receiver},
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    links,
    model::error::ClusterError,
    protocol::{
        connect::Connect,
        discovery::{self, Dialled, Discovery, find_all},
        peer_filter::Gate,
        wire::{Message, decode},
    },
};
use crate::{
    config::Config,
    net::link::draw_client,
    support::task::{AbortOnDrop, until},
};

/// The components from which a client is started.
#[derive(Clone)]
pub struct ClientParts {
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

impl ClientParts {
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
        let discovery = discovery::configured(&config);
        Ok(Self { config, env, connect, discovery })
    }
}

/// A client's links to the members of a cluster.
pub(crate) struct Visit {
    gate: Arc<Gate>,
    connect: Arc<dyn Connect>,
    known: Mutex<Known>,
    /// Held while a member list is applied, so that concurrent updates from two members do not
    /// interleave.
    telling: Mutex<()>,
    changed: Notify,
    finding: Mutex<Option<AbortOnDrop>>,
}

#[derive(Default)]
struct Known {
    /// The cluster's id and shard count, as reported by the first member.
    cluster: Option<(u64, u16)>,
    revision: u64,
    members: BTreeMap<Member, String>,
    /// The member addresses being dialed.
    reached: BTreeSet<String>,
    /// The latest discovery error.
    problem: Option<String>,
}

impl Visit {
    /// Connects to one member, and afterwards to all of them. Also returns the number of shards.
    ///
    /// # Errors
    ///
    /// - [`ClusterError::TimedOut`] if no member was found within `timing.join_timeout_ms`.
    /// - [`ClusterError::Links`] if the links cannot start, for example because a node's
    ///   certificate was configured.
    pub(crate) async fn begin(parts: ClientParts) -> Result<(Arc<Self>, u16), ClusterError> {
        let ClientParts { config, env, connect, discovery } = parts;
        let mut begun = Begun { connect: connect.clone(), armed: true };
        let transport = connect.connect(draw_client(&*env.entropy)).await?;
        let visit = Arc::new(Self {
            gate: Gate::new(transport),
            connect,
            known: Mutex::default(),
            telling: Mutex::default(),
            changed: Notify::new(),
            finding: Mutex::default(),
        });
        visit.gate.listen(Channel::Cluster, Arc::new(Ear(Arc::downgrade(&visit))));
        let finding = tokio::spawn(find(Arc::downgrade(&visit), (config.clone(), env), discovery));
        *visit.finding.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(AbortOnDrop::new(&finding));

        let after_ms = config.timing.join_timeout_ms;
        let linked = until(&visit.changed, || visit.shards());
        let linked = timeout(Duration::from_millis(after_ms), linked).await;
        begun.armed = false;
        match linked {
            Ok(shards) => Ok((visit, shards)),
            Err(_) => {
                let nobody = "no cluster member accepted this client; see the log for details";
                let last = visit.lock().problem.take().unwrap_or_else(|| nobody.to_owned());
                visit.end().await;
                Err(ClusterError::TimedOut { what: "connecting to the cluster", after_ms, last })
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn shards(&self) -> Option<u16> {
        self.lock().cluster.map(|(_, shards)| shards)
    }

    /// Returns the transport to the members.
    pub(crate) fn transport(&self) -> Arc<dyn Transport> {
        self.gate.clone()
    }

    /// Returns the most recently reported members and their addresses.
    pub(crate) fn members(&self) -> BTreeMap<Member, String> {
        self.lock().members.clone()
    }

    /// Closes all links and waits until they are closed.
    pub(crate) async fn end(&self) {
        drop(self.finding.lock().unwrap_or_else(PoisonError::into_inner).take());
        self.connect.disconnect().await;
    }

    /// Applies a member list received from a member.
    fn told(&self, (from, session): (Member, u64), cluster: (u64, u16), said: Said) {
        let _telling = self.telling.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = self.lock();
        let expected = *known.cluster.get_or_insert(cluster);
        if expected != cluster {
            drop(known);
            let (id, expected) = (cluster.0, expected.0);
            tracing::error!(%from, "ignoring node: its cluster has id {id:016x}, but this client \
                                    is connected to a cluster of the same name with id \
                                    {expected:016x}");
            return self.gate.expel(from);
        }
        // A partitioned member may send an outdated list.
        if said.revision >= known.revision {
            (known.revision, known.members) = (said.revision, said.members);
        }
        let members = known.members.clone();
        let wanted: BTreeSet<String> = members.values().cloned().collect();
        let reached = std::mem::replace(&mut known.reached, wanted.clone());
        drop(known);
        for address in reached.difference(&wanted) {
            self.gate.forget(address);
        }
        for address in wanted.difference(&reached) {
            self.gate.reach(address);
        }
        for gone in self.gate.peers().iter().filter(|peer| !members.contains_key(peer)) {
            self.gate.expel(*gone);
        }
        if members.contains_key(&from) {
            self.gate.admit(from, session);
        }
        self.changed.notify_waiters();
    }
}

/// Closes the links of a client that was dropped without being shut down. Each link counts against
/// its node's limit on clients.
impl Drop for Visit {
    fn drop(&mut self) {
        // `finding` is set until `end` is called.
        let finding = self.finding.get_mut().unwrap_or_else(PoisonError::into_inner);
        drop(Begun { connect: self.connect.clone(), armed: finding.is_some() });
    }
}

/// Guard that closes the links if the connection attempt is cancelled.
struct Begun {
    connect: Arc<dyn Connect>,
    armed: bool,
}

impl Drop for Begun {
    fn drop(&mut self) {
        // Links cannot exist without a runtime.
        if let (true, Ok(runtime)) = (self.armed, tokio::runtime::Handle::try_current()) {
            let connect = self.connect.clone();
            runtime.spawn(async move { connect.disconnect().await });
        }
    }
}

/// A member list received from a member.
struct Said {
    revision: u64,
    members: BTreeMap<Member, String>,
}

/// Runs discovery for as long as the client lives, because all members may change their addresses
/// while it is disconnected.
async fn find(visit: Weak<Visit>, (config, env): (Config, Env), ways: Vec<Arc<dyn Discovery>>) {
    let (mut pause, longest) = (config.discovery.retry_min_ms, config.discovery.retry_max_ms);
    let mut dialled = Dialled::default();
    loop {
        let (found, errors) = find_all(&ways).await;
        let Some(visit) = visit.upgrade() else { return };
        visit.lock().problem = errors.first().map(ToString::to_string);
        let is_away =
            |address: &str| errors.is_empty() && visit.connect.unreached(address).is_some();
        let is_member = |address: &str| visit.members().values().any(|known| known == address);
        dialled.follow(found, &visit.gate, is_away, is_member);
        drop(visit);
        let jitter = env.entropy.next_u64() % (pause / 2 + 1);
        sleep(Duration::from_millis(pause + jitter)).await;
        pause = (pause * 2).min(longest);
    }
}

/// Receiver of messages from members.
struct Ear(Weak<Visit>);

impl Receiver for Ear {
    fn event(&self, event: Event) {
        let Some(visit) = self.0.upgrade() else { return };
        match event {
            Event::Up { .. } => {}
            Event::Down { peer, .. } => visit.gate.expel(peer),
            Event::Frame { from, session, frame } => match decode(&frame) {
                Ok(Message::Members { cluster_id, shards, revision, members }) => {
                    let members = members.into_iter().collect();
                    visit.told((from, session), (cluster_id, shards), Said { revision, members });
                }
                // Messages between members do not concern clients.
                Ok(_) => {}
                Err(reason) => tracing::warn!(%from, reason, "cannot decode a cluster message"),
            },
        }
    }
}
