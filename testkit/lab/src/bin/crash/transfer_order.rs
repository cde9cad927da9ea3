//! Requests from the parent process for a node's entities.

use crate::prelude::*;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Run a transfer, with a request id if `named` is set. Responds with [`Ended`].
    Transfer { number: u64, parts: Parts, named: bool, timeout_ms: u64 },
    /// Read `purses` purses in one transaction. Responds with each one's net change, or an error.
    Look { purses: usize, timeout_ms: u64 },
    /// Responds with all transfers of a purse.
    List { purse: usize, timeout_ms: u64 },
    /// Increments the counter in this file under a lock. The response is a
    /// `Counted`.
    Count { file: PathBuf, timeout_ms: u64 },
    /// Move a node's leaderships away and report whether it is safe to stop. For complete nodes
    /// only.
    Drain { node: u32 },
    /// Resume a drained node.
    Resume { node: u32 },
}

/// The outcome of a transfer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Ended {
    Done,
    /// A purse had insufficient funds.
    Vetoed,
    /// The transfer had no effect, for the given reason.
    Nothing(String),
    /// The transfer may have taken effect.
    Unknown(String),
}
