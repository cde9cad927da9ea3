//! Rows that a release has built without the [ignorable](crate::Event) fields of a newer one.
//!
//! A worker records that before it applies the first such event. The worker of a newer release then
//! rebuilds its shard of a local read model, and reports a shared one as incomplete.
//!
//! Cursors only grow. One counts the repairs. The other has the number of the repair that is needed,
//! and the inverse of how many versions of events the oldest release knew.

use std::sync::Arc;

use duractor_journal::Position;

use super::{
    cursor::Names,
    plan::Plan,
    sink::{SinkError, Worker},
};
use crate::{
    entity::{erased_effect::BoxError, error::AskError},
    runtime::{node_context::NodeContext, readers::Report},
    services::query::progress::reach,
};

const BITS: u32 = 24;
const MASK: u64 = (1 << BITS) - 1;

/// The cursors of one worker.
pub(super) struct Ignored<'a> {
    pub(super) shared: &'a Arc<NodeContext>,
    pub(super) plan: &'a Plan,
    pub(super) worker: &'a Worker,
    pub(super) names: &'a Names,
}

impl Ignored<'_> {
    async fn raise(&self, purpose: &str, to: u64) -> Result<u64, AskError> {
        let (name, to) = (self.names.derived(purpose), Position::from_u64(to));
        Ok(reach(self.shared, &name, self.worker.shard(), to).await?.to_u64())
    }

    fn unknown(&self) -> u64 {
        MASK.saturating_sub(self.plan.events.len() as u64)
    }

    pub(super) async fn record(&self) -> Result<(), SinkError> {
        let repairs = self.raise("repaired", 0).await.map_err(SinkError::unavailable)?;
        let needed = self.raise("ignored", (repairs + 1) << BITS | self.unknown()).await;
        needed.map(drop).map_err(SinkError::unavailable)
    }

    /// Stops trusting the rows, if a release that knew fewer events has read past fields.
    pub(super) async fn repair(&self) -> Result<(), BoxError> {
        if !self.plan.has_added_fields {
            return Ok(());
        }
        let needed = self.raise("ignored", 0).await?;
        let (repair, unknown) = (needed >> BITS, needed & MASK);
        if unknown <= self.unknown() || repair <= self.raise("repaired", 0).await? {
            return Ok(());
        }
        let Self { shared, plan, worker, .. } = *self;
        let (projection, shard) = (worker.name(), worker.shard());
        if plan.reader.is_local {
            tracing::info!(projection, shard = shard.0, "rebuilding rows that lack added fields");
            shared.observed.readers.update(&plan.reader, shard, Report::forget_position);
            plan.sink.reset(worker).await?;
            plan.sink.flush(worker).await?;
        } else {
            tracing::warn!(
                projection,
                shard = shard.0,
                "the read model may be incomplete: an older release has read past added fields; \
                 reset the projection if it uses them"
            );
            self.raise("missed", 1).await?;
        }
        self.raise("repaired", repair).await?;
        Ok(())
    }
}
