//! The settings of the stores that a node opens.

use std::path::Path;

use duractor_journal::{
    Env, JournalError, LogConfig,
    encryption::{EncryptionError, Keyring},
    id::DEFAULT_SHARDS,
};

use crate::{
    cluster::Cluster,
    config::{Config, EncryptionSection},
    runtime::error::NodeError,
};

/// The settings of the stores in a node's data directory.
pub(super) struct Storage {
    pub(super) log: LogConfig,
    pub(super) encryption: EncryptionSection,
    /// The configuration that these settings were taken from, if any.
    pub(super) config: Option<Config>,
}

impl Default for Storage {
    fn default() -> Self {
        Self { log: LogConfig::new(""), encryption: EncryptionSection::default(), config: None }
    }
}

impl Storage {
    pub(super) fn configure(&mut self, config: &Config) {
        self.log = config.log_config();
        self.config = Some(config.clone());
        if config.encryption.is_enabled() && self.encryption.loaded().is_none() {
            self.encryption = config.encryption.clone();
        }
    }

    /// Returns the node's keys. A cluster has already opened the log, so its keys are the node's.
    pub(super) async fn keyring(
        &mut self,
        cluster: Option<&Cluster>,
        env: &Env,
    ) -> Result<Option<Keyring>, NodeError> {
        let Some(cluster) = cluster else { return Ok(self.encryption.load(env).await?) };
        match (cluster.config().encryption.loaded(), self.encryption.loaded()) {
            (Some(theirs), ours) if ours.as_ref().is_none_or(|it| *it == theirs) => {
                Ok(Some(theirs))
            }
            (None, _) if !self.encryption.is_enabled() => Ok(None),
            _ => {
                let reason = "the cluster was started without these keys; set them in its \
                              configuration instead";
                Err(EncryptionError::unavailable("the node's builder", reason).into())
            }
        }
    }

    /// Returns the settings of the log in a data directory.
    pub(super) fn log(&self, dir: &Path, keyring: Option<Keyring>) -> LogConfig {
        let mut log = self.log.clone();
        (log.dir, log.keyring) = (dir.join("log"), keyring);
        log
    }
}

/// Returns the number of shards that a standalone node's log has. By default, a new log gets one,
/// so that all writes can share an entry; a cluster that grows from it splits that shard.
pub(super) async fn shards(
    chosen: Option<u16>,
    log: &LogConfig,
    env: &Env,
) -> Result<u16, NodeError> {
    // The log checks any other number itself, but takes its own default to mean "unset".
    if let Some(chosen) = chosen.filter(|it| *it != DEFAULT_SHARDS) {
        return Ok(chosen);
    }
    let (path, log, disk) = (log.dir.clone(), log.clone(), env.disk.clone());
    let stored = env.offload(move || log.stored_shards(&*disk)).await.transpose()?;
    match (stored.flatten(), chosen) {
        (Some(stored), Some(chosen)) if stored != chosen => {
            let reason =
                format!("the log was created with {stored} shards, but {chosen} are configured");
            Err(JournalError::Incompatible { path, reason }.into())
        }
        (stored, chosen) => Ok(stored.or(chosen).unwrap_or(1)),
    }
}
