//! Builder methods that pass a setting to one service.

use std::sync::Arc;

use super::NodeBuilder;
use crate::{
    cluster::ClusterError,
    config::{
        ErasureSection, SiteSection,
        ignored::{Applied, check_environment},
    },
    services::{
        backup::configure_from_environment,
        coordination::{CoordinationService, SessionOptions},
        erasure::ErasureService,
        leader::{Forward, LeaderService},
        schemas::SchemaService,
        site::SiteService,
    },
};

impl NodeBuilder {
    /// Starts the node although a type's shape differs incompatibly from the recorded one.
    /// `fingerprint` is the number in the [error](crate::schema::SchemaConflict), and covers only that
    /// shape of that type.
    ///
    /// Stored data is then read with the new shape, **unchecked**. Use this only if both shapes
    /// mean the same, or if no data was ever written with the recorded one. You can remove the call
    /// once a node has started with it.
    ///
    /// If the error is about a `reply_version` without an upcast, the node starts, and quarantines
    /// the workflows that hold such replies. After [`RenamedKind`](crate::NodeError::RenamedKind), it
    /// starts with the new kind empty.
    pub fn accept_shape(mut self, fingerprint: u64) -> Self {
        self.services.get_mut::<SchemaService>().accepted.insert(fingerprint);
        self
    }

    /// Sets the transport that forwards calls to the leader. Defaults to the cluster's links.
    pub fn leader_forward(mut self, forward: Arc<dyn Forward>) -> Self {
        self.services.get_mut::<LeaderService>().forward = Some(forward);
        self
    }

    /// Sets the options of the node's own session, which its locks, semaphores and barriers use.
    pub fn session(mut self, session: SessionOptions) -> Self {
        self.services.get_mut::<CoordinationService>().options = session;
        self
    }

    /// Sets the node's place among its [sites](crate::site). Defaults to the `site.*` keys of the
    /// configuration.
    pub fn site(mut self, settings: SiteSection) -> Self {
        self.services.get_mut::<SiteService>().settings = Some(settings);
        self
    }

    /// Sets the deadline and the pace of [erasure](crate::erasure). Defaults to the `erasure.*`
    /// keys of the cluster's configuration, or to their defaults.
    pub fn erasure(mut self, settings: ErasureSection) -> Self {
        self.services.get_mut::<ErasureService>().settings = Some(settings);
        self
    }

    /// Rejects safety settings in the environment that the node would otherwise ignore.
    pub(super) fn check_environment(&mut self) -> Result<(), ClusterError> {
        let config = self.config().or(self.storage.config.as_ref());
        if self.config().is_none() && self.journal.is_some() && self.snapshots.is_some() {
            return Ok(());
        }
        let site = self.services.get::<SiteService>().settings.as_ref();
        let applied = Applied {
            encryption: self.storage.encryption.is_enabled(),
            site: site.is_some_and(|site| !site.name.is_empty()),
        };
        check_environment(config, applied)?;
        if config.is_none() {
            configure_from_environment(&mut self.services);
        }
        Ok(())
    }
}
