//! Who owns the logs in a tier's location, and the removal of those that nobody owns.
//!
//! Each member registers its log as the empty object `members/CLUSTER/MEMBER-LOG`, and each node of a
//! site as `sites/NAME/LOG`. An erasure waits for the members and the other sites, so their logs
//! need no check. Any other log is in use only if its claim is renewed. One that is not may hold
//! this cluster's events, like those from before a restore, or belong to a stopped node that is still
//! needed. Only an operator can tell, except for the logs of members that this cluster has removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor::{
    Node,
    cluster::{Phase, status::MemberStatus},
};
use duractor_journal::{
    Member,
    tier::{GRACE, RENEWAL, TierError},
};
use futures_util::TryStreamExt;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

use super::requests::{delete, limited, list, unavailable};
use crate::{
    error::BackupError,
    format::envelope,
    location::Location,
    store::{Redundant, Store},
};

const INTERVAL: Duration = Duration::from_secs(2);
/// The bounds of the time between two surveys, which grows while nothing changes.
const MIN_PAUSE: Duration = Duration::from_secs(8);
const MAX_PAUSE: Duration = Duration::from_secs(600);

type Result<T> = std::result::Result<T, TierError>;

/// What [`Location::clean_tier`] removes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unowned {
    /// The directories of logs that no member and no running node uses, with the number of objects
    /// in each.
    pub logs: BTreeMap<String, usize>,
    /// The claims on members' objects that no running process renews. They were left by a copy of
    /// a data directory, or by the directory before it was moved.
    pub claims: Vec<String>,
}

impl Location {
    /// Removes what no running node and no member of `node`'s cluster needs from this location of
    /// tiered history. With `dry_run`, only returns it. Takes about half a minute if there is
    /// anything to remove, to see which nodes are running.
    ///
    /// **A stopped node that is not a member loses its tiered events.** That includes the original
    /// if `node` runs on a copy of a data directory.
    ///
    /// # Errors
    ///
    /// Fails if the node has no tiered history, if any of the locations cannot be used, or if a
    /// member that has not registered its log is down.
    pub async fn clean_tier(
        &self,
        node: &Node,
        dry_run: bool,
    ) -> std::result::Result<Unowned, BackupError> {
        let owners = Owners::new(self, node, Arc::default());
        let owners = owners.ok_or_else(|| BackupError::unavailable("tier.url is not set"))?;
        owners.clean(dry_run).await.map_err(BackupError::unavailable)
    }
}

/// A member's registration.
struct Entry {
    name: String,
    cluster: u64,
    member: Member,
    log: String,
}

impl Entry {
    fn parse(name: String) -> Option<Self> {
        let (cluster, rest) = name.strip_prefix("members/")?.split_once('/')?;
        let (member, log) = rest.split_once('-').filter(|(_, log)| is_log(log))?;
        let member = Member::from_u64(member.parse().ok()?);
        Some(Self { cluster: cluster.parse().ok()?, member, log: log.to_owned(), name })
    }
}

fn is_log(dir: &str) -> bool {
    dir.parse::<u64>().is_ok()
}

/// Returns the part of a claim's name that its renewals share.
fn process_of(claim: &str) -> &str {
    claim.rsplit_once('-').map_or(claim, |(process, _)| process)
}

fn is_shared(claims: &[String]) -> bool {
    claims.iter().any(|it| process_of(it) != process_of(&claims[0]))
}

/// The result of a survey.
#[derive(Default)]
struct Found {
    /// Each unowned log that has objects, with the name of one.
    logs: BTreeMap<String, String>,
    claims: Vec<String>,
}

pub(super) struct Owners {
    node: Node,
    /// Lists and deletes in all locations.
    store: Arc<dyn Store>,
    log: String,
    /// Whether this process has published a claim, which shows that the location is the right one.
    has_claimed: Arc<AtomicBool>,
    /// The logs that the last survey found.
    unowned: Mutex<BTreeMap<String, String>>,
}

impl Owners {
    pub(super) fn new(at: &Location, node: &Node, has_claimed: Arc<AtomicBool>) -> Option<Self> {
        let log = node.journal().tier()?.status().prefix;
        let store = at.viewed(Redundant::everywhere).map_or(at.store.clone(), |it| it.store);
        Some(Self { node: node.clone(), store, log, has_claimed, unowned: Mutex::default() })
    }

    pub(super) fn unowned(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.unowned.lock()
    }

    /// Returns the phase of a member of this cluster. One that this node does not know yet is new.
    fn phase_of(&self, entry: &Entry) -> Option<Phase> {
        let state = self.node.cluster()?.state();
        let phase = state.members.get(&entry.member).map_or(Phase::Joining, |it| it.phase);
        (state.cluster_id == Some(entry.cluster)).then_some(phase)
    }

    async fn entries(&self) -> Result<Vec<Entry>> {
        Ok(list(&*self.store, "members").await?.into_iter().filter_map(Entry::parse).collect())
    }

