//! A node's copy of its cluster's role among the sites.

use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{Seq, ShardId, erasure::Erasure, shard_map::PerShard};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::{
    cluster::model::{
        readiness::NotReady,
        site::{SiteRecord, SiteRole},
    },
    config::SiteSection,
    entity::{
        error::AskError,
        system_state::{inbox::SOURCE_KIND, is_reserved},
        txn_coordinator::COORDINATOR,
    },
    runtime::{imported_work::IMPORTS_KIND, node_context::NodeContext},
    services::erasure::state::Sites,
};

/// The framework's kinds that belong to the application's data and not to one cluster.
const SHARED_KINDS: [&str; 9] = [
    IMPORTS_KIND,
    COORDINATOR,
    "duractor.lock",
    "duractor.semaphore",
    "duractor.barrier",
    "duractor.leases",
    "duractor.schedule",
    "duractor.gate",
    SOURCE_KIND,
];

pub(super) const NO_HOOKS: &str = "this node has other sites in its settings, but does not run \
                                   the replication between sites; start it with `start_with_admin`";

/// Returns whether a kind's data is the same at every site.
pub(crate) fn is_shared(kind: &str) -> bool {
    !is_reserved(kind) || SHARED_KINDS.contains(&kind)
}

/// The calls from a node to its replication between sites.
pub trait SiteHooks: Send + Sync + 'static {
    /// Answers a request for a shard that this node owns.
    fn answer(
        self: Arc<Self>,
        shard: ShardId,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, AskError>>;

    /// Returns how far the site is behind, and how many of its activities keep failing.
    fn readings(&self) -> (Duration, u64);

    /// Succeeds once the other sites and this site's inbox have no copy of these entities, each
    /// given with its kind. Otherwise returns the reason.
    fn erase(
        self: Arc<Self>,
        erasures: Vec<(Erasure, String)>,
    ) -> BoxFuture<'static, Result<(), String>> {
        drop(erasures);
        Box::pin(async { Ok(()) })
    }
}

#[derive(Default)]
pub(crate) struct SiteWatch {
    settings: OnceLock<SiteSection>,
    /// The newest record that this node has read, with its sequence number.
    record: Mutex<Option<(Seq, Arc<SiteRecord>)>>,
    /// Whether the role is not [`SiteRole::Primary`]. Atomic, because every command checks it.
    is_passive: AtomicBool,
    /// Whether the node has yet to learn that its role is still valid. It is never set again.
    is_asking: AtomicBool,
    claimed: PerShard<AtomicU64>,
    pub(crate) hooks: OnceLock<Weak<dyn SiteHooks>>,
    pub(crate) multi_site_kinds: OnceLock<Vec<&'static str>>,
}

impl SiteWatch {
    pub(crate) fn set_up(&self, settings: SiteSection) {
        self.is_passive.store(!settings.follow.is_empty(), SeqCst);
        let follows = !settings.follow.is_empty();
        self.settings.get_or_init(|| settings);
        self.is_asking.store(follows || self.has_peers(), SeqCst);
    }

    fn has_peers(&self) -> bool {
        let settings = self.settings();
        settings.peers.iter().any(|peer| peer.site != settings.name)
    }

    pub(crate) fn is_asking(&self) -> bool {
        self.is_asking.load(SeqCst)
    }

    pub(crate) fn end_asking(&self) {
        self.is_asking.store(false, SeqCst);
    }

    pub(crate) fn settings(&self) -> &SiteSection {
        self.settings.get_or_init(SiteSection::default)
    }

    pub(crate) fn record(&self) -> Option<(Seq, Arc<SiteRecord>)> {
        self.record.lock().clone()
    }

    pub(crate) fn version(&self) -> Seq {
        self.record.lock().as_ref().map_or(Seq::ZERO, |(version, _)| *version)
    }

    /// Stores a record, unless a newer one is known. `changed` runs before any later update.
    pub(crate) fn update(&self, version: Seq, record: SiteRecord, changed: impl FnOnce()) {
        let mut known = self.record.lock();
        if known.as_ref().is_none_or(|(known, _)| *known < version) {
            self.is_passive.store(record.role != SiteRole::Primary, SeqCst);
            *known = Some((version, Arc::new(record)));
            changed();
        }
    }

    /// Returns whether the cluster is one of several sites, or has ever been.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.settings().name.is_empty() || self.record.lock().is_some()
    }

    pub(crate) fn is_primary(&self) -> bool {
        !self.is_passive.load(SeqCst)
    }

    pub(crate) fn role(&self) -> SiteRole {
        let initial = if self.is_primary() { SiteRole::Primary } else { SiteRole::Standby };
        self.record.lock().as_ref().map_or(initial, |(_, record)| record.role)
    }

    /// Fails if the site neither is a primary nor follows one. A program may wait for readiness
    /// before it starts the replication, so the check begins only then.
    pub(crate) fn readiness(&self) -> Result<(), NotReady> {
        match self.hooks.get() {
            Some(_) if self.role() == SiteRole::Fenced => Err(NotReady::SiteFenced),
            Some(_) if self.is_asking() => Err(NotReady::SiteUnconfirmed),
            _ => Ok(()),
        }
    }

    /// Returns the version of the record that a shard's latest claim has read.
    pub(crate) fn claimed_version(&self, shard: ShardId) -> &AtomicU64 {
        let version = self.claimed.get_or_grow(shard, || shard.0 + 1, |_| AtomicU64::new(0));
        version.expect("the shard exists")
    }
}

impl Sites for SiteWatch {
    fn erase(&self, erasures: Vec<(Erasure, String)>) -> BoxFuture<'static, Result<(), String>> {
        match self.hooks.get().and_then(Weak::upgrade) {
            Some(hooks) => hooks.erase(erasures),
            None if self.has_peers() => Box::pin(async { Err(NO_HOOKS.to_owned()) }),
            None => Box::pin(async { Ok(()) }),
        }
    }

    fn fenced(&self) -> Option<Arc<SiteRecord>> {
        self.record().map(|(_, record)| record).filter(|it| it.role == SiteRole::Fenced)
    }
}

impl NodeContext {
    pub(crate) fn site(&self) -> &SiteWatch {
        self.state::<Arc<SiteWatch>>()
    }
}
