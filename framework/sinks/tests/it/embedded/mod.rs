//! The embedded read model.

mod faults;
mod files;
mod queries;
mod rollouts;

use std::{path::Path, sync::Mutex};

use duractor::{
    EntityId, Env, Node, NodeBuilder,
    projection::{ProjectionSpec, SinkError},
    query::EventQuery,
    tenant::Tenant,
};
use duractor_sinks::embedded::{EmbeddedSink, Index, ReadModel, Rows, Total, all_rows};
use serde::{Deserialize, Serialize};

use crate::contract::{
    self, Backend, Poison, TIMEOUT, errors, eventually, id,
    tally::{Add, Added, Tally, Totals},
};

const NAME: &str = "tallies";

fn model() -> ReadModel {
    ReadModel::new().build_timeout(TIMEOUT)
}

fn count(rows: &mut Rows<'_>, Added { amount }: Added) -> Result<(), SinkError> {
    rows.upsert(|it: &mut Totals| *it = Totals { events: it.events + 1, sum: it.sum + amount })
}

fn builder(dir: &Path, sink: EmbeddedSink<Added>) -> NodeBuilder {
    let spec = ProjectionSpec::new(NAME, EventQuery::of::<Tally>(), sink);
    Node::builder(dir).shards(3).register(Tally).project(spec)
}

async fn settle(node: &Node, entity: &EntityId) {
    let token = node.consistency_token(entity).await;
    node.projections().wait_for(NAME, &token, TIMEOUT).await.unwrap();
}

/// Adds to a tally, and waits for the read model.
async fn add(node: &Node, key: &str, amount: i64) {
    let (_, token) =
        node.entity::<Tally>(key).unwrap().ask(Add(amount)).with_token().await.unwrap();
    node.projections().wait_for(NAME, &token, TIMEOUT).await.unwrap();
}

/// The name and the read model of the current case.
#[derive(Default)]
struct Embedded(Mutex<(&'static str, ReadModel)>);

impl Backend for Embedded {
    type Sink = EmbeddedSink<Added>;

    fn sink(&self, name: &'static str, _: u32, poison: Poison) -> Self::Sink {
        let mut current = self.0.lock().unwrap();
        if current.0 != name {
            *current = (name, model().allow_incomplete());
        }
        let handler = move |rows: &mut Rows<'_>, event: Added| {
            count(rows, event.clone())?;
            poison.check(&event)
        };
        current.1.sink(handler).table::<Totals>()
    }

    async fn read(&self, _: &'static str, entity: &EntityId) -> Option<Totals> {
        let model = self.0.lock().unwrap().1.tenant(Tenant::of(entity));
        let mut row = None;
        // After a restart, the handle is unavailable until the new node's workers have started.
        let is_read =
            async || model.get(entity.kind(), entity.local_key()).await.map(|it| row = it).is_ok();
        eventually("the read model is open", is_read).await;
        row
    }
}

#[tokio::test]
async fn embedded_sink_keeps_the_contract() {
    contract::check(&Embedded::default()).await;
}
