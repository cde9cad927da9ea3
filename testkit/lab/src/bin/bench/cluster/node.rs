//! The node process, which executes the benchmark's requests.

use std::sync::atomic::Ordering;

use duractor_journal::{Journal, RequestId};
use duractor_lab::process::{Handler, Node};
use futures_util::stream::FuturesOrdered;

use crate::{
    append::{self, Load},
    ask,
    entity::Notes,
    load::{self, Events, Log, payload},
    prelude::*,
    replay::Pass,
    tool::host_builder,
};

/// Batches in flight while filling a log.
const FILL_CONCURRENCY: usize = 1024;

/// A request from the parent process to a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Measure this load on the leader of all groups. Responds with a [`Summary`].
    Load(Load),
    /// Append events one by one, round-robin over the entities, on the leader of all groups.
    Fill { entities: usize, each: usize, event_bytes: usize },
    /// Wait until this node has all committed entries.
    Barrier,
    /// Read the entities. Responds with a [`Read`](crate::replay::Read).
    Read(Pass),
    /// Start continuous writers on the leader of all groups.
    Flow { writers: usize, event_bytes: usize },
    /// Return the number of events written by those writers, or an error if one of them failed.
    Flown,
    /// Host entities on this node's journal.
    Host { callers: usize },
    /// Send commands from this node to the entities, wherever they run. Responds with a
    /// [`Summary`].
    Ask(ask::Load),
    /// Write one event with a request id, if this node is the leader.
    Write { entity: usize, request: String, event_bytes: usize },
}

/// Serves requests until the parent process exits.
pub(crate) async fn run(config: &str) -> Result {
    process::node::run(config, Arc::new(Worker::default())).await
}

#[derive(Default)]
struct Worker {
    host: Mutex<Option<duractor::Node>>,
    events_written: Arc<AtomicU64>,
    flow: Mutex<JoinSet<Result>>,
}

impl Handler for Worker {
    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: Value,
    ) -> BoxFuture<'static, Result<Value>> {
        Box::pin(async move { self.perform(&node, serde_json::from_value(request)?).await })
    }
}

impl Worker {
    async fn perform(&self, node: &Node, order: Order) -> Result<Value> {
        let journal = &node.journal;
        Ok(match order {
            Order::Load(load) => {
                let calls: Summary = load.run(&Log::claim(journal.clone()).await?).await?.calls;
                serde_json::to_value(calls)?
            }
            Order::Fill { entities, each, event_bytes } => {
                let log = Log::claim(journal.clone()).await?;
                fill(&log, entities, each, &Events::new(event_bytes, 1)).await?;
                Value::Null
            }
            Order::Barrier => {
                for shard in 0..journal.shards() {
                    journal.barrier(ShardId(shard)).await?;
                }
                Value::Null
            }
            Order::Read(pass) => {
                let log = Log::reading(journal.clone());
                serde_json::to_value(pass.run(&log, node.config.dir.join("log")).await?)?
            }
            Order::Flow { writers, event_bytes } => {
                self.start_flow(&Log::claim(journal.clone()).await?, writers, event_bytes)?;
                Value::Null
            }
            Order::Flown => {
                if let Some(ended) = self.flow.lock().try_join_next() {
                    ended??;
                }
                self.events_written.load(Ordering::Relaxed).into()
            }
            Order::Host { callers } => {
                let host = host_builder(node).register(Notes::for_callers(callers)).start().await?;
                *self.host.lock() = Some(host);
                Value::Null
            }
            Order::Ask(load) => {
                let host = self.host.lock().clone();
                let host = host.ok_or("this node hosts no entities")?;
                serde_json::to_value(load.run(&host).await?.calls)?
            }
            Order::Write { entity, request, event_bytes } => {
                let event = NewEvent::new("noted", 1, payload(event_bytes));
                let batch = (RequestId::new(&request)?, vec![event]);
                serde_json::to_value(node.owner.write(&entity_of(entity)?, vec![batch]).await)?
            }
        })
    }

    fn start_flow(&self, log: &Log, writers: usize, event_bytes: usize) -> Result {
        let events = Events::new(event_bytes, 1);
        for entity in load::entities("flow", writers)? {
            let (log, events, events_written) =
                (log.clone(), events.clone(), self.events_written.clone());
            self.flow.lock().spawn(async move {
                let note = |_| {
                    events_written.fetch_add(1, Ordering::Relaxed);
                    true
                };
                append::write(log, vec![(entity, Seq::ZERO)], &events, note).await
            });
        }
        Ok(())
    }
}

/// Returns the id of the entity that [`Order::Write`] writes to for `number`.
pub(crate) fn entity_of(number: usize) -> Result<EntityId> {
    Ok(EntityId::new("written", &number.to_string())?)
}

async fn fill(log: &Log, entities: usize, each: usize, events: &Events) -> Result {
    let entities = load::entities("bench", entities)?;
    let mut in_flight = FuturesOrdered::new();
    for round in 0..each {
        for entity in &entities {
            if in_flight.len() == FILL_CONCURRENCY {
                in_flight.try_next().await?;
            }
            let batch = log.batch(entity, Seq(round as u64), events);
            in_flight.push_back(log.journal.append(batch));
        }
    }
    while in_flight.try_next().await?.is_some() {}
    Ok(())
}
