//! Setting up backups from a node's configuration.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use duractor::{Node, NodeBuilder, config::Config, restore::Restorer};
use duractor_journal::Env;

use crate::{
    archive::Backup,
    error::BackupError,
    location::Location,
    restore::{Target, check::Check},
    site::{Site, SiteError, SiteLink},
    store::{Integrity, overlap},
    tier::TierLocation,
    witness::Witness,
};

/// The backups and the tiered history that a configuration asks for. The admin API uses this, so an
/// application that calls `start_with_admin` does not need it.
///
/// # Examples
///
/// ```
/// use duractor::{Node, config::Config};
/// use duractor_backup::BackupSetup;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let mut config = Config::default();
/// # config.backup.url = format!("file://{}/backups", dir.path().display());
/// let setup = BackupSetup::new(&config)?;
/// let node = setup.prepare(Node::builder(dir.path().join("data")))?.start().await?;
/// if let Some(backup) = setup.start(&node) {
///     println!("took backup {}", backup.create().await?.name);
/// }
/// node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct BackupSetup {
    config: Config,
    location: Option<Location>,
    /// The location of `site.backup_url`.
    source: Option<Location>,
    witness: Option<Witness>,
    /// Whether an empty node is waiting to learn whether the location has a backup.
    is_checking: Arc<AtomicBool>,
}

impl BackupSetup {
    /// Checks the `backup.*` and `tier.*` settings. If `backup.url` is empty, nothing is backed up or restored.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::InvalidUrl`].
    pub fn new(config: &Config) -> Result<Self, BackupError> {
        let open = |url: &str| {
            (!url.is_empty()).then(|| Location::open(url, None, Env::production())).transpose()
        };
        open(&config.tier.url)?;
        if overlap(&config.tier.url, &config.backup.url) {
            let reason = "tier.url and backup.url must not share a location".to_owned();
            return Err(BackupError::InvalidUrl { reason });
        }
        let url = &config.witness.url;
        let witness = (!url.is_empty()).then(|| Witness::open(url, &Env::production()));
        Ok(Self {
            witness: witness.transpose()?,
            is_checking: Arc::default(),
            config: config.clone(),
            location: open(&config.backup.url)?,
            source: open(&config.site.backup_url)?,
        })
    }

    /// Applies `backup.restore_if_empty`, `site.*` and `witness.url` to a node that has not started yet.
    ///
    /// # Errors
    ///
    /// Fails if the configured encryption key cannot be loaded.
    pub fn prepare(&self, builder: NodeBuilder) -> Result<NodeBuilder, BackupError> {
        let site = &self.config.site;
        let builder = if site.name.is_empty() { builder } else { builder.site(site.clone()) };
        let builder = self.witness.iter().cloned().fold(builder, NodeBuilder::witness);
        Ok(match self.restorer()? {
            Some(restorer) => builder.restore_if_empty(restorer),
            None => builder,
        })
    }

    /// Returns the restorer that `backup.restore_if_empty` asks for, to pass to
    /// [`Cluster::start_or_restore`](duractor::cluster::Cluster::start_or_restore). Without that
    /// setting, it [refuses to begin without data](Location::refuse_if_empty), unless there are
    /// other sites or `backup.check_if_empty` is off.
    ///
    /// # Errors
    ///
    /// Fails if the configured encryption key cannot be loaded.
    pub fn restorer(&self) -> Result<Option<Arc<dyn Restorer>>, BackupError> {
        let settings = &self.config.backup;
        let site = &self.config.site;
        // An empty site follows its primary, if there is one.
        let checks = settings.check_if_empty && site.follow.is_empty() && site.peers.is_empty();
        let is_needed = settings.restore_if_empty || checks;
        let Some(mut location) = self.location.clone().filter(|_| is_needed) else {
            return Ok(None);
        };
        location.keyring = self.config.encryption.keyring(&location.env).map_err(|source| {
            BackupError::Encryption { object: location.name().to_owned(), source }
        })?;
        if !settings.restore_if_empty {
            return Ok(Some(Arc::new(Check { location, is_waiting: self.is_checking.clone() })));
        }
        let restore = location.restore(Target::Latest);
        let restore = if settings.restore_paused { restore.paused(true) } else { restore };
        let restore = restore.segment_bytes(self.config.log_config().segment_bytes);
        Ok(Some(Arc::new(restore)))
    }

    /// Returns whether the node has no data, and its start waits for the store to confirm that there
    /// is no backup.
    #[must_use]
    pub fn is_checking(&self) -> bool {
        self.is_checking.load(Relaxed)
    }

    /// Starts backing up a node and connects its tiered history, both encrypted with the node's keys
    /// if it has any.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime.
    pub fn start(&self, node: &Node) -> Option<Backup> {
        if let Err(error) = self.attach_tier(node) {
            tracing::error!(%error, "cannot open the location of tiered history");
        }
        Some(Backup::start(node, for_node(self.location.clone()?, node), &self.config.backup))
    }

    fn attach_tier(&self, node: &Node) -> Result<(), BackupError> {
        let journal = node.journal();
        let Some(tier) = journal.tier() else { return Ok(()) };
        // After tiering is turned off, only the log knows the URL.
        let url = tier.status().url;
        let location =
            Location::open_with(&url, Integrity::ReadBack, node.keyring(), node.env().clone())?;
        if url.contains("gs://") {
            tracing::warn!(
                "cannot check whether the tier's bucket keeps erased events; GCS keeps deleted \
                 objects for seven days unless you turn off its soft deletion"
            );
        }
        let mut store = TierLocation::new(location)?;
        store.repair_bytes_per_s = self.config.backup.bytes_per_s;
        store.attach(node);
        Ok(())
    }

    /// Starts a node's replication between sites.
    ///
    /// # Errors
    ///
    /// Fails like [`Site::start`].
    pub fn start_site(&self, node: &Node, link: Arc<dyn SiteLink>) -> Result<Site, SiteError> {
        Site::start(node, link, self.source.clone().map(|it| for_node(it, node)))
    }
}

fn for_node(mut location: Location, node: &Node) -> Location {
    (location.keyring, location.env) = (node.keyring(), node.env().clone());
    location
}
