//! The cluster context: a node's knowledge of its cluster, shared among the controller's
//! components.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use duractor_journal::{
    Backpressure, Env, GroupStatus, JournalError, Member, NodeId, Role, ShardId, ShardMap, Term,
    Transport,
};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Duration, Instant},
};

use super::{
    clients::ConnectedClients,
    handoff_hooks::{HookLookup, HookRegistry},
    mirror::Mirror,
};
use crate::{
    cluster::{
        data_dir::{counters::PeerCounters, identity::Identity},
        model::{
            error::{ClusterError, RejectReason},
            event::LEVEL,
            lineage::is_of_later_lineage,
            load::{Load, ShardLoad},
            properties::{MemberReport, Properties, Times},
            state::{ClusterState, Phase},
            view::{GroupReport, View},
            witness::{Seat, Standing, WitnessStatus},
        },
        planner::{
            balance_status::BalanceStatus,
            health::Measurements,
            moves::RunningStep,
            reachability::{complement, reached},
            redundancy::{Replica, broken, lagging},
        },
        protocol::{
            connect::Connect,
            groups::Groups,
            peer_filter::PeerFilter,
            queries::QueryHandlers,
            rpc::RpcClient,
            wire::{Message, Overview, Report},
        },
    },
    config::{
        Config,
        backend::{LiveNode, SharedStorage},
    },
    support::task::spawn,
};

/// The interval of the manager's control loop.
pub(crate) const TICK: Duration = Duration::from_millis(200);
/// How long a leader's report stays valid.
const REPORT_TTL: Duration = Duration::from_secs(2);
/// How long a one-off failure stays in the list of problems.
const INCIDENT_TTL: Duration = Duration::from_secs(60);
/// The age of the reports that the planner uses when the `StaleView` bug is planted.
const STALE: Duration = Duration::from_secs(3);

/// A session with a peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Session {
    pub(crate) number: u64,
    pub(crate) since: Instant,
    /// The id of the peer's cluster, if that is another cluster with this one's name.
    other_cluster: Option<u64>,
    /// The [lineage term](ClusterContext::lineage_term) of that cluster.
    other_term: Option<Term>,
    /// The cluster level in the peer's hello.
    pub(crate) level: Option<u16>,
}

/// The state with which a node detects an [old copy](super::old_copy) of a data directory.
#[derive(Default)]
pub(crate) struct CopyCheck {
    /// The counters, of which this node's own are durable. `None` if it stores no log.
    pub(crate) counters: Mutex<Option<PeerCounters>>,
    /// Notified when the counters should be saved without delay.
    pub(crate) changed: Notify,
    /// Held while they, or the claim to the witness, are being saved.
    pub(crate) saving: tokio::sync::Mutex<()>,
}

/// The state that the [witness task](super::witness) shares.
#[derive(Default)]
pub(crate) struct Witness {
    /// `None` if the cluster has no witness.
    pub(crate) status: Mutex<Option<WitnessStatus>>,
    /// The latest request for a seat, with its session and whether the peer has seen that seat.
    pub(crate) asked: Mutex<Option<(Seat, u64, bool)>>,
    /// The seat that the other node has promised not to use.
    pub(crate) resigned: Mutex<Option<Seat>>,
    /// What the other node has said about itself, with the session.
    pub(crate) standing: Mutex<Option<(Member, u64, Standing)>>,
    /// Whether stopping the other node would stop writes only because this one lacks its seat.
    pub(crate) awaits_seat: AtomicBool,
    /// Whether the other node could continue without this one. A node that has resigned is no
    /// longer protected, but this still holds.
    pub(crate) peer_can_take_over: AtomicBool,
}

