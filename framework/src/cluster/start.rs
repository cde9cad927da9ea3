//! Node startup: identifying the data directory, initializing an empty one, and recovering from a
//! damaged one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duractor_journal::{Env, JournalError, LogConfig, Member, Replication, Transport};

use super::{
    controller::witness::start::{Check, Verdict},
    data_dir::{
        audit,
        claim::Claim,
        counters::PeerCounters,
        identity::{Identity, Stage, first_file, read_log_id, write_log_id},
        set_aside, standalone,
    },
    links,
    model::error::{ClusterError, RejectReason, file_error},
    planner::balance::Rules,
    protocol::{
        connect::{Connect, FileJournalOpener, OpenGroups},
        discovery::{Discovered, Discovery, Finder},
        groups::Groups,
        join::Joiner,
        peer_filter::PeerFilter,
        wire::Intent,
    },
};
use crate::{
    config::{Config, backend::SharedStorage},
    net::link::JOINING_INCARNATION,
    support::task::{or_clean_up, or_undo},
};

/// The components from which a cluster node starts.
#[derive(Clone)]
pub struct ClusterComponents {
    /// The node's configuration.
    pub config: Config,
    /// The injectable dependencies, such as the disk and the clock.
    pub env: Env,
    /// The factory for the node's links.
    pub connect: Arc<dyn Connect>,
    /// The factory for the node's journal.
    pub open: Arc<dyn OpenGroups>,
    /// The sources for discovering other nodes.
    pub discovery: Vec<Arc<dyn Discovery>>,
    /// Whether a [`Node`](crate::Node) will run on this cluster node. See
    /// [`Cluster::without_entities`].
    ///
    /// [`Cluster::without_entities`]: super::Cluster::without_entities
    pub entities: bool,
    /// The thresholds for load-based leader balancing, or `None` to use the configuration.
    pub rules: Option<Rules>,
}

/// The opened resources of a node.
pub(super) struct Opened {
    pub(super) identity: Identity,
    pub(super) address: String,
    pub(super) gate: Arc<PeerFilter>,
    pub(super) groups: Arc<dyn Groups>,
    pub(super) storage: Option<SharedStorage>,
    pub(super) claim: Option<Claim>,
}

impl ClusterComponents {
    /// Creates the production components for a configuration: TCP links and a file-based journal.
    ///
    /// # Errors
    ///
    /// - [`ClusterError::Config`] if the configuration is invalid.
    /// - [`ClusterError::Links`] if other nodes are configured but no certificates are.
    pub fn configured(config: Config, env: Env) -> Result<Self, ClusterError> {
        config.check()?;
        let connect = links::configured(&config, &env)?;
        Ok(Self::new(config, env, connect))
    }

    /// Creates components with the given links, a file-based journal and the configured discovery.
    #[must_use]
    pub fn new(config: Config, env: Env, connect: Arc<dyn Connect>) -> Self {
        let discovery = links::discovery(&config, &connect);
        let open = Arc::new(FileJournalOpener);
        Self { config, env, connect, open, discovery, entities: true, rules: None }
    }

    /// Loads the encryption keys, and checks that they fit the log before anything is changed.
    pub(super) async fn load_keys(&mut self) -> Result<(), ClusterError> {
        self.config.check()?;
        self.config.encryption.load(&self.env).await?;
        let log = self.config.log_config();
        self.blocking(move |disk, _| Ok(log.check_keys(disk)?)).await
    }

    /// Starts forming a new cluster by writing an identity to this node's data directory.
    pub(super) async fn form(&self) -> Result<Identity, ClusterError> {
        let dir = &self.config.node.data_dir;
        if let Some(identity) = self.read_identity().await? {
            return Err(ClusterError::AlreadyFormed {
                dir: dir.clone(),
                cluster: identity.cluster,
            });
        }
        let kept_shards = standalone::check(&self.config, &self.env).await?;
        if kept_shards.is_none() {
            self.expect_empty().await?;
        }
        self.expect_no_cluster(Intent::Bootstrap).await?;
        let cluster_id = self.env.entropy.next_u64();
        let mut identity = Identity::new(&self.config, cluster_id, 1, Stage::Forming);
        identity.shards = kept_shards.unwrap_or(identity.shards);
        self.write_identity(&identity).await?;
        tracing::info!(cluster = identity.cluster, cluster_id, "forming a new cluster");
        Ok(identity)
    }

    /// Fails if a node that can be reached belongs to a cluster, or is about to form one.
    pub(super) async fn expect_no_cluster(&self, intent: Intent) -> Result<(), ClusterError> {
        let (mut joiner, _) = self.joiner(intent, BTreeSet::new()).await?;
        let no_cluster = self.or_disconnect(joiner.expect_no_cluster(&*self.connect)).await;
        drop(joiner);
        self.connect.disconnect().await;
        no_cluster
    }

    /// Returns whether the data directory is a standalone node's, which only a bootstrap converts.
    pub(super) async fn is_standalone(&self) -> Result<bool, ClusterError> {
        Ok(self.read_identity().await?.is_none()
            && standalone::check(&self.config, &self.env).await?.is_some())
    }

