//! The metrics of workflows, by kind.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use super::{commands::Resume, record::Record};
use crate::{
    codec::{catalog::Subject, command::Command},
    runtime::{
        metrics::{
            collect::Collected,
            names::{self, Name},
        },
        node_context::NodeContext,
        service::Declarations,
    },
};

const COUNTERS: [Name; 5] = [
    names::WORKFLOWS_STARTED,
    names::WORKFLOWS_CONTINUED,
    names::WORKFLOWS_FINISHED,
    names::WORKFLOWS_TERMINATED,
    names::WORKFLOWS_SLOWED,
];

/// The values of the [`COUNTERS`] for each workflow that the node has registered.
struct Counts(BTreeMap<String, [AtomicU64; COUNTERS.len()]>);

/// Returns the index of the counter that a record increments.
pub(super) fn counter(record: &Record) -> Option<usize> {
    match record {
        Record::Started { .. } => Some(0),
        Record::Continued { .. } => Some(1),
        Record::Finished { .. } => Some(2),
        Record::Terminated { .. } => Some(3),
        Record::CancelledAgain { .. } => Some(4),
        _ => None,
    }
}

pub(super) fn declare(node: &mut Declarations) {
    let keys = node.shapes.iter().map(|shape| &shape.key);
    let keys = keys
        .filter(|key| matches!(&key.subject, Subject::Reply { name, .. } if name == Resume::NAME));
    let counts = keys.map(|key| (key.kind.clone(), Default::default())).collect();
    node.state(Counts(counts));
    node.metrics.push(collect);
}

fn collect(out: &mut Collected, shared: &NodeContext) {
    for (kind, counts) in &shared.state::<Counts>().0 {
        let quarantined = &shared.observed.quarantined;
        let quarantined = quarantined.select(|id, _| (id.kind() == kind).then_some(())).len();
        out.with("kind", kind, |out| {
            out.gauge(names::WORKFLOWS_QUARANTINED, quarantined as u64);
            for (name, count) in COUNTERS.into_iter().zip(counts) {
                out.counter(name, count.load(Relaxed));
            }
        });
    }
}

/// Counts a record that is committed.
pub(super) fn count(shared: &NodeContext, kind: &str, record: &Record) {
    if let Some((counter, counts)) = counter(record).zip(shared.state::<Counts>().0.get(kind)) {
        counts[counter].fetch_add(1, Relaxed);
    }
}
