//! `encryption`: the nodes' keys, and key files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use clap::Subcommand;
use duractor_admin::api::{EncryptionState, NodeEncryption, PerNode};
use tokio::time::{Instant, sleep};

use super::{Remote, Why, note_unreachable};
use crate::{
    client::{Client, Route},
    connection::Connection,
    failure::{Exit, Result},
    local::{key_file, keys::KeyArgs},
    output::{Output, progress_bar, row},
    parse::parse_duration,
    text::{bytes, list, name, optional},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

type Nodes = PerNode<NodeEncryption>;

#[derive(Subcommand)]
pub(crate) enum EncryptionCommand {
    /// Show each node's keys, and which keys its files still need (the default)
    Status,
    /// Make every node load its keys again, and move its files to the first key
    Reload(Why),
    /// Load the keys again, and wait until all files on all nodes are under the first key
    Wait {
        /// How long to wait; the nodes continue afterwards
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
        limit: Duration,
    },
    /// Create a key file with a random key; never overwrites a file
    GenerateKey {
        /// The file to create
        file: PathBuf,
    },
    /// Put a new random key first in a key file, which starts a rotation
    AddKey {
        /// The key file; it is rewritten without its comments
        file: PathBuf,
    },
    /// Check a source of keys, and print their ids
    ListKeys(KeyArgs),
}

impl EncryptionCommand {
    pub(crate) async fn run(self, connection: &Connection, out: &Output) -> Result {
        let remote = || Client::new(connection).map(|client| Remote { client, out });
        match self {
            Self::Status => remote()?.show(status_route(), show).await,
            Self::Reload(why) => remote()?.change_nodes(reload_route(), why.body(), table).await,
            Self::Wait { limit } => remote()?.wait_for_encryption(limit).await,
            Self::GenerateKey { file } => key_file::generate(out, &file),
            Self::AddKey { file } => key_file::add(out, &file),
            Self::ListKeys(keys) => key_file::list(out, &keys),
        }
    }
}

fn status_route() -> Route {
    Route::api("cluster/encryption")
}

fn reload_route() -> Route {
    Route::api("cluster/encryption/reload")
}

impl Remote<'_> {
    async fn wait_for_encryption(&self, limit: Duration) -> Result {
        // A node that has not noticed a new key yet would count as finished. One that fails to load
        // its keys reports a problem, and a slow one has at least begun.
        self.client.post::<Nodes>(reload_route(), Why { reason: None }.body()).await?;
        let bar = progress_bar(!self.out.json, 0, "[{bar:30}] {bytes} of {total_bytes} rewritten");
        let started = Instant::now();
        let mut total = 0;
        loop {
            let reply = self.client.get::<Nodes>(status_route()).await?;
            let Nodes { nodes, unreachable, .. } = &reply.value;
            let pending: u64 = nodes.iter().map(|it| it.pending_bytes).sum();
            total = pending.max(total);
            bar.set_length(total);
            bar.set_position(total - pending);
            let has = |state| nodes.iter().any(|it| it.state == state);
            let keys: BTreeSet<_> = nodes.iter().map(|it| it.keys.first()).collect();
            let result = if has(EncryptionState::Off) {
                Err(Exit::Problems.because("encryption is off on some nodes"))
            } else if has(EncryptionState::Rewriting) || !unreachable.is_empty() {
                if started.elapsed() < limit {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                Err(Exit::OutcomeUnknown.because("not all nodes have finished"))
            } else if nodes.iter().any(|it| !it.problems.is_empty()) {
                Err(Exit::Problems.because("some nodes report problems"))
            } else {
                Ok(())
            };
            drop(bar);
            if keys.iter().flatten().count() > 1 {
                self.out.note("warning: the nodes encrypt with different keys");
            }
            reply.print(self.out, show);
            return result;
        }
    }
}

fn table(out: &Output, nodes: &[NodeEncryption]) {
    let rows = nodes.iter().map(|it| {
        let needed = it.files.iter().map(|files| files.key.as_deref().unwrap_or("(unencrypted)"));
        let key = optional(it.keys.first());
        row![it.node, name(it.state), key, list(needed), bytes(it.pending_bytes)]
    });
    out.table(["NODE", "STATE", "CURRENT KEY", "FILES ARE UNDER", "TO REWRITE"], rows, "No nodes.");
    for NodeEncryption { node, problems, set_aside, .. } in nodes {
        problems.iter().for_each(|problem| out.note(format!("warning: node {node}: {problem}")));
        for path in set_aside {
            out.note(format!("warning: node {node}: {path} was set aside, and is never rewritten"));
        }
    }
}

fn show(out: &Output, all: &Nodes) {
    table(out, &all.nodes);
    note_unreachable(out, &all.unreachable);
    let mut is_needed = BTreeMap::<_, bool>::new();
    for node in &all.nodes {
        for key in &node.keys {
            let is_used = node.files.iter().any(|files| files.key.as_ref() == Some(key));
            *is_needed.entry(key).or_default() |= is_used || node.keys.first() == Some(key);
        }
    }
    let is_known = all.unreachable.is_empty() && all.nodes.iter().all(|it| it.problems.is_empty());
    for (key, _) in is_needed.iter().filter(|(_, is_needed)| is_known && !**is_needed) {
        out.line(format!("No node needs key {key} any more. Backups made with it still do."));
    }
}
