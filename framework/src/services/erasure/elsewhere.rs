//! The copies outside the cluster's nodes: its backups, and the other sites with theirs.
//!
//! An erasure completes only once they have confirmed it. A site confirms as soon as its own copies
//! are gone, so two sites never wait for each other.

use std::{sync::Weak, time::Duration};

use duractor_journal::{Seq, ShardId, erasure::Erasure};

use super::{
    caller::{ask, unexpected},
    service::Erasures,
    state::ErasureState,
    wire::{Request, Response},
};
use crate::{
    runtime::node_context::NodeContext,
    services::backup::{Archiver, has_backups},
};

/// The most erasures in one request.
const MAX_BATCH: usize = 4096;
const BACKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Confirms a shard's open erasures up to the event `through`, oldest first. Returns the event of
/// the last one that is confirmed, and why the next one is not.
pub(super) async fn confirm(
    service: &Erasures,
    shard: ShardId,
    through: Seq,
) -> (Option<Seq>, Option<String>) {
    let open: Vec<_> = match service.register(shard).await {
        Ok(register) => {
            let open = register.open.iter().take_while(|open| open.seq <= through);
            open.take(2 * MAX_BATCH).cloned().collect()
        }
        Err(error) => return (None, Some(error.to_string())),
    };
    let mut confirmed = open.is_empty().then_some(through);
    let mut left = &open[..];
    // A request succeeds or fails as a whole. Starting small keeps new erasures from holding up
    // old ones.
    let mut size = 1;
    while !left.is_empty() {
        let batch;
        (batch, left) = left.split_at(size.min(left.len()));
        let erasures = batch.iter().map(|open| (open.erasure, open.kind.clone())).collect();
        if let Err(reason) = check(service, erasures).await {
            return (confirmed, Some(reason));
        }
        confirmed = batch.last().map(|open| open.seq);
        size = (size * 8).min(MAX_BATCH);
    }
    (confirmed, None)
}

async fn check(service: &Erasures, erasures: Vec<(Erasure, String)>) -> Result<(), String> {
    let shared = &service.shared;
    let request = Request::EraseBackups { erasures: erasures.iter().map(|it| it.0).collect() };
    let backups = async {
        if !has_backups(shared) {
            return Ok(());
        }
        match ask(shared, ShardId(0), request, BACKUP_TIMEOUT).await {
            Ok(Response::Backups(erased)) => erased,
            Ok(other) => Err(unexpected(ShardId(0), other).to_string()),
            Err(error) => Err(error.to_string()),
        }
    };
    let sites = async {
        match shared.state::<ErasureState>().sites.get() {
            Some(sites) => sites.erase(erasures).await,
            None => Ok(()),
        }
    };
    let (backups, sites) = tokio::join!(biased; backups, sites);
    backups.map_err(|reason| format!("the backups: {reason}")).and(sites)
}

/// Succeeds once no backup of this cluster restores the entities. Call it on the owner of shard 0.
pub(crate) async fn erase_backups(
    shared: &NodeContext,
    erasures: Vec<Erasure>,
) -> Result<(), String> {
    match shared.state::<Archiver>().get().map(Weak::upgrade) {
        Some(archiver) => archiver.ok_or("the archiver has stopped")?.erase(erasures).await,
        None if has_backups(shared) => Err("backup.url is set, but no archiver runs".to_owned()),
        None => Ok(()),
    }
}
