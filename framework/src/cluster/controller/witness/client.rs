//! A node's requests to its witness.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout};

use crate::{
    cluster::model::witness::Record,
    config::witness::{WitnessFuture, WitnessStore},
};

/// How long a node waits for the witness before it reports it as unreachable.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A version of the record, with its number. Version 0 is empty.
pub(super) type Version = (u64, Record);

type Reading = WitnessFuture<Option<(u64, Vec<u8>)>>;

/// The client for one cluster's record.
pub(super) struct Client {
    store: Arc<dyn WitnessStore>,
    cluster_id: u64,
    /// A read that has timed out, and when it is given up. It is resumed, because each new one could
    /// block another thread on a share that hangs.
    reading: Option<(Reading, Instant)>,
    /// How long the next read is resumed. This doubles with each one that is given up.
    patience: Duration,
    /// Whether the last call of [`read`](Self::read) waited for the request of an earlier call.
    pub(super) has_resumed: bool,
}

fn timed_out() -> String {
    format!("no response within {} s", TIMEOUT.as_secs())
}

impl Client {
    pub(super) fn new(store: Arc<dyn WitnessStore>, cluster_id: u64) -> Self {
        Self { store, cluster_id, reading: None, patience: TIMEOUT, has_resumed: false }
    }

    /// Reads the newest version. It may be outdated on return, in which case a write fails.
    pub(super) async fn read(&mut self) -> Result<Version, String> {
        if self.reading.take_if(|(_, until)| *until <= Instant::now()).is_some() {
            self.patience *= 2;
        }
        self.has_resumed = self.reading.is_some();
        let start = || (self.store.newest(self.cluster_id), Instant::now() + self.patience);
        let (reading, _) = self.reading.get_or_insert_with(start);
        let read = timeout(TIMEOUT, reading).await.map_err(|_| timed_out())?;
        (self.reading, self.patience) = (None, TIMEOUT);
        match read.map_err(|error| error.to_string())? {
            Some((number, bytes)) => Ok((number, Record::decode(&bytes)?)),
            None => Ok(Version::default()),
        }
    }

    /// Writes a version, or returns `false` if it exists. After an error, it may still be written.
    pub(super) async fn create(&mut self, (number, record): &Version) -> Result<bool, String> {
        let created =
            timeout(TIMEOUT, self.store.create(self.cluster_id, *number, record.encode()));
        created.await.map_err(|_| timed_out())?.map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use futures_util::future::{ok, pending};

    use super::*;

    /// A store that never answers its first read.
    struct HangsOnce(AtomicBool);

    impl WitnessStore for HangsOnce {
        fn newest(&self, _: u64) -> Reading {
            if self.0.swap(true, Relaxed) { Box::pin(ok(None)) } else { Box::pin(pending()) }
        }

        fn create(&self, _: u64, _: u64, _: Vec<u8>) -> WitnessFuture<bool> {
            Box::pin(ok(true))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unanswered_read_does_not_block_the_next() {
        let mut client = Client::new(Arc::new(HangsOnce(AtomicBool::new(false))), 1);
        assert_eq!(client.read().await, Err(timed_out()));
        assert_eq!(client.read().await, Ok(Version::default()));
    }
}
