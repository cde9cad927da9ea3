//! Keeping a node from beginning without data while its location has backups.

use std::{path::PathBuf, sync::Arc, time::Duration};

use duractor::{
    BoxError,
    restore::{BackupCheck, Restorer},
};
use duractor_journal::Env;
use futures_util::future::{self, BoxFuture};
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

impl BackupCheck for Check {
    fn finds_backup(&self, env: Env) -> BoxFuture<'static, bool> {
        let mut location = self.0.clone();
        location.env = env;
        Box::pin(async move {
            let error = match timeout(TIMEOUT, location.latest()).await {
                Ok(Ok(latest)) => return latest.manifest.is_some_and(|it| !it.fulls.is_empty()),
                // Only backups can be damaged, or need another key.
                Ok(Err(error)) if error.is_unreadable() => return true,
                Ok(Err(error)) => error.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            tracing::warn!(error, "starting without data; cannot check for existing backups");
            false
        })
    }
}

impl Restorer for Check {
    fn restore(&self, _: PathBuf, _: Env) -> BoxFuture<'static, Result<bool, BoxError>> {
        Box::pin(future::ok(false))
    }

    fn backup_check(&self) -> Option<Arc<dyn BackupCheck>> {
        Some(Arc::new(Self(self.0.clone())))
    }
}