/// One node's view of its cluster.
pub(crate) struct ClusterContext {
    /// The configuration at startup. See [`settings`](Self::settings) for keys that reload.
    pub(crate) config: Arc<Config>,
    pub(crate) connect: Arc<dyn Connect>,
    pub(crate) env: Env,
    pub(crate) me: Member,
    pub(crate) address: String,
    pub(crate) started: Instant,
    pub(crate) gate: Arc<PeerFilter>,
    pub(crate) calls: RpcClient,
    pub(crate) groups: Arc<dyn Groups>,
    /// The database's stores, if `journal.url` is set.
    pub(crate) storage: Option<SharedStorage>,
    /// Whether this node reaches that database, but not most other nodes.
    pub(crate) is_isolated: AtomicBool,
    pub(crate) hook_registry: HookRegistry,
    /// The clients connected to this node.
    pub(crate) clients: ConnectedClients,
    pub(crate) queries: QueryHandlers,
    pub(crate) copy_check: CopyCheck,
    pub(crate) witness: Witness,
    pub(crate) mirror: Arc<Mirror>,
    /// A shard map that a member has reported, and that this node has yet to adopt.
    pub(crate) reported_map: Mutex<Option<ShardMap>>,
    identity: Mutex<Identity>,
    state: Mutex<Arc<ClusterState>>,
    sessions: Mutex<BTreeMap<Member, Session>>,
    reports: Mutex<BTreeMap<ShardId, (GroupReport, Instant)>>,
    /// The shards with a step in progress.
    busy: Mutex<BTreeMap<ShardId, RunningStep>>,
    /// When each shard's last step failed, in milliseconds since this node started. A successful
    /// step removes the entry.
    failed: Mutex<BTreeMap<ShardId, u64>>,
    /// The groups led by this node that are being changed, each with its cancellation signal.
    executing: Mutex<BTreeMap<ShardId, Arc<Notify>>>,
    /// Each member's latest report, and when it arrived.
    about: Mutex<BTreeMap<Member, (MemberReport, Instant)>>,
    /// Each member's latest [task delay](super::task_delay) in milliseconds, and when it was reported.
    task_delays: Mutex<BTreeMap<Member, (u64, Instant)>>,
    /// The peers to which each member's [link is slow](super::slow_links), and when it said so.
    slow_links: Mutex<BTreeMap<Member, (BTreeSet<Member>, Instant)>>,
    /// The impaired replicas in each member's latest report, and when it arrived.
    impaired: Mutex<BTreeMap<Member, (Vec<Replica>, Instant)>>,
    /// The load on each shard, as reported by its leader.
    loads: Mutex<BTreeMap<ShardId, (ShardLoad, Instant)>>,
    /// The term of shard 0 when the reports were last examined.
    leading: Mutex<Term>,
    /// The groups without a report, and when that was first noticed.
    silent: Mutex<BTreeMap<ShardId, Instant>>,
    /// When each unreachable member was last known to be reachable.
    lost: Mutex<BTreeMap<Member, Instant>>,
    /// The unhealthy members, which should not lead, each with the reason.
    unhealthy: Mutex<BTreeMap<Member, String>>,
    /// The latest balance status from the leader of shard 0, with its sender and arrival time.
    overview: Mutex<Option<(Overview, Member, Instant)>>,
    /// The shard that is being split, according to the cluster state.
    pub(crate) splitting: Mutex<Option<ShardId>>,
    /// This node's load counters.
    pub(crate) load: OnceLock<Weak<Load>>,
    /// Whether this node is about to stop and is transferring its leaderships.
    pub(crate) stopping: AtomicBool,
    /// The current problems by subject, each with its description and an optional expiry time.
    problems: Mutex<BTreeMap<String, (String, Option<Instant>)>>,
    /// The maximum election timeout that each other node last reported.
    elections: Mutex<BTreeMap<NodeId, u64>>,
    /// The peers that reject this node, each with the reason.
    rejections: Mutex<BTreeMap<Member, RejectReason>>,
    /// Set once, when this node stops being a member.
    removal: OnceLock<RejectReason>,
    tasks: Mutex<Vec<AbortHandle>>,
}

/// Discards the reports that have expired, and returns the others.
fn unexpired<K: Ord + Copy, V: Clone>(
    entries: &Mutex<BTreeMap<K, (V, Instant)>>,
    now: Instant,
    life: Duration,
) -> BTreeMap<K, V> {
    let mut entries = entries.lock();
    entries.retain(|_, (_, at)| now.duration_since(*at) < life);
    entries.iter().map(|(key, (value, _))| (*key, value.clone())).collect()
}

/// Returns the problem subject for a peer's timing settings.
fn timing_of(peer: Member) -> String {
    format!("the settings of {peer}")
}

pub(super) fn release_of(peer: Member) -> String {
    format!("the release of {peer}")
}

