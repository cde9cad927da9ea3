//! The parent's view of a cluster, whose nodes it starts and stops individually.

use std::{
    collections::BTreeSet,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use duractor::link::dev::{DevCa, free_addresses};
use duractor_journal::Member;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    Failure,
    child::{Child, Program},
    control::CallError,
    proxy::Proxy,
    wire::{Group, NodeConfig, Request, Tls, Whole},
};

/// Timeout for a status request, after which the node counts as unavailable.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a membership change, including catch-up, before it is requested again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for the groups to become ready.
const FORM_TIMEOUT: Duration = Duration::from_secs(30);
/// Status polling interval.
const TICK: Duration = Duration::from_millis(5);

/// Configuration of a cluster of processes.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The program to start for each node.
    pub program: Program,
    /// An existing directory for data and certificates.
    pub dir: PathBuf,
    /// Number of nodes, at least 1.
    pub nodes: u32,
    /// Number of nodes, counted from the last, that start only with [`restart`](Cluster::restart).
    /// Applies to complete nodes only.
    pub spare: u32,
    /// Number of shards.
    pub shards: u16,
    /// Whether links use mutual TLS rather than plain TCP.
    pub secure: bool,
    /// Whether all links go through a [`Proxy`].
    pub proxied: bool,
    /// See [`LogConfig`](duractor_journal::LogConfig). `None` selects the default.
    pub segment_bytes: Option<u64>,
    /// See [`LogConfig`](duractor_journal::LogConfig). `None` selects the default.
    pub fan_in: Option<usize>,
    /// Heartbeat interval and election timeouts in milliseconds. `None` selects the default.
    pub timing: Option<[u64; 3]>,
    /// The bug to plant in the nodes' handlers, if any.
    pub plant: Option<String>,
    /// If set, runs complete nodes that form a cluster, with these
    /// [configuration](duractor::config) keys and values. Otherwise the nodes have only links and a
    /// journal.
    pub whole: Option<Vec<(String, String)>>,
}

impl Setup {
    /// Returns the replication factor of complete nodes, given enough nodes.
    fn replication(&self) -> usize {
        let settings = self.whole.iter().flatten();
        let configured = settings.rev().find(|(key, _)| key == "cluster.replication");
        configured.and_then(|(_, value)| value.parse().ok()).unwrap_or(3)
    }

    /// Returns a setup for three nodes of the current program, with 12 shards and mutual TLS.
    ///
    /// # Errors
    ///
    /// Fails if the path of the current executable is unknown.
    pub fn new(dir: impl Into<PathBuf>) -> std::io::Result<Self> {
        Ok(Self {
            program: Program::Tool(std::env::current_exe()?),
            dir: dir.into(),
            nodes: 3,
            spare: 0,
            shards: duractor_journal::id::DEFAULT_SHARDS,
            secure: true,
            proxied: false,
            segment_bytes: None,
            fan_in: None,
            timing: None,
            plant: None,
            whole: None,
        })
    }
}

/// A node, which may or may not be running.
struct NodeEntry {
    member: Member,
    address: SocketAddr,
    child: Option<Arc<Child>>,
    /// Whether it has been started before.
    known: bool,
}

impl NodeEntry {
    fn new(number: u32, address: SocketAddr) -> Self {
        Self { member: Member::new(number, 1), address, child: None, known: false }
    }
}

/// Nodes `1..=nodes` of one cluster. All of them are killed when this value is dropped.
pub struct Cluster {
    setup: Setup,
    ca: Option<DevCa>,
    proxy: Option<Proxy>,
    slots: Vec<Mutex<NodeEntry>>,
}

impl Cluster {
    /// Starts all nodes, creates the group of each shard, and waits until each has a leader.
    /// Complete nodes form the cluster themselves; for them, waits until every group has all of its
    /// voters.
    ///
    /// # Errors
    ///
    /// Fails if a node does not start, or if a group lacks a leader or a voter after 30 s.
    pub async fn start(setup: Setup) -> Result<Arc<Self>, Failure> {
        let ca = setup.secure.then(|| DevCa::create(setup.dir.join("tls"), NAME)).transpose()?;
        let proxy = if setup.proxied { Some(Proxy::start(setup.nodes).await?) } else { None };
        // Nodes need each other's addresses before they start listening.
        let addresses = free_addresses(setup.nodes as usize)?;
        let slots = (1..).zip(addresses);
        let slots =
            slots.map(|(node, address)| Mutex::new(NodeEntry::new(node, address))).collect();
        let cluster = Arc::new(Self { setup, ca, proxy, slots });
        for node in 1..=cluster.setup.nodes - cluster.setup.spare {
            cluster.restart(node).await?;
        }
        let voters = cluster.members();
        if cluster.setup.whole.is_some() {
            cluster.wait_whole(FORM_TIMEOUT).await?;
            return Ok(cluster);
        }
        cluster.running(1)?.call::<()>(&Request::Initialize { voters }, CHANGE_TIMEOUT).await?;
        cluster.wait_led(FORM_TIMEOUT).await?;
        Ok(cluster)
    }

