//! The consistent cut at which an export reads.
//!
//! The shards' positions are a state that a crash of all nodes could have left, if there was a
//! moment at which all of them were current. That is so if two readings agree. Otherwise the owners
//! [hold](duractor_journal::Archive::hold) their writes for one round trip.
//!
//! A snapshot can replace the events from which the state at the cut follows. The owners therefore
//! take no such snapshots while the exporter keeps asking for their positions.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use duractor_journal::{ShardId, ShardMap};
use futures_util::{FutureExt, future::join_all};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Transfers,
    wire::{Mark, Query, TIMEOUT, ask, decode},
};
use crate::{
    entity::error::AskError,
    runtime::node_context::NodeContext,
    support::task::{AbortOnDrop, Backoff, deadline, spawn},
};

/// The time after which a hold ends by itself.
const MAX_HOLD: Duration = Duration::from_secs(1);
/// How long one query pauses an owner's snapshots, and how often the exporter repeats it.
const PAUSE: Duration = Duration::from_secs(5);
const RENEWAL: Duration = Duration::from_secs(1);
/// The delays between attempts to take a cut.
const BACKOFF: Backoff = Backoff::from_millis(20, 2_000);

/// A cut, which stays readable until it is dropped.
pub(super) struct Cut {
    marks: Vec<Mark>,
    _renewing: AbortOnDrop,
}

impl Cut {
    pub(super) async fn take(shared: &Arc<NodeContext>) -> Result<Self, AskError> {
        let (until, mut backoff) = (deadline(TIMEOUT), BACKOFF);
        // A member that has just joined has yet to report its level.
        while shared.releases.check_level(10).is_err() && Instant::now() < until {
            sleep(backoff.advance()).await;
        }
        shared.releases.check_level(10)?;
        let _renewing = AbortOnDrop::new(&spawn(keep_paused(shared.clone()).boxed()));
        loop {
            if let Some(marks) = attempt(shared, &shared.map.get()).await? {
                return Ok(Self { marks, _renewing });
            }
            if Instant::now() >= until {
                let reason = "the shards' owners could not hold their writes at the same moment";
                return Err(AskError::unavailable(ShardId(0), reason));
            }
            sleep(backoff.advance()).await;
        }
    }

    /// Returns each shard's mark. A shard that was split off since has that of its parent.
    pub(super) fn marks(&mut self, map: &ShardMap) -> Vec<Mark> {
        map.inherit(&mut self.marks);
        self.marks.clone()
    }
}

async fn keep_paused(shared: Arc<NodeContext>) {
    while shared.status.closed_error().is_none() {
        sleep(RENEWAL).await;
        // A read fails if a lapse of the pause has affected it.
        let _ =
            timeout(RENEWAL, ask_all::<Mark>(&shared, &shared.map.get(), |_| Query::Mark)).await;
    }
}

/// Returns `None` if a split, a new owner or a slow one got in the way.
async fn attempt(shared: &Arc<NodeContext>, map: &ShardMap) -> Result<Option<Vec<Mark>>, AskError> {
    let read = || ask_all::<Mark>(shared, map, |_| Query::Mark);
    let (Some(first), Some(second)) = (read().await?, read().await?) else { return Ok(None) };
    if first.iter().zip(&second).all(|(a, b)| a.position == b.position) {
        return Ok(Some(second));
    }
    let held = timeout(MAX_HOLD, ask_all::<Option<u64>>(shared, map, |_| Query::Hold)).await;
    let Ok(Ok(Some(holds))) = held else { return Ok(None) };
    let release = |shard: ShardId| Query::Release(holds[usize::from(shard.0)]);
    let marks = ask_all::<Option<Mark>>(shared, map, release).await?;
    Ok(marks.and_then(|marks| marks.into_iter().collect()))
}

/// Sends a query to every shard. Returns `None` if one was split.
async fn ask_all<T: DeserializeOwned>(
    shared: &Arc<NodeContext>,
    map: &ShardMap,
    query: impl Fn(ShardId) -> Query,
) -> Result<Option<Vec<T>>, AskError> {
    let mut asked = Vec::new();
    for shard in (0..map.count()).map(ShardId) {
        let query = query(shard);
        asked.push(async move { ask(shared, (shard, map), &query, TIMEOUT).await }.boxed());
    }
    let replies = join_all(asked).await;
    replies.into_iter().map(|reply| reply?.map(|bytes| decode(&bytes)).transpose()).collect()
}

/// Pauses the snapshots that would replace events, and returns where a shard's log ends.
pub(super) async fn mark(shared: &NodeContext, shard: ShardId) -> Result<Mark, AskError> {
    let until = shared.time.millis(deadline(PAUSE));
    shared.observed.exporting_until.fetch_max(until, SeqCst);
    let position = shared.journal.end(shard).await.map_err(AskError::journal)?;
    Ok(Mark { position, at: shared.env.clock.now() })
}

/// Holds a shard's writes, and returns the number of the hold.
pub(super) fn hold(shared: &Arc<NodeContext>, shard: ShardId) -> Option<u64> {
    let hold = shared.journal.hold(shard).ok()?;
    let number = shared.env.entropy.next_u64();
    shared.state::<Transfers>().holds.lock().insert(number, hold);
    let shared = shared.clone();
    spawn(Box::pin(async move {
        sleep(MAX_HOLD).await;
        take_hold(&shared, number);
    }));
    Some(number)
}

/// Ends a hold. Returns `None` if it had ended already, or if another node may have written.
pub(super) async fn release(shared: &NodeContext, number: Option<u64>) -> Option<Mark> {
    let position = take_hold(shared, number?)?.release();
    Some(Mark { position: position.await.ok()?, at: shared.env.clock.now() })
}

fn take_hold(shared: &NodeContext, number: u64) -> Option<duractor_journal::Hold> {
    shared.state::<Transfers>().holds.lock().remove(&number)
}
