//! Keeping a node from beginning without data until its location is known to have no backup.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor::{
    BoxError,
    restore::{BackupCheck, Restorer},
};
use duractor_journal::Env;
use futures_util::future::{self, BoxFuture};
use tokio::time::{Instant, sleep, timeout};

use crate::{error::BackupError, location::Location};

/// The time between two attempts, and how long one may take before the node logs that it waits.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Check {
    pub(crate) location: Location,
    /// Whether the node is waiting for the store's answer.
    pub(crate) is_waiting: Arc<AtomicBool>,
}

impl Location {
    /// Returns a restorer that restores nothing, and instead keeps a node from beginning without data
    /// while this location has a full backup. The node's start waits until the store has answered.
    #[must_use]
    pub fn refuse_if_empty(&self) -> Arc<dyn Restorer> {
        Arc::new(Check { location: self.clone(), is_waiting: Arc::default() })
    }

    async fn has_backup(&self) -> Result<bool, BackupError> {
        match self.catalog().await {
            Ok(catalog) if !catalog.fulls.is_empty() => return Ok(true),
            // Only backups can be damaged, or need another key.
            Err(error) if error.is_unreadable() => return Ok(true),
            read => drop(read?),
        }
        let unread = async { self.redundant.as_ref()?.unread_mirror().await };
        let unread = unread.await.map(|name| format!("the mirror {name} cannot be read"));
        unread.map_or(Ok(false), |reason| Err(BackupError::unavailable(reason)))
    }
}

impl BackupCheck for Check {
    fn finds_backup(&self, env: Env) -> BoxFuture<'static, bool> {
        let Self { mut location, is_waiting } = self.clone();
        location.env = env;
        let mut due = Instant::now();
        let mut warn = move |reason: String| {
            if Instant::now() >= due {
                due = Instant::now() + LOG_INTERVAL;
                tracing::warn!(
                    reason,
                    "this node has no data, and waits until backup.url confirms that it has no \
                     backup; repair the store or its credentials, or set backup.check_if_empty = \
                     false to begin without data"
                );
            }
        };
        Box::pin(async move {
            is_waiting.store(true, Relaxed);
            let found = loop {
                let mut attempt = Box::pin(location.has_backup());
                let answer = loop {
                    match timeout(RETRY_DELAY, &mut attempt).await {
                        Ok(answer) => break answer,
                        Err(_) => warn("the store has not answered yet".into()),
                    }
                };
                match answer {
                    Ok(found) => break found,
                    Err(error) => warn(error.to_string()),
                }
                sleep(RETRY_DELAY).await;
            };
            is_waiting.store(false, Relaxed);
            found
        })
    }
}

impl Restorer for Check {
    fn restore(&self, _: PathBuf, _: Env) -> BoxFuture<'static, Result<bool, BoxError>> {
        Box::pin(future::ok(false))
    }

    fn backup_check(&self) -> Option<Arc<dyn BackupCheck>> {
        Some(Arc::new(self.clone()))
    }
}
