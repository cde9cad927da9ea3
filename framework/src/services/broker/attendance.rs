//! Noticing a partition without a reader, whose stored checkpoint would otherwise look healthy.

use std::{collections::BTreeMap, time::Duration};

use duractor_journal::EntityId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a partition's reader may be silent. It usually asks for its orders every second.
const PATIENCE: Duration = Duration::from_secs(9);

/// When this node last heard of each source's partitions. It is not stored.
#[derive(Default)]
pub(super) struct Attendance(Mutex<BTreeMap<EntityId, BTreeMap<u32, Instant>>>);

impl Attendance {
    /// Notes a command about one of a source's partitions. For a command about all of them, returns
    /// those whose readers are silent.
    pub(super) fn note(
        &self,
        source: &EntityId,
        only: Option<u32>,
        all: impl Iterator<Item = u32>,
    ) -> Vec<u32> {
        let (mut sources, now) = (self.0.lock(), Instant::now());
        let heard = sources.entry(source.clone()).or_default();
        heard.extend(only.map(|partition| (partition, now)));
        let silent = all.filter(|at| now - *heard.entry(*at).or_insert(now) >= PATIENCE);
        let silent: Vec<_> = silent.collect();
        if only.is_none() { silent } else { Vec::new() }
    }
}
