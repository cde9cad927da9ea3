//! Setting up backups from a node's configuration.

use std::sync::Arc;

use duractor::{Node, NodeBuilder, config::Config, restore::Restorer};
use duractor_journal::Env;

use crate::{archive::Backup, error::BackupError, location::Location, restore::Target};

/// The backups that a configuration asks for. The admin API uses this, so an application that
/// calls `start_with_admin` does not need it.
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
}

impl BackupSetup {
    /// Checks the `backup.*` settings. If `backup.url` is empty, the other methods do nothing.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::InvalidUrl`].
    pub fn new(config: &Config) -> Result<Self, BackupError> {
        let url = Some(&config.backup.url).filter(|url| !url.is_empty());
        let location = url.map(|url| Location::open(url, None, Env::production())).transpose()?;
        Ok(Self { config: config.clone(), location })
    }

    /// Applies `backup.restore_if_empty` to a node that has not started yet.
    ///
    /// # Errors
    ///
    /// Fails if the configured encryption key cannot be loaded.
    pub fn prepare(&self, builder: NodeBuilder) -> Result<NodeBuilder, BackupError> {
        Ok(match self.restorer()? {
            Some(restorer) => builder.restore_if_empty(restorer),
            None => builder,
        })
    }

    /// Returns the restorer that `backup.restore_if_empty` asks for, to pass to
    /// [`Cluster::start_or_restore`](duractor::cluster::Cluster::start_or_restore).
    ///
    /// # Errors
    ///
    /// Fails if the configured encryption key cannot be loaded.
    pub fn restorer(&self) -> Result<Option<Arc<dyn Restorer>>, BackupError> {
        let settings = &self.config.backup;
        let Some(mut location) = self.location.clone().filter(|_| settings.restore_if_empty) else {
            return Ok(None);
        };
        location.keyring = self.config.encryption.keyring(&location.env).map_err(|source| {
            BackupError::Encryption { object: location.name().to_owned(), source }
        })?;
        let restore = location.restore(Target::Latest).paused(settings.restore_paused);
        let restore = restore.segment_bytes(self.config.log_config().segment_bytes);
        Ok(Some(Arc::new(restore)))
    }

    /// Starts backing up a node, encrypted with the node's keys if it has any.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime.
    pub fn start(&self, node: &Node) -> Option<Backup> {
        let mut location = self.location.clone()?;
        (location.keyring, location.env) = (node.keyring(), node.env().clone());
        Some(Backup::start(node, location, &self.config.backup))
    }
}
