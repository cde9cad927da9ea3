//! Protection of a node that is started from the wrong working directory.
//!
//! With a relative `node.data_dir`, such a node finds no data and would replace its own disk. It
//! may therefore create the directory only if its number is new to the cluster.

use std::io;

use duractor_journal::Env;

use crate::{cluster::model::error::ClusterError, config::Config};

/// Returns whether the data directory is missing, and may exist relative to another directory.
pub(crate) async fn is_possible(config: &Config, env: &Env) -> bool {
    if !config.data_may_be_elsewhere() {
        return false;
    }
    let (disk, dir) = (env.disk.clone(), config.node.data_dir.clone());
    let is_missing = move || disk.list(&dir).is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
    env.offload(is_missing).await.unwrap_or(true)
}

/// Returns the error of a node that did not join because its data may be elsewhere.
pub(crate) fn error(config: &Config) -> ClusterError {
    let dir = &config.node.data_dir;
    let reason = format!(
        "it does not exist, and joining without it could replace the disk of node {}. \
         node.data_dir ({}) may have meant another directory at an earlier start: start the node \
         from the same working directory as before, or set the absolute path of its data. To join \
         with an empty disk, create the directory first",
        config.node.number,
        config.origin("node.data_dir").unwrap_or("set by the program"),
    );
    ClusterError::WrongIdentity { dir: std::path::absolute(dir).unwrap_or(dir.clone()), reason }
}