impl ClusterContext {
    pub(crate) fn new(
        (config, env): (Config, Env),
        identity: Identity,
        address: String,
        (connect, gate): (Arc<dyn Connect>, Arc<PeerFilter>),
        (groups, mirror, storage): (Arc<dyn Groups>, Arc<Mirror>, Option<SharedStorage>),
    ) -> Arc<Self> {
        let calls = RpcClient::new(gate.clone(), env.entropy.next_u64());
        let me = identity.member();
        let status = Mutex::new(config.witness.store().map(|_| WitnessStatus::default()));
        let awaits_seat = config.witness.store().is_some().into();
        Arc::new(Self {
            config: Arc::new(config),
            connect,
            env,
            me,
            address,
            started: Instant::now(),
            gate,
            calls,
            groups,
            storage,
            is_isolated: AtomicBool::new(false),
            hook_registry: HookRegistry::default(),
            clients: ConnectedClients::default(),
            queries: QueryHandlers::default(),
            copy_check: CopyCheck::default(),
            witness: Witness { status, awaits_seat, ..Witness::default() },
            mirror,
            reported_map: Mutex::default(),
            identity: Mutex::new(identity),
            state: Mutex::default(),
            sessions: Mutex::default(),
            reports: Mutex::default(),
            busy: Mutex::default(),
            failed: Mutex::default(),
            executing: Mutex::default(),
            about: Mutex::default(),
            task_delays: Mutex::default(),
            slow_links: Mutex::default(),
            impaired: Mutex::default(),
            loads: Mutex::default(),
            leading: Mutex::new(Term(0)),
            silent: Mutex::default(),
            lost: Mutex::default(),
            unhealthy: Mutex::default(),
            overview: Mutex::default(),
            splitting: Mutex::default(),
            load: OnceLock::new(),
            stopping: AtomicBool::new(false),
            problems: Mutex::default(),
            elections: Mutex::default(),
            rejections: Mutex::default(),
            removal: OnceLock::new(),
            tasks: Mutex::default(),
        })
    }

    /// Returns the configuration in effect.
    pub(crate) fn settings(&self) -> Arc<Config> {
        self.connect.reloaded().unwrap_or_else(|| self.config.clone())
    }

    /// Returns the time limit for a membership operation.
    pub(crate) fn operation_timeout(&self) -> Duration {
        Duration::from_millis(self.settings().timing.operation_timeout_ms)
    }

    /// Returns the nodes that are registered in the database, if there is one and it is reachable.
    pub(crate) fn live_nodes(&self) -> Vec<LiveNode> {
        self.storage.as_ref().and_then(|storage| storage.leases.nodes().ok()).unwrap_or_default()
    }

    pub(crate) fn identity(&self) -> Identity {
        self.identity.lock().clone()
    }

    /// Changes the identity durably.
    pub(crate) async fn change_identity(
        &self,
        change: impl FnOnce(&mut Identity),
    ) -> Result<(), ClusterError> {
        let _turn = self.copy_check.saving.lock().await;
        let mut identity = self.identity();
        change(&mut identity);
        let (disk, dir) = (self.env.disk.clone(), self.config.node.data_dir.clone());
        let job = move || identity.write(&*disk, &dir).map(|()| identity);
        let written = self.env.offload(job).await.unwrap_or(Err(ClusterError::Closed))?;
        *self.identity.lock() = written;
        Ok(())
    }

    /// Returns this node's copy of the cluster state.
    pub(crate) fn state(&self) -> Arc<ClusterState> {
        self.state.lock().clone()
    }

    pub(crate) fn set_state(&self, state: &ClusterState) {
        if self.state().revision != state.revision {
            *self.state.lock() = Arc::new(state.clone());
        }
    }

    pub(crate) fn session_up(&self, peer: Member, number: u64) {
        let since = Instant::now();
        let session = Session { number, since, other_cluster: None, other_term: None, level: None };
        self.sessions.lock().insert(peer, session);
        self.lost.lock().remove(&peer);
    }

    pub(crate) fn session_down(&self, peer: Member, number: u64) {
        let mut sessions = self.sessions.lock();
        if sessions.get(&peer).is_some_and(|session| session.number == number) {
            sessions.remove(&peer);
            drop(sessions);
            self.lost.lock().insert(peer, Instant::now());
            self.gate.expel(peer);
            self.calls.on_disconnect(peer);
            self.clear_rejection(peer);
            self.problem(&timing_of(peer), None);
            self.problem(&release_of(peer), None);
        }
    }

    pub(crate) fn record_level(&self, peer: Member, level: Option<u16>) {
        self.sessions.lock().entry(peer).and_modify(|session| session.level = level);
    }

    /// Records, until its session ends, that a peer belongs to another cluster of the same name.
    pub(crate) fn saw_second_cluster(&self, peer: Member, cluster_id: u64, term: Option<Term>) {
        if let Some(session) = self.sessions.lock().get_mut(&peer) {
            (session.other_cluster, session.other_term) = (Some(cluster_id), term);
        }
    }

