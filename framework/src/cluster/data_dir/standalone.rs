//! Making a standalone node's data directory the first node of a cluster.
//!
//! A standalone node is member 1.1 and the only voter of every group, which is exactly the state of
//! a cluster's first node. Its directory only lacks an identity. Writing that file is therefore the
//! whole conversion, and it is atomic.

use duractor_journal::{Env, Journal, LogJournal};

use super::identity::read_log_id;
use crate::{cluster::model::error::ClusterError, config::Config};

/// Checks that a directory without an identity can form a cluster with the data that it has.
/// Returns its number of shards, or `None` if it is not a standalone node's directory.
///
/// # Errors
///
/// - [`ClusterError::WrongIdentity`] if `node.number` is not 1.
/// - [`ClusterError::Journal`] if the standalone node is running, or could not start from its log.
pub(crate) async fn check(config: &Config, env: &Env) -> Result<Option<u16>, ClusterError> {
    let disk = env.disk.clone();
    let dir = config.node.data_dir.clone();
    let mut log = config.log_config();
    let stored = log.clone();
    let read = move || match read_log_id(&*disk, &dir)? {
        // Only members record their log's id, so this one has lost its identity.
        Some(_) => Ok(None),
        None => Ok(stored.stored_shards(&*disk)?),
    };
    let Some(shards) = env.offload(read).await.unwrap_or(Err(ClusterError::Closed))? else {
        return Ok(None);
    };
    if config.node.number != 1 {
        return Err(ClusterError::WrongIdentity {
            dir: config.node.data_dir.clone(),
            reason: format!(
                "it belongs to a standalone node, which can only become node 1, but node.number \
                 is {}; give the directory to node 1",
                config.node.number
            ),
        });
    }
    // This fails if the log is in use or damaged, or if any group has other voters.
    log.shards = shards;
    LogJournal::open(log, env.clone()).await?.shutdown().await;
    tracing::info!(shards, "found a standalone node's data; the new cluster will start with it");
    Ok(Some(shards))
}
