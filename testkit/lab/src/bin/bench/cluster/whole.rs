//! The process of a complete node: continuous callers and their observations.

use std::collections::BTreeMap;

use duractor::RequestId;
use duractor_lab::process::{Application, WholeNode};

use crate::{
    entity::{self, Note, Notes},
    load::payload,
    prelude::*,
};

/// The number of nodes that have callers.
pub(crate) const NODES: u32 = 3;
/// Timeout for requests to a node.
const LIMIT: Duration = Duration::from_secs(30);
/// Mailbox capacity of each entity.
const MAILBOX: usize = 1 << 16;

/// A request from the parent process to a complete node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Send commands from this node to the entities, wherever they run, until stopped.
    Start(Callers),
    /// Responds with the callers' observations ([`Observations`]) since the previous request.
    Look,
    /// Stop the callers. Responds with their remaining observations.
    Stop,
}

/// Callers that each persist one event at a time, with a request id.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Callers {
    /// Distinguishes these callers' request ids from those of other nodes.
    pub name: String,
    pub callers: usize,
    pub entities: usize,
    pub event_bytes: usize,
    pub deadline_ms: u64,
}

/// The callers' observations.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Observations {
    /// Reply times per shard, in microseconds of the machine's monotonic clock.
    pub responds: BTreeMap<u16, Vec<u64>>,
    /// Latency of the slowest call, in microseconds.
    pub worst_us: u64,
    pub errors: u64,
    /// A sample error.
    pub error: Option<String>,
}

/// Serves requests until the parent process exits.
pub(crate) async fn run(config: &str) -> Result {
    process::whole::run(config, Arc::new(Hosted::default())).await
}

#[derive(Default)]
struct Hosted {
    seen: Arc<Mutex<Observations>>,
    callers: Mutex<JoinSet<()>>,
}

impl Observations {
    fn record_reply(&mut self, shard: u16, took: Duration) {
        self.responds.entry(shard).or_default().push(now_us());
        self.worst_us = self.worst_us.max(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
    }

    /// Returns the number of replies.
    pub(crate) fn replies(&self) -> u64 {
        self.responds.values().map(|times| times.len() as u64).sum()
    }

    /// Adds later observations, or those of another node.
    pub(crate) fn merge(&mut self, other: Self) {
        self.worst_us = self.worst_us.max(other.worst_us);
        self.errors += other.errors;
        self.error = self.error.take().or(other.error);
        for (shard, replies) in other.responds {
            self.responds.entry(shard).or_default().extend(replies);
        }
    }

    /// Adds the observations that the callers of all three nodes have made since the last time.
    pub(crate) async fn collect(&mut self, cluster: &Cluster) -> Result {
        for node in 1..=NODES {
            self.merge(ask(cluster, node, &Order::Look).await?);
        }
        Ok(())
    }

    /// Adds the sample error to a result, if there is one.
    pub(crate) fn add_error(self, row: Row) -> Row {
        self.error.into_iter().fold(row, |row, error| row.with("error", error))
    }
}

/// Returns the time since boot in microseconds, from a clock shared by all processes on the
/// machine.
pub(crate) fn now_us() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000 + now.tv_nsec as u64 / 1_000
}

impl Application for Hosted {
    fn register(&self, builder: NodeBuilder) -> NodeBuilder {
        let settings = EntitySettings::default().mailbox(MAILBOX).snapshot_every(200);
        builder.register(Notes { settings })
    }

    fn handle(
        self: Arc<Self>,
        node: Arc<WholeNode>,
        request: Value,
    ) -> BoxFuture<'static, Result<Value>> {
        Box::pin(async move {
            let saw = match serde_json::from_value(request)? {
                Order::Start(callers) => {
                    self.start(&node, &callers)?;
                    Observations::default()
                }
                Order::Look => std::mem::take(&mut *self.seen.lock()),
                Order::Stop => {
                    self.callers.lock().abort_all();
                    std::mem::take(&mut *self.seen.lock())
                }
            };
            Ok(serde_json::to_value(saw)?)
        })
    }
}

impl Hosted {
    fn start(&self, node: &WholeNode, load: &Callers) -> Result {
        let entities = entity::references(&node.node, load.entities)?;
        let shards = node.cluster.groups().shards();
        let deadline = Duration::from_millis(load.deadline_ms);
        for caller in 0..load.callers {
            let (entities, seen) = (entities.clone(), self.seen.clone());
            let (name, data) = (format!("{}-{caller}", load.name), payload(load.event_bytes));
            self.callers.lock().spawn(async move {
                let mut rng = Rng::new(caller as u64);
                for number in 0_u64.. {
                    let entity = &entities[rng.index(entities.len())];
                    let Ok(id) = RequestId::new(&format!("{name}-{number}")) else { return };
                    let note = Note { data: data.clone(), times: 1 };
                    let began = Instant::now();
                    let reply = entity.ask(note).request_id(id).timeout(deadline).await;
                    let mut seen = seen.lock();
                    if let Err(error) = reply {
                        seen.errors += 1;
                        seen.error = Some(error.to_string());
                    } else {
                        seen.record_reply(entity.id().shard(shards).0, began.elapsed());
                    }
                }
            });
        }
        Ok(())
    }
}

/// Sends a request from the parent process to a complete node.
pub(crate) async fn ask<T: DeserializeOwned>(
    cluster: &Cluster,
    node: u32,
    order: &Order,
) -> Result<T> {
    super::start::ask(cluster, node, order, LIMIT).await
}

/// Starts the same callers on each node. Their name becomes the node's number.
pub(crate) async fn start_callers(cluster: &Cluster, load: Callers) -> Result {
    for node in 1..=NODES {
        let load = Callers { name: node.to_string(), ..load.clone() };
        ask::<Observations>(cluster, node, &Order::Start(load)).await?;
    }
    Ok(())
}

/// Stops the callers, and then the cluster.
pub(crate) async fn stop(cluster: &Cluster) -> Result {
    for node in 1..=NODES {
        ask::<Observations>(cluster, node, &Order::Stop).await?;
    }
    cluster.shutdown().await
}
