//! The node process, which hosts purses and runs transactions over the purses of all nodes.

use std::sync::OnceLock;

use duractor::{
    CommitStatus, NodeBuilder, TransactionError, cluster::DrainMode, coordination::SessionOptions,
};
use duractor_journal::NodeId;
use duractor_lab::{
    process::{Application, Node, WholeNode},
    scenarios::bank::{Listing, Purse, Shift, Weigh},
};
use tokio::sync::OnceCell;

use super::counter;
use crate::{
    order::Order as AnyOrder,
    prelude::*,
    tool::host_builder,
    transfer_order::{Ended, Order},
};

/// Events between snapshots. Kept small so that purses also recover from snapshots.
const SNAPSHOT_EVERY: u64 = 40;

/// Time after which an unresponsive lock holder is considered dead.
const LEASE: Duration = Duration::from_secs(1);

/// Runs a complete node until the parent process exits.
pub(crate) async fn run(config: &str) -> Result {
    process::whole::run(config, Arc::new(Host::default())).await
}

impl Application for Host {
    fn register(&self, builder: NodeBuilder) -> NodeBuilder {
        builder.register(purses())
    }

    fn handle(
        self: Arc<Self>,
        node: Arc<WholeNode>,
        request: Value,
    ) -> BoxFuture<'static, Result<Value>> {
        Box::pin(async move {
            match serde_json::from_value(request)? {
                AnyOrder::Transfers(Order::Drain { node: which }) => {
                    let drain =
                        node.cluster.drain(NodeId(which), DrainMode::Leaderships, "a trial");
                    Ok(drain.await?.safe_to_stop.into())
                }
                AnyOrder::Transfers(Order::Resume { node: which }) => {
                    node.cluster.resume(NodeId(which), "the trial is over").await?;
                    Ok(Value::Null)
                }
                AnyOrder::Transfers(order) => self.perform(&node.node, None, order).await,
                _ => Err("complete nodes only accept transfer requests".into()),
            }
        })
    }
}

/// The entities of a node that has only a journal and links. They are started on the first request.
#[derive(Default)]
pub(crate) struct Bare {
    entities: OnceCell<duractor::Node>,
    host: Host,
}

impl Bare {
    /// Executes a request from the parent process.
    pub(crate) async fn perform(&self, node: &Node, order: Order) -> Result<Value> {
        let start = || host_builder(node).register(purses()).start();
        let entities = self.entities.get_or_try_init(start).await?;
        self.host.perform(entities, plant_of(&node.config), order).await
    }
}

/// Executes requests on a node's entities.
#[derive(Default)]
struct Host {
    transfers: AtomicU64,
    session: OnceLock<Session>,
}

impl Host {
    async fn perform(
        &self,
        entities: &duractor::Node,
        plant: Option<Plant>,
        order: Order,
    ) -> Result<Value> {
        Ok(match order {
            Order::Transfer { number, parts, named, timeout_ms } => {
                let timeout = Duration::from_millis(timeout_ms);
                let nth = self.transfers.fetch_add(1, Ordering::Relaxed);
                let planted = plant.filter(|_| nth % PLANT_EVERY == 7);
                if planted == Some(Plant::Lose) {
                    return Ok(serde_json::to_value(Ended::Done)?);
                }
                let id = format!("transfer-{number}");
                if planted == Some(Plant::Duplicate) {
                    let again = Some(format!("{id}-again"));
                    transfer(entities, number, parts.clone(), again, timeout).await?;
                }
                let id = named.then_some(id);
                serde_json::to_value(transfer(entities, number, parts, id, timeout).await?)?
            }
            Order::Look { purses, timeout_ms } => {
                let timeout = Duration::from_millis(timeout_ms);
                serde_json::to_value(read_balances(entities, purses, timeout).await?)?
            }
            Order::List { purse, timeout_ms } => {
                let ask = purse_of(entities, purse)?.ask(Listing);
                serde_json::to_value(ask.timeout(Duration::from_millis(timeout_ms)).await?)?
            }
            Order::Count { file, timeout_ms } => {
                let options = || SessionOptions::default().ttl(LEASE);
                let session = self.session.get_or_init(|| entities.open_session(options()));
                let timeout = Duration::from_millis(timeout_ms);
                serde_json::to_value(counter::count(session, &file, timeout).await?)?
            }
            Order::Drain { .. } | Order::Resume { .. } => {
                return Err("drain and resume require a complete node".into());
            }
        })
    }
}

/// Returns the kind of the purses. Events are never deleted, because a replaced bare node does not
/// receive the snapshots that would cover them.
fn purses() -> Purse {
    let settings = EntitySettings::default().snapshot_every(SNAPSHOT_EVERY);
    Purse { settings: settings.idle_timeout(Duration::from_millis(500)) }
}

fn purse_of(entities: &duractor::Node, purse: usize) -> Result<EntityRef<Purse>> {
    Ok(entities.entity::<Purse>(&purse.to_string())?)
}

async fn transfer(
    entities: &duractor::Node,
    number: u64,
    parts: Parts,
    id: Option<String>,
    timeout: Duration,
) -> Result<Ended> {
    let mut transaction = entities.transaction().timeout(timeout);
    if let Some(id) = id {
        transaction = transaction.request_id(RequestId::new(&id)?);
    }
    for (purse, by) in parts {
        transaction.ask(&purse_of(entities, purse)?, Shift { transfer: number, by });
    }
    Ok(match transaction.run().await {
        Ok(_) => Ended::Done,
        Err(TransactionError::Vetoed(_)) => Ended::Vetoed,
        Err(error) if error.commit_status() == CommitStatus::None => {
            Ended::Nothing(error.to_string())
        }
        Err(error) => Ended::Unknown(error.to_string()),
    })
}

async fn read_balances(
    entities: &duractor::Node,
    purses: usize,
    timeout: Duration,
) -> Result<Vec<i64>> {
    let mut transaction = entities.transaction().timeout(timeout);
    let mut tickets = Vec::new();
    for purse in 0..purses {
        tickets.push(transaction.ask(&purse_of(entities, purse)?, Weigh));
    }
    let done = transaction.run().await?;
    let gains = tickets.iter().map(|ticket| done.reply(ticket));
    Ok(gains.collect::<Result<_, _>>()?)
}
