//! Settings of a journal in an external database.

use std::sync::Arc;

use super::{
    admin::Secret, backend::Backend, defaults::section_with_defaults, registered::Registered,
};

section_with_defaults! {
    /// Settings of a journal in an external database.
    JournalSection {
        /// The database, such as `postgres://db/orders`. If this is empty, the nodes store the
        /// data.
        #[serde(skip_serializing)]
        pub url: Secret,
        /// The schema of the cluster's tables.
        pub schema: String = "duractor".into(),
        /// How long a node owns its shards after it last renewed their leases.
        pub lease_ms: u64 = 3_000,
        /// The interval at which a node looks for the changes of other nodes.
        pub poll_ms: u64 = 250,
        /// Whether the database also notifies the nodes of changes.
        pub notify: bool = true,
        /// The most connections that a node opens for reads and snapshots.
        pub connections: usize = 6,
        /// The time limit of one request to the database.
        pub timeout_ms: u64 = 10_000,
        /// Whether an unencrypted database stays so although the node has encryption keys.
        pub allow_plaintext: bool,
        #[serde(skip)]
        pub(super) backend: Registered<dyn Backend>,
    }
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
