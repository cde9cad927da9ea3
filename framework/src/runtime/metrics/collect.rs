//! Reading a node's counters and status into series.

use std::sync::atomic::Ordering::Relaxed;

use duractor_journal::{Histogram, ReplicaStats, Role, ScrubStatus, ShardId};

use super::{
    names::{self, Name},
    series::{Series, Traffic, Value},
};
use crate::{
    cluster::{Cluster, ClusterStatus},
    net::link::{LinkTraffic, TrafficPeer},
    runtime::{
        encryption::EncryptionStatus,
        imported_work::ImportWatch,
        node_context::{AllKinds, NodeContext},
    },
};

const ROLES: [(Role, &str); 4] = [
    (Role::Leader, "leader"),
    (Role::Follower, "follower"),
    (Role::Candidate, "candidate"),
    (Role::Learner, "learner"),
];

/// A function that adds a service's series.
pub(crate) type Collector = fn(&mut Collected, &NodeContext);

/// A list of series, and the labels that the next ones get.
#[derive(Default)]
pub(crate) struct Collected {
    series: Vec<Series>,
    labels: Vec<(&'static str, String)>,
}

impl Collected {
    pub(crate) fn add(&mut self, (name, help): Name, value: Value) {
        self.series.push(Series { name, help, labels: self.labels.clone(), value });
    }

    pub(crate) fn counter(&mut self, name: Name, value: u64) {
        self.add(name, Value::Counter(value));
    }

    pub(crate) fn gauge(&mut self, name: Name, value: impl Into<u64>) {
        self.add(name, Value::Gauge(value.into() as f64));
    }

    fn histogram(&mut self, name: Name, value: Histogram) {
        self.add(name, Value::Histogram(Box::new(value)));
    }

