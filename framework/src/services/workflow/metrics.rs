//! The metrics of workflows, by kind.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use super::{commands::Resume, record::Record};
use crate::{
    codec::{catalog::Subject, command::Command},
    entity::{
        context::SideEffectContext,
        erased_effect::{PostCommit, SideEffect},
    },
    runtime::{
        mailbox::EntityRegistry,
        metrics::{
            collect::Collected,
            names::{self, Name},
        },
        node_context::NodeContext,
        service::Declarations,
    },
};

const COUNTERS: [Name; 4] = [
    names::WORKFLOWS_STARTED,
    names::WORKFLOWS_CONTINUED,
    names::WORKFLOWS_FINISHED,
    names::WORKFLOWS_TERMINATED,
];

/// The values of the [`COUNTERS`] for each workflow that the node has registered.
struct Counts(BTreeMap<String, [AtomicU64; COUNTERS.len()]>);

/// Returns the index of the counter that a record increments.
fn counter(record: &Record) -> Option<usize> {
    match record {
        Record::Started { .. } => Some(0),
        Record::Continued { .. } => Some(1),
        Record::Finished { .. } => Some(2),
        Record::Terminated { .. } => Some(3),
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
    counter(record).into_iter().for_each(|counter| increment(shared, kind, counter));
}

/// Returns the actions that count these records once they are committed.
pub(super) fn count_on_commit(records: &[Record]) -> PostCommit {
    let mut after = PostCommit::default();
    for counter in records.iter().filter_map(counter) {
        after.side(SideEffect::Call(Box::new(move |context: &SideEffectContext| {
            let kinds = context.kinds.upgrade();
            // Every registry has the node's context.
            let any = kinds.as_ref().and_then(|kinds| kinds.values().next());
            if let Some(registry) = any.and_then(|it| it.downcast_ref::<EntityRegistry>()) {
                increment(&registry.shared, context.entity.kind(), counter);
            }
            Ok(())
        })));
    }
    after
}

fn increment(shared: &NodeContext, kind: &str, counter: usize) {
    if let Some(counts) = shared.state::<Counts>().0.get(kind) {
        counts[counter].fetch_add(1, Relaxed);
    }
}
