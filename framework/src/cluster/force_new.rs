//! Making one node the only one of a new cluster, where a majority is lost for good.
//!
//! What only the lost nodes had is gone, and other events will get the numbers of those that are lost.
//! So the snapshots of lost events go, too: an entity would go on from a state that its history does not
//! have.

use std::{io, path::Path, sync::Arc, time::Duration};

use duractor_journal::{
    EntityId, Head, JournalError, Replication, Seq, ShardId, disk::Disk, transport::NoPeers,
};
use duractor_snapshot::{Criteria, RedbSnapshots, SnapshotError, SnapshotOptions, SnapshotStore};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use super::{
    data_dir::{
        identity::{Identity, Stage},
        set_aside,
    },
    model::error::ClusterError,
    protocol::groups::Groups,
    start::Parts,
};
use crate::cluster::model::error::file_error;

/// The snapshot store's file in a node's data directory.
pub(crate) const SNAPSHOTS: &str = "snapshots.redb";
/// So many entities are looked at at once: their deletions share an fsync.
const AT_ONCE: usize = 4_096;
/// A group that is sound elects its only voter well within this, once it has missed its old leader.
const LED_WITHIN: Duration = Duration::from_secs(60);
/// The wait between two looks.
const AGAIN: Duration = Duration::from_millis(20);

impl Parts {
    /// Makes this node the only one of a new cluster. Returns the shards that it has no replica of, or an old or
    /// unfinished one: they begin empty, or with that.
    pub(super) async fn force(&self, confirm: &str) -> Result<Vec<ShardId>, ClusterError> {
        self.config.check()?;
        self.blocking(set_aside::finish).await?;
        let dir = self.config.node.data_dir.clone();
        let found = self.read_identity().await?;
        let mut identity = found.ok_or(ClusterError::NotFormed { dir })?;
        let stage = std::mem::replace(&mut identity.stage, Stage::Member);
        identity.check(&self.config)?;
        let me = identity.member();
        let expected = format!("{}/{}", identity.cluster, me.node);
        if confirm != expected {
            return Err(ClusterError::NotConfirmed { expected });
        }
        self.blocking(expect_stopped).await?;
        let old = identity.cluster_id;
        if stage != Stage::Forcing {
            identity.cluster_id = self.env.entropy.next_u64();
        }
        identity.stage = Stage::Forcing;
        identity.peers.clear();
        tracing::warn!(%me, "a new cluster is formed out of this node alone: what only other nodes had is lost, and they must never come back");
        self.audit(&format!(
            "{me} is made the only node of a new cluster: id {old:016x} becomes {:016x}",
            identity.cluster_id
        ))
        .await?;
        self.write_identity(&identity).await?;
        let log = self.log_config(&identity).await?;
        let left = self.open.left(log.clone(), self.env.clone(), me).await?;
        if !left.is_empty() {
            self.audit(&format!("what is here of {left:?} is old or not complete")).await?;
        }
        let kept = self.open.force_single_voter(log, self.env.clone(), me).await?;
        let snapshots = self.drop_lost_snapshots(&identity, &kept).await?;
        identity.stage = Stage::Forced;
        self.write_identity(&identity).await?;
        let shards = (0..identity.shards).map(ShardId);
        let lost: Vec<_> =
            shards.filter(|shard| !kept.contains(shard) || left.contains(shard)).collect();
        let shards = kept.len();
        self.audit(&format!(
            "{shards} shards kept, no replica here, or an old one, of {lost:?}; {snapshots}"
        ))
        .await?;
        if !lost.is_empty() {
            tracing::warn!(
                ?lost,
                "this node has no replica of these shards, or an old one: they begin empty, or with that"
            );
        }
        Ok(lost)
    }

    /// Deletes the snapshots of events that this node's log does not have. Returns what to note.
    async fn drop_lost_snapshots(
        &self,
        identity: &Identity,
        kept: &[ShardId],
    ) -> Result<String, ClusterError> {
        let names =
            |disk: &dyn Disk, dir: &Path| disk.list(dir).map_err(|error| file_error(dir, &error));
        // What was salvaged of a damaged store counts: it takes its name when it is opened.
        if !self.blocking(names).await?.iter().any(|name| name.starts_with(SNAPSHOTS)) {
            return Ok("no snapshots".into());
        }
        let alone = Arc::new(NoPeers(identity.member()));
        let mut replication = Replication::new(alone);
        replication.timing = self.config.timing();
        let log = self.log_config(identity).await?;
        let groups = self.open.open(log, self.env.clone(), replication).await?;
        let led = self.wait_led(&*groups, kept).await;
        let dropped = self.drop_lost(&*groups, &led, kept).await;
        groups.shutdown().await;
        dropped
    }