    async fn claims(&self, log: &str) -> Result<Vec<String>> {
        list(&*self.store, &format!("{log}/claims")).await
    }

    async fn files(&self, log: &str) -> Result<Vec<String>> {
        list(&*self.store, &format!("{log}/files")).await
    }

    async fn first_file(&self, log: &str) -> Result<Option<String>> {
        limited(self.store.list(&format!("{log}/files"), "").try_next()).await
    }

    /// Registers this member. While it is the leader, also removes the logs of former members and
    /// looks for unowned ones.
    pub(super) async fn run(&self) {
        let mut is_registered = false;
        let (mut known, mut pause, mut due) = ((0, None), MIN_PAUSE, Instant::now());
        loop {
            sleep(INTERVAL).await;
            if !self.has_claimed.load(Relaxed) {
                continue;
            }
            is_registered = is_registered || self.register().await;
            let members = self.node.cluster().map(|it| it.state());
            let members = members.iter().flat_map(|it| it.members.values());
            let removed = members.filter(|it| it.phase == Phase::Removed).count();
            let unowned = self.unowned().values().next().cloned();
            let now = (removed, unowned.clone());
            if known != now {
                (known, pause, due) = (now, MIN_PAUSE, due.min(Instant::now() + MIN_PAUSE));
            }
            // This request costs much less than a survey, and notices that a log has been removed.
            let is_gone = match &unowned {
                Some(name) => limited(self.store.size(name)).await == Ok(None),
                None => false,
            };
            let is_leader = self.node.leader().is_leader();
            if is_gone || (Instant::now() >= due && (is_leader || unowned.is_some())) {
                let removed = if is_leader { self.remove_former_members().await } else { Ok(()) };
                let surveyed = removed.and(self.survey().await);
                if let Err(error) = &surveyed {
                    tracing::debug!(%error, "cannot check who owns the tiered history; will retry");
                }
                let is_quiet = surveyed.is_ok() && known == (0, None);
                let next = pause * if is_quiet { 16 } else { 2 };
                (due, pause) = (Instant::now() + pause, next.min(MAX_PAUSE));
            }
        }
    }

