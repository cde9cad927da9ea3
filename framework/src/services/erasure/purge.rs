//! Removing erased data from this node's log and snapshot store.
//!
//! The node's progress in each shard is stored as a snapshot of the register. If that is lost, the
//! node only purges once more.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{EntityId, JournalError, Seq, ShardId, erasure::register_of};
use duractor_snapshot::{Criteria, Retention, Snapshot};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    service::{Digests, Erasures},
    state::ErasureState,
    wire::{Progress, Purged},
};
use crate::{
    entity::{erased_effect::BoxError, error::AskError},
    services::projection::files::remove_unregistered,
};

/// How often the purge of the snapshot store charges the budget for background work.
const CHARGE_INTERVAL: Duration = Duration::from_millis(4);
/// How long that purge pauses between its steps. Saves wait for it, so it then runs at full speed.
const PACED_FOR: Duration = Duration::from_secs(60);

/// Returns how far this node has purged a shard whose register ends at `last`.
async fn purged(service: &Erasures, shard: ShardId, last: Seq) -> Seq {
    let known = service.state().purged.get(&shard).copied();
    let purged = match known {
        Some(purged) => purged,
        None if last == Seq::ZERO => Seq::ZERO,
        None => {
            let register = register_of(shard, service.map());
            let stored = service.shared.snapshots.load(&register, Criteria::ALL).await;
            let stored = stored.ok().flatten().map_or(Seq::ZERO, |snapshot| snapshot.seq);
            *service.state().purged.entry(shard).or_insert(stored)
        }
    };
    // A replica that has started again from the beginning may receive the data again.
    if purged > last {
        service.state().purged.insert(shard, Seq::ZERO);
        return Seq::ZERO;
    }
    purged
}

/// Returns whether this node has no replica of a shard, and its journal shows none of its data.
async fn is_vacant(service: &Erasures, shard: ShardId) -> bool {
    let journal = &service.shared.journal;
    !journal.has_replica(shard)
        && journal.entities(shard, None, 1).await.is_ok_and(|it| it.is_empty())
}

/// Returns whether a shard gives this node a reason to purge.
pub(super) async fn is_due(service: &Erasures, shard: ShardId) -> Result<bool, AskError> {
    let (last, to_purge) = service.register(shard).await.map(|it| (it.seq, it.to_purge))?;
    let was_asked = {
        let mut state = service.state();
        if state.vacated.contains(&shard) && service.shared.journal.has_replica(shard) {
            state.vacated.remove(&shard);
        }
        state.asked.contains(&shard) && !state.vacated.contains(&shard)
    };
    Ok(purged(service, shard, last).await < to_purge
        || was_asked && is_vacant(service, shard).await)
}

/// Answers an owner's question about this node's progress.
pub(super) async fn report(service: &Erasures, progress: &Progress) -> Vec<Purged> {
    let mut report = Vec::new();
    for &(shard, needed) in &progress.needs {
        let last = service.register(shard).await.map_or(Seq::ZERO, |register| register.seq);
        let mut purged = purged(service, shard, last).await;
        let is_vacant = is_vacant(service, shard).await;
        let has_replica = service.shared.journal.has_replica(shard);
        let mut state = service.state();
        if is_vacant && state.vacated.contains(&shard) {
            purged = needed;
        } else if purged < needed && state.asked.insert(shard) {
            service.changed.notify_one();
        }
        let reason = match &state.purge_error {
            Some(error) => format!("its purge failed and will be retried: {error}"),
            None if is_vacant || last >= needed => "it is purging, or about to".to_owned(),
            None if has_replica => format!("its replica of {shard} is catching up"),
            None => format!("it has not yet dropped its former replica of {shard}"),
        };
        report.push((shard, purged, reason));
    }
    report
}

/// Purges everything that the registers on this node have erased and trimmed so far.
pub(super) async fn purge(service: &Erasures) -> Result<(), BoxError> {
    let shared = &service.shared;
    let map = service.shared.map.clone();
    let purger = shared.journal.purger().ok_or("the journal does not implement erasure")?;
    let mut erased = BTreeSet::new();
    let mut trimmed = BTreeMap::new();
    let mut deleted = Vec::new();
    let mut reached = Vec::new();
    let mut vacant = BTreeSet::new();
    for shard in service.shards() {
        let register = service.register(shard).await?;
        let purged = purged(service, shard, register.seq).await;
        erased.extend(register.erased.keys());
        let trims = register.trimmed.clone();
        reached.extend((register.to_purge > purged).then_some((shard, register.to_purge)));
        drop(register);
        for (entity, (mut to, event)) in trims {
            // A restore keeps the register, but a site's streams begin again.
            if shared.journal.has_replica(map.of(&entity)) {
                to = to.min(shared.journal.head(&entity).await?.deleted_to);
            }
            deleted.extend((event > purged).then(|| (entity.clone(), to)));
            trimmed.insert(entity, to);
        }
        if is_vacant(service, shard).await {
            vacant.insert(shard);
        }
    }
    // Objects that wait for an operator must neither keep the snapshots from being purged, nor
    // cause the same files to be rewritten again and again.
    let has_leftovers = || shared.journal.tier().is_some_and(|it| it.status().has_leftovers);
    let goal = (reached.clone(), vacant.clone());
    let waiting = service.state().waiting.clone();
    if let Some((_, error)) = waiting.filter(|(done, _)| *done == goal && has_leftovers()) {
        return Err(error.into());
    }
    let files = match purger.purge(deleted).await {
        Err(error @ JournalError::Tier { .. }) if has_leftovers() => Err(error),
        purged => Ok(purged?),
    };

    // The log takes a while, and a shard may have moved here meanwhile.
    vacant.retain(|shard| !shared.journal.has_replica(*shard));
    let erased = Digests(Arc::new(erased));
    let dropped = vacant.clone();
    let (node, began) = (shared.clone(), Instant::now());
    let charged_at = Mutex::new(began);
    let keep = move |entity: &EntityId, seq: Seq| {
        let mut charged_at = charged_at.lock();
        if charged_at.elapsed() >= CHARGE_INTERVAL {
            let rest = node.journal.rest_after(charged_at.elapsed());
            if began.elapsed() < PACED_FOR && !node.status.is_closing() {
                node.env.offload.pause(rest);
            }
            *charged_at = Instant::now();
        }
        !erased.contains(entity)
            && trimmed.get(entity).is_none_or(|to| seq >= *to)
            && !dropped.contains(&map.of(entity))
    };
    shared.snapshots.purge(Box::new(keep)).await?;
    remove_unregistered(shared).await?;
    service.state().waiting = files.clone().err().map(|error| (goal, error));
    let files = files?;

    let timestamp = shared.env.clock.now();
    let progress = reached.iter().map(|&(shard, seq)| {
        let entity = register_of(shard, &shared.map);
        Snapshot { entity, seq, timestamp, schema_version: 1, state: Bytes::new() }
    });
    shared.snapshots.save(progress.collect(), Retention::newest(1)).await?;
    let mut state = service.state();
    state.purged.extend(reached);
    state.vacated.extend(vacant);
    shared.state::<ErasureState>().purges.fetch_add(1, Relaxed);
    tracing::info!(files, "purged erased data from this node's log and snapshots");
    Ok(())
}