    /// Obtains an identity for an empty directory, without storing it: joins the cluster, or
    /// decides to form it under `cluster.bootstrap_expect`.
    pub(super) async fn join_or_found(&self) -> Result<Identity, ClusterError> {
        self.expect_empty().await?;
        let addresses = [self.config.advertised(), self.config.net.listen.as_str()];
        let is_alone = |(found, errors): Discovered| {
            errors.is_empty() && found.iter().all(|one| addresses.contains(&one.as_str()))
        };
        let mut finder = Finder::new(&self.discovery);
        let expect = self.config.bootstrap_expect;
        if expect == 0 && is_alone(finder.find().await) && is_alone(finder.finish().await) {
            return Err(ClusterError::NotFormed { dir: self.config.node.data_dir.clone() });
        }
        let token = if expect > 0 { self.env.entropy.next_u64() } else { 0 };
        self.join(Intent::Empty { expect, token }, BTreeSet::new()).await
    }

    /// Obtains an identity for an empty disk.
    async fn join(
        &self,
        intent: Intent,
        extra: BTreeSet<String>,
    ) -> Result<Identity, ClusterError> {
        let (mut joiner, address) = self.joiner(intent, extra).await?;
        let joined = self.or_disconnect(joiner.join(&*self.connect)).await;
        drop(joiner);
        self.connect.disconnect().await;
        let identity = joined?;
        if identity.stage == Stage::Founding {
            let Identity { cluster, cluster_id, .. } = &identity;
            tracing::info!(cluster, cluster_id, "forming a new cluster");
        } else {
            tracing::info!(member = %identity.member(), address, "the cluster admitted this node");
        }
        Ok(identity)
    }

    /// Awaits a step of startup, and closes the links if the returned future is dropped first.
    async fn or_disconnect<T>(&self, step: impl Future<Output = T>) -> T {
        let connect = self.connect.clone();
        or_clean_up(step, async move { connect.disconnect().await }).await
    }

    async fn joiner(
        &self,
        intent: Intent,
        extra: BTreeSet<String>,
    ) -> Result<(Joiner, String), ClusterError> {
        let me = Member { node: self.config.node_id(), incarnation: JOINING_INCARNATION };
        let transport = self.connect.connect(me).await?;
        let address = self.address();
        let deps = (&self.config, &self.env);
        let joiner = Joiner::new(deps, address.clone(), transport, &self.discovery, extra, intent);
        Ok((joiner, address))
    }

    pub(super) fn address(&self) -> String {
        let bound = self.connect.address();
        let chosen = self.config.net.advertise.is_empty().then_some(bound).flatten();
        chosen.unwrap_or_else(|| self.config.advertised().to_owned())
    }

    /// Opens the journal. If it is damaged, missing or an old copy, and other nodes have its
    /// contents, the node rejoins instead.
    pub(super) async fn open(&self, identity: Identity) -> Result<Opened, ClusterError> {
        let counters = self.read_counters(&identity).await?;
        if let Some(by) = counters.outdated_by {
            let cause = RejectReason::OutdatedDirectory { member: identity.member(), by };
            tracing::error!(%cause, "this node is asking to rejoin with an empty disk");
            return self.rejoin(&identity, format!("node {by} has seen a later state")).await;
        }
        let own = identity.clone();
        let claim = self.blocking(move |disk, dir| Claim::read(disk, dir, &own)).await?;
        if let Some(other) = claim.and_then(|it| it.rival) {
            return Err(ClusterError::Refused(RejectReason::BothAlone { other }));
        }
        if let Some(mut check) = claim.and_then(|it| Check::new(self.config.witness.store()?, it)) {
            match check.verdict(&counters).await? {
                Verdict::Current => {}
                Verdict::Outdated => {
                    let cause = "the witness shows that the data directory is an old copy";
                    tracing::error!(cause, "this node is asking to rejoin with an empty disk");
                    return self.rejoin(&identity, cause.to_owned()).await;
                }
                Verdict::BothAlone { other, version } => {
                    if let Err(error) = self.stop_rival(check, other, version).await {
                        tracing::error!(%other, error, "cannot tell the other node to stop");
                    }
                    return Err(ClusterError::Refused(RejectReason::BothAlone { other }));
                }
            }
        }
        let damage = match self.try_open(identity.clone(), claim).await {
            Err(ClusterError::Journal(JournalError::Corrupt(damage))) => damage,
            other => return other,
        };
        if identity.peers.is_empty() {
            tracing::error!(%damage, "the log is damaged, and no other node has a replica");
            return Err(JournalError::Corrupt(damage).into());
        }
        tracing::error!(%damage, "the log is damaged; this node is asking to rejoin with an \
                                  empty disk");
        self.rejoin(&identity, damage.to_string()).await
    }

