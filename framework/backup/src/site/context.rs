//! The state that a node's replication tasks share, and their requests to owners and other sites.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use duractor::{
    BoxError, Node, Seq, Timestamp,
    config::SiteSection,
    site::{
        SiteRole,
        internal::{Deletion, PrimaryTerm, SiteRecord, SiteRuntime},
    },
    storage::{Position, ShardId, ShardMap},
};
use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, select_ok},
    stream,
};
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until, timeout};

use super::{
    error::{Result, SiteError, no_role, rejected, unavailable},
    status::Verification,
    wire::{
        Age, Budget, Digest, Extra, Hello, OwnerRequest, PeerMessage, PeerRequest, ScanCursor,
        Trailing, decode_reply, encode,
    },
};
use crate::{
    capture::{
        cut::{Cutter, Holder},
        history::History,
    },
    format::manifest::Receipt,
    location::Location,
};

/// The shard whose owner runs the site's replication.
pub(super) const LEADER: ShardId = ShardId(0);
/// The time limits for a request that moves no data, and for one that does.
pub(super) const SHORT: Duration = Duration::from_secs(3);
pub(super) const LONG: Duration = Duration::from_secs(30);
/// The bounds of the changes in one reply, unless one event or snapshot is larger.
pub(super) const MIN_BYTES: usize = 1 << 10;
pub(super) const MAX_BYTES: usize = 4 << 20;
/// The number of shards that are asked at a time. More would overflow the nodes' snapshot queues.
const SHARDS_AT_ONCE: usize = 16;
/// The activity of a standby that fetches and applies changes.
pub(super) const FOLLOWING: &str = "follow the source";
/// How long an activity must fail before that is reported.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// The connection to the other sites. The admin API provides one over HTTPS.
pub trait SiteLink: Send + Sync + 'static {
    /// Passes a request to [`Site::answer`](super::Site::answer) on the node with this URL, and
    /// returns the reply. The caller sets the time limit.
    fn call(&self, url: &str, request: Bytes) -> BoxFuture<'static, Result<Bytes, BoxError>>;
}

/// A shard's deletions whose snapshots are ahead of its events, and the log that they came from.
type EarlyDeletions = Arc<tokio::sync::Mutex<(u64, Vec<Deletion>)>>;

pub(super) struct Context {
    pub(super) node: Node,
    pub(super) runtime: SiteRuntime,
    link: Arc<dyn SiteLink>,
    /// The backups of the site that `site.follow` names.
    pub(super) backups: Option<Location>,
    pub(super) cutter: tokio::sync::Mutex<Cutter>,
    pub(super) history: History,
    /// Held while the role or a standby's data changes, and while either must not.
    pub(super) turn: tokio::sync::Mutex<()>,
    /// Write-locked from the check of a new source until it is recorded.
    pub(super) changing_source: tokio::sync::RwLock<()>,
    applying: Mutex<BTreeMap<ShardId, EarlyDeletions>>,
    state: Mutex<State>,
}

/// What the leader knows beyond the journal.
#[derive(Default)]
pub(super) struct State {
    /// When this node became the leader, if it is.
    pub(super) since: Option<Timestamp>,
    /// The time of the applied cut.
    pub(super) applied: Option<Timestamp>,
    /// The last event of the inbox, and a time at which the source had nothing newer.
    pub(super) confirmed: (Seq, Timestamp),
    /// The source's log, and the number of its shapes that were checked.
    pub(super) shapes: Option<(u64, u64)>,
    pub(super) verifier: Option<Verifier>,
    pub(super) peers: BTreeMap<String, Peer>,
    /// The last hello of each site, while this one has no role.
    pub(super) heard: BTreeMap<String, Hello>,
    /// The sites that have responded without site settings, and have no role yet. Each has the time
    /// at which it first responded with them.
    pub(super) unnamed: BTreeMap<String, Option<Instant>>,
    /// The cluster's age, when it was last determined.
    pub(super) age: Age,
    /// How far the nodes must purge shard 0 for the inbox to lack each erased entity.
    pub(super) inbox_purges: BTreeMap<[u8; 32], Seq>,
    problems: BTreeMap<String, Problem>,
    /// The rate limit allows the next request from this moment.
    throttled_until: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Peer {
    /// Whether this leader has asked for `role`.
    pub(super) is_greeted: bool,
    pub(super) role: Option<SiteRole>,
    pub(super) merged: Option<Timestamp>,
    /// Selects the URL. Each failure advances it.
    attempt: usize,
}

/// A verification in progress.
#[derive(Clone, Default)]
pub(super) struct Verifier {
    pub(super) status: Verification,
    pub(super) scan: Option<ScanCursor>,
    /// The source's positions up to which changes are compared.
    pub(super) since: Option<Vec<Position>>,
    /// The entities whose events the source had deleted beyond the cut.
    pub(super) undecided: Vec<Digest>,
}

struct Problem {
    since: Instant,
    /// Set once the problem has lasted.
    message: Option<String>,
}

impl State {
    pub(super) fn problems(&self) -> Vec<String> {
        self.problems.values().filter_map(|problem| problem.message.clone()).collect()
    }

