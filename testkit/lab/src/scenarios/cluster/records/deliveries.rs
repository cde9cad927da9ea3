//! Deliveries and reminders that clients requested, as recorded during a run.

use crate::scenarios::prelude::*;

/// The acknowledgements that clients received.
#[derive(Default)]
pub(crate) struct Deliveries {
    pub(crate) next: u64,
    /// Maps each acknowledged operation to its sender.
    pub(crate) acked: BTreeMap<u64, usize>,
    /// The acknowledged operations of the cyclic workload.
    pub(crate) cycles: Vec<u64>,
    /// Watches that have replied.
    pub(crate) watches: BTreeSet<usize>,
}
