//! The node process, which executes the benchmark's requests.

use duractor_journal::RequestId;
use duractor_lab::process::{Handler, Node};

use crate::{
    append::{Asks, Load},
    entity::Notes,
    load::{Log, payload},
    prelude::*,
    tool::host_builder,
};

/// A request from the parent process to a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Measure this load on the leader of all groups. Responds with a [`Summary`].
    Load(Load),
    /// Host entities on this node's journal.
    Host { callers: usize },
    /// Send commands from this node to the entities, wherever they run. Responds with a
    /// [`Summary`].
    Ask(Asks),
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
}

/// Returns the id of the entity that [`Order::Write`] writes to for `number`.
pub(crate) fn entity_of(number: usize) -> Result<EntityId> {
    Ok(EntityId::new("written", &number.to_string())?)
}