    /// Returns why an activity keeps failing, if it does.
    pub(super) fn problem(&self, activity: &str) -> Option<String> {
        self.problems.get(activity)?.message.clone()
    }
}

/// Returns the current primary's term.
pub(super) fn term_of(record: &SiteRecord) -> Result<&PrimaryTerm> {
    record.history.last().ok_or_else(|| unavailable("the site's record names no primary"))
}

impl Context {
    pub(super) fn new(node: &Node, link: Arc<dyn SiteLink>, backups: Option<Location>) -> Self {
        let cutter = Cutter::new(Holder::start(node)).into();
        let history = History::new(node);
        let (turn, changing_source, applying, state) = Default::default();
        let (node, runtime) = (node.clone(), node.site_runtime());
        Self {
            node,
            runtime,
            link,
            backups,
            cutter,
            history,
            turn,
            changing_source,
            applying,
            state,
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the lock that is held while a frame is applied to a shard.
    pub(super) fn applying(&self, shard: ShardId) -> EarlyDeletions {
        let mut applying = self.applying.lock();
        applying.entry(shard).or_default().clone()
    }

    pub(super) fn settings(&self) -> &SiteSection {
        self.runtime.settings()
    }

    pub(super) fn interval(&self) -> Duration {
        Duration::from_millis(self.settings().interval_ms.max(1))
    }

    pub(super) fn now(&self) -> Timestamp {
        self.node.env().clock.now()
    }

    pub(super) fn map(&self) -> ShardMap {
        self.node.journal().shard_map().get()
    }

    /// Returns the site's record and its version.
    pub(super) fn record(&self) -> Result<(Seq, Arc<SiteRecord>)> {
        let name = &self.settings().name;
        if !self.node.knows_lineage() {
            return Err(unavailable(format!("the site {name} is starting")));
        }
        self.runtime.record().ok_or_else(|| no_role(name))
    }

    /// Returns a number that changes whenever the site's positions lose their meaning.
    pub(super) fn log(&self) -> Result<u64> {
        Ok(self.record()?.1.id ^ self.runtime.base_lineage())
    }

    /// Returns the names of the other sites.
    pub(super) fn peers(&self) -> BTreeSet<&str> {
        let names = self.settings().peers.iter().map(|peer| peer.site.as_str());
        names.filter(|name| *name != self.settings().name).collect()
    }

    /// Returns the end of every shard. They form a cut only while nothing writes.
    pub(super) async fn ends(&self) -> Result<Vec<Position>> {
        Ok(self.cutter.lock().await.probe().await?)
    }

    /// Checks that this site may store changes that are encrypted where they come from.
    pub(super) fn check_encryption(&self, is_encrypted: bool) -> Result<()> {
        if is_encrypted && self.node.keyring().is_none() && !self.settings().allow_plaintext {
            return Err(rejected(
                "the source's data is encrypted, but this site has no key; give it one, or set \
                 site.allow_plaintext if its storage is encrypted by other means",
            ));
        }
        Ok(())
    }

    /// Records the outcome of an attempt.
    pub(super) fn note<T>(&self, activity: &str, result: Result<T>) -> Option<T> {
        let problems = &mut self.state().problems;
        let Err(error) = result else {
            if let Some(Problem { message: Some(problem), .. }) = problems.remove(activity) {
                tracing::info!(problem, "a replication problem has ended");
            }
            return result.ok();
        };
        let first = Problem { since: Instant::now(), message: None };
        let known = problems.entry(activity.into()).or_insert(first);
        let problem = format!("cannot {activity}: {error}");
        let lasts =
            known.since.elapsed() >= REPORT_AFTER || !matches!(error, SiteError::Unavailable(_));
        match lasts && known.message.replace(problem.clone()).is_none() {
            true => tracing::error!(problem, "replication between sites is failing; will retry"),
            false => tracing::debug!(problem, "a replication step failed; will retry"),
        }
        None
    }

    pub(super) fn budget(&self) -> Budget {
        let max_bytes = match self.settings().bytes_per_s {
            0 => MAX_BYTES,
            rate => rate.clamp(MIN_BYTES as u64, MAX_BYTES as u64) as usize,
        };
        Budget { max_bytes, compress: self.settings().compress }
    }

    /// Waits until the rate limit covers the bytes that were requested at `began`.
    pub(super) async fn throttle(&self, bytes: usize, began: Instant) {
        let rate = self.settings().bytes_per_s;
        if rate > 0 && bytes > 0 {
            let until = {
                let until = &mut self.state().throttled_until;
                let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
                *until.insert(until.unwrap_or(began).max(began) + cost)
            };
            sleep_until(until).await;
        }
    }

    pub(super) async fn ask_owner<T: DeserializeOwned>(
        &self,
        shard: ShardId,
        request: &OwnerRequest,
        limit: Duration,
    ) -> Result<T> {
        decode_reply(&self.runtime.ask(shard, encode(request)?, limit).await?)
    }

    /// Sends requests that were made for `map`, and returns the replies in the same order.
    pub(super) async fn ask_owners<T: DeserializeOwned>(
        &self,
        map: &ShardMap,
        requests: Vec<(ShardId, OwnerRequest)>,
    ) -> Result<Vec<T>> {
        let mut asks = Vec::new();
        for (shard, request) in requests {
            asks.push(self.runtime.ask(shard, encode(&request)?, LONG));
        }
        let replies: Vec<_> =
            stream::iter(asks).buffered(SHARDS_AT_ONCE).try_collect().boxed().await?;
        if self.map().count() != map.count() {
            return Err(unavailable("a shard was split"));
        }
        replies.iter().map(|reply| decode_reply(reply)).collect()
    }

    pub(super) async fn ask_site<T: DeserializeOwned>(
        &self,
        site: &str,
        request: PeerRequest,
        limit: Duration,
    ) -> Result<T> {
        self.send(&self.message(site, request, None), limit).await
    }

    pub(super) fn message(
        &self,
        site: &str,
        request: PeerRequest,
        receipt: Option<Receipt>,
    ) -> PeerMessage {
        let history = self.runtime.record().map(|it| it.1.history.clone()).unwrap_or_default();
        let extra = Trailing(receipt.map(Extra::Receipt));
        PeerMessage { to: site.to_owned(), history, request, extra }
    }

    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        message: &PeerMessage,
        limit: Duration,
    ) -> Result<T> {
        decode_reply(&self.call(&message.to, encode(message)?, limit).await?)
    }

    /// Tries a site's URLs in turn, beginning with the one that worked last.
    pub(super) async fn call(&self, site: &str, message: Bytes, limit: Duration) -> Result<Bytes> {
        let urls = self.settings().urls(site).collect::<Vec<_>>();
        // At the start, a node that hangs must not use up the time to ask the others.
        if self.runtime.is_asking() && urls.len() > 1 {
            let calls: Vec<_> = urls.iter().map(|it| self.link.call(it, message.clone())).collect();
            return match timeout(limit, select_ok(calls)).await {
                Ok(reply) => reply.map(|(reply, _)| reply).map_err(unavailable),
                Err(_) => Err(unavailable(format!("{site} did not respond within {limit:?}"))),
            };
        }
        let began = Instant::now();
        let mut error = format!("the site {site} is not in site.peers");
        for _ in &urls {
            let Some(left) = limit.checked_sub(began.elapsed()).filter(|it| !it.is_zero()) else {
                break;
            };
            let attempt = self.state().peers.entry(site.into()).or_default().attempt;
            let url = urls[attempt % urls.len()];
            error = match timeout(left, self.link.call(url, message.clone())).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) => format!("{url}: {error}"),
                Err(_) => format!("{url} did not respond within {limit:?}"),
            };
            let mut state = self.state();
            let peer = state.peers.entry(site.into()).or_default();
            peer.attempt = peer.attempt.max(attempt + 1);
        }
        Err(unavailable(error))
    }
}
