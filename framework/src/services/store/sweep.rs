//! Reclaiming obsolete chunks, on the node that runs the key's entity.

use std::time::Duration;

use duractor_journal::EntityId;

use super::{
    backend::{NodeBackend, Target},
    chunks,
    commands::{Step, Sweep},
    error::StoreError,
    state::{Manifest, Meta},
};
use crate::entity::error::AskError;

/// The timeout of each request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Takes the next step for a key that has a value and no upload in progress. If it fails, the
/// entity's reminder repeats it.
pub(super) async fn run(
    node: &NodeBackend,
    entity: &EntityId,
    meta: &Meta,
) -> Result<(), StoreError> {
    let target = Target { backend: node, entity, timeout: TIMEOUT, shape: None };
    let step = if let Some(large) = meta.blocks_garbage() {
        let Some(data) = chunks::download(&target, large).await? else { return Ok(()) };
        let to = Manifest { upload: node.0.env.entropy.next_u64(), ..large.manifest };
        chunks::upload(&target, to.upload, data).await?;
        Step::Move { from: large.manifest.upload, to }
    } else {
        let head = node.0.journal.head(entity).await.map_err(AskError::journal)?;
        match head.deleted_to >= meta.garbage_to() {
            true => Step::Finish { written: meta.written },
            false => Step::Snapshot,
        }
    };
    Ok(target.ask(&Sweep { step }).await?)
}