    /// Waits until every group has a leader and as many voters as it should have replicas.
    ///
    /// # Errors
    ///
    /// Fails if a group does not within `longest`.
    pub async fn wait_whole(&self, longest: Duration) -> Result<(), Failure> {
        let started = self.nodes().filter(|node| self.node(*node).is_some()).count();
        let copies = started.min(self.setup.replication());
        self.wait_for_leaders(longest, "is not fully replicated", |it| it.voters.len() == copies)
            .await
    }

    /// Connects a client to a cluster of complete nodes.
    ///
    /// # Errors
    ///
    /// Fails if no node accepts the client.
    pub async fn client(&self) -> Result<duractor::Client, Failure> {
        let of = |node| match &self.proxy {
            Some(proxy) => proxy.open_address(node),
            None => Some(self.slot(node, |slot| slot.address)),
        };
        let seeds: Vec<_> = self.nodes().filter_map(of).map(|at| at.to_string()).collect();
        let loader = duractor::config::Loader::new()
            .set("cluster.name", NAME)
            .set("discovery.seeds", seeds.join(","));
        let loader = match &self.ca {
            Some(ca) => {
                let files = ca.client("test")?;
                let text = |path: &Path| path.display().to_string();
                loader
                    .set("tls.ca", text(&files.ca))
                    .set("tls.cert", text(&files.certificate))
                    .set("tls.key", text(&files.key))
            }
            None => loader.set("net.insecure", "true"),
        };
        Ok(duractor::Client::connect(loader.load()?, duractor::Env::production()).await?)
    }

    /// Returns the cluster's setup.
    #[must_use]
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Returns the proxy between the nodes, if the setup has one.
    #[must_use]
    pub fn proxy(&self) -> Option<&Proxy> {
        self.proxy.as_ref()
    }

    /// Returns the numbers of all nodes.
    pub fn nodes(&self) -> impl Iterator<Item = u32> + use<> {
        1..=self.setup.nodes
    }

    /// Returns all nodes with their current incarnations.
    #[must_use]
    pub fn members(&self) -> BTreeSet<Member> {
        self.nodes().map(|node| self.slot(node, |slot| slot.member)).collect()
    }

    /// Returns a node's data directory.
    #[must_use]
    pub fn dir(&self, node: u32) -> PathBuf {
        self.setup.dir.join(format!("node-{node}"))
    }

    /// Returns a node if it is running or frozen.
    #[must_use]
    pub fn node(&self, node: u32) -> Option<Arc<Child>> {
        self.slot(node, |slot| slot.child.clone())
    }

    /// Returns a node that is expected to be running.
    ///
    /// # Errors
    ///
    /// Returns [`CallError::Gone`] if it is not running.
    pub fn running(&self, node: u32) -> Result<Arc<Child>, CallError> {
        self.node(node).ok_or(CallError::Gone)
    }

    /// Starts a stopped node from the data in its directory.
    ///
    /// # Errors
    ///
    /// Fails if the node does not start.
    pub async fn restart(&self, node: u32) -> Result<(), Failure> {
        let (me, address) = self.slot(node, |slot| (slot.member, slot.address));
        if let Some(proxy) = &self.proxy {
            proxy.set_target(node, address);
        }
        let spawned = |pid| {
            if let Some(proxy) = &self.proxy {
                proxy.set_process(node, pid);
            }
        };
        let child = Child::start(&self.setup.program, self.config(me, address)?, spawned).await?;
        let child = Arc::new(child);
        self.slot(node, |slot| (slot.child, slot.known) = (Some(child), true));
        Ok(())
    }

    /// Sends SIGKILL to all of the given nodes, then waits for them to exit.
    ///
    /// # Errors
    ///
    /// Returns any operating system error.
    pub async fn kill(&self, nodes: &[u32]) -> Result<(), Failure> {
        let taken = nodes.iter().filter_map(|node| self.slot(*node, |slot| slot.child.take()));
        let taken: Vec<_> = taken.collect();
        futures_util::future::try_join_all(taken.iter().map(|child| child.kill())).await?;
        Ok(())
    }

