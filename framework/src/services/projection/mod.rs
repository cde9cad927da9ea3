//! Projections, which keep a read model up to date with a query's events.
//!
//! Each version of a projection has one worker per shard. It runs on the shard's owner, or on every
//! node if the sink is local.
//!
//! | Module | Contents |
//! |---|---|
//! | `sink`, `spec` | the [`Sink`] trait and the definition of a projection |
//! | `api`, `chunked` | the simpler [`Projection`] trait, and its adapter |
//! | `plan`, `start` | type-erased projections, and checking and starting them |
//! | `cursor`, `controls`, `parked` | where positions, orders and dead letters are stored |
//! | `worker`, `session`, `delivery` | a worker's loop, its positions, and its handling of failures |
//! | `takeover` | switching to a new version |
//! | `handled`, `exceptions` | which events are replays |
//! | `missed`, `history` | detecting deleted events, and positions from another history |
//! | `inventory`, `files` | the read models that erasures no longer reach |
//! | `rewrites` | pacing the flushes that follow erasures |
//! | `metrics`, `tables` | the node's series, and the rows that operators query |
//! | `wire`, `owner`, `monitor` | requests between nodes |
//! | `handle`, `status`, `token`, `error` | operating and awaiting projections |

mod api;
mod chunked;
mod controls;
mod cursor;
mod delivery;
mod error;
mod exceptions;
pub(crate) mod files;
mod handle;
mod handled;
mod history;
mod ignored;
pub(crate) mod inventory;
mod metrics;
mod missed;
pub(crate) mod monitor;
pub(crate) mod owner;
mod parked;
mod plan;
mod rewrites;
mod session;
mod sink;
mod spec;
mod split;
mod start;
mod status;
mod tables;
mod takeover;
pub(crate) mod token;
pub(crate) mod wire;
mod worker;

pub use api::{Chunk, Committed, Deletion, Projection, Resume};
pub use error::ProjectionError;
pub use handle::{ProjectionName, Projections};
pub use sink::{Batch, Sink, SinkError, Worker};
pub use spec::{FailurePolicy, ProjectionSpec};
pub use status::{DeadLetter, ProjectionPhase, ProjectionStatus, WorkerStatus};
pub use tables::{SinkRows, SinkTable};
pub use token::{ConsistencyToken, InvalidToken};

pub(crate) use super::query::progress::Cursors;
pub(crate) use delivery::mask_key;
pub(crate) use parked::Queues;
pub(crate) use plan::Plan;
pub(crate) use tables::SinkTables;

use std::{collections::BTreeMap, mem::take};

use crate::{
    config::{Config, ProjectionsSection},
    runtime::{
        error::NodeError,
        inbound::RateLimit,
        kind::Retention,
        service::{Declarations, Service, Starting, Startup},
        supervisor::{Root, keep},
    },
    sharding::router::ClientAccess,
};

#[derive(Default)]
pub(crate) struct ProjectionService {
    pub(crate) plans: Vec<Plan>,
    pub(crate) settings: Option<ProjectionsSection>,
    /// How each registered kind treats its old events.
    kinds: BTreeMap<&'static str, Retention>,
}

impl Service for ProjectionService {
    fn configure(&mut self, config: &Config) {
        self.settings = Some(config.projections.clone());
    }

    fn declare(&self, node: &mut Declarations) {
        node.kind(Cursors);
        node.kind(controls::ProjectionControls);
        node.kind(Queues);
        node.kind(inventory::Inventories);
        node.state(files::DataDir::default());
        node.state(SinkTables::default());
        node.singleton_names.extend(self.plans.iter().map(Plan::worker_name));
        node.shapes.extend(self.plans.iter().map(Plan::shape));
        node.command(ClientAccess::AllEntities, RateLimit::Counted, owner::inbound);
        node.metrics.push(metrics::collect);
    }

    fn check(&mut self, declared: &Declarations) -> Result<(), NodeError> {
        self.kinds = declared.kinds.iter().map(|kind| (kind.name(), kind.retention())).collect();
        let deletes = |kind| self.kinds.get(kind) == Some(&Retention::DeletesEvents);
        for Plan { reader, allows_missed_events, .. } in &mut self.plans {
            let deletes = reader.kinds.iter().copied().any(deletes);
            reader.cannot_rebuild = reader.is_local && !*allows_missed_events && deletes;
        }
        self.plans.iter().try_for_each(|plan| plan.check(&self.plans, &self.kinds))
    }

    fn attach(&mut self, node: &Startup) {
        let settings = self.settings.take().or_else(|| Some(node.config()?.projections.clone()));
        node.shared.state::<files::DataDir>().0.get_or_init(|| node.dir.clone());
        let readers = self.plans.iter().map(|plan| plan.reader.clone()).collect();
        node.shared.observed.readers.set_up(settings.unwrap_or_default(), readers);
    }

    fn start<'a>(&'a mut self, node: &'a Startup, root: &'a Root) -> Starting<'a> {
        Box::pin(async move {
            let plans = (take(&mut self.plans), &self.kinds);
            let tasks = start::start(&node.shared, node.cluster.as_ref(), plans, &node.dir)?;
            tasks.into_iter().try_for_each(|task| keep(root, task))
        })
    }
}
