//! The [`Consensus`], [`Archive`] and [`Maintenance`] of [`LogJournal`].

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::BoxFuture;

use super::LogJournal;
use crate::{
    changes::{Changes, Hold},
    encryption::KeyUsage,
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId, Term},
    journal::{Archive, Consensus, Maintenance, Ownerships, Pending, owned_forever},
    log::group_log::GroupState,
    origin::Directory,
    raft::status::Role,
    scrub::ScrubStatus,
    stats::JournalStats,
    tier::Tier,
};

impl Consensus for LogJournal {
    fn barrier(&self, shard: ShardId) -> Pending<Position> {
        let replica = self.replica(shard);
        Box::pin(async move { replica?.barrier().await })
    }

    fn confirm(&self, shard: ShardId, epoch: Term) -> Pending<()> {
        let replica = self.replica(shard);
        Box::pin(async move {
            let replica = replica?;
            replica.barrier().await?;
            // Read the epoch after the barrier, so that it reflects every earlier claim.
            let current = replica.log.state().epoch;
            if current == epoch {
                return Ok(());
            }
            Err(JournalError::StaleEpoch { shard, stale: epoch, current })
        })
    }

    fn is_confirmed(&self, shard: ShardId, epoch: Term) -> bool {
        self.replica(shard).is_ok_and(|replica| replica.is_confirmed(epoch))
    }

    fn has_lease(&self, shard: ShardId) -> bool {
        self.registry.replica(shard).is_some_and(|replica| replica.has_lease())
    }

    fn overlap(&self, shard: ShardId) -> Duration {
        self.registry.replica(shard).map(|replica| replica.overlap()).unwrap_or_default()
    }

    fn grace(&self, shard: ShardId, epoch: Term) -> Duration {
        let replica = self.registry.replica(shard);
        replica.map(|it| it.proposals.grace(epoch, it.whole_grace())).unwrap_or_default()
    }

    fn enable_early_elections(&self) {
        self.repair_worker.peers.early_elections.store(true, Ordering::Relaxed);
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        self.registry.replica(shard).is_some_and(|replica| replica.role() != Role::Outside)
    }

    fn monotonic_read(&self, entity: &EntityId) -> Pending<()> {
        // A single node applies its whole log again while it opens.
        if self.single_node.load(Ordering::Acquire) {
            return Box::pin(std::future::ready(Ok(())));
        }
        self.log.group(self.log.map().of(entity)).monotonic_read(entity.clone())
    }

    fn on_all_voters(&self, shard: ShardId) -> Pending<()> {
        let replica = self.replica(shard);
        Box::pin(async move { replica?.on_all_voters().await })
    }

    fn ownerships(&self) -> Ownerships {
        if self.single_node.load(Ordering::Acquire) {
            // No other node can ever lead, so reads need no confirmation.
            return owned_forever(self.log.shards());
        }
        self.registry.ownerships()
    }
}

impl Archive for LogJournal {
    fn hold(&self, shard: ShardId) -> Result<Hold, JournalError> {
        let replica = self.replica(shard)?;
        let (guard, term, in_flight) = self.known(shard)?.hold()?;
        let last = replica.log.state().last.unwrap_or_default().index;
        Ok(Hold::new(guard, async move {
            let lost = || {
                let reason = "its leadership was in doubt while its writes were held".into();
                JournalError::Unavailable { shard, reason }
            };
            let index = match in_flight {
                Some(committed) => committed.await.map_err(|_| lost())?,
                None => last,
            };
            // After a barrier, any entry that a later leader has committed is applied here.
            replica.barrier().await?;
            match replica.log.state().applied {
                Some(applied) if applied.term == term.0 && applied.index >= index => {
                    Ok(Position::new(index, u16::MAX))
                }
                _ => Err(lost()),
            }
        }))
    }

    fn changes(
        &self,
        shard: ShardId,
        after: Position,
        through: Position,
        max_bytes: usize,
    ) -> Pending<Changes> {
        let replica = self.replica(shard);
        let damage_reporter = self.damage_reporter.clone();
        Box::pin(async move {
            let read = replica?.log.changes((after, through), max_bytes).await;
            read.inspect_err(|error| damage_reporter.report(shard, error))
        })
    }

    fn deleted_since(
        &self,
        shard: ShardId,
        since: Position,
        after: Option<&EntityId>,
        max: usize,
    ) -> Pending<Vec<(EntityId, Seq)>> {
        let after = after.cloned();
        let replica = self.replica(shard);
        Box::pin(async move {
            let log = replica?.log.clone();
            let GroupState { applied, epoch, .. } = log.state();
            let mut image = log.image(applied.unwrap_or_default(), epoch).await?;
            let list = move || image.narrow(since, after).and_then(|()| image.next_deleted(max));
            log.env().offload(list).await.unwrap_or(Err(JournalError::Closed))
        })
    }
}

impl Maintenance for LogJournal {
    fn stopped(&self) -> BoxFuture<'static, JournalError> {
        let log = self.log.clone();
        Box::pin(async move { log.stopped().await })
    }

    fn rest_after(&self, worked: Duration) -> Duration {
        self.log.rest_after(worked)
    }

    fn key_usage(&self) -> Vec<KeyUsage> {
        self.log.key_usage()
    }

    fn scrub_status(&self) -> Option<ScrubStatus> {
        self.scrub.status()
    }

    fn start_scrub(&self) -> bool {
        self.scrub.request()
    }

    fn tier(&self) -> Option<&dyn Tier> {
        self.log.tier()
    }

    fn directory(&self) -> Option<Arc<dyn Directory>> {
        Some(self.log.directory())
    }

    fn stats(&self) -> Option<JournalStats> {
        let replicas =
            (0..self.log.shards()).filter_map(|shard| self.registry.stats(ShardId(shard)));
        let (index_bytes, cache_bytes) = self.log.memory();
        Some(JournalStats {
            commits: self.proposals.iter().map(|proposals| proposals.commits.read()).sum(),
            fsyncs: self.log.fsyncs(),
            log_bytes: self.log.usage().bytes,
            index_bytes,
            cache_bytes,
            lookup_bytes: self.log.lookup_bytes(),
            replicas: replicas.collect(),
        })
    }
}
