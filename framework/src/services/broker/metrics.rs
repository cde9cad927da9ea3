//! What this node knows about the sources that it runs, for its metrics and its status.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use super::source::Source;
use crate::{
    runtime::{
        metrics::{collect::Collected, names},
        node_context::NodeContext,
    },
    support::listing::{Listed, Listing},
};

/// The numbers of records by outcome. A record that is read again counts again.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) executed: AtomicU64,
    pub(super) skipped: AtomicU64,
    pub(super) rejected: AtomicU64,
}

/// The state of one partition or worker, or the sum of those on this node.
#[derive(Clone, Copy, Default)]
pub(super) struct Readings {
    pub(super) lag: u64,
    pub(super) letters: u64,
    pub(super) is_failing: bool,
    pub(super) is_paused: bool,
}

pub(super) struct LocalSources {
    pub(super) all: Vec<(Arc<Source>, Arc<Counters>)>,
    shown: Arc<Listing<String, Readings>>,
}

impl LocalSources {
    pub(super) fn new(sources: Vec<Arc<Source>>) -> Self {
        let all = sources.into_iter().map(|source| (source, Arc::default())).collect();
        Self { all, shown: Arc::default() }
    }

    pub(super) fn counters(&self, name: &str) -> Arc<Counters> {
        self.all.iter().find(|it| it.0.name == name).map(|it| it.1.clone()).unwrap_or_default()
    }

    /// Adds readings, which last as long as the guard.
    pub(super) fn show(&self, name: &str) -> Listed<String, Readings> {
        self.shown.add(name.to_owned(), Readings::default())
    }

    pub(super) fn sum(&self, name: &str) -> Readings {
        let all = self.shown.select(|source, it| (source == name).then_some(*it));
        all.into_iter().fold(Readings::default(), |sum, it| Readings {
            lag: sum.lag + it.lag,
            letters: sum.letters + it.letters,
            is_failing: sum.is_failing || it.is_failing,
            is_paused: sum.is_paused || it.is_paused,
        })
    }
}

pub(super) fn collect(out: &mut Collected, shared: &NodeContext) {
    let local = shared.state::<LocalSources>();
    for (source, counters) in &local.all {
        let (sum, Counters { executed, skipped, rejected }) =
            (local.sum(&source.name), &**counters);
        out.with("source", &source.name, |out| {
            out.gauge(names::SOURCE_LAG, sum.lag);
            out.gauge(names::SOURCE_DEAD_LETTERS, sum.letters);
            out.gauge(names::SOURCE_FAILING, sum.is_failing);
            out.gauge(names::SOURCE_PAUSED, sum.is_paused);
            for (outcome, it) in [("executed", executed), ("skipped", skipped), ("dead", rejected)]
            {
                out.with("outcome", outcome, |out| {
                    out.counter(names::SOURCE_RECORDS, it.load(Relaxed))
                });
            }
        });
    }
}
