//! A continuous load and its rate, controlled from the parent process.

use super::{
    node::Order,
    start::{LEADER, ask},
};
use crate::prelude::*;

/// Timeout for requests to the node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Polling interval.
const TICK: Duration = Duration::from_millis(20);

/// Writers running on the leader of all groups.
pub(crate) struct Flow<'a> {
    cluster: &'a Cluster,
}

/// The number of events written at a point in time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mark {
    at: Instant,
    events: u64,
}

impl<'a> Flow<'a> {
    pub(crate) async fn start(
        cluster: &'a Cluster,
        writers: usize,
        event_bytes: usize,
    ) -> Result<Self> {
        ask::<()>(cluster, LEADER, &Order::Flow { writers, event_bytes }, REQUEST_TIMEOUT).await?;
        Ok(Self { cluster })
    }

    pub(crate) async fn mark(&self) -> Result<Mark> {
        let events = ask(self.cluster, LEADER, &Order::Flown, REQUEST_TIMEOUT).await?;
        Ok(Mark { at: Instant::now(), events })
    }

    /// Returns events per second since `before`.
    pub(crate) async fn rate_since(&self, before: Mark) -> Result<f64> {
        let now = self.mark().await?;
        let seconds = (now.at - before.at).as_secs_f64().max(f64::EPSILON);
        Ok((now.events - before.events) as f64 / seconds)
    }

    /// Measures events per second over `time`.
    pub(crate) async fn rate(&self, time: Duration) -> Result<f64> {
        let before = self.mark().await?;
        sleep(time).await;
        self.rate_since(before).await
    }

    /// Waits until `events` more events have been written.
    pub(crate) async fn wait(&self, events: u64) -> Result {
        let before = self.mark().await?.events;
        while self.mark().await?.events < before + events {
            sleep(TICK).await;
        }
        Ok(())
    }
}