    /// Returns the newest term of shard 0 that this node has stored.
    fn known_term(&self) -> Term {
        let mirrored = self.mirror.copy().map_or(Term(0), |copy| copy.term);
        self.groups.group(ShardId(0)).term.max(mirrored)
    }

    /// Returns the cluster leader, if this node knows one.
    pub(crate) fn leader(&self) -> Option<Member> {
        self.mirror.leader(|| self.groups.group(ShardId(0)).leader)
    }

    /// Returns the term of shard 0, or `None` in the original lineage. Of two clusters with the
    /// same name, the one that was restored or forced later has the higher term.
    pub(crate) fn lineage_term(&self) -> Option<Term> {
        Some(self.known_term()).filter(|term| is_of_later_lineage(*term))
    }

    /// Returns whether this cluster is of a later lineage than that of a peer outside it.
    pub(crate) fn supersedes(&self, peer: Member) -> bool {
        self.lineage_term() > self.session(peer).and_then(|session| session.other_term)
    }

    /// Describes a second cluster of the same name, if this node is linked to one of its members.
    /// The node is not ready while it is. A cluster of an earlier lineage does not count.
    pub(crate) fn second_cluster(&self) -> Option<String> {
        let other = |(peer, session): (&Member, &Session)| Some((*peer, session.other_cluster?));
        let others: Vec<_> = self.sessions.lock().iter().filter_map(other).collect();
        let (peer, id) = others.into_iter().find(|(peer, _)| !self.supersedes(*peer))?;
        let Identity { cluster, cluster_id, .. } = self.identity();
        Some(format!(
            "two clusters are named {cluster:?}: this node's has id {cluster_id:016x}, and that of \
             node {} has id {id:016x}; find out which one has the data, and stop the other",
            peer.node
        ))
    }

    pub(crate) fn sessions(&self) -> BTreeMap<Member, Session> {
        self.sessions.lock().clone()
    }

    pub(crate) fn session(&self, peer: Member) -> Option<Session> {
        self.sessions.lock().get(&peer).copied()
    }

    /// Returns the seat that a peer has asked for in its current session, and whether it has it.
    pub(crate) fn seat_of(&self, peer: Member) -> Option<(Seat, bool)> {
        let (seat, session, is_seated) = (*self.witness.asked.lock())?;
        (seat.member == peer && self.session(peer)?.number == session).then_some((seat, is_seated))
    }

    /// Returns the other of two nodes with its standing, if it has sent that in its current session.
    pub(crate) fn peer_standing(&self) -> Option<(Member, Standing)> {
        let (peer, session, standing) = (*self.witness.standing.lock())?;
        (self.session(peer)?.number == session && self.reaches(peer)).then_some((peer, standing))
    }

    /// Returns whether this node is the cluster leader, which is the leader of shard 0.
    pub(crate) fn leads(&self) -> bool {
        self.groups.group(ShardId(0)).role == Role::Leader
    }

    /// Returns whether a member is this node or has a link to it.
    pub(crate) fn reaches(&self, member: Member) -> bool {
        member == self.me || self.gate.is_admitted(member)
    }

    /// Returns this node's status in every group.
    pub(crate) fn all_groups(&self) -> Vec<GroupStatus> {
        (0..self.groups.shards()).map(|shard| self.groups.group(ShardId(shard))).collect()
    }

    /// Returns the groups that this node leads.
    pub(crate) fn led(&self) -> Vec<GroupReport> {
        let executing: BTreeSet<ShardId> = self.executing.lock().keys().copied().collect();
        let led = self.all_groups().into_iter().filter(|group| group.role == Role::Leader);
        led.map(|group| GroupReport {
            shard: group.shard,
            leader: self.me,
            term: group.term,
            voters: group.voters,
            learners: group.learners,
            changing: group.changing,
            executing: executing.contains(&group.shard),
            last_index: group.last_index,
            replicated: group.replicated.into_iter().collect(),
            copied: group.copied.into_iter().collect(),
        })
        .collect()
    }