    async fn register(&self) -> bool {
        let site = self.node.site_runtime().settings().name.clone();
        let mut names =
            Vec::from_iter((!site.is_empty()).then(|| format!("sites/{site}/{}", self.log)));
        if let Some(cluster) = self.node.cluster() {
            let Some(id) = cluster.state().cluster_id else { return false };
            names.push(format!("members/{id}/{}-{}", cluster.me().to_u64(), self.log));
        }
        for name in names {
            let object = envelope::seal(&name, &[], None).unwrap_or_default();
            if limited(self.store.put(&name, object)).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Returns the logs of the other sites in `site.peers`.
    async fn of_peers(&self) -> Result<BTreeSet<String>> {
        let settings = self.node.site_runtime().settings().clone();
        if settings.peers.is_empty() {
            return Ok(BTreeSet::new());
        }
        let log_of = |name: &String| {
            let (site, log) = name.strip_prefix("sites/")?.split_once('/')?;
            (site != settings.name && settings.urls(site).next().is_some()).then(|| log.to_owned())
        };
        Ok(list(&*self.store, "sites").await?.iter().filter_map(log_of).collect())
    }

    pub(super) async fn survey(&self) -> Result<()> {
        *self.unowned() = self.find(false).await?.logs;
        Ok(())
    }

    /// Finds the unowned logs and, if asked to, the members' claims that nobody renews.
    async fn find(&self, with_claims: bool) -> Result<Found> {
        let entries = self.entries().await?;
        let is_member = |it: &&Entry| {
            self.phase_of(it).is_some_and(|it| !matches!(it, Phase::Removing | Phase::Removed))
        };
        let members = entries.iter().filter(is_member).map(|it| &it.log);
        let members: BTreeSet<_> = members.chain([&self.log]).collect();
        let mut found = Found::default();
        let mut watched = BTreeMap::new();
        let of_peers = self.of_peers().await?;
        let mut logs = limited(self.store.dirs()).await?;
        logs.retain(|it| is_log(it) && (members.contains(it) || !of_peers.contains(it)));
        for log in logs {
            if !members.contains(&log) {
                let Some(first) = self.first_file(&log).await? else { continue };
                found.logs.insert(log.clone(), first);
            } else if !with_claims {
                continue;
            }
            let claims = self.claims(&log).await?;
            if is_shared(&claims) || !members.contains(&log) {
                watched.insert(log, claims);
            }
        }

        let deadline = Instant::now() + RENEWAL + GRACE;
        let mut running = BTreeSet::new();
        // The logs that a running process uses.
        let mut used = BTreeSet::new();
        while !watched.is_empty() && Instant::now() < deadline {
            sleep(2 * INTERVAL).await;
            for (log, before) in &watched {
                for claim in self.claims(log).await?.iter().filter(|it| !before.contains(it)) {
                    running.insert(process_of(claim).to_owned());
                    used.insert(log.clone());
                }
                // An operator may have removed it meanwhile.
                if found.logs.contains_key(log) && self.first_file(log).await?.is_none() {
                    found.logs.remove(log);
                }
            }
            watched.retain(|log, claims| match members.contains(log) {
                true => claims.iter().any(|it| !running.contains(process_of(it))),
                false => !used.contains(log) && found.logs.contains_key(log),
            });
        }
        // A member that is down keeps all of its claims.
        let stale = watched.into_iter().filter(|(log, _)| used.contains(log)).flat_map(|it| it.1);
        found.claims = stale.filter(|it| !running.contains(process_of(it))).collect();

        // Another cluster that is running, such as a test copy, sees to its own members' logs.
        let others = entries.iter().filter(|it| self.phase_of(it).is_none());
        let clusters = others.clone().filter(|it| used.contains(&it.log));
        let clusters = clusters.filter(|it| !members.contains(&it.log)).map(|it| it.cluster);
        let clusters: BTreeSet<_> = clusters.collect();
        used.extend(others.filter(|it| clusters.contains(&it.cluster)).map(|it| it.log.clone()));
        found.logs.retain(|log, _| !used.contains(log));
        Ok(found)
    }

    async fn clean(&self, dry_run: bool) -> Result<Unowned> {
        let Found { logs, claims } = self.find(true).await?;
        let entries = self.entries().await?;
        if let Some(cluster) = self.node.cluster().filter(|_| !logs.is_empty()) {
            let own = entries.iter().filter(|it| self.phase_of(it).is_some());
            let registered: BTreeSet<_> = own.map(|it| it.member.to_string()).collect();
            let mut down = cluster.status().members.into_iter().filter(|it| !it.up);
            let is_unknown =
                |it: &MemberStatus| it.phase != Phase::Removing && !registered.contains(&it.member);
            if let Some(MemberStatus { node, .. }) = down.find(is_unknown) {
                return Err(unavailable(format_args!(
                    "node {node} is down, and one of the unowned logs may be its own; start or \
                     remove it"
                )));
            }
        }
        let mut unowned = Unowned { claims, logs: BTreeMap::new() };
        for log in logs.into_keys() {
            unowned.logs.insert(log.clone(), self.files(&log).await?.len());
        }
        if !dry_run {
            delete(&*self.store, &unowned.claims).await?;
            self.remove(unowned.logs.keys().collect(), &entries).await?;
        }
        // A process leaves its last few renewals.
        unowned.claims.sort();
        unowned.claims.dedup_by(|a, b| process_of(a) == process_of(b));
        Ok(unowned)
    }

    async fn remove_former_members(&self) -> Result<()> {
        if self.node.cluster().is_none() {
            return Ok(());
        }
        let mut entries = self.entries().await?;
        entries.retain(|it| self.phase_of(it).is_some());
        let removed = entries.iter().filter(|it| self.phase_of(it) == Some(Phase::Removed));
        let removed: Vec<_> = removed.map(|it| &it.log).collect();
        // A copy of the cluster has the same id, and its members' logs have their originals' claims.
        let logs = entries.iter().map(|it| &it.log).chain([&self.log]);
        for log in logs.filter(|_| !removed.is_empty()).collect::<Vec<_>>() {
            if is_shared(&self.claims(log).await?) {
                return self.remove(self.empty_among(removed).await?, &entries).await;
            }
        }
        self.remove(removed, &entries).await
    }

    /// Returns the logs of which only the registration is left, as after an interrupted removal.
    async fn empty_among<'a>(&self, logs: Vec<&'a String>) -> Result<Vec<&'a String>> {
        let mut empty = Vec::new();
        for log in logs {
            if self.claims(log).await?.is_empty() && self.first_file(log).await?.is_none() {
                empty.push(log);
            }
        }
        Ok(empty)
    }

    /// Removes logs with their registrations, unless a process still uses them.
    async fn remove(&self, logs: Vec<&String>, entries: &[Entry]) -> Result<()> {
        if logs.is_empty() {
            return Ok(());
        }
        // Earlier releases renew no claims, but every release replaces one that is missing.
        for log in &logs {
            delete(&*self.store, &self.claims(log).await?).await?;
        }
        sleep(GRACE).await;
        let mut outcome = Ok(());
        for log in logs {
            let files = self.files(log).await?;
            if self.claims(log).await?.is_empty() {
                delete(&*self.store, &files).await?;
                tracing::info!(log, "removed the tiered history of a log that nobody owns");
                let names = entries.iter().filter(|it| it.log == *log).map(|it| it.name.clone());
                let mut of_sites = list(&*self.store, "sites").await?;
                of_sites.retain(|name| name.rsplit('/').next() == Some(log.as_str()));
                delete(&*self.store, &Vec::from_iter(of_sites.into_iter().chain(names))).await?;
            } else {
                outcome = Err(unavailable(format_args!("a process still uses the log {log}")));
            }
        }
        outcome
    }
}
