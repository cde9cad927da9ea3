//! Keeping a node from beginning without data while its location has backups.

use std::{path::PathBuf, sync::Arc, time::Duration};

use duractor::{BoxError, config::Config, restore::Restorer};
use duractor_journal::Env;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use crate::location::Location;

/// How long the first start of a node waits for the store.
const TIMEOUT: Duration = Duration::from_secs(5);

struct Check(Location);

impl Location {
    /// Returns a restorer that restores nothing, and instead keeps a node from beginning without data
    /// while this location has a full backup. If the store does not respond, the node starts.
    #[must_use]
    pub fn refuse_if_empty(&self) -> Arc<dyn Restorer> {
        Arc::new(Check(self.clone()))
    }
}

impl Check {
    fn has_backup(&self, env: Env) -> BoxFuture<'static, Result<bool, BoxError>> {
        let mut location = self.0.clone();
        location.env = env;
        Box::pin(async move {
            let error: BoxError = match timeout(TIMEOUT, location.latest()).await {
                Ok(Ok(latest)) => {
                    return Ok(latest.manifest.is_some_and(|it| !it.fulls.is_empty()));
                }
                // Only backups can be damaged, or need another key.
                Ok(Err(error)) if error.is_unreadable() => return Ok(true),
                Ok(Err(error)) => error.into(),
                Err(elapsed) => elapsed.into(),
            };
            tracing::warn!(%error, "starting without data; cannot check for existing backups");
            Err(error)
        })
    }
}

impl Restorer for Check {
    fn restore(&self, _: PathBuf, env: Env) -> BoxFuture<'static, Result<bool, BoxError>> {
        self.has_backup(env)
    }

    fn restore_database(&self, _: Config, env: Env) -> BoxFuture<'static, Result<bool, BoxError>> {
        self.has_backup(env)
    }

    fn only_checks(&self) -> bool {
        true
    }
}
