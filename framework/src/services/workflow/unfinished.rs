//! An index of the runs that have started and not finished, for listings by status.
//!
//! A shard's owner builds it in memory at the first such listing, from the journal's index of event
//! names. Each later listing reads only the starts and ends since the one before.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use dashmap::DashMap;
use duractor_journal::{EntityId, JournalError, Position, ShardId, Term, follow::Filter};
use futures_util::TryStreamExt;
use tokio::{sync::Mutex, time::Instant};

use super::commands::Resume;
use crate::{
    codec::command::Command, entity::system_state::deletion::DELETED,
    runtime::node_context::NodeContext, support::task::deadline,
};

/// How long one step of a listing reads events.
const STEP_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Unfinished(DashMap<ShardId, Arc<Mutex<Index>>>);

#[derive(Default)]
struct Index {
    epoch: Option<Term>,
    through: Position,
    /// The running and terminated runs, in the order of a scan.
    runs: BTreeSet<(u64, EntityId)>,
}

/// Returns whether the shard's events are sure to include the start of each run of these kinds.
pub(super) fn covers(shared: &NodeContext, shard: ShardId, kinds: &[String]) -> bool {
    let keeps_events =
        |kind: &String| shared.registry(kind).is_some_and(|it| !it.settings().delete_events);
    shared.map.get().origin(shard).is_none() && kinds.iter().all(keeps_events)
}

/// Returns up to `limit` of the `wanted` runs after a cursor, or `None` if the index needs more time.
pub(super) async fn after(
    shared: &NodeContext,
    (shard, cursor): (ShardId, Option<&EntityId>),
    limit: usize,
    wanted: impl Fn(&EntityId) -> bool,
) -> Result<Option<Vec<EntityId>>, JournalError> {
    let index = shared.state::<Unfinished>().0.entry(shard).or_default().clone();
    let mut index = index.lock().await;
    let epoch = shared.shard(shard).and_then(|it| it.hold.epoch());
    if index.epoch != epoch {
        *index = Index { epoch, ..Index::default() };
    }
    if !index.catch_up(shared, shard).await? {
        return Ok(None);
    }
    let later = match cursor {
        Some(run) => index.runs.range((run.hash64(), run.clone())..),
        None => index.runs.range(..),
    };
    // A split has moved some of the runs to another shard.
    let is_due =
        |run: &&EntityId| Some(*run) != cursor && wanted(run) && shared.map.of(run) == shard;
    Ok(Some(later.map(|(_, run)| run).filter(is_due).take(limit).cloned().collect()))
}

impl Index {
    /// Reads the new starts and ends for a while. Returns whether it has read them all.
    async fn catch_up(
        &mut self,
        shared: &NodeContext,
        shard: ShardId,
    ) -> Result<bool, JournalError> {
        let until = deadline(STEP_TIME);
        let mut filter = Filter::default();
        // No entity has this kind, so only the names match.
        filter.kinds = vec![String::new()];
        filter.always = ["started", "finished", DELETED].map(str::to_owned).into();
        let end = shared.journal.end(shard).await?;
        let mut pages = shared.journal.follow(shard, filter, self.through);
        let is_workflow =
            |kind: &str| shared.registry(kind).is_some_and(|it| it.decoder(Resume::NAME).is_ok());
        while self.through < end {
            let page = pages.try_next().await?.ok_or(JournalError::Closed)?;
            for record in &page.records {
                let run = (record.entity.hash64(), record.entity.clone());
                if &*record.event.name != "started" {
                    self.runs.remove(&run);
                } else if is_workflow(record.entity.kind()) {
                    self.runs.insert(run);
                }
            }
            self.through = page.through;
            if Instant::now() >= until {
                break;
            }
        }
        Ok(self.through >= end)
    }
}