    /// Stops a node gracefully.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exit in time, or exits with an error.
    pub async fn stop(&self, node: u32) -> Result<(), Failure> {
        match self.slot(node, |slot| slot.child.take()) {
            Some(child) => child.stop().await,
            None => Ok(()),
        }
    }

    /// Kills a node, deletes its data, and starts its next incarnation, which belongs to no group
    /// yet. See [`adopt`](Self::adopt).
    ///
    /// # Errors
    ///
    /// Fails if the data cannot be deleted or the node does not start.
    pub async fn wipe(&self, node: u32) -> Result<(), Failure> {
        self.kill(&[node]).await?;
        fs::remove_dir_all(self.dir(node))?;
        self.slot(node, |slot| slot.member.incarnation += 1);
        self.restart(node).await
    }

    /// Makes the current incarnations of all nodes the voters of every group, through each group's
    /// leader.
    ///
    /// # Errors
    ///
    /// Fails if this does not complete within `longest`.
    pub async fn adopt(&self, longest: Duration) -> Result<(), Failure> {
        let (end, voters) = (Instant::now() + longest, self.members());
        for shard in 0..self.setup.shards {
            let request = Request::ChangeMembers { shard, voters: voters.clone() };
            self.at_leader(shard, &request, end, |group| group.voters == voters).await?;
        }
        Ok(())
    }

    /// Transfers the leadership of all groups to one node, and waits until every node follows it.
    ///
    /// # Errors
    ///
    /// Fails if this does not complete within `longest`.
    pub async fn gather(&self, node: u32, longest: Duration) -> Result<(), Failure> {
        let (end, leader) = (Instant::now() + longest, self.slot(node, |slot| slot.member));
        loop {
            for shard in 0..self.setup.shards {
                self.hand_over(shard, node, end.saturating_duration_since(Instant::now())).await?;
            }
            // An election may have moved one leadership while the others were transferred, and a
            // node outside the quorum may not know a group yet.
            if self.all_follow(leader).await {
                return Ok(());
            }
            if Instant::now() > end {
                let statuses = self.statuses().await;
                return Err(format!("not every node follows node {node}: {statuses}").into());
            }
            sleep(TICK).await;
        }
    }

    /// Returns whether every node has a replica of every group and follows `leader`.
    async fn all_follow(&self, leader: Member) -> bool {
        let statuses = self.nodes().map(|node| self.status(node));
        let statuses = futures_util::future::join_all(statuses).await;
        let follows = |groups: Vec<Group>| {
            groups.iter().all(|group| group.role != "outside" && group.leader == Some(leader))
        };
        statuses.into_iter().all(|groups| groups.is_ok_and(follows))
    }

    /// Transfers the leadership of a group to a node.
    ///
    /// # Errors
    ///
    /// Fails if this does not complete within `longest`.
    pub async fn hand_over(&self, shard: u16, to: u32, longest: Duration) -> Result<(), Failure> {
        let (end, to) = (Instant::now() + longest, self.slot(to, |slot| slot.member));
        let request = Request::Transfer { shard, to };
        self.at_leader(shard, &request, end, |group| group.leader == Some(to)).await
    }

    /// Repeats a request at a group's leader until `done` accepts its status.
    async fn at_leader(
        &self,
        shard: u16,
        request: &Request,
        end: Instant,
        done: impl Fn(&Group) -> bool,
    ) -> Result<(), Failure> {
        let mut last_error = "the shard has no leader".to_owned();
        while Instant::now() < end {
            let Some((leader, group)) = self.leader(shard).await else {
                sleep(TICK).await;
                continue;
            };
            if done(&group) {
                return Ok(());
            }
            let Some(child) = self.node(leader) else { continue };
            let longest = CHANGE_TIMEOUT.min(end - Instant::now());
            if let Err(error) = child.call::<()>(request, longest).await {
                last_error = format!("node {leader}: {error}");
            }
            sleep(TICK).await;
        }
        Err(format!("shard {shard}: {request:?} did not complete: {last_error}").into())
    }

    /// Returns the status of all groups as a node sees them.
    ///
    /// # Errors
    ///
    /// See [`CallError`].
    pub async fn status(&self, node: u32) -> Result<Vec<Group>, CallError> {
        self.running(node)?.call(&Request::Status, STATUS_TIMEOUT).await
    }

    /// Returns the node that claims to lead a group, and its status of that group. If several do,
    /// returns the one with the highest term.
    pub async fn leader(&self, shard: u16) -> Option<(u32, Group)> {
        let statuses = self.nodes().map(|node| async move {
            Some((node, self.status(node).await.ok()?.into_iter().nth(usize::from(shard))?))
        });
        let statuses = futures_util::future::join_all(statuses).await;
        let leaders = statuses.into_iter().flatten().filter(|(_, group)| group.leads);
        leaders.max_by_key(|(_, group)| group.term)
    }

