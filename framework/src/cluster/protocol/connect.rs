//! The injectable dependencies of a cluster node, which simulations replace: its links and its
//! journal.

use std::sync::Arc;

use duractor_journal::{
    Env, JournalError, LogConfig, LogJournal, Member, Replication, ShardId, Term, Timestamp,
    Transport, transport::NoPeers,
};
use futures_util::future::BoxFuture;

use super::groups::Groups;
use crate::{
    cluster::model::error::ClusterError,
    config::Config,
    net::link::{Certificates, LinkTraffic},
};

/// A factory for a node's transport. It is called again once the node is assigned an incarnation,
/// after the previous transport is closed.
pub trait Connect: Send + Sync + 'static {
    /// Creates a transport that identifies itself as `me`. The incarnation is [`u32::MAX`] while
    /// the node has none yet.
    fn connect(&self, me: Member) -> BoxFuture<'_, Result<Arc<dyn Transport>, ClusterError>>;

    /// Closes the transport that [`connect`](Self::connect) last returned. Completes when its
    /// address is free again.
    fn disconnect(&self) -> BoxFuture<'_, ()>;

    /// Returns the address that the links are bound to, if the configuration left it unspecified.
    fn address(&self) -> Option<String> {
        None
    }

    /// Returns when the certificate expires. See
    /// [`Links::valid_until`](crate::net::link::Links::valid_until).
    fn valid_until(&self) -> Option<Timestamp> {
        None
    }

    /// Returns why the latest attempt to dial an address failed. See
    /// [`Links::unreached`](crate::net::link::Links::unreached).
    fn unreached(&self, address: &str) -> Option<String> {
        let _ = address;
        None
    }

    /// Returns whether an address is waiting for the first lookup of its host name. See
    /// [`Links::is_resolving`](crate::net::link::Links::is_resolving).
    fn is_resolving(&self, address: &str) -> bool {
        let _ = address;
        false
    }

    /// Returns the certificates in use.
    fn certificates(&self) -> Option<Certificates> {
        None
    }

    /// Returns the bytes exchanged with each peer.
    fn traffic(&self) -> Vec<LinkTraffic> {
        Vec::new()
    }

    /// Returns the configuration in effect, or `None` if no setting has been reloaded.
    fn reloaded(&self) -> Option<Arc<Config>> {
        None
    }

    /// Returns the problems with reloading, and with the certificates of connected peers.
    fn problems(&self) -> Vec<String> {
        Vec::new()
    }

    /// Records that the process behind a session belongs to another cluster. Its later connections
    /// must not displace the link to a member that has the same id.
    fn mark_foreign(&self, peer: Member, session: u64) {
        let _ = (peer, session);
    }
}

/// A factory that opens a node's journal over its transport.
pub trait OpenGroups: Send + Sync + 'static {
    /// Opens the journal, like [`LogJournal::open_replicated`].
    fn open(
        &self,
        config: LogConfig,
        env: Env,
        replication: Replication,
    ) -> BoxFuture<'static, Result<Arc<dyn Groups>, JournalError>>;

    /// Makes this node the only voter, like [`LogJournal::force_single_voter`].
    fn force_single_voter(
        &self,
        config: LogConfig,
        env: Env,
        me: Member,
    ) -> BoxFuture<'static, Result<Vec<ShardId>, JournalError>>;

    /// Returns the shards in which `me` is not a voter, whose local data is outdated or incomplete.
    /// See [`LogJournal::left`].
    fn left(
        &self,
        config: LogConfig,
        env: Env,
        me: Member,
    ) -> BoxFuture<'static, Result<Vec<ShardId>, JournalError>> {
        let _ = (config, env, me);
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Moves all groups to a term of at least `least`, like [`LogJournal::raise_terms`]. Defaults to
    /// doing nothing.
    fn raise_terms(
        &self,
        config: LogConfig,
        env: Env,
        me: Member,
        least: Term,
    ) -> BoxFuture<'static, Result<(), JournalError>> {
        let _ = (config, env, me, least);
        Box::pin(async { Ok(()) })
    }
}

/// Opens the file-based journal.
pub struct FileJournalOpener;

impl OpenGroups for FileJournalOpener {
    fn open(
        &self,
        config: LogConfig,
        env: Env,
        replication: Replication,
    ) -> BoxFuture<'static, Result<Arc<dyn Groups>, JournalError>> {
        Box::pin(async move {
            let journal = LogJournal::open_replicated(config, env, replication).await?;
            Ok(journal as Arc<dyn Groups>)
        })
    }

    fn force_single_voter(
        &self,
        config: LogConfig,
        env: Env,
        me: Member,
    ) -> BoxFuture<'static, Result<Vec<ShardId>, JournalError>> {
        Box::pin(LogJournal::force_single_voter(config, env, me))
    }

    fn left(
        &self,
        config: LogConfig,
        env: Env,
        me: Member,
    ) -> BoxFuture<'static, Result<Vec<ShardId>, JournalError>> {
        Box::pin(LogJournal::left(config, env, me))
    }

    fn raise_terms(
        &self,
        config: LogConfig,
        env: Env,
        me: Member,
        least: Term,
    ) -> BoxFuture<'static, Result<(), JournalError>> {
        Box::pin(async move { LogJournal::raise_terms(config, env, me, least).await.map(drop) })
    }
}

/// A transport factory without any links, for a single-node cluster.
pub struct NoNetwork;

impl Connect for NoNetwork {
    fn connect(&self, me: Member) -> BoxFuture<'_, Result<Arc<dyn Transport>, ClusterError>> {
        Box::pin(async move { Ok(Arc::new(NoPeers(me)) as Arc<dyn Transport>) })
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}
