//! Moving the store to the current master key, after encryption is enabled or the key is rotated.
//!
//! The worker copies the file page by page and replaces it. Loads continue, and saves wait.

use std::time::Duration;

use duractor_journal::encryption::KeyId;
use tokio::{
    sync::mpsc::UnboundedReceiver,
    time::{Instant, sleep_until},
};

use super::{Call, File, Worker};
use crate::{error::SnapshotError, file::WRITING};

/// The delay after a failure, which is usually a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(10);

impl Worker {
    /// Returns the next call. Whenever the file is not encrypted under the current key, replaces it
    /// first.
    pub(super) async fn next_call(&mut self, calls: &mut UnboundedReceiver<Call>) -> Option<Call> {
        let Some(keyring) = self.place.keyring.clone() else { return calls.recv().await };
        loop {
            let current = keyring.current();
            self.rekey_at.take_if(|at| *at <= Instant::now());
            if self.rekey_at.is_none()
                && self.failed.is_none()
                && let Err(error) = self.rekey(current)
            {
                tracing::warn!(%error, "failed to re-encrypt the snapshot store; will retry");
                self.rekey_at = Some(Instant::now() + RETRY_DELAY);
                if let SnapshotError::Io { doing: WRITING, .. } = error {
                    self.fail(&error.to_string());
                }
            }
            tokio::select! {
                biased;
                call = calls.recv() => return call,
                () = keyring.rotated(current) => {}
                () = sleep_until(self.rekey_at.unwrap_or_else(Instant::now)),
                    if self.rekey_at.is_some() => {}
            }
        }
    }

    fn rekey(&self, current: KeyId) -> Result<(), SnapshotError> {
        match &*self.shared.file() {
            File::Open(file) if file.stored.master() != Some(current) => self.place.rekey(file),
            _ => Ok(()),
        }
    }
}
