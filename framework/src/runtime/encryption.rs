//! The state of a node's encryption at rest.

use duractor_journal::encryption::{KeyId, KeyUsage};

use super::node_context::NodeContext;

/// The keys of a node, and the files that depend on each. Returned by
/// [`Node::encryption_status`](crate::Node::encryption_status).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EncryptionStatus {
    /// The configured keys, of which the first encrypts new data. Empty if encryption is off.
    pub keys: Vec<KeyId>,
    /// The files of the log, the snapshot store and embedded read models, by key. A key that is not
    /// listed is not needed for them.
    pub usage: Vec<KeyUsage>,
    /// The reasons why the node might not start again with its present configuration.
    pub problems: Vec<String>,
}

impl EncryptionStatus {
    pub(crate) fn of(shared: &NodeContext) -> Self {
        let files = shared.journal.key_usage().into_iter().chain(shared.snapshots.key_usage());
        let read_models = shared.observed.readers.key_usage.get().into_iter().flat_map(|it| it());
        let files = files.chain(read_models);
        let usage = KeyUsage::totals(files);
        let Some(keyring) = &shared.keyring else {
            return Self { keys: Vec::new(), usage, problems: Vec::new() };
        };
        let keys = keyring.key_ids();
        let removed = usage.iter().filter_map(|it| it.key).filter(|key| !keys.contains(key));
        let removed = removed.map(|key| {
            format!(
                "encryption key {key} was removed while files still need it; do not stop the node \
                 until they are rewritten, or put the key back"
            )
        });
        let problems = keyring.problem().iter().map(ToString::to_string).chain(removed).collect();
        Self { keys, usage, problems }
    }

    /// Returns the key that encrypts new data, or `None` if encryption is off.
    #[must_use]
    pub fn current(&self) -> Option<KeyId> {
        self.keys.first().copied()
    }

    /// Returns the files that are still to be rewritten under the current key.
    pub fn pending(&self) -> impl Iterator<Item = &KeyUsage> {
        self.usage.iter().filter(|usage| self.current().is_some() && usage.key != self.current())
    }

    /// Returns whether encryption is on and all files are encrypted under the current key.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.current().is_some() && self.pending().next().is_none()
    }
}