    /// Stops the other node through the witness. The rival is saved first, because this node would
    /// otherwise find its own claim there, and start.
    async fn stop_rival(
        &self,
        mut check: Check,
        other: Member,
        version: u64,
    ) -> Result<(), String> {
        let mut claim = check.claim;
        claim.rival = Some(other);
        let saved = self.blocking(move |disk, dir| {
            Claim::save(Some(claim), disk, dir).map_err(|error| file_error(dir, &error))
        });
        saved.await.map_err(|error| error.to_string())?;
        check.contest(version).await
    }

    /// Joins as the next incarnation, and sets the directory aside. Files move only after the
    /// cluster has agreed, so nothing is set aside while there is no quorum.
    async fn rejoin(&self, identity: &Identity, cause: String) -> Result<Opened, ClusterError> {
        let peers = identity.peers.iter().map(|(_, address)| address.clone());
        let next = self.join(Intent::Join, peers.collect()).await?;
        let aside = self.blocking(set_aside::set_aside).await?;
        let message = format!(
            "{} was set aside as {}: {cause}; the node continues as {}",
            self.config.node.data_dir.display(),
            aside.display(),
            next.member()
        );
        tracing::error!("{message}");
        self.audit(&message).await?;
        self.write_identity(&next).await?;
        self.try_open(next, None).await
    }

    async fn try_open(
        &self,
        identity: Identity,
        claim: Option<Claim>,
    ) -> Result<Opened, ClusterError> {
        let transport = self.connect.connect(identity.member()).await?;
        let gate = PeerFilter::new(transport);
        let (parts, own, transport) = (self.clone(), identity.clone(), gate.clone());
        let open = Box::pin(async move { parts.open_groups(&own, transport).await });
        match or_undo(open, |groups| Box::pin(async move { groups.shutdown().await })).await {
            Ok(groups) => {
                Ok(Opened { identity, address: self.address(), gate, groups, storage: None, claim })
            }
            Err(error) => {
                drop(gate);
                self.connect.disconnect().await;
                Err(error)
            }
        }
    }

    async fn open_groups(
        &self,
        identity: &Identity,
        transport: Arc<dyn Transport>,
    ) -> Result<Arc<dyn Groups>, ClusterError> {
        let log = self.log_config(identity).await?;
        let is_known = log.log_id.is_some();
        let mut replication = Replication::new(transport);
        replication.timing = self.config.timing();
        let wait_ms = self.config.recovery.wait_ms;
        replication.recovery_wait = (wait_ms > 0).then(|| Duration::from_millis(wait_ms));
        let groups = self.open.open(log, self.env.clone(), replication).await?;
        // Record the log id before any peer is admitted. From then on the node can make promises
        // that it must not forget.
        if !is_known
            && let Some(id) = groups.log_id()
            && let Err(error) = self.blocking(move |disk, dir| write_log_id(disk, dir, id)).await
        {
            // Not fatal, because a node must start on a full disk. The next start retries.
            tracing::warn!(%error, "failed to record the id of this node's log; will retry at \
                                    the next start");
        }
        Ok(groups)
    }

    async fn expect_empty(&self) -> Result<(), ClusterError> {
        match self.blocking(first_file).await? {
            None => Ok(()),
            Some(file) => {
                Err(ClusterError::NotEmpty { dir: self.config.node.data_dir.clone(), file })
            }
        }
    }

    /// Returns the log configuration, with the data directory's shard count and log id.
    pub(super) async fn log_config(&self, identity: &Identity) -> Result<LogConfig, ClusterError> {
        let mut log = self.config.log_config();
        if let Some(configured) = self.config.chosen_shards().filter(|it| *it != identity.shards) {
            let shards = identity.shards;
            tracing::warn!(
                configured,
                shards,
                "cluster.shards is ignored: the cluster was formed with a different number of \
                 shards"
            );
        }
        log.shards = identity.shards;
        log.log_id = self.blocking(read_log_id).await?;
        Ok(log)
    }

    pub(super) async fn read_identity(&self) -> Result<Option<Identity>, ClusterError> {
        self.blocking(Identity::read).await
    }

    pub(super) async fn read_counters(
        &self,
        identity: &Identity,
    ) -> Result<PeerCounters, ClusterError> {
        let identity = identity.clone();
        self.blocking(move |disk, dir| Ok(PeerCounters::read(disk, dir, &identity))).await
    }

    pub(super) async fn write_identity(&self, identity: &Identity) -> Result<(), ClusterError> {
        let identity = identity.clone();
        self.blocking(move |disk, dir| identity.write(disk, dir)).await
    }

    pub(super) async fn audit(&self, line: &str) -> Result<(), ClusterError> {
        let env = self.env.clone();
        let line = line.to_owned();
        self.blocking(move |_, dir| audit::write(&env, dir, &line)).await
    }

    /// Runs blocking work on the data directory through the environment's offload facility.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce(&dyn duractor_journal::disk::Disk, &std::path::Path) -> Result<T, ClusterError>
        + Send
        + 'static,
    ) -> Result<T, ClusterError> {
        let (disk, dir) = (self.env.disk.clone(), self.config.node.data_dir.clone());
        let done = self.env.offload(move || job(&*disk, &dir)).await;
        done.unwrap_or(Err(ClusterError::Closed))
    }
}
