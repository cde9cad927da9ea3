//! The state of encryption at rest, and reloading the keys.

use std::{fs, path::Path};

use duractor::encryption::KeyUsage;

use crate::{
    api::{EncryptionState, FilesOfKey, NodeEncryption},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(encryption_status));
    registry.add(Access::Operator, routes!(reload_keys));
    registry.query::<Encryption>();
}

/// Returns each node's encryption keys, and how many of its files need each of them.
#[utoipa::path(get, path = "/api/v1/cluster/encryption", tag = "cluster",
    responses((status = OK, description = "The state of each node", body = PerNode<NodeEncryption>)))]
async fn encryption_status(State(context): State<Shared>) -> ApiResult<PerNode<NodeEncryption>> {
    Ok(Json(context.ask(None, Encryption { reload: false }).await?.flatten()))
}

/// Makes every node load its encryption keys again. A node whose first key has changed rewrites
/// its files in the background.
#[utoipa::path(post, path = "/api/v1/cluster/encryption/reload", tag = "cluster", request_body = Option<Reason>,
    responses((status = OK, description = "The state after the reload", body = PerNode<NodeEncryption>)))]
async fn reload_keys(
    State(context): State<Shared>,
    _: JsonBody<Reason>,
) -> ApiResult<PerNode<NodeEncryption>> {
    context.ask(None, Encryption { reload: true }).await?.flatten().any_changed().map(Json)
}

/// Returns the node's problems with encryption.
fn problems(context: &Shared, node: &Node) -> Vec<String> {
    node.encryption_status().problems.into_iter().chain(unused(context, node)).collect()
}

/// Describes a configuration of encryption that the node does not use.
pub(super) fn unused(context: &Shared, node: &Node) -> Option<String> {
    let what = "encryption is configured, but the application started the node without it; pass \
                the configuration to NodeBuilder::storage";
    let is_enabled = context.policy().config.encryption.is_enabled();
    (is_enabled && node.keyring().is_none()).then(|| what.to_owned())
}

#[derive(Clone, Serialize, Deserialize)]
struct Encryption {
    reload: bool,
}

impl Answer for Encryption {
    const NAME: &'static str = "duractor.admin.encryption";
    type Reply = Result<NodeEncryption, Problem>;

    async fn answer(self, context: Shared, local: Node) -> Self::Reply {
        let node = context.me().node.0;
        let problem = |message: String| Problem { node, message };
        if self.reload {
            let off = "encryption is off; set encryption.key_file and restart the node";
            let keyring = local.keyring().ok_or_else(|| problem(off.into()))?;
            let reloaded = context.env.offload(move || keyring.reload()).await;
            let reloaded = reloaded.ok_or_else(|| problem("the node is shutting down".into()))?;
            reloaded.map_err(|error| problem(error.to_string()))?;
        }
        let mut status = local.encryption_status();
        let mut problems = problems(&context, &local);
        match context.audit.key_usage().await {
            Ok(audit) => status.usage = KeyUsage::totals(status.usage.into_iter().chain(audit)),
            Err(error) => problems.push(format!("cannot read the audit log: {error}")),
        }
        let dir = context.policy().config.node.data_dir.clone();
        let files = |usage: &KeyUsage| FilesOfKey {
            key: usage.key.map(|key| key.to_string()),
            files: usage.files,
            bytes: usage.bytes,
        };
        let set_aside = context.env.offload(move || set_aside(&dir)).await.unwrap_or_default();
        Ok(NodeEncryption {
            node,
            state: match status.current() {
                None => EncryptionState::Off,
                Some(_) if status.is_complete() => EncryptionState::Encrypted,
                Some(_) => EncryptionState::Rewriting,
            },
            keys: status.keys.iter().map(ToString::to_string).collect(),
            files: status.usage.iter().map(files).collect(),
            pending_bytes: status.pending().map(|usage| usage.bytes).sum(),
            set_aside,
            problems,
        })
    }
}

/// Lists the damaged data that was set aside in a data directory, or next to it.
fn set_aside(dir: &Path) -> Vec<String> {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let sibling = format!("{}.damaged-", dir.file_name().unwrap_or_default().to_string_lossy());
    let places = [
        (dir.clone(), "snapshots.redb.damaged-"),
        (dir.clone(), "damaged-"),
        (dir.join("log"), "damaged-"),
        (dir.parent().unwrap_or(&dir).to_owned(), sibling.as_str()),
    ];
    let mut found = Vec::new();
    for (place, prefix) in places {
        let entries = fs::read_dir(place).into_iter().flatten().flatten();
        let entries = entries.filter(|it| it.file_name().to_string_lossy().starts_with(prefix));
        found.extend(entries.map(|entry| entry.path().display().to_string()));
    }
    found.sort();
    found
}