    /// Builds this node's report to the leader of shard 0, or to any node if `leader` is `None`.
    pub(crate) fn report(&self, leader: Option<Member>) -> Message {
        let (mut about, loads, state) = (self.about(), self.own_loads(), self.state());
        // The leader takes the complement in its own state. If a member has joined since its last
        // overview, that member counts as reachable until the next one.
        let is_compact = leader.is_some()
            && self.recent_overview().is_some_and(|it| it.status.revision == state.revision);
        let misses =
            is_compact.then(|| complement(&state, self.me, &std::mem::take(&mut about.reaches)));
        let map = Some(self.groups.shard_map().get())
            .filter(|map| map.count() > state.shards.max(map.initial()));
        let groups = self.led();
        let impaired = self.impaired_here();
        let task_delay_ms = self.task_delays.lock().get(&self.me).map(|(ms, _)| *ms);
        let slow_links = unexpired(&self.slow_links, Instant::now(), REPORT_TTL).remove(&self.me);
        Message::Report(Report {
            groups,
            about: Some(about),
            loads,
            map,
            misses,
            impaired,
            task_delay_ms,
            slow_links: slow_links.unwrap_or_default(),
        })
    }

    pub(crate) fn record_task_delay(&self, member: Member, ms: u64) {
        self.task_delays.lock().insert(member, (ms, Instant::now()));
    }

    pub(crate) fn record_slow_links(&self, from: Member, to: BTreeSet<Member>) {
        self.slow_links.lock().insert(from, (to, Instant::now()));
    }

    pub(crate) fn measurements(&self) -> Measurements {
        Measurements {
            task_delays_ms: unexpired(&self.task_delays, Instant::now(), REPORT_TTL),
            slow_links: unexpired(&self.slow_links, Instant::now(), REPORT_TTL),
        }
    }

    /// Returns the voters that are far behind in the groups that this node leads.
    pub(crate) fn lagging(&self) -> Vec<Replica> {
        lagging(&self.groups.stats().unwrap_or_default().replicas).collect()
    }

    /// Returns the replicas that this node knows at first hand to be unable to acknowledge writes.
    pub(crate) fn impaired_here(&self) -> Vec<Replica> {
        let groups = self.all_groups();
        if self.storage.as_ref().is_some_and(|storage| storage.leases.nodes().is_err()) {
            return groups.iter().map(|group| (group.shard, self.me)).collect();
        }
        // A replica on a full disk soon falls behind, which would hide the planted bug.
        broken(self.me, &groups)
            .chain(self.lagging())
            .filter(|_| !planted!(FullDiskCounts))
            .collect()
    }

    pub(crate) fn record_impaired(&self, from: Member, replicas: Vec<Replica>) {
        self.impaired.lock().insert(from, (replicas, Instant::now()));
    }

    /// Returns the impaired replicas that this node knows of, or that others have reported to it.
    pub(crate) fn impaired(&self) -> BTreeSet<Replica> {
        let reported = unexpired(&self.impaired, Instant::now(), REPORT_TTL);
        reported.into_values().flatten().chain(self.impaired_here()).collect()
    }

    /// Sends this node's report to all peers.
    pub(crate) fn report_to_all(&self) {
        let report = self.report(None);
        for peer in self.gate.peers() {
            self.calls.tell(peer, &report);
        }
    }

    /// Returns this node's status for its report.
    pub(crate) fn about(&self) -> MemberReport {
        MemberReport {
            properties: Properties::of(&self.config),
            level: LEVEL,
            stopping: self.stopping.load(Ordering::Relaxed) || self.cannot_lead(),
            reaches: self.gate.peers(),
            revision: self.state().revision,
            log_delay_ms: self.groups.delay_ms(),
            probes: true,
            disk_full: self.disk_full_error().is_some(),
        }
    }

    /// Returns whether shards led by this node would stall because its entities are not running
    /// yet.
    pub(crate) fn cannot_lead(&self) -> bool {
        matches!(self.hook_registry.present(), HookLookup::Unavailable)
    }

    /// Returns the reason why the log has stopped, if it has.
    pub(crate) fn log_failure(&self) -> Option<JournalError> {
        self.groups.stopped().now_or_never()
    }

    /// Returns the error if the log is out of disk space.
    pub(crate) fn disk_full_error(&self) -> Option<JournalError> {
        let shortage = self.groups.shortage(ShardId(0)).filter(Backpressure::is_disk_full)?;
        Some(shortage.error)
    }

    /// Returns the load on the shards that this node leads.
    fn own_loads(&self) -> Vec<ShardLoad> {
        let Some(load) = self.load.get().and_then(Weak::upgrade) else { return Vec::new() };
        let mut loads = load.shards();
        loads.retain(|load| self.groups.group(load.shard).role == Role::Leader);
        loads
    }

