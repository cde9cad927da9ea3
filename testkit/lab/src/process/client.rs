//! The parent's client, which routes writes to the current leaders.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{
    cluster::Cluster,
    control::CallError,
    wire::{Request, Written},
};

/// How long to wait for a response before trying another node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(400);
/// Delay between attempts if no leader is known.
const PAUSE: Duration = Duration::from_millis(2);

/// A client that retries writes at each shard's leader until they are acknowledged. It caches the
/// last known leader of each shard.
pub struct Client {
    cluster: Arc<Cluster>,
    leaders: Vec<AtomicU32>,
}

/// A write that was abandoned.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unfinished {
    /// For each batch, the sequence number of its first event if it was acknowledged.
    pub first_seqs: Vec<Option<u64>>,
    /// The error from the last attempt.
    pub trouble: String,
}

impl Client {
    /// Creates a client for `cluster`.
    #[must_use]
    pub fn new(cluster: Arc<Cluster>) -> Self {
        let leaders = (0..cluster.setup().shards).map(|_| AtomicU32::new(1)).collect();
        Self { cluster, leaders }
    }

    /// Returns the last known leader of a shard.
    #[must_use]
    pub fn leader(&self, shard: u16) -> u32 {
        self.leaders[usize::from(shard)].load(Ordering::Relaxed)
    }

    /// Sends a request whose response is [`Written`], retrying until all of its batches are
    /// acknowledged. Returns their first sequence numbers.
    ///
    /// # Errors
    ///
    /// Returns [`Unfinished`] if `give_up`, which is called after each failed attempt, returns
    /// `true`.
    pub async fn write(
        &self,
        shard: u16,
        request: Value,
        give_up: impl Fn() -> bool,
    ) -> Result<Vec<u64>, Unfinished> {
        let request = Request::Own(request);
        let mut unfinished = Unfinished::default();
        loop {
            match self.ask::<Written>(shard, &request).await {
                Ok(written) => {
                    merge(&mut unfinished.first_seqs, &written.first_seqs);
                    match written.trouble {
                        None => return Ok(written.first_seqs.into_iter().flatten().collect()),
                        Some(trouble) => {
                            unfinished.trouble = trouble;
                            self.switch_node(shard, written.leader.map(|member| member.node.0))
                                .await;
                        }
                    }
                }
                Err(error) => {
                    unfinished.trouble = format!("node {}: {error}", self.leader(shard));
                    self.switch_node(shard, None).await;
                }
            }
            if give_up() {
                return Err(unfinished);
            }
        }
    }

    /// Like [`write`](Self::write), for an idempotent request whose response has no value.
    ///
    /// # Errors
    ///
    /// Returns the last attempt's error if `give_up` returns `true`.
    pub async fn repeat(
        &self,
        shard: u16,
        request: Value,
        give_up: impl Fn() -> bool,
    ) -> Result<(), String> {
        let request = Request::Own(request);
        loop {
            let Err(error) = self.ask::<()>(shard, &request).await else { return Ok(()) };
            let trouble = format!("node {}: {error}", self.leader(shard));
            self.switch_node(shard, None).await;
            if give_up() {
                return Err(trouble);
            }
        }
    }

    async fn ask<T: serde::de::DeserializeOwned>(
        &self,
        shard: u16,
        request: &Request,
    ) -> Result<T, CallError> {
        self.cluster.running(self.leader(shard))?.call(request, ATTEMPT_TIMEOUT).await
    }

    /// Switches to the leader if it is known, or to the next node otherwise.
    async fn switch_node(&self, shard: u16, leader: Option<u32>) {
        let nodes = self.cluster.setup().nodes;
        let asked = self.leader(shard);
        let next = match leader {
            Some(leader) if leader != asked && (1..=nodes).contains(&leader) => leader,
            _ => asked % nodes + 1,
        };
        // Another task may have found the leader in the meantime.
        let known = &self.leaders[usize::from(shard)];
        let _ = known.compare_exchange(asked, next, Ordering::Relaxed, Ordering::Relaxed);
        if leader.is_none() {
            sleep(PAUSE).await;
        }
    }
}

/// Merges acknowledgements, keeping the earlier ones.
fn merge(known: &mut Vec<Option<u64>>, new: &[Option<u64>]) {
    known.resize(known.len().max(new.len()), None);
    for (known, new) in known.iter_mut().zip(new) {
        *known = known.or(*new);
    }
}

/// A deadline that can be set once. It never expires until it is set.
#[derive(Debug, Default)]
pub struct Deadline(std::sync::OnceLock<Instant>);

impl Deadline {
    /// Sets the deadline relative to now. Does nothing if it is already set.
    pub fn set(&self, from_now: Duration) {
        let _ = self.0.set(Instant::now() + from_now);
    }

    /// Returns whether the deadline is set.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.0.get().is_some()
    }

    /// Returns whether the deadline has passed.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.0.get().is_some_and(|end| Instant::now() > *end)
    }
}
