//! A node's projections and the progress of their workers. Deletion and erasure wait for them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
    time::Duration,
};

use duractor_journal::{
    EntityId, EventRecord, Member, NodeId, Position, Seq, ShardId, Timestamp,
    encryption::KeyUsage,
    follow::{Backlog, Filter},
};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, time::Instant};

use crate::{
    config::{ErasureSection, ProjectionsSection},
    support::task::until,
};

/// One registered version of a projection.
#[derive(Debug, Clone)]
pub(crate) struct Reader {
    pub(crate) name: &'static str,
    pub(crate) version: u32,
    pub(crate) kinds: Vec<&'static str>,
    pub(crate) filter: Filter,
    /// Whether every node has workers for all shards.
    pub(crate) is_local: bool,
    /// Whether its sink is local and needs every event, although some get deleted.
    pub(crate) cannot_rebuild: bool,
}

/// What operators and takeovers have decided for all projections. It is stored in snapshots, and
/// exchanged between releases as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Controls {
    /// The number of changes so far.
    pub(crate) revision: u64,
    /// The version that readers see, if one was recorded.
    pub(crate) active: BTreeMap<String, u32>,
    pub(crate) switches: BTreeMap<String, BTreeMap<u32, Switches>>,
    /// The versions that have announced a takeover since the last activation. Readers may see any
    /// of them.
    pub(crate) announced: BTreeMap<String, BTreeSet<u32>>,
}

/// What operators have set for one version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Switches {
    pub(crate) paused: bool,
    pub(crate) resets: u32,
}

impl Controls {
    pub(crate) fn switches(&self, name: &str, version: u32) -> Switches {
        self.switches.get(name).and_then(|it| it.get(&version)).copied().unwrap_or_default()
    }
}

/// A worker's progress. Exchanged between releases as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    /// Whether the worker has read its position, or failed to.
    pub(crate) has_started: bool,
    pub(crate) token: u64,
    /// The [revision](Controls::revision) that the worker obeys.
    pub(crate) revision: u64,
    /// Everything up to here is applied or parked.
    pub(crate) reached: Position,
    /// The worker may still need the events after this position, also after a crash.
    pub(crate) needs_after: Position,
    /// The erasures after this position are applied, but their data is still in the sink's files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unflushed_after: Option<Position>,
    pub(crate) is_caught_up: bool,
    pub(crate) is_retired: bool,
    /// Whether events were deleted that the read model may not have received.
    pub(crate) is_incomplete: bool,
    pub(crate) lag: Backlog,
    pub(crate) parked: u64,
    /// Why the worker failed, until it gets further.
    pub(crate) error: Option<String>,
    pub(crate) failures: u64,
    /// The failures since the worker last got further.
    pub(crate) streak: u64,
    pub(crate) applied: u64,
    /// The fingerprints of the parked entities.
    #[serde(skip)]
    pub(crate) parked_entities: BTreeSet<u64>,
    /// Whether this node's worker for the shard's parent has checked where this one starts.
    #[serde(skip)]
    pub(crate) is_handed_over: bool,
}

impl Report {
    pub(crate) fn forget_position(&mut self) {
        (self.reached, self.needs_after) = (Position::ZERO, Position::ZERO);
    }

    /// Returns whether the erasures up to a position have left the read model and its files.
    pub(crate) fn has_erased(&self, position: Position) -> bool {
        self.reached >= position && self.unflushed_after.is_none_or(|it| it >= position)
    }
}

/// A worker's report, with its projection's name and version, and its shard.
pub(crate) type NamedReport = (String, u32, ShardId, Report);

