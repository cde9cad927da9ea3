//! Splitting a shard, and learning of splits that were committed elsewhere.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{LogJournal, lineage};
use crate::{
    env::Env,
    erasure::{self, register_of},
    error::JournalError,
    id::{EntityId, ShardId, Term},
    log::{
        LogConfig,
        format::{
            entry::{Body, Entry, LogId, OpsBuilder},
            frame::{HEADER_BYTES, Kind},
            splits::put_map,
        },
        group_log::GroupLog,
        node_log::NodeLog,
    },
    raft::types::callback,
    shard_map::ShardMap,
    transport::Member,
};

/// How often and for how long the parent's leader asks the new group to elect it. The other
/// replicas apply the split a little later. Ordinary elections follow if this fails.
const ELECTION_INTERVAL: Duration = Duration::from_millis(25);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

impl LogJournal {
    /// Splits a shard that this node leads, and returns the new map.
    ///
    /// A new shard with the same replicas gets about half of the entities, with their events and
    /// positions. No data is copied. The `pinned` entities stay in the shard. Both shards then have
    /// a writer epoch above `epoch`, which must be the shard's current one.
    ///
    /// The caller must ensure that only one split runs in the whole cluster at a time, that this
    /// node knows all earlier ones, and that every member supports cluster level 6. Nodes without a
    /// replica of the shard must be [told](Self::adopt_shard_map) of the result.
    ///
    /// # Errors
    ///
    /// - [`JournalError::Membership`] if the shard cannot be split, or its members are changing.
    /// - Any error of an append. After an unknown outcome, [claim](crate::Journal::claim) the shard
    ///   again, and check the map.
    pub fn split(
        &self,
        shard: ShardId,
        epoch: Term,
        pinned: Vec<EntityId>,
    ) -> BoxFuture<'_, Result<ShardMap, JournalError>> {
        Box::pin(async move {
            let rejected = |reason: String| JournalError::Membership { shard, reason };
            let replica = self.replica(shard)?;
            if replica.status().changing {
                return Err(rejected("its members are changing".into()));
            }
            let before = self.log.map().get();
            let pinned = pinned.into_iter().chain([register_of(shard, &before)]);
            let map = before.split(shard, pinned).map_err(|error| rejected(error.to_string()))?;
            let now = replica.log.env().clock.now();
            erasure::prepare_split(self, (shard, &map), (epoch, now)).await?;
            self.propose_and_wait(shard, (Kind::Split, epoch, frame(&map))).await?;
            let _ =
                tokio::time::timeout(ELECTION_TIMEOUT, self.elect(ShardId(before.count()))).await;
            Ok(self.log.map().get())
        })
    }

    async fn elect(&self, shard: ShardId) -> Result<(), JournalError> {
        let replica = self.running(shard, Instant::now() + ELECTION_TIMEOUT).await?;
        while replica.status().leader.is_none() {
            if replica.may_stand() {
                // An error means that the engine has stopped.
                let _ = replica.raft.trigger().elect(true).await;
            }
            tokio::time::sleep(ELECTION_INTERVAL).await;
        }
        Ok(())
    }

    /// Durably adopts a map that a [split](Self::split) on another node has returned. Does nothing
    /// if this node knows all of its splits.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Incompatible`] if the map is that of another cluster, or any error
    /// of the disk.
    pub fn adopt_shard_map(&self, map: ShardMap) -> BoxFuture<'_, Result<(), JournalError>> {
        Box::pin(async move { self.log.group(ShardId(0)).adopt(&map).await })
    }

    /// Gives a new log the splits of `map`. Call [`raise_terms`](Self::raise_terms) afterwards,
    /// which creates the groups. The log is created if necessary, and must not be open.
    ///
    /// # Errors
    ///
    /// Fails like [`open`](Self::open). The call can be repeated.
    pub fn create_with_splits(
        mut config: LogConfig,
        env: Env,
        map: ShardMap,
    ) -> BoxFuture<'static, Result<(), JournalError>> {
        config.segment_bytes = config.segment_bytes.min(lineage::SEGMENT_BYTES);
        Box::pin(async move {
            let (log, _) = NodeLog::open(config, env).await?;
            let adopted = log.group(ShardId(0)).adopt(&map.without_history()).await;
            log.shutdown().await;
            adopted
        })
    }
}

fn frame(map: &ShardMap) -> Vec<u8> {
    let mut frame = vec![0; HEADER_BYTES];
    put_map(&mut frame, map);
    frame
}

/// Applies every split that a closed log contains or knows of, before its node continues alone.
/// The new groups would otherwise start with the lost members, or without their entities.
pub(super) async fn complete_all(log: &Arc<NodeLog>) -> Result<(), JournalError> {
    let mut shard = ShardId(0);
    while shard.0 < log.shards() {
        let group = log.group(shard);
        if let Some(index) = group.unapplied_split().await? {
            group.apply_through(index).await?;
        }
        let map = log.map().get();
        for (child, split) in map.children(shard) {
            if log.group(child).awaits_split() {
                repeat(&group, &map.prefix(child.0 + 1), split.index).await?;
            }
        }
        shard.0 += 1;
    }
    Ok(())
}

/// Writes and applies a split that only the lost nodes had, at its original index.
async fn repeat(group: &GroupLog, map: &ShardMap, index: u64) -> Result<(), JournalError> {
    group.apply_through(index - 1).await?;
    let state = group.state();
    let applied = state.applied.unwrap_or_default();
    group.truncate_after(state.applied);
    let id = |index| LogId { term: applied.term, index };
    let mut entries: Vec<_> =
        (applied.index + 1..index).map(|n| Entry { id: id(n), body: Body::Blank }).collect();
    let mut ops = OpsBuilder::new(group.shard());
    ops.push(Kind::Split, state.epoch, 1, &frame(map));
    entries.push(Entry { id: id(index), body: Body::Ops(ops.take()) });
    let (done, appended) = callback();
    group.append(entries, done);
    appended.await?;
    group.apply_through(index).await
}

/// Starts the shards that took part in a split, and of which this node has nothing, as empty
/// groups. Their logs begin after every split.
pub(super) async fn start_missing(log: &Arc<NodeLog>, me: Member) -> Result<(), JournalError> {
    let map = log.map().get();
    let mut groups: Vec<_> = map.shards().map(|shard| log.group(shard)).collect();
    let least = |group: &GroupLog| {
        lineage::highest_term(group).max(group.last_split() >> lineage::INDEX_BITS)
    };
    let term = groups.iter().map(least).max().unwrap_or(0) + 1;
    groups.retain(|it| map.depth(it.shard()) > 0 && it.state().last.is_none());
    lineage::raise(&groups, me, term).await
}