    /// The groups that this node leads: of those it knows how much of its log counts.
    async fn wait_led(&self, groups: &dyn Groups, kept: &[ShardId]) -> Vec<ShardId> {
        // Until it stands for election it waits for its old peers.
        let election = Duration::from_millis(self.config.timing.election_max_ms);
        let until = Instant::now() + LED_WITHIN + 4 * election;
        let mut led = Vec::new();
        for shard in kept {
            loop {
                match groups.barrier(*shard).await {
                    Ok(_) => break led.push(*shard),
                    Err(error) if Instant::now() >= until => {
                        break tracing::error!(%shard, %error, "its snapshots are not checked");
                    }
                    Err(_) => sleep(AGAIN).await,
                }
            }
        }
        led
    }

    async fn drop_lost(
        &self,
        groups: &dyn Groups,
        led: &[ShardId],
        kept: &[ShardId],
    ) -> Result<String, ClusterError> {
        let path = self.config.node.data_dir.join(SNAPSHOTS);
        let (options, env) = (SnapshotOptions::default(), self.env.clone());
        let snapshots = RedbSnapshots::open(path, options, env).await?;
        let store = snapshots.clone();
        let entities = self.env.offload(move || store.entities()).await;
        let done = match entities.unwrap_or(Err(SnapshotError::Closed)) {
            Ok(entities) => {
                let store = &*snapshots;
                let check = |entity: EntityId| async move {
                    let shard = entity.shard(groups.shards());
                    let head = match (kept.contains(&shard), led.contains(&shard)) {
                        (false, _) => Some(Head::default()),
                        (true, false) => None,
                        (true, true) => match groups.head(&entity).await {
                            Err(JournalError::Corrupt(_)) => None,
                            head => Some(head?),
                        },
                    };
                    Ok(drop_ahead(store, &entity, head).await?)
                };
                let checks = stream::iter(entities).map(check).buffer_unordered(AT_ONCE);
                checks.try_collect::<Vec<_>>().await
            }
            Err(error) => Err(ClusterError::from(error)),
        };
        snapshots.shutdown().await;
        let done = done?;
        let count = |what| done.iter().filter(|done| **done == what).count();
        Ok(format!(
            "snapshots of {} entities dropped, as their events are lost, and of {} left as they are, \
             unchecked or the last trace of deleted events",
            count(Checked::Dropped),
            count(Checked::Left)
        ))
    }
}

/// Nothing may be written while the node runs: it would go on, and refuse its next start. The lock is let
/// go at once, for the log takes it when it is opened.
fn expect_stopped(disk: &dyn Disk, dir: &Path) -> Result<(), ClusterError> {
    let path = dir.join("log/LOCK");
    match disk.lock(&path) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(JournalError::Locked { path }.into())
        }
        Err(error) => Err(file_error(path, &error)),
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Checked {
    Good,
    Dropped,
    Left,
}

/// Deletes an entity's snapshots that are ahead of its events, where it is known how far these go.
async fn drop_ahead(
    snapshots: &RedbSnapshots,
    entity: &EntityId,
    head: Option<Head>,
) -> Result<Checked, SnapshotError> {
    let Some(Head { last_seq: last, deleted_to }) = head else {
        tracing::error!(%entity, "its snapshots are left: its events cannot be read");
        return Ok(Checked::Left);
    };
    let fitting = Criteria::between(deleted_to, last);
    if deleted_to > Seq::ZERO && snapshots.load(entity, fitting).await?.is_none() {
        // It cannot run: nobody takes those events' numbers, and a person may want to see the state.
        tracing::error!(%entity, %last, "events are deleted, and no snapshot fits what is left");
        return Ok(Checked::Left);
    }
    let ahead = Criteria { min_seq: Seq(last.0.saturating_add(1)), ..Criteria::ALL };
    if snapshots.delete(entity, ahead).await? == 0 {
        return Ok(Checked::Good);
    }
    tracing::warn!(%entity, %last, "its newer snapshots are dropped: their events are lost");
    Ok(Checked::Dropped)
}
