//! What a node does when a run's record is committed.

use duractor_journal::EntityId;

use super::{metrics, record::Record, waiters, waits::MAX_IGNORED};
use crate::{
    entity::{
        context::SideEffectContext,
        erased_effect::{PostCommit, SideEffect},
    },
    runtime::{mailbox::EntityRegistry, node_context::NodeContext},
};

pub(super) fn committed(shared: &NodeContext, run: &EntityId, record: &Record) {
    metrics::count(shared, run.kind(), record);
    waiters::notify(shared, run, record);
    // A run that is held back ignores one cancellation a second, or a few.
    if let Record::CancelledAgain { ignored, .. } = record
        && (*ignored == MAX_IGNORED || ignored % 60 == 0)
    {
        tracing::warn!(%run, ignored, "a workflow ignores its cancellation; slowing it down");
    }
}

/// Returns the actions that follow the commit of these records.
pub(super) fn on_commit(records: &[Record]) -> PostCommit {
    let mut after = PostCommit::default();
    for record in records.iter().filter(|record| metrics::counter(record).is_some()) {
        let record = record.clone();
        after.side(SideEffect::Call(Box::new(move |context: &SideEffectContext| {
            let kinds = context.kinds.upgrade();
            // Every registry has the node's context.
            let any = kinds.as_ref().and_then(|kinds| kinds.values().next());
            if let Some(registry) = any.and_then(|it| it.downcast_ref::<EntityRegistry>()) {
                committed(&registry.shared, &context.entity, &record);
            }
            Ok(())
        })));
    }
    after
}
