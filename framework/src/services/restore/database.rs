//! Restoring into the database of `journal.url`.

use duractor_journal::{Env, JournalError};
use futures_util::future::try_join_all;

use super::{LIMITS, Place, RestoreError, RestorePlan, RestoreTarget};
use crate::config::{
    Config,
    backend::{Backend, NewRestore, SharedStorage, StorageContents},
};

fn backend(config: &Config) -> Result<&dyn Backend, RestoreError> {
    let reason = "the configuration needs journal.url and a backend for it";
    let backend = config.journal.backend().filter(|_| !config.journal.url.is_empty());
    backend.ok_or_else(|| RestoreError::InvalidPlan { reason: reason.into() })
}

impl RestoreTarget {
    /// Like [`open`](Self::open), for the database of a node's configuration. Its schema must have
    /// no cluster. Any number of nodes can start once the restore has finished.
    ///
    /// The data is encrypted with the configuration's keys, or else with the plan's.
    ///
    /// # Errors
    ///
    /// Returns [`RestoreError::DatabaseNotEmpty`] unless the schema is empty, or has an interrupted
    /// restore of the same source since which no other lineage has begun. After any other error,
    /// the call can be repeated.
    pub async fn open_database(
        config: &Config,
        env: Env,
        plan: RestorePlan,
    ) -> Result<Self, RestoreError> {
        let backend = backend(config)?;
        let map = plan.map()?.without_history();
        let lineage = plan.lineage(env.clock.now())?;
        let keyring = config.encryption.clone().load(&env).await;
        let keyring = keyring
            .map_err(|error| JournalError::Encryption { path: "journal.url".into(), error })?;
        let mut settings = config.backend_settings();
        settings.keyring = keyring.or_else(|| plan.keyring.clone());
        settings.limits = LIMITS;
        let not_empty = |reason: &str| RestoreError::DatabaseNotEmpty {
            schema: config.journal.schema.clone(),
            reason: reason.to_owned(),
        };
        match backend.contents(settings.clone(), env.clone()).await? {
            StorageContents::Data => {
                return Err(not_empty("it has a cluster; set another journal.schema"));
            }
            StorageContents::RunningRestore => {
                return Err(not_empty("another restore is writing to it"));
            }
            StorageContents::UnfinishedRestore(from) if from != plan.source => {
                return Err(not_empty(&format!(
                    "it holds an unfinished restore of {from:?}; repeat that restore to resume it, \
                     or drop the schema"
                )));
            }
            StorageContents::Nothing | StorageContents::UnfinishedRestore(_) => {}
        }
        let restore = NewRestore { source: plan.source.clone(), map: map.clone(), lineage };
        let database = backend.restore(settings, env.clone(), restore).await?;
        let SharedStorage { journal, snapshots, .. } = database.storage().clone();
        let claims: Vec<_> = map.shards().map(|shard| journal.claim(shard)).collect();
        let mut target = Self {
            env,
            plan,
            journal,
            snapshots,
            epochs: Vec::new(),
            lineage: database.lineage(),
            progress: database.progress().into(),
            place: Place::Database(database),
        };
        let error = match try_join_all(claims).await {
            Err(error) => error.into(),
            Ok(_) if target.lineage <= target.plan.after_lineage => {
                not_empty("a later lineage has begun since its unfinished restore; drop the schema")
            }
            Ok(epochs) => {
                target.epochs = epochs;
                return Ok(target);
            }
        };
        target.abandon().await;
        Err(error)
    }

    /// Like [`unfinished`](Self::unfinished), for the database of a node's configuration.
    ///
    /// # Errors
    ///
    /// Fails if the database cannot be read.
    pub async fn unfinished_in_database(
        config: &Config,
        env: &Env,
    ) -> Result<Option<String>, RestoreError> {
        Ok(match backend(config)?.contents(config.backend_settings(), env.clone()).await? {
            StorageContents::UnfinishedRestore(source) => Some(source),
            _ => None,
        })
    }
}
