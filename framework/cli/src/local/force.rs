//! `force-new-cluster`: continuing from one node after most others are lost.

use std::path::Path;

use duractor::{
    Env,
    cluster::{Cluster, ClusterError},
    config::Config,
    encryption::Keyring,
    storage::JournalError,
};
use serde_json::json;

use super::data_dir::DataDir;
use crate::{
    failure::{Exit, Failure, Result},
    output::Output,
    text::list,
};

pub(crate) async fn run(out: &Output, path: &Path, yes: bool, keyring: Option<Keyring>) -> Result {
    let dir = DataDir::open(path)?;
    let owner = dir.owner().map_err(|error| Exit::Failed.because(error))?.ok_or_else(|| {
        let path = path.display();
        Exit::Rejected.because(format!("{path} belongs to a standalone node, not to a cluster"))
    })?;
    let cluster = owner.cluster;
    let node = owner.member.node.0;
    let warning = format!(
        "This makes node {node} the only member of {cluster}. Data that only other nodes have is \
         lost. They must be stopped, and must never start with their old disks again."
    );
    let confirmation = format!("{cluster}/{node}");
    out.confirm(yes, &warning, &confirmation)?;
    drop(dir);

    // No links are opened, so the node's other settings do not matter.
    let mut config = Config::default();
    config.node.data_dir = path.canonicalize().map_err(|error| Failure::file(path, error))?;
    (config.node.number, config.cluster.shards) = (node, owner.shards);
    config.cluster.name = cluster.clone();
    if let Some(keyring) = keyring {
        config.encryption.set_keyring(keyring);
    }
    out.note("forcing a new cluster; this can take a few minutes");
    let forced = Cluster::force_new_cluster(config, Env::production(), &confirmation).await;
    let lost = forced.map_err(|error| match error {
        ClusterError::Journal(JournalError::Locked { .. }) => Exit::Rejected.because(error),
        ClusterError::Journal(JournalError::Encryption { .. }) => Exit::Failed.because(error),
        _ => Exit::OutcomeUnknown
            .because(error)
            .hint("the node may not start until this command has succeeded"),
    })?;
    let lost: Vec<_> = lost.iter().map(|shard| shard.0).collect();
    out.result(&json!({ "cluster": cluster, "node": node, "incomplete_shards": lost }), |_| {
        out.line(format!("Node {node} is now the only member of {cluster}."));
        if !lost.is_empty() {
            out.line(format!("These shards start empty or with outdated data: {}", list(&lost)));
        }
        out.line("It starts a new lineage, in which projections deliver all events again.");
        out.line("Start it as usual, then add other nodes with empty data directories.");
    });
    Ok(())
}
