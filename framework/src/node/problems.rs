//! The problems that a node knows of at first hand. Both the admin API's status and the health in
//! events follow from this list.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use duractor_journal::ShardId;
use tokio::time::Instant;

use crate::{
    cluster::Cluster,
    runtime::{encryption::EncryptionStatus, failing_work::FailingWork, node_context::NodeContext},
    services::{
        activity, backup::archiver, broker::Sources, erasure::state::ErasureState,
        projection::Projections,
    },
};

/// Lists a node's problems. It does no I/O, and the texts have no payloads.
pub(super) fn list(shared: &Arc<NodeContext>, cluster: Option<&Cluster>) -> Vec<String> {
    let mut all = cluster.map_or_else(|| of_standalone_log(shared), |it| it.status().problems);
    let uptime = shared.time.millis(Instant::now());
    all.extend(shared.capacity.memory.problem(uptime, &*shared.env.offload));
    all.extend(shared.journal.tier().into_iter().flat_map(|tier| tier.status().problems));
    let of_backups = archiver(shared).into_iter().flat_map(|it| it.problems());
    all.extend(of_backups.map(|problem| format!("backups: {problem}")));
    all.extend(EncryptionStatus::of(shared).problems);
    all.extend(quarantines(shared));
    all.extend(failing_work(shared));
    let stuck = activity::stuck(shared);
    all.extend(stuck.map(|name| format!("a call to {name} keeps failing; see `duractor calls`")));
    let projections = Projections::new(shared.clone(), None).local_problems().into_iter();
    all.extend(projections.map(|problem| problem + "; see `duractor projections`"));
    let sources = Sources(shared.clone()).local_problems().into_iter();
    all.extend(sources.map(|problem| problem + "; see `duractor sources`"));
    if let overdue @ 1.. = shared.state::<ErasureState>().overdue.load(Relaxed) {
        all.push(format!("erasures are overdue: {overdue}; see `duractor erasures`"));
    }
    all
}

fn of_standalone_log(shared: &NodeContext) -> Vec<String> {
    let full = shared.journal.shortage(ShardId(0)).filter(|it| it.is_disk_full());
    let damage = shared.journal.scrub_status().into_iter().flat_map(|it| it.unrepaired);
    let damage = damage.map(|damage| format!("the scrub found damage: {damage}"));
    full.map(|shortage| shortage.error.to_string()).into_iter().chain(damage).collect()
}

/// Describes the quarantines as one problem, without their reasons.
fn quarantines(shared: &NodeContext) -> Option<String> {
    let (mut first, mut total) = (None, 0);
    shared.observed.quarantined.select(|entity, _| {
        first.get_or_insert_with(|| entity.clone());
        total += 1;
        None::<()>
    });
    first.map(|first| match total {
        1 => format!("the entity {first} is quarantined"),
        total => format!("{total} entities are quarantined, including {first}"),
    })
}

/// Describes the failing work as one problem, without its errors.
fn failing_work(shared: &NodeContext) -> Option<String> {
    let (oldest, total) = shared.failing_work(1);
    let FailingWork { command, to, .. } = oldest.first()?;
    Some(format!(
        "deliveries or reminders keep being rejected: {total}, including {command} by the kind {}; \
         see `duractor deliveries failing`",
        to.kind()
    ))
}
