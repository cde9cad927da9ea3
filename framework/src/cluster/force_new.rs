//! Forcing a new single-node cluster after a majority is lost permanently.
//!
//! Data that only the lost nodes had is lost, and new events reuse the lost events' sequence
//! numbers. Snapshots that cover lost events are therefore deleted too; otherwise an entity would
//! continue from a state that is not in its history.

use std::{io, path::Path, sync::Arc, time::Duration};

use duractor_journal::{
    EntityId, Head, JournalError, Replication, Seq, ShardId, Term, Timestamp, disk::Disk,
    transport::NoPeers,
};
use duractor_snapshot::{Criteria, RedbSnapshots, SnapshotError, SnapshotOptions, SnapshotStore};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use super::{
    controller::lineage_store,
    data_dir::{
        identity::{Identity, Stage},
        mirror_file::MirrorFile,
        set_aside,
    },
    model::{
        error::ClusterError,
        lineage::{Lineage, next_number},
    },
    protocol::groups::Groups,
    start::ClusterComponents,
};
use crate::cluster::model::error::{file_error, list};

/// The file name of the snapshot store in a node's data directory.
pub(crate) const SNAPSHOTS: &str = "snapshots.redb";
/// The number of entities checked concurrently, so that their deletions share an fsync.
const CONCURRENCY: usize = 4_096;
/// The election timeout. A healthy group elects its only voter well within this time of missing its
/// old leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval while waiting for an election.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl ClusterComponents {
    /// Makes this node the only member of a new cluster. Returns the shards whose local replica is
    /// missing, outdated or incomplete; they start empty or from that replica.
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
        // Without the stored role, for example, a standby would accept writes.
        let mirror = self.blocking(|disk, dir| Ok(MirrorFile::read(disk, dir))).await?;
        if mirror.is_some_and(|it| it.cluster_id == old) {
            return Err(ClusterError::NoStateReplica);
        }
        if stage != Stage::Forcing {
            identity.cluster_id = self.env.entropy.next_u64();
        }
        identity.stage = Stage::Forcing;
        identity.peers.clear();
        identity.is_alone = false;
        tracing::warn!(%me, "forcing a new cluster from this node alone; data that only other \
                             nodes had is lost, and those nodes must never return");
        self.audit(&format!(
            "forcing {me} to be the only node of a new cluster: id {old:016x} becomes {:016x}",
            identity.cluster_id
        ))
        .await?;
        self.write_identity(&identity).await?;
        let log = self.log_config(&identity).await?;
        let left = self.open.left(log.clone(), self.env.clone(), me).await?;
        if !left.is_empty() {
            self.audit(&format!(
                "the local replicas of {} are outdated or incomplete",
                list(&left)
            ))
            .await?;
        }
        let kept = self.open.force_single_voter(log.clone(), self.env.clone(), me).await?;
        let (snapshots, of_site) = self.drop_lost_snapshots(&identity, &kept).await?;
        // The manager records the lineage once this node leads shard 0.
        let number = |now| next_number(now, of_site.map_or(0, |it| it.reached(now)), Timestamp(0));
        let least = number(self.env.clock.now()).or(number(Timestamp(0))).unwrap_or_default();
        let (stored, disk) = (log.clone(), self.env.disk.clone());
        let map = self
            .env
            .offload(move || stored.shard_map(&*disk))
            .await
            .ok_or(ClusterError::Closed)??;
        self.open.raise_terms(log, self.env.clone(), me, Term(least)).await?;
        identity.stage = Stage::Forced;
        self.write_identity(&identity).await?;
        let shards = map.shards();
        let lost: Vec<_> =
            shards.filter(|shard| !kept.contains(shard) || left.contains(shard)).collect();
        let shards = kept.len();
        self.audit(&format!(
            "{shards} shards kept; local replica missing or outdated for [{}]; {snapshots}",
            list(&lost)
        ))
        .await?;
        if !lost.is_empty() {
            tracing::warn!(
                ?lost,
                "this node's replicas of these shards are missing or outdated; they start empty \
                 or from the outdated data"
            );
        }
        Ok(lost)
    }

    /// Deletes snapshots that cover events missing from this node's log. Returns a summary for the
    /// audit log, and the [site's lineage](lineage_store::of_site), which also needs the open log.
    async fn drop_lost_snapshots(
        &self,
        identity: &Identity,
        kept: &[ShardId],
    ) -> Result<(String, Option<Lineage>), ClusterError> {
        let names =
            |disk: &dyn Disk, dir: &Path| disk.list(dir).map_err(|error| file_error(dir, &error));
        // Also match the salvaged copy of a damaged store, which takes the store's name when it is
        // opened.
        if !self.blocking(names).await?.iter().any(|name| name.starts_with(SNAPSHOTS)) {
            return Ok(("no snapshots".into(), None));
        }
        let alone = Arc::new(NoPeers(identity.member()));
        let mut replication = Replication::new(alone);
        replication.timing = self.config.timing();
        let log = self.log_config(identity).await?;
        let groups = self.open.open(log, self.env.clone(), replication).await?;
        let led = self.wait_for_leadership(&*groups, kept).await;
        let dropped = self.drop_lost(&*groups, &led, kept).await;
        let of_site = match led.contains(&ShardId(0)) {
            true => lineage_store::of_site(&*groups).await,
            false => Ok(None),
        };
        groups.shutdown().await;
        Ok((dropped?, of_site?))
    }

    /// Waits for this node to lead the groups, and returns those that it leads. Only for those does
    /// it know how much of its log is committed.
    async fn wait_for_leadership(&self, groups: &dyn Groups, kept: &[ShardId]) -> Vec<ShardId> {
        // The node waits for its old peers before it starts an election.
        let election = Duration::from_millis(self.config.timing.election_max_ms);
        let until = Instant::now() + LEADER_TIMEOUT + 4 * election;
        let mut led = Vec::new();
        for shard in kept {
            loop {
                match groups.barrier(*shard).await {
                    Ok(_) => break led.push(*shard),
                    Err(error) if Instant::now() >= until => {
                        break tracing::error!(shard = shard.0, %error, "this node did not become the shard's leader in time; its \
                                 snapshots are not checked");
                    }
                    Err(_) => sleep(POLL_INTERVAL).await,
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
        let options = SnapshotOptions::default();
        let env = self.env.clone();
        let keyring = self.config.encryption.loaded();
        let snapshots = RedbSnapshots::open_with_keyring(path, options, keyring, env).await?;
        let store = snapshots.clone();
        let entities = self.env.offload(move || store.entities()).await;
        let done = match entities.unwrap_or(Err(SnapshotError::Closed)) {
            Ok(entities) => {
                let store = &*snapshots;
                let check = |entity: EntityId| async move {
                    let shard = groups.shard_map().of(&entity);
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
                let checks = stream::iter(entities).map(check).buffer_unordered(CONCURRENCY);
                checks.try_collect::<Vec<_>>().await
            }
            Err(error) => Err(ClusterError::from(error)),
        };
        snapshots.shutdown().await;
        let done = done?;
        let count = |outcome| done.iter().filter(|done| **done == outcome).count();
        Ok(format!(
            "snapshots of {} entities dropped because their events are lost; snapshots of {} \
             entities kept because they are unchecked or are the only record of deleted events",
            count(Checked::Dropped),
            count(Checked::Left)
        ))
    }
}

/// Checks that the node is not running. If its files were changed while it ran, it would continue
/// and then fail its next start. The lock is released immediately, because the log takes it when it
/// opens.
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

/// Deletes an entity's snapshots that are ahead of its events, if the last event is known.
async fn drop_ahead(
    snapshots: &RedbSnapshots,
    entity: &EntityId,
    head: Option<Head>,
) -> Result<Checked, SnapshotError> {
    let Some(Head { last_seq: last, deleted_to }) = head else {
        tracing::error!(%entity, "cannot read the entity's events; keeping its snapshots");
        return Ok(Checked::Left);
    };
    let fitting = Criteria::between(deleted_to, last);
    if deleted_to > Seq::ZERO && snapshots.load(entity, fitting).await?.is_none() {
        // The entity cannot run, so its sequence numbers are not reused, and an operator may want
        // to inspect the state.
        tracing::error!(%entity, %last, "the entity's old events are deleted, and no snapshot \
                                         matches its remaining events");
        return Ok(Checked::Left);
    }
    let ahead = Criteria { min_seq: Seq(last.0.saturating_add(1)), ..Criteria::ALL };
    if snapshots.delete(entity, ahead).await? == 0 {
        return Ok(Checked::Good);
    }
    tracing::warn!(%entity, %last, "dropped the entity's newer snapshots because their events \
                                    are lost");
    Ok(Checked::Dropped)
}
