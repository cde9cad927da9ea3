//! A node's copy of its cluster's role among the sites.

use std::{
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{Seq, ShardId, shard_map::PerShard};
use futures_util::future::BoxFuture;

use crate::{
    cluster::model::site::{SiteRecord, SiteRole},
    config::SiteSection,
    entity::{error::AskError, system_state::is_reserved, txn_coordinator::COORDINATOR},
    runtime::node_context::NodeContext,
    support::locks::lock,
};

/// The framework's kinds that belong to the application's data and not to one cluster.
const SHARED_KINDS: [&str; 6] = [
    COORDINATOR,
    "duractor.lock",
    "duractor.semaphore",
    "duractor.barrier",
    "duractor.leases",
    "duractor.schedule",
];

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
}

#[derive(Default)]
pub(crate) struct SiteWatch {
    settings: OnceLock<SiteSection>,
    /// The newest record that this node has read, with its sequence number.
    record: Mutex<Option<(Seq, Arc<SiteRecord>)>>,
    /// Whether the role is not [`SiteRole::Primary`]. Atomic, because every command checks it.
    is_passive: AtomicBool,
    claimed: PerShard<AtomicU64>,
    pub(crate) hooks: OnceLock<Weak<dyn SiteHooks>>,
    pub(crate) multi_site_kinds: OnceLock<Vec<&'static str>>,
}

impl SiteWatch {
    pub(crate) fn set_up(&self, settings: SiteSection) {
        self.is_passive.store(!settings.follow.is_empty(), SeqCst);
        self.settings.get_or_init(|| settings);
    }

    pub(crate) fn settings(&self) -> &SiteSection {
        self.settings.get_or_init(SiteSection::default)
    }

    pub(crate) fn record(&self) -> Option<(Seq, Arc<SiteRecord>)> {
        lock(&self.record).clone()
    }

    pub(crate) fn version(&self) -> Seq {
        lock(&self.record).as_ref().map_or(Seq::ZERO, |(version, _)| *version)
    }

    /// Stores a record, unless a newer one is known. `changed` runs before any later update.
    pub(crate) fn update(&self, version: Seq, record: SiteRecord, changed: impl FnOnce()) {
        let mut known = lock(&self.record);
        if known.as_ref().is_none_or(|(known, _)| *known < version) {
            self.is_passive.store(record.role != SiteRole::Primary, SeqCst);
            *known = Some((version, Arc::new(record)));
            changed();
        }
    }

    /// Returns whether the cluster is one of several sites, or has ever been.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.settings().name.is_empty() || lock(&self.record).is_some()
    }

    pub(crate) fn is_primary(&self) -> bool {
        !self.is_passive.load(SeqCst)
    }

    pub(crate) fn role(&self) -> SiteRole {
        let initial = if self.is_primary() { SiteRole::Primary } else { SiteRole::Standby };
        lock(&self.record).as_ref().map_or(initial, |(_, record)| record.role)
    }

    /// Returns the version of the record that a shard's latest claim has read.
    pub(crate) fn claimed_version(&self, shard: ShardId) -> &AtomicU64 {
        let version = self.claimed.get_or_grow(shard, || shard.0 + 1, |_| AtomicU64::new(0));
        version.expect("the shard exists")
    }
}

impl NodeContext {
    pub(crate) fn site(&self) -> &SiteWatch {
        self.state::<Arc<SiteWatch>>()
    }
}