    /// Waits until every group has a leader.
    ///
    /// # Errors
    ///
    /// Fails if a group has no leader after `longest`.
    pub async fn wait_led(&self, longest: Duration) -> Result<(), Failure> {
        self.wait_for_leaders(longest, "has no leader", |_| true).await
    }

    /// Waits until every shard has a leader whose status satisfies `holds`.
    async fn wait_for_leaders(
        &self,
        longest: Duration,
        problem: &str,
        holds: impl Fn(&Group) -> bool,
    ) -> Result<(), Failure> {
        let end = Instant::now() + longest;
        for shard in 0..self.setup.shards {
            while self.leader(shard).await.is_none_or(|(_, group)| !holds(&group)) {
                if Instant::now() > end {
                    let statuses = self.statuses().await;
                    return Err(format!("shard {shard} {problem}: {statuses}").into());
                }
                sleep(TICK).await;
            }
        }
        Ok(())
    }

    /// Returns a human-readable report of every node's group statuses.
    pub async fn statuses(&self) -> String {
        let mut text = String::new();
        for node in self.nodes() {
            match self.status(node).await {
                Ok(groups) => {
                    for (shard, group) in groups.iter().enumerate() {
                        text += &format!("\n  node {node}, shard {shard}: {group:?}");
                    }
                }
                Err(error) => text += &format!("\n  node {node}: {error}"),
            }
        }
        text
    }

    /// Returns the nodes that exited unexpectedly, with their exit statuses.
    pub async fn fallen(&self) -> Vec<(u32, String)> {
        let mut fallen = Vec::new();
        for node in self.nodes() {
            let Some(child) = self.node(node) else { continue };
            if let Ok(Some(status)) = child.has_ended().await {
                fallen.push((node, status.to_string()));
            }
        }
        fallen
    }

    /// Returns the process ids of all running nodes.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.nodes().filter_map(|node| Some(self.node(node)?.pid)).collect()
    }

    /// Stops all nodes gracefully and concurrently.
    ///
    /// # Errors
    ///
    /// Returns the error of the first node that failed to stop.
    pub async fn shutdown(&self) -> Result<(), Failure> {
        let stopped = futures_util::future::join_all(self.nodes().map(|node| self.stop(node)));
        stopped.await.into_iter().collect()
    }

    fn slot<T>(&self, node: u32, see: impl FnOnce(&mut NodeEntry) -> T) -> T {
        let slot = &self.slots[node as usize - 1];
        see(&mut slot.lock())
    }

    fn config(&self, me: Member, address: SocketAddr) -> Result<NodeConfig, Failure> {
        let node = me.node.0;
        let others = self.nodes().filter(|other| *other != node);
        let whole = self.setup.whole.is_some();
        let reach = others.filter_map(|other| match &self.proxy {
            Some(proxy) if whole => proxy.open_address(other),
            Some(proxy) => proxy.address(node, other),
            None => Some(self.slot(other, |slot| slot.address)),
        });
        Ok(NodeConfig {
            me,
            cluster: NAME.into(),
            dir: self.dir(node),
            listen: address.to_string(),
            reach: reach.map(|address| address.to_string()).collect(),
            control: String::new(),
            tls: self.ca.as_ref().map(|ca| certificates(ca, node)).transpose()?,
            shards: self.setup.shards,
            segment_bytes: self.setup.segment_bytes,
            fan_in: self.setup.fan_in,
            timing: self.setup.timing,
            plant: self.setup.plant.clone(),
            whole: self.setup.whole.clone().map(|mut settings| {
                // Complete nodes advertise their addresses to each other.
                let advertised = self.proxy.as_ref().and_then(|proxy| proxy.open_address(node));
                settings.extend(advertised.map(|at| ("net.advertise".to_owned(), at.to_string())));
                let bootstrap = node == 1 && !self.slot(node, |slot| slot.known);
                Whole { bootstrap, settings }
            }),
        })
    }
}

/// The cluster name. All clusters can share it because each has its own CA.
const NAME: &str = "trial";

/// Returns a node's certificate, creating one if necessary.
fn certificates(ca: &DevCa, node: u32) -> Result<Tls, Failure> {
    let mut files = ca.files(node);
    if !Path::new(&files.certificate).exists() {
        files = ca.node(node)?;
    }
    Ok(Tls { ca: files.ca, certificate: files.certificate, key: files.key })
}