    /// Stores a member's report of the groups that it leads, replacing its previous set.
    pub(crate) fn reported(&self, from: Member, groups: Vec<GroupReport>) {
        let now = Instant::now();
        let mut reports = self.reports.lock();
        if !planted!(StaleView) {
            let leads = |shard: &ShardId| groups.iter().any(|group| group.shard == *shard);
            reports.retain(|shard, (known, _)| known.leader != from || leads(shard));
        }
        for group in groups.into_iter().filter(|group| group.leader == from) {
            let newer = reports.get(&group.shard).is_some_and(|(known, at)| {
                known.term > group.term || (planted!(StaleView) && now.duration_since(*at) < STALE)
            });
            if !newer && group.shard.0 < self.groups.shards() {
                reports.insert(group.shard, (group, now));
            }
        }
    }

    /// Discards reports received during an earlier term of shard 0, which are outdated.
    fn discard_old_term(&self) {
        let term = self.groups.group(ShardId(0)).term;
        let mut leading = self.leading.lock();
        if *leading != term && !planted!(StaleView) {
            self.reports.lock().clear();
            self.silent.lock().clear();
        }
        *leading = term;
    }

    /// Returns the groups without a report, each with how long that has been known.
    pub(crate) fn silent_for(
        &self,
        reported_groups: &BTreeMap<ShardId, GroupReport>,
    ) -> Vec<(ShardId, Duration)> {
        let now = Instant::now();
        let mut silent = self.silent.lock();
        silent.retain(|shard, _| !reported_groups.contains_key(shard));
        for shard in (0..self.groups.shards()).map(ShardId) {
            if !reported_groups.contains_key(&shard) {
                silent.entry(shard).or_insert(now);
            }
        }
        silent.iter().map(|(shard, since)| (*shard, now.duration_since(*since))).collect()
    }

    /// Stores a member's reported status and the load on the shards that it leads.
    pub(crate) fn record_status(
        &self,
        member: Member,
        about: Option<MemberReport>,
        loads: Vec<ShardLoad>,
    ) {
        let now = Instant::now();
        if let Some(about) = about {
            self.about.lock().insert(member, (about, now));
        }
        let mut known = self.loads.lock();
        for load in loads.into_iter().filter(|load| load.shard.0 < self.groups.shards()) {
            known.insert(load.shard, (load, now));
        }
    }

    /// Returns whether a member recently reported that it is about to stop.
    pub(crate) fn is_stopping(&self, member: Member) -> bool {
        let about = self.about.lock();
        about.get(&member).is_some_and(|(about, at)| about.stopping && at.elapsed() < REPORT_TTL)
    }

    /// Stores the balance status from the leader of shard 0.
    pub(crate) fn take_overview(&self, from: Member, new: Overview) {
        if new.mirror.is_some() {
            self.mirror.wanted.notify_one();
        }
        let mut overview = self.overview.lock();
        if overview.as_ref().is_none_or(|(known, ..)| known.term <= new.term) {
            *overview = Some((new, from, Instant::now()));
        }
    }

    /// Returns the overview as it was received, with its sender, if it is recent.
    pub(crate) fn heard_overview(&self) -> Option<(Member, Overview)> {
        let (overview, from, at) = self.overview.lock().clone()?;
        (at.elapsed() < REPORT_TTL).then_some((from, overview))
    }

    pub(crate) fn recent_overview(&self) -> Option<Overview> {
        self.heard_overview().map(|(_, overview)| overview)
    }

    /// Returns the balance status, if a recent one is available.
    pub(crate) fn overview(&self) -> Option<BalanceStatus> {
        self.recent_overview().map(|overview| *overview.expanded().status)
    }

    /// Returns the unhealthy members from the most recent balance status of any leader of shard 0,
    /// or `None` if there is no recent status.
    pub(crate) fn reported_unhealthy(&self) -> Option<BTreeMap<Member, String>> {
        let overview = self.overview()?;
        let state = self.state();
        let member = |name: &str| state.members.keys().copied().find(|m| m.to_string() == name);
        let unhealthy = overview.sights.into_iter();
        Some(unhealthy.filter_map(|sight| Some((member(&sight.member)?, sight.sick?))).collect())
    }

