//! Moving the log to the current master key, after encryption is enabled or the key is rotated.
//!
//! A *stale* file is one that is not encrypted under that key. A stale segment is ended and sealed,
//! and a stale sealed file is rewritten.

use std::{future::pending, sync::Arc, time::Duration};

use tokio::sync::oneshot;

use super::{Maintenance, RETRY_DELAY};
use crate::{
    encryption::KeyId,
    error::JournalError,
    log::{
        segment::sealed::Sealed,
        state::shared::{LogContext, Task},
    },
};

/// The delay after a failure, which is usually a full disk.
const FAILURE_DELAY: Duration = Duration::from_secs(10);

/// Waits until the log's current key is another one than `known`.
pub(super) async fn rotated(shared: &LogContext, known: Option<KeyId>) {
    match shared.config.keyring.as_ref().zip(known) {
        Some((keyring, known)) => keyring.rotated(known).await,
        None => pending().await,
    }
}

impl Maintenance {
    /// Replaces one stale file, so that other work is not held up for long. Returns when to
    /// continue, or `None` if no file is stale.
    pub(super) async fn rekey(&self, current: Option<KeyId>) -> Option<Duration> {
        let step = self.rekey_step(current?).await;
        step.unwrap_or_else(|error| {
            if !self.shared.is_stopped() {
                tracing::warn!(%error, "failed to re-encrypt a log file; will retry");
            }
            Some(FAILURE_DELAY)
        })
    }

    async fn rekey_step(&self, current: KeyId) -> Result<Option<Duration>, JournalError> {
        let current = Some(current);
        {
            let mut preallocated = self.preallocated.lock();
            preallocated.rekey(&self.shared, current)?;
        }
        let stale_segment = {
            let set = self.shared.files.now();
            let stale = set.live.iter().rfind(|live| live.master() != current);
            stale.map(|live| (live.id, set.live.last().is_some_and(|it| it.id == live.id)))
        };
        if let Some((id, is_active)) = stale_segment {
            if is_active {
                let (done, rolled) = oneshot::channel();
                let sent = self.queue.upgrade().and_then(|it| it.send(Task::Roll(done)).ok());
                sent.ok_or(JournalError::Closed)?;
                rolled.await.map_err(|_| JournalError::Closed)??;
            }
            let mut requests = self.shared.purge.lock();
            if requests.seal_before <= id {
                requests.seal_before = id + 1;
                return Ok(Some(Duration::ZERO));
            }
        }
        let set = self.shared.files.now();
        let is_stale = |sealed: &&Arc<Sealed>| sealed.master != current;
        let mut stale = set.sealed.iter().filter(is_stale).peekable();
        let waits = stale_segment.is_some() || stale.peek().is_some();
        // A damaged file must be repaired first, and a tiered one needs its store.
        let intact = stale.find(|sealed| self.can_rewrite(sealed));
        let is_rewritten = self.rewrite_file(&set, intact)?;
        Ok(if is_rewritten { Some(Duration::ZERO) } else { waits.then_some(RETRY_DELAY) })
    }
}