    /// Gives one more label to the series that `add` adds.
    pub(crate) fn with(
        &mut self,
        label: &'static str,
        value: impl ToString,
        add: impl FnOnce(&mut Self),
    ) {
        self.labels.push((label, value.to_string()));
        add(self);
        self.labels.pop();
    }
}

pub(super) fn traffic(shared: &NodeContext, kinds: &AllKinds) -> Traffic {
    let loads = shared.load.shards().into_iter();
    let local = loads.filter(|load| shared.journal.has_replica(load.shard));
    Traffic {
        commands: shared.observed.counters.counts(),
        rejections: shared.observed.counters.rejections(),
        latency: shared.observed.counters.latency(),
        entities_active: kinds.iter().map(|kind| kind.active() as u64).sum(),
        shards: local.map(|load| (load.shard, load.commands_per_s)).collect(),
    }
}

/// Returns all series, ordered by name. Keys are never labels, because their number is unbounded.
pub(super) fn all(
    shared: &NodeContext,
    kinds: &AllKinds,
    cluster: Option<&Cluster>,
    services: &[Collector],
) -> Vec<Series> {
    let mut out = Collected::default();
    out.labels.extend(shared.router.as_ref().map(|router| ("node", router.me().to_string())));
    commands(&mut out, traffic(shared, kinds));
    entities(&mut out, shared, kinds);
    for (tenant, count) in shared.capacity.tenant_limiter.rejections() {
        out.with("tenant", tenant, |out| out.counter(names::TENANT_RATE_LIMITED, count));
    }
    out.gauge(names::QUARANTINED, shared.observed.quarantined.count() as u64);
    out.counter(names::QUARANTINES, shared.observed.quarantines.load(Relaxed));
    out.gauge(names::FAILING_WORK, shared.failing_work(0).1 as u64);
    out.counter(names::ABANDONED, shared.observed.abandoned.load(Relaxed));
    out.counter(names::DELETIONS, shared.observed.deletions.load(Relaxed));
    out.gauge(names::NODE_FAILED, shared.status.has_failed());
    let lineage = shared.lineage.state();
    out.gauge(names::LINEAGE, shared.current_lineage().number());
    out.gauge(names::WORK_PAUSED, lineage.paused || shared.state::<ImportWatch>().was_paused());
    let status = cluster.map(Cluster::status);
    if let Some(status) = &status {
        members(&mut out, status);
    }
    if let Some(cluster) = cluster {
        links(&mut out, cluster);
    }
    journal(&mut out, shared, status.as_ref());
    encryption(&mut out, &EncryptionStatus::of(shared));
    if let Some(status) = shared.journal.scrub_status() {
        scrub(&mut out, &status);
    }
    services.iter().for_each(|collect| collect(&mut out, shared));
    out.series.sort_by_key(|series| series.name);
    out.series
}

fn commands(out: &mut Collected, traffic: Traffic) {
    let Traffic { commands, rejections, latency, shards, .. } = traffic;
    out.counter(names::ACCEPTED, commands.accepted);
    out.counter(names::REPLIED, commands.replied);
    out.counter(names::REJECTED, commands.rejected);
    out.counter(names::DEAD_LETTERED, commands.dead_lettered);
    out.gauge(names::OPEN, commands.open());
    out.histogram(names::COMMAND_DURATION, latency);
    for (reason, count) in rejections {
        out.with("reason", reason, |out| out.counter(names::REJECTIONS, count));
    }
    for (shard, per_s) in shards {
        out.with("shard", shard.0, |out| out.gauge(names::SHARD_RATE, per_s));
    }
}

fn entities(out: &mut Collected, shared: &NodeContext, kinds: &AllKinds) {
    let hot = shared.load.shards().into_iter().flat_map(|load| load.entities);
    out.gauge(names::HOTTEST_RATE, hot.map(|(_, per_s)| per_s).max().unwrap_or(0));
    out.histogram(names::RECOVERY_DURATION, shared.observed.counters.recoveries.read());
    for kind in kinds.iter() {
        out.with("kind", kind.name(), |out| out.gauge(names::ACTIVE, kind.active() as u64));
    }
}

fn members(out: &mut Collected, status: &ClusterStatus) {
    out.gauge(names::PROBLEMS, status.problems.len() as u64);
    out.gauge(names::FAILURES_SURVIVED, status.failures_survived);
    if let Some(witness) = status.witness {
        out.gauge(names::SINGLE_COPY, witness.single_copy);
        out.gauge(names::WITNESS_REACHABLE, witness.reachable);
    }
    out.gauge(names::CLIENTS, status.clients as u64);
    let failed = status.groups.iter().filter(|group| group.problem.is_some());
    out.gauge(names::REPLICAS_FAILED, failed.count() as u64);
    for peer in status.members.iter().filter(|member| member.member != status.me) {
        out.with("peer", &peer.member, |out| out.gauge(names::PEER_DOWN, !peer.up));
    }
}

fn links(out: &mut Collected, cluster: &Cluster) {
    let members = cluster.state().present();
    let is_present = |traffic: &LinkTraffic| match traffic.peer {
        TrafficPeer::Node(node) => members.keys().any(|member| member.node == node),
        TrafficPeer::Clients => true,
    };
    for traffic in cluster.link_traffic().into_iter().filter(is_present) {
        out.with("peer", traffic.peer, |out| {
            out.counter(names::LINK_SENT, traffic.sent_bytes);
            out.counter(names::LINK_RECEIVED, traffic.received_bytes);
        });
    }
    let Some(certificates) = cluster.certificates() else { return };
    for (label, validity) in [("node", Some(certificates.own)), ("ca", certificates.ca)] {
        let Some(validity) = validity else { continue };
        out.with("certificate", label, |out| {
            out.gauge(names::CERTIFICATE_START, validity.not_before.0 / 1_000);
            out.gauge(names::CERTIFICATE_EXPIRY, validity.not_after.0 / 1_000);
        });
    }
}

fn journal(out: &mut Collected, shared: &NodeContext, cluster: Option<&ClusterStatus>) {
    // A disk shortage affects all shards equally, so checking one is enough.
    let shortage = shared.journal.shortage(ShardId(0));
    out.gauge(names::DISK_FULL, shortage.is_some_and(|shortage| shortage.is_disk_full()));
    let Some(stats) = shared.journal.stats() else { return };
    out.gauge(names::LOG_BYTES, stats.log_bytes);
    let entities =
        shared.all_kinds().unwrap_or_default().iter().map(|it| it.bytes()).sum::<usize>();
    let known = [
        ("log_index", stats.index_bytes),
        ("log_cache", stats.cache_bytes),
        ("log_lookups", stats.lookup_bytes),
        ("snapshot_cache", shared.snapshots.cached_bytes()),
        ("entities", entities as u64),
        ("streams", shared.capacity.memory.streams.used() as u64),
    ];
    let all = shared.env.offload.own_memory();
    let other = all.map(|all| ("other", all.saturating_sub(known.iter().map(|it| it.1).sum())));
    for (component, bytes) in known.into_iter().chain(other) {
        out.with("component", component, |out| out.gauge(names::MEMORY_BYTES, bytes));
    }
    out.histogram(names::COMMIT_DURATION, stats.commits);
    out.histogram(names::FSYNC_DURATION, stats.fsyncs);
    out.gauge(names::SHARDS, shared.journal.shards());
    for stats in &stats.replicas {
        out.with("shard", stats.shard.0, |out| replica(out, stats, cluster));
    }
    // With a database, there are no replicas, and the holder of a shard's lease is its leader.
    let leased = cluster.filter(|it| it.replication == 0 && stats.replicas.is_empty());
    for group in leased.into_iter().flat_map(|it| &it.groups) {
        out.with("shard", group.shard, |out| out.gauge(names::LEADERLESS, group.leader.is_none()));
    }
}

fn replica(out: &mut Collected, stats: &ReplicaStats, cluster: Option<&ClusterStatus>) {
    for (role, name) in ROLES {
        out.with("state", name, |out| out.gauge(names::STATE, stats.role == role));
    }
    out.gauge(names::LEADERLESS, stats.leader.is_none());
    out.gauge(names::TERM, stats.term.0);
    out.gauge(names::LAST_INDEX, stats.last_index.unwrap_or(0));
    out.gauge(names::APPLIED_INDEX, stats.applied_index.unwrap_or(0));
    out.gauge(names::VOTERS, stats.voters.len() as u64);
    let down = cluster.map_or(0, |cluster| {
        let is_up = |voter: &String| cluster.members.iter().any(|it| it.up && it.member == *voter);
        stats.voters.iter().filter(|voter| !is_up(&voter.to_string())).count()
    });
    out.gauge(names::VOTERS_DOWN, down as u64);
    out.gauge(names::COMMIT_INDEX, stats.commit_index.unwrap_or(0));
    out.counter(names::ELECTIONS, stats.elections);
    out.counter(names::LEADER_CHANGES, stats.leader_changes);
    for (peer, lag) in &stats.lag {
        out.with("peer", peer, |out| {
            out.add(names::LAG_SECONDS, Value::Gauge(lag.age.as_secs_f64()));
            if let Some(entries) = lag.entries {
                out.gauge(names::LAG_ENTRIES, entries);
            }
        });
    }
}

fn encryption(out: &mut Collected, status: &EncryptionStatus) {
    out.gauge(names::ENCRYPTION_ENABLED, status.current().is_some());
    out.gauge(names::ENCRYPTION_PENDING, status.pending().map(|it| it.bytes).sum::<u64>());
    out.gauge(names::ENCRYPTION_PROBLEMS, status.problems.len() as u64);
}

fn scrub(out: &mut Collected, scrub: &ScrubStatus) {
    out.counter(names::SCRUB_VERIFIED, scrub.verified_bytes);
    out.counter(names::SCRUB_COMPARED, scrub.compared);
    out.counter(names::SCRUB_SKIPPED, scrub.skipped);
    out.counter(names::SCRUB_FOUND, scrub.found);
    out.gauge(names::SCRUB_UNREPAIRED, scrub.unrepaired.len() as u64);
    if let Some(at) = scrub.last_pass {
        out.gauge(names::SCRUB_LAST_PASS, at.0 / 1_000);
    }
}