    /// Builds the view on which the leader of shard 0 bases its decisions.
    pub(crate) fn view(&self) -> View {
        self.discard_old_term();
        self.reported(self.me, self.led());
        self.record_status(self.me, Some(self.about()), self.own_loads());
        let now = Instant::now();
        let admitted = |(peer, session): (Member, Session)| {
            let up_ms = now.saturating_duration_since(session.since).as_millis() as u64;
            self.gate.is_admitted(peer).then_some((peer, up_ms))
        };
        let mut up: BTreeMap<Member, u64> =
            self.sessions().into_iter().filter_map(admitted).collect();
        up.insert(self.me, now.saturating_duration_since(self.started).as_millis() as u64);
        let life = if planted!(StaleView) { 2 * STALE } else { REPORT_TTL };
        let groups = unexpired(&self.reports, now, life);
        let about = unexpired(&self.about, now, REPORT_TTL);
        let loads = unexpired(&self.loads, now, REPORT_TTL);
        let busy = self.busy.lock();
        View {
            down: self.down(now, &up, &about),
            sick: self.unhealthy.lock().clone(),
            up,
            groups,
            busy: busy.keys().copied().collect(),
            handing: busy.values().flat_map(|step| &step.handing).copied().collect(),
            receiving: busy.values().flat_map(|step| &step.to).copied().collect(),
            failed: self.failed.lock().clone(),
            settle_ms: self.settings().timing.settle_ms,
            replace_after_ms: self.settings().cluster.replace_after_ms,
            moves: self.settings().cluster.moves,
            about,
            loads,
        }
    }

    /// Returns how long each member has been unreachable, both from this node and from every node
    /// that it reaches.
    fn down(
        &self,
        now: Instant,
        up: &BTreeMap<Member, u64>,
        about: &BTreeMap<Member, MemberReport>,
    ) -> BTreeMap<Member, u64> {
        let reached = reached(about);
        let mut lost = self.lost.lock();
        let state = self.state();
        lost.retain(|member, _| state.phase_of(*member) != Some(Phase::Removed));
        let mut down = BTreeMap::new();
        for member in state.placed().filter(|member| !up.contains_key(member)) {
            // A member that was never reached counts as unreachable from the first check.
            let since = lost.entry(member).or_insert(now);
            if reached.contains(&member) {
                *since = now;
            }
            down.insert(member, now.duration_since(*since).as_millis() as u64);
        }
        down
    }

    /// Records that another member just got a response from a member that this node cannot reach.
    pub(crate) fn reached_by_another(&self, member: Member) {
        if let Some(since) = self.lost.lock().get_mut(&member) {
            *since = Instant::now();
        }
    }

    pub(crate) fn set_unhealthy(&self, unhealthy: BTreeMap<Member, String>) {
        *self.unhealthy.lock() = unhealthy;
    }

    /// Registers the start of a shard's step. Returns `false` if one is already in progress.
    pub(crate) fn begin(&self, shard: ShardId, step: RunningStep) -> bool {
        let mut busy = self.busy.lock();
        let free = !busy.contains_key(&shard);
        if free {
            busy.insert(shard, step);
        }
        free
    }

    /// Returns the steps in progress.
    pub(crate) fn running_steps(&self) -> BTreeMap<ShardId, RunningStep> {
        self.busy.lock().clone()
    }

    /// Registers the end of a shard's step, and discards the shard's outdated report.
    pub(crate) fn end(&self, shard: ShardId, failed: bool) {
        if !planted!(StaleView) {
            self.reports.lock().remove(&shard);
        }
        if failed {
            self.failed.lock().insert(shard, self.started.elapsed().as_millis() as u64);
        } else {
            self.failed.lock().remove(&shard);
        }
        self.busy.lock().remove(&shard);
    }

    /// Marks a group that this node leads as being changed, and returns its cancellation signal.
    /// Returns `None` if it is already being changed.
    pub(crate) fn execute(&self, shard: ShardId) -> Option<Arc<Notify>> {
        let mut executing = self.executing.lock();
        if executing.contains_key(&shard) {
            return None;
        }
        Some(executing.entry(shard).or_default().clone())
    }

    /// Returns whether a group that this node leads is being changed or transferred.
    pub(crate) fn is_executing(&self, shard: ShardId) -> bool {
        self.executing.lock().contains_key(&shard)
    }

    /// Cancels the change of a group that this node leads, if that is still possible. Returns
    /// `false` if there is no change in progress.
    pub(crate) fn cancel_change(&self, shard: ShardId) -> bool {
        self.executing.lock().get(&shard).inspect(|cancelled| cancelled.notify_one()).is_some()
    }

    pub(crate) fn executed(&self, shard: ShardId) {
        self.executing.lock().remove(&shard);
    }

