//! Settings of a journal in an external database.

use std::sync::Arc;

use super::{admin::Secret, backend::Backend, declare::section, registered::Registered};

section! {
    /// Settings of a journal in an external database.
    #[non_exhaustive]
    #[serde(default)]
    JournalSection = "journal" {
        /// Database that stores all events and snapshots instead of the nodes. An example is
        /// `postgres://db/orders`.
        #[serde(skip_serializing)]
        url: Secret => Database,
        /// Schema of the cluster's tables in that database.
        schema: String = "duractor" => Name,
        /// Time after which other nodes take over the shards of a node that does not reach the
        /// database.
        lease_ms: u64 = 3000 => Number(500, 600_000),
        /// Interval at which a node polls the database for changes.
        poll_ms: u64 = 250 => Number(10, 60_000),
        /// Use LISTEN and NOTIFY to see changes before the next poll.
        notify: bool = true => Switch,
        /// Maximum number of a node's connections for reads and snapshots.
        connections: usize = 6 => Number(1, 256),
        /// Time limit of one request to the database.
        timeout_ms: u64 = 10_000 => Number(100, 600_000),
        /// Leave an unencrypted database so, and use the encryption keys only for backups and local
        /// files.
        allow_plaintext: bool = false => Switch,
    }
    backend: Registered<dyn Backend>,
}

impl JournalSection {
    /// Sets the backend that opens [`url`](Self::url). It is not used while that is empty.
    pub fn set_backend(&mut self, backend: impl Backend) {
        self.backend = Registered(Some(Arc::new(backend)));
    }

    pub(crate) fn backend(&self) -> Option<&dyn Backend> {
        self.backend.0.as_deref()
    }
}

/// Checks the form of a database's URL. The cause quotes no part of it, because it is secret.
pub(super) fn url(text: &str) -> Result<(), String> {
    if text.contains("${") {
        return Err("a variable is expanded only if it is the whole value".into());
    }
    // libpq also takes pairs such as `host=db`.
    let name = text.split_once('=').map(|(name, _)| name.trim());
    let has_pairs = name.is_some_and(|it| it.chars().all(|c| c.is_ascii_lowercase() || c == '_'));
    if text.contains("://") || has_pairs { Ok(()) } else { Err("it has no scheme".into()) }
}
