//! Node metrics.
//!
//! Commands only update atomic counters. The series are computed from those on request, and
//! periodically for the application's `metrics` recorder.

pub(crate) mod collect;
pub(crate) mod names;
pub(crate) mod recorder;
pub(crate) mod series;

use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;

use self::{
    collect::Collector,
    series::{Series, Traffic},
};
use crate::{
    cluster::Cluster,
    entity::erased_effect::panic_text,
    runtime::node_context::{AllKinds, NodeContext},
};

/// The source of a node's metrics.
pub(crate) struct Metrics {
    shared: Arc<NodeContext>,
    kinds: AllKinds,
    cluster: Option<Cluster>,
    services: Vec<Collector>,
    /// The gauges that were last published to the recorder.
    published: Mutex<BTreeSet<metrics::Key>>,
    /// Set once nothing is to be published any more.
    pub(crate) muted: OnceLock<()>,
}

impl Metrics {
    pub(crate) fn new(
        shared: Arc<NodeContext>,
        kinds: AllKinds,
        cluster: Option<Cluster>,
        services: Vec<Collector>,
    ) -> Self {
        Self {
            shared,
            kinds,
            cluster,
            services,
            published: Mutex::default(),
            muted: OnceLock::new(),
        }
    }

    pub(crate) fn series(&self) -> Vec<Series> {
        collect::all(&self.shared, &self.kinds, self.cluster.as_ref(), &self.services)
    }

    pub(crate) fn traffic(&self) -> Traffic {
        collect::traffic(&self.shared, &self.kinds)
    }

    /// Publishes the current values to the recorder.
    pub(crate) fn publish(&self) {
        if self.muted.get().is_some() {
            return;
        }
        let mut published = self.published.lock();
        let publish =
            || metrics::with_recorder(|to| recorder::publish(to, self.series(), &published));
        // The recorder is application code. A panic on the node's actor would silently stop every
        // entity.
        match catch_unwind(AssertUnwindSafe(publish)) {
            Ok(gauges) => *published = gauges,
            Err(panic) => {
                let reason = panic_text(panic.as_ref());
                tracing::error!(reason, "the metrics recorder panicked");
            }
        }
    }
}