    /// Records a problem, or clears it with `None`.
    pub(crate) fn problem(&self, about: &str, what: Option<String>) {
        self.note_problem(about, what, None);
    }

    pub(crate) fn last_step_failed(&self, shard: ShardId) -> bool {
        self.failed.lock().contains_key(&shard)
    }

    /// Records a one-off failure. It may never be cleared explicitly, so it expires after a while.
    pub(crate) fn incident(&self, about: &str, what: Option<String>) {
        self.note_problem(about, what, Some(Instant::now() + INCIDENT_TTL));
    }

    fn note_problem(&self, about: &str, what: Option<String>, until: Option<Instant>) {
        let mut problems = self.problems.lock();
        let Some(what) = what else {
            problems.remove(about);
            return;
        };
        // The node's tasks fail one by one as it shuts down.
        let is_stopping = self.stopping.load(Ordering::Relaxed);
        if !is_stopping && problems.get(about).is_none_or(|(known, _)| *known != what) {
            tracing::warn!(about, what, "cluster problem detected");
        }
        problems.insert(about.to_owned(), (what, until));
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = self.problems.lock();
        let now = Instant::now();
        problems.retain(|_, (_, until)| until.is_none_or(|until| now < until));
        problems.iter().map(|(about, (what, _))| format!("{about}: {what}")).collect()
    }

    /// Records that a peer rejected this node. A permanent rejection ends the node's membership.
    pub(crate) fn rejected_by(&self, by: Member, rejection: RejectReason) {
        let what = match rejection {
            RejectReason::OtherCluster { .. } if self.supersedes(by) => format!(
                "node {} has the data from before this cluster was restored or forced; stop it, \
                 copy its data directory if you need that data, and start it with an empty data \
                 directory",
                by.node
            ),
            _ => rejection.to_string(),
        };
        self.problem(&format!("rejected by {by}"), Some(what));
        self.rejections.lock().insert(by, rejection.clone());
        if rejection.is_final() && self.removal.set(rejection.clone()).is_ok() {
            tracing::error!(%rejection, "this node is no longer a cluster member");
            for peer in self.gate.peers() {
                self.gate.expel(peer);
            }
        }
    }

    /// Clears a peer's earlier rejection, because the peer belongs to this node's cluster.
    pub(crate) fn clear_rejection(&self, peer: Member) {
        self.rejections.lock().remove(&peer);
        self.problem(&format!("rejected by {peer}"), None);
    }

    /// Records a peer's timing settings. If its election timeout is shorter than this node's,
    /// leases must be shortened to match; otherwise it could elect a new leader while the old one
    /// still serves stale reads from memory.
    pub(crate) fn record_timing(&self, peer: Member, times: Option<Times>) {
        let mine = Times::of(&self.config);
        let theirs = times.unwrap_or(mine);
        let mut elections = self.elections.lock();
        elections.insert(peer.node, theirs.election_max_ms);
        let shortest = elections.values().copied().min();
        self.groups.limit_lease(shortest.unwrap_or(u64::MAX));
        drop(elections);
        let differences = mine.differences(&theirs).join(", ");
        let what = format!("{differences} as on {}", self.me);
        self.problem(&timing_of(peer), (!differences.is_empty()).then_some(what));
    }

    /// Returns why this node is no longer a member, or `None` while it is one.
    pub(crate) fn removal(&self) -> Option<&RejectReason> {
        self.removal.get()
    }

    /// Returns why no peer admits this node. Returns `None` if some peer does, or if none has
    /// rejected it.
    pub(crate) fn rejected(&self) -> Option<RejectReason> {
        if let Some(removal) = self.removal() {
            return Some(removal.clone());
        }
        if !self.gate.peers().is_empty() {
            return None;
        }
        // A node that has just started or joined needs a moment to learn its lineage.
        let is_starting = self.known_term() == Term(0)
            && self.started.elapsed() < Duration::from_millis(self.config.timing.peer_timeout_ms);
        let counts = |(peer, rejection): &(Member, RejectReason)| match rejection {
            RejectReason::OtherCluster { .. } => !is_starting && !self.supersedes(*peer),
            _ => true,
        };
        let rejections = self.rejections.lock().clone();
        rejections.into_iter().find(counts).map(|(_, rejection)| rejection)
    }

    /// Spawns a task that is aborted when the node stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(spawn(Box::pin(work)).abort_handle());
    }

    pub(crate) fn abort_tasks(&self) {
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
    }
}