/// Why a read model may still have an erased entity. The variants that need an operator come first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum ErasureObstacle {
    #[error(
        "node {0} does not respond, and may still have the data; start it, or remove it if it is \
         permanently lost"
    )]
    Silent(NodeId),
    #[error("the projection {0} is paused; run `duractor projections resume {0}`")]
    Paused(&'static str),
    #[error("the projection {0} is failing; see `duractor projections`")]
    Failing(&'static str),
    #[error("the projection {0} has not reached an erasure")]
    Behind(&'static str),
    #[error("the projection {0} has removed the rows, and waits for the next rewrite of its files")]
    Unflushed(&'static str),
    #[error("the projection {0} on node {1} has not reached an erasure")]
    Foreign(String, NodeId),
}

/// A deletion of events that waits for a projection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deferred {
    /// A snapshot on a quorum covers the events up to here.
    pub(crate) to: Seq,
    /// The position and the timestamp of the first unread event.
    pub(crate) unread: (Position, Timestamp),
    pub(crate) since: Instant,
}

#[derive(Default)]
pub(crate) struct Readers {
    setup: OnceLock<(ProjectionsSection, Vec<Reader>)>,
    erasure: OnceLock<ErasureSection>,
    table: Mutex<Table>,
    deferred: Mutex<BTreeMap<EntityId, Deferred>>,
    /// Notified when a report changes.
    pub(crate) progressed: Notify,
    /// Notified when the controls, an active version or a dead-letter queue may have changed.
    ordered: Notify,
    /// Lists the files of the local sinks.
    pub(crate) key_usage: OnceLock<Box<dyn Fn() -> Vec<KeyUsage> + Send + Sync>>,
    /// Whether only the projections with a local sink run, as on a standby.
    only_local: std::sync::atomic::AtomicBool,
}

#[derive(Default)]
struct Table {
    /// How often the workers were told to check what they should do.
    signals: u64,
    controls: Option<Controls>,
    /// The active versions of the projections with local sinks.
    active_here: BTreeMap<&'static str, u32>,
    /// The versions with local sinks that have announced a takeover.
    announced_here: BTreeMap<&'static str, u32>,
    reports: BTreeMap<(&'static str, u32, ShardId), Report>,
    /// The latest reports of the other members, as far as they have answered. `None` until the
    /// members are known.
    peers: Option<BTreeMap<Member, Option<Vec<NamedReport>>>>,
    /// The members that did not answer the last time.
    silent: BTreeSet<Member>,
}

/// A worker's subscription to [`Readers::announce`]. A `watch` channel would wake the workers in a
/// random order, which a simulation cannot replay.
pub(crate) struct Changes<'a> {
    readers: &'a Readers,
    seen: u64,
}

impl Changes<'_> {
    /// Waits for a signal that this subscription has not seen.
    pub(crate) async fn changed(&mut self) {
        let (readers, seen) = (self.readers, self.seen);
        let signals = || Some(readers.table.lock().signals).filter(|signals| *signals != seen);
        self.seen = until(&readers.ordered, signals).await;
    }
}

impl Readers {
    /// Subscribes to the signals from now on.
    pub(crate) fn changes(&self) -> Changes<'_> {
        Changes { readers: self, seen: self.table.lock().signals }
    }

    pub(crate) fn deferred(&self) -> MutexGuard<'_, BTreeMap<EntityId, Deferred>> {
        self.deferred.lock()
    }

    /// Sets the settings and the registered projections. Only the first call has an effect.
    pub(crate) fn set_up(&self, settings: ProjectionsSection, mut readers: Vec<Reader>) {
        readers.sort_by_key(|reader| (reader.name, reader.version));
        self.setup.get_or_init(|| (settings, readers));
    }

    /// Sets the settings that pace both the purges and the read models' rewrites. Only the first call
    /// has an effect.
    pub(crate) fn set_erasure_settings(&self, settings: ErasureSection) {
        self.erasure.get_or_init(|| settings);
    }

    pub(crate) fn erasure_settings(&self) -> &ErasureSection {
        self.erasure.get_or_init(ErasureSection::default)
    }

    /// Returns the registered versions, ordered by name and version.
    pub(crate) fn all(&self) -> &[Reader] {
        self.setup.get().map_or(&[], |(_, readers)| readers)
    }

    /// Returns the registered versions of a projection, oldest first.
    pub(crate) fn versions(&self, name: &str) -> Vec<&Reader> {
        self.all().iter().filter(|reader| reader.name == name).collect()
    }

    pub(crate) fn follows(&self, kind: &str) -> bool {
        self.all().iter().any(|reader| reader.kinds.contains(&kind))
    }

    pub(crate) fn max_deletion_delay(&self) -> Duration {
        Duration::from_millis(self.setup.get().map_or(0, |(it, _)| it.max_deletion_delay_ms))
    }

    /// Returns the controls, if they were read since the node started.
    pub(crate) fn controls(&self) -> Option<Controls> {
        self.table.lock().controls.clone()
    }

    /// Stores controls, unless newer ones are known.
    pub(crate) fn adopt(&self, controls: Controls) {
        let mut table = self.table.lock();
        if table.controls.as_ref().is_none_or(|known| known.revision < controls.revision) {
            table.controls = Some(controls);
            drop(table);
            self.announce();
        }
    }

    /// Makes the workers check what they should do.
    pub(crate) fn announce(&self) {
        self.table.lock().signals += 1;
        self.ordered.notify_waiters();
        self.progressed.notify_waiters();
    }

    /// Returns the version of a projection that readers see, or 0 if there is none yet.
    pub(crate) fn active(&self, name: &str) -> u32 {
        let Some(oldest) = self.all().iter().find(|it| it.name == name) else { return 0 };
        let table = self.table.lock();
        let recorded = match oldest.is_local {
            true => table.active_here.get(name),
            false => table.controls.as_ref().and_then(|it| it.active.get(name)),
        };
        // Version 1 needs no record.
        recorded.copied().unwrap_or(u32::from(!oldest.is_local && oldest.version == 1))
    }

    /// Sets the active version of a projection with a local sink. With `only_first`, a version that
    /// is already set stays.
    pub(crate) fn set_active_here(&self, name: &'static str, version: u32, only_first: bool) {
        let mut table = self.table.lock();
        let known = table.active_here.get(name).copied();
        if known != Some(version) && !(only_first && known.is_some()) {
            table.active_here.insert(name, version);
            drop(table);
            self.announce();
        }
    }

    /// Announces that a version with a local sink is about to take over.
    pub(crate) fn announce_takeover(&self, name: &'static str, version: u32) {
        self.table.lock().announced_here.insert(name, version);
    }

    /// Returns the versions of a projection that have announced a takeover.
    pub(crate) fn announced(&self, name: &str) -> BTreeSet<u32> {
        let table = self.table.lock();
        let recorded = table.controls.iter().filter_map(|it| it.announced.get(name)).flatten();
        recorded.chain(table.announced_here.get(name)).copied().collect()
    }

    /// Returns whether a later version has replaced this one.
    pub(crate) fn is_retired(&self, reader: &Reader) -> bool {
        let active = self.active(reader.name);
        let is_active = |it: &Reader| it.name == reader.name && it.version == active;
        reader.version < active && self.all().iter().any(is_active)
    }

    /// Reads the report of a worker on this node. One that never ran has the default.
    pub(crate) fn read<T>(
        &self,
        of: &Reader,
        shard: ShardId,
        read: impl FnOnce(&Report) -> T,
    ) -> T {
        match self.table.lock().reports.get(&(of.name, of.version, shard)) {
            Some(report) => read(report),
            None => read(&Report::default()),
        }
    }

    pub(crate) fn update(&self, of: &Reader, shard: ShardId, change: impl FnOnce(&mut Report)) {
        change(self.table.lock().reports.entry((of.name, of.version, shard)).or_default());
        self.progressed.notify_waiters();
    }

    /// Stores the current members' answers. A member that did not answer keeps its last one.
    pub(crate) fn set_peers(&self, answers: Vec<(Member, Option<Vec<NamedReport>>)>) {
        let mut table = self.table.lock();
        table.silent = answers.iter().filter(|it| it.1.is_none()).map(|it| it.0).collect();
        let mut known = table.peers.take().unwrap_or_default();
        let merge =
            |(member, answer): (_, Option<_>)| (member, answer.or(known.remove(&member).flatten()));
        table.peers = Some(answers.into_iter().map(merge).collect());
    }

    /// Reads the report of every worker of a kind's projections for a shard, on any node. An unknown
    /// worker has the default.
    fn workers<T>(
        &self,
        kind: &str,
        shard: ShardId,
        read: impl Fn(&Reader, &Report) -> T,
    ) -> Vec<T> {
        let only_local = self.only_local.load(std::sync::atomic::Ordering::Relaxed);
        let readers = self.all().iter().filter(|reader| reader.kinds.contains(&kind));
        let (table, unknown) = (self.table.lock(), Report::default());
        let mut all = Vec::new();
        for reader in readers.filter(|reader| reader.is_local || !only_local) {
            let mut add = |report: Option<&Report>| {
                let running = Some(report.unwrap_or(&unknown)).filter(|it| !it.is_retired);
                all.extend(running.map(|report| read(reader, report)));
            };
            add(table.reports.get(&(reader.name, reader.version, shard)));
            let peers = match &table.peers {
                _ if !reader.is_local => continue,
                Some(peers) => peers,
                None => {
                    add(None);
                    continue;
                }
            };
            for reports in peers.values() {
                let is_its = |it: &&NamedReport| (&*it.0, it.1) == (reader.name, reader.version);
                let its = || reports.iter().flatten().filter(is_its);
                // A member that runs the projection may not know of a new shard yet.
                if reports.is_none() || its().next().is_some() {
                    add(its().find(|it| it.2 == shard).map(|it| &it.3));
                }
            }
        }
        all
    }

    pub(crate) fn set_only_local(&self, only_local: bool) {
        self.only_local.store(only_local, std::sync::atomic::Ordering::Relaxed);
    }

    /// Returns why a read model of a kind may still have the entity that was erased at a position.
    pub(crate) fn erasure_obstacle(
        &self,
        kind: &str,
        shard: ShardId,
        position: Position,
    ) -> Option<ErasureObstacle> {
        let controls = self.controls().unwrap_or_default();
        let obstacle = |reader: &Reader, report: &Report| {
            let name = reader.name;
            Some(match report {
                _ if report.has_erased(position) => return None,
                Report { error: Some(_), .. } => ErasureObstacle::Failing(name),
                _ if report.reached >= position => ErasureObstacle::Unflushed(name),
                _ if controls.switches(name, reader.version).paused => {
                    ErasureObstacle::Paused(name)
                }
                _ => ErasureObstacle::Behind(name),
            })
        };
        let own = self.workers(kind, shard, obstacle).into_iter().flatten();
        own.chain(self.unknown_obstacle(shard, position)).min()
    }

    /// Like [`erasure_obstacle`](Self::erasure_obstacle), for the read models that this node has not
    /// registered. Another member may run one during a deployment, and a silent one may return with it.
    fn unknown_obstacle(&self, shard: ShardId, position: Position) -> Option<ErasureObstacle> {
        let table = self.table.lock();
        if let Some(member) = table.silent.first() {
            return Some(ErasureObstacle::Silent(member.node));
        }
        let is_behind = |(name, version, of, report): &&NamedReport| {
            let is_own = self.all().iter().any(|it| it.name == name && it.version == *version);
            *of == shard && !is_own && !report.is_retired && !report.has_erased(position)
        };
        table.peers.iter().flatten().find_map(|(member, reports)| {
            let (name, ..) = reports.iter().flatten().find(is_behind)?;
            Some(ErasureObstacle::Foreign(name.clone(), member.node))
        })
    }

    /// Returns a projection that [cannot rebuild](Reader::cannot_rebuild) its rows, and has yet to
    /// store an event on some node.
    pub(crate) fn yet_to_store(&self, event: &EventRecord, shard: ShardId) -> Option<&'static str> {
        let waiting = |of: &Reader, report: &Report| {
            let is_unstored = report.needs_after < event.position && of.filter.matches(event);
            (of.cannot_rebuild && is_unstored).then_some(of.name)
        };
        self.workers(event.entity.kind(), shard, waiting).into_iter().flatten().next()
    }

    /// Returns the projection that needs the oldest events of a kind, and after which position.
    pub(crate) fn slowest(&self, kind: &str, shard: ShardId) -> Option<(&'static str, Position)> {
        let needs = self.workers(kind, shard, |reader, it| (reader.name, it.needs_after));
        needs.into_iter().min_by_key(|(_, at)| *at)
    }
}
