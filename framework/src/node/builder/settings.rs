//! Builder methods that pass a setting to one service.

use std::sync::Arc;
use std::{mem::take, path::PathBuf};

use super::NodeBuilder;
use crate::{
    cluster::ClusterError,
    cluster::model::properties::ranked,
    codec::{catalog::rank, stored_name::StoredName},
    config::{
        ErasureSection, SiteSection,
        ignored::{Applied, check_environment},
    },
    services::{
        backup::configure_from_environment,
        coordination::{CoordinationService, SessionOptions},
        erasure::ErasureService,
        leader::{Forward, LeaderService},
        schemas::{SchemaFile, SchemaService},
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
    /// the workflows that hold such replies.
    pub fn accept_shape(mut self, fingerprint: u64) -> Self {
        self.services.get_mut::<SchemaService>().accepted.insert(fingerprint);
        self
    }

    /// Declares that nothing needs the data that is stored under a name, which this release lacks.
    ///
    /// A node [refuses](crate::NodeError::MissingNames) a release that lacks a stored name and adds
    /// another, because that may be a rename. No data is deleted, so a rollback finds it again. You can
    /// remove the call once every deployment has started with it.
    pub fn retire(mut self, name: StoredName) -> Self {
        self.services.get_mut::<SchemaService>().retired.insert(name);
        self
    }

    /// Returns a check of all that this builder has registered against the file at `path`. It fails
    /// for the changes with which the node would refuse to start.
    pub fn schema_file(mut self, path: impl Into<PathBuf>) -> SchemaFile {
        self.services.0.iter().for_each(|service| service.declare(&mut self.declared));
        let (mut file, service) = (SchemaFile::new(path), self.services.get_mut::<SchemaService>());
        (file.accepted, file.retired) = (take(&mut service.accepted), take(&mut service.retired));
        file.shapes = self.declared.shapes;
        file
    }

    /// Adds to a `node.version` what tells this release from those with other events or commands.
    ///
    /// Shards prefer the nodes with the newest types as their leaders. [`Node::clustered`](crate::Node::clustered)
    /// arranges that. If you start a [`Cluster`](crate::cluster::Cluster) yourself, give it this version.
    #[must_use]
    pub fn ranked_version(&self, version: &str) -> String {
        ranked(version, rank(&self.declared.shapes))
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
