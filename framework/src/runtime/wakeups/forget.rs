//! Removing erased entities from a wakeup index.

use std::{sync::Arc, time::Duration};

use duractor_journal::EntityId;
use futures_util::future::try_join_all;

use super::entity::{Entries, Leave, WakeupIndex};
use crate::{
    entity::error::AskError,
    runtime::{dispatch, mailbox::EntityRegistry, system_commands::inspect},
    support::task::deadline,
};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Removes the entries of erased entities from an index that this node runs, and waits for the
/// commit. The index's earlier events and snapshots still name them.
pub(crate) async fn forget_erased(
    kind: &Arc<EntityRegistry>,
    index: &EntityId,
    is_erased: impl Fn(&EntityId) -> bool + Send + 'static,
) -> Result<(), AskError> {
    let select = move |entries: &Entries, _| -> Vec<EntityId> {
        entries.keys().filter(|entity| is_erased(entity)).cloned().collect()
    };
    let leave = |entity| async move {
        let leave = Leave { entity, due: None, forget: true };
        dispatch::ask(&kind.shared, index, &leave, (true, deadline(TIMEOUT))).await
    };
    let erased = inspect::<WakeupIndex, _>(kind, index, select).await?;
    try_join_all(erased.into_iter().map(leave)).await.map(drop)
}
