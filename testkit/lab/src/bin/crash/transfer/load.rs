//! Clients in the parent process that transfer between purses and audit all of them, through any
//! node.

use super::counter::Counted;
use crate::{
    prelude::*,
    transfer_order::{Ended, Order},
};

/// Number of concurrent clients.
const CLIENTS: usize = 6;
/// Extra time allowed for a response beyond the transaction's own timeout.
const RESPONSE_GRACE: Duration = Duration::from_secs(3);

/// State shared by the clients.
pub(super) struct Bank {
    pub(super) cluster: Arc<Cluster>,
    pub(super) book: Book,
    pub(super) purses: usize,
    /// Path of the counter that the lock guards.
    pub(super) counter: PathBuf,
    pub(super) counts: Counts,
}

/// Numbers of counter increments, by outcome.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) acked: AtomicU64,
    pub(super) unknown: AtomicU64,
}

/// The running clients.
pub(super) struct Load {
    clients: JoinSet<Result<(), String>>,
    stop: Arc<Deadline>,
}

impl Load {
    pub(super) fn start(bank: &Arc<Bank>, rng: &mut Rng) -> Self {
        let (mut clients, stop) = (JoinSet::new(), Arc::new(Deadline::default()));
        for _ in 0..CLIENTS {
            let mut client =
                TransferWorkload { bank: bank.clone(), rng: rng.fork(), stop: stop.clone() };
            clients.spawn(async move { client.run().await });
        }
        Self { clients, stop }
    }

    /// Lets each client finish within `longest`, and returns their errors.
    pub(super) async fn finish(mut self, longest: Duration) -> Result<Vec<String>> {
        self.stop.set(longest);
        let mut errors = Vec::new();
        while let Some(client) = self.clients.join_next().await {
            errors.extend(client?.err());
        }
        Ok(errors)
    }
}

struct TransferWorkload {
    bank: Arc<Bank>,
    rng: Rng,
    stop: Arc<Deadline>,
}

impl TransferWorkload {
    async fn run(&mut self) -> Result<(), String> {
        while !self.stop.is_set() {
            match self.rng.below(10) {
                0..5 => self.transfer(true).await?,
                5..7 => self.transfer(false).await?,
                7 => drop(self.count().await),
                _ => self.audit().await?,
            }
        }
        // Check that the cluster is available again.
        self.transfer(true).await?;
        while let Err(error) = self.count().await {
            if self.stop.is_over() {
                return Err(format!("failed to increment the counter: {error}"));
            }
        }
        Ok(())
    }

    async fn count(&mut self) -> Result<(), String> {
        let timeout_ms = 300 + self.rng.below(1_500);
        let order = Order::Count { file: self.bank.counter.clone(), timeout_ms };
        let counted = self.at_any::<Counted>(order, timeout_ms).await;
        let counts = &self.bank.counts;
        match counted {
            Ok(Counted::Done) => {
                counts.acked.fetch_add(1, Relaxed);
                Ok(())
            }
            Ok(Counted::FencedOff) => Err("fenced off by another lock holder".to_owned()),
            Ok(Counted::NotHeld(error)) => Err(error),
            Err(error) => {
                counts.unknown.fetch_add(1, Relaxed);
                Err(error)
            }
        }
    }

    /// Runs a transfer. With a request id (`named`), retries on random nodes until the outcome is
    /// known.
    async fn transfer(&mut self, named: bool) -> Result<(), String> {
        let (number, parts) = self.bank.book.begin(self.bank.purses, &mut self.rng);
        loop {
            let timeout_ms = 300 + self.rng.below(1_500);
            let order = Order::Transfer { number, parts: parts.clone(), named, timeout_ms };
            let error = match self.at_any(order, timeout_ms).await {
                Ok(Ended::Done) => {
                    self.bank.book.acked(number);
                    return Ok(());
                }
                Ok(Ended::Vetoed) => return Ok(()),
                Ok(Ended::Nothing(error)) => error,
                Ok(Ended::Unknown(error)) | Err(error) => {
                    self.bank.book.unknown(number);
                    error
                }
            };
            if !named {
                return Ok(());
            }
            if self.stop.is_over() {
                return Err(format!("transfer {number} did not complete: {error}"));
            }
            sleep(Duration::from_millis(5 + self.rng.below(20))).await;
        }
    }

    async fn audit(&mut self) -> Result<(), String> {
        let timeout_ms = 300 + self.rng.below(1_500);
        let order = Order::Look { purses: self.bank.purses, timeout_ms };
        // A failed read leaves nothing to check.
        let Ok(gains) = self.at_any::<Vec<i64>>(order, timeout_ms).await else { return Ok(()) };
        match gains.iter().sum::<i64>() {
            0 => Ok(()),
            sum => Err(format!("an audit found the total off by {sum}: {gains:?}")),
        }
    }

    async fn at_any<T: serde::de::DeserializeOwned>(
        &mut self,
        order: Order,
        timeout_ms: u64,
    ) -> Result<T, String> {
        let nodes: Vec<u32> = self.bank.cluster.nodes().collect();
        let node = nodes[self.rng.index(nodes.len())];
        ask(&self.bank.cluster, node, order, timeout_ms).await
    }
}

/// Sends a request to a node and waits for the response.
pub(super) async fn ask<T: serde::de::DeserializeOwned>(
    cluster: &Cluster,
    node: u32,
    order: Order,
    timeout_ms: u64,
) -> Result<T, String> {
    let order = crate::order::Order::Transfers(order);
    let order = serde_json::to_value(order).map_err(|error| error.to_string())?;
    let longest = Duration::from_millis(timeout_ms) + RESPONSE_GRACE;
    let child = cluster.running(node).map_err(|error| error.to_string())?;
    let done = child.call(&Request::Own(order), longest).await;
    done.map_err(|error| format!("node {node}: {error}"))
}
