//! The operations on a node that replication between sites needs, and its requests to shard owners.

use std::{
    sync::{Arc, Weak, atomic::Ordering::SeqCst},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{EntityId, EventRecord, Seq, ShardId, Tenant, Term};
use duractor_snapshot::Snapshot;
use futures_util::{
    FutureExt,
    future::{BoxFuture, try_join_all},
    stream::BoxStream,
};
use tokio::time::{sleep, timeout};

use super::{
    role::{self, SiteStream},
    watch::SiteHooks,
};
use crate::{
    Command,
    cluster::model::site::SiteRecord,
    config::SiteSection,
    entity::error::AskError,
    runtime::{
        dispatch,
        node_context::{CLAIM_TIMEOUT, NodeContext, not_claimed},
        service::Inbound,
        wakeups::shard_address,
    },
    services::{erasure::service::Erasures, export, schemas},
    support::task::deadline,
};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

type Chunks<T> = BoxStream<'static, Result<T, AskError>>;
pub(super) type Pending<'a, T> = BoxFuture<'a, Result<T, AskError>>;

/// A request to a shard's owner, which replies with its writer epoch and the hooks' answer. Without
/// a body, the owner waits until the current role is in effect. With an empty one, it replies with 1
/// in place of the epoch if it is still asking the other sites.
#[derive(Command)]
#[command(reply = (u64, Bytes), name = "duractor.site")]
pub(crate) struct AskSite {
    body: Option<Bytes>,
}

/// Handles a request for a shard that this node owns. It runs to its end even if the caller has
/// stopped waiting.
pub(super) async fn inbound(inbound: Inbound<AskSite>) -> Result<(u64, Bytes), AskError> {
    let Inbound { shared, shard, command, .. } = inbound;
    let Some(body) = command.body else {
        let epoch = timeout(CLAIM_TIMEOUT, role_in_effect(&shared, shard)).await;
        return Ok((epoch.map_err(|_| not_claimed(shard))??.0, Bytes::new()));
    };
    if body.is_empty() {
        shared.confirm(shard).await?;
        return Ok((shared.site().is_asking().into(), body));
    }
    let hooks = shared.site().hooks.get().and_then(Weak::upgrade).ok_or_else(|| {
        AskError::unavailable(shard, "its owner is starting, or has no site.name")
    })?;
    shared.confirm(shard).await?;
    Ok((0, hooks.answer(shard, body).await?))
}

/// Waits until this node owns a shard under the current role, and no other node can run its
/// singletons. Returns the epoch.
async fn role_in_effect(shared: &NodeContext, shard: ShardId) -> Result<Term, AskError> {
    let owned = shared.shard(shard).ok_or(AskError::ShuttingDown)?;
    role::read(shared).await.map_err(AskError::journal)?;
    let version = role::version_in_effect(shared);
    loop {
        owned.hold.settled_epoch().await?;
        if shared.site().claimed_version(shard).load(SeqCst) >= version
            && let Some(epoch) = owned.hold.exclusive_epoch()
        {
            return shared.confirm(shard).await.map(|()| epoch);
        }
        sleep(POLL_INTERVAL).await;
        role::refresh(shared).await.map_err(AskError::journal)?;
    }
}

/// A node's side of the replication between sites.
#[derive(Clone)]
pub struct SiteRuntime {
    pub(crate) shared: Arc<NodeContext>,
}

impl SiteRuntime {
    /// Sets the receiver of [`ask`](Self::ask). Only the first call has an effect.
    pub fn attach(&self, hooks: Weak<dyn SiteHooks>) {
        self.shared.site().hooks.get_or_init(|| hooks);
    }

    /// Returns the node's settings.
    #[must_use]
    pub fn settings(&self) -> &SiteSection {
        self.shared.site().settings()
    }

    /// Returns the newest record that the node has read, with its sequence number.
    #[must_use]
    pub fn record(&self) -> Option<(Seq, Arc<SiteRecord>)> {
        self.shared.site().record()
    }

    /// Returns the number of the lineage to which the writer epochs and the positions belong.
    #[must_use]
    pub fn base_lineage(&self) -> u64 {
        self.shared.lineage.state().lineage.number()
    }

    /// Returns the epoch under which the node owns a shard, whatever the role.
    #[must_use]
    pub fn epoch(&self, shard: ShardId) -> Option<Term> {
        self.shared.shard(shard)?.hold.epoch().filter(|_| self.shared.status.check_open().is_ok())
    }

    /// Returns whether the node owns a shard or is claiming it.
    #[must_use]
    pub fn leads(&self, shard: ShardId) -> bool {
        self.shared.check_accepts(shard).is_ok()
    }

    /// Waits until the node is known to own a shard, and returns the epoch.
    pub fn confirm(&self, shard: ShardId) -> Pending<'_, Term> {
        Box::pin(async move {
            self.shared.confirm(shard).await?;
            self.epoch(shard).ok_or(AskError::NotOwner { shard, leader: None })
        })
    }

    /// Returns the id of one of the site's streams.
    ///
    /// # Errors
    ///
    /// Fails only if the id is invalid.
    pub fn stream(&self, stream: SiteStream) -> Result<EntityId, AskError> {
        Ok(stream.entity(&self.shared.map.get())?)
    }

    /// Returns the id of the stream that records the site's last promotion, which a restore keeps.
    ///
    /// # Errors
    ///
    /// Fails only if the id is invalid.
    pub fn promotion_stream(&self) -> Result<EntityId, AskError> {
        Ok(role::promotion_entity(&self.shared.map.get())?)
    }

    /// Returns whether the node runs nothing, because it has not confirmed its role since it started.
    #[must_use]
    pub fn is_asking(&self) -> bool {
        self.shared.site().is_asking()
    }

    /// Lets the node act in its role. Call it on the owner of shard 0.
    pub fn end_asking(&self) {
        role::end_asking(&self.shared);
    }

    /// Lets the node act in its role if the owner of shard 0 does.
    pub fn end_asking_with_leader(&self, limit: Duration) -> Pending<'_, ()> {
        Box::pin(async move {
            if self.send(ShardId(0), Some(Bytes::new()), limit).await?.0 == 0 {
                role::read(&self.shared).await.map_err(AskError::journal)?;
                self.end_asking();
            }
            Ok(())
        })
    }

    /// Reads the record from the node's replica.
    pub fn refresh(&self) -> Pending<'_, ()> {
        Box::pin(async { role::refresh(&self.shared).await.map_err(AskError::journal) })
    }

    /// Like [`refresh`](Self::refresh), but sees every change that was committed before the call.
    pub fn read_role(&self) -> Pending<'_, ()> {
        Box::pin(async { role::read(&self.shared).await.map_err(AskError::journal) })
    }

    /// Returns whether the node has the role, but not the site's other streams.
    #[must_use]
    pub fn is_mirrored(&self) -> bool {
        self.shared.mirror.is_used()
    }

    /// Waits until the current role is in effect in every shard. Returns the highest writer epoch.
    pub fn enforce_role(&self, limit: Duration) -> Pending<'_, u64> {
        Box::pin(async move {
            loop {
                let map = self.shared.map.get();
                let asks: Vec<_> = map.shards().map(|it| self.send(it, None, limit)).collect();
                let epochs = try_join_all(asks).await?.into_iter().map(|(epoch, _)| epoch);
                if self.shared.map.count() == map.count() {
                    return Ok(epochs.max().unwrap_or_default());
                }
            }
        })
    }

    /// Sends a request that is safe to repeat to the hooks of a shard's owner.
    pub fn ask(&self, shard: ShardId, request: Bytes, limit: Duration) -> Pending<'_, Bytes> {
        Box::pin(async move { Ok(self.send(shard, Some(request), limit).await?.1) })
    }

    fn send(&self, to: ShardId, body: Option<Bytes>, limit: Duration) -> Pending<'_, (u64, Bytes)> {
        Box::pin(async move {
            let map = &self.shared.map;
            let known = self.shared.map.get();
            let split = || AskError::unavailable(to, "it is being split");
            if to.0 >= known.count() {
                return Err(split());
            }
            // After a split, the address is rejected until the deadline.
            let was_split = async {
                let mut count = known.count();
                while !map.was_split(to, &known) {
                    map.grown(count).await;
                    count += 1;
                }
            };
            let address = shard_address(&Tenant::DEFAULT, to, &known)?;
            let ask = AskSite { body };
            tokio::select! {
                biased;
                reply = dispatch::ask(&self.shared, &address, &ask, (true, deadline(limit))) => reply,
                () = was_split => Err(split()),
            }
        })
    }

    /// Deletes a stream's events up to `to`. With `purge`, every node also removes them from its files.
    pub fn trim(&self, stream: SiteStream, to: Seq, purge: bool) -> Pending<'_, ()> {
        Box::pin(async move {
            let entity = self.stream(stream)?;
            self.trim_entity(entity.clone(), to).await?;
            if purge { self.erasures()?.purge_deleted(entity, to).await } else { Ok(()) }
        })
    }

    /// Deletes the events up to `to` of an entity in shard 0 that needs no snapshot.
    pub fn trim_entity(&self, entity: EntityId, to: Seq) -> Pending<'_, ()> {
        Box::pin(async move {
            let timestamp = self.shared.env.clock.now();
            // Membership changes and offline checks expect a snapshot for all deleted events.
            let state = Bytes::new();
            let empty = Snapshot { entity, seq: to, timestamp, schema_version: 0, state };
            let owner = (ShardId(0), self.confirm(ShardId(0)).await?);
            export::install(&self.shared, owner, vec![(empty, to)], 1).await?;
            Ok(())
        })
    }

    pub(super) fn erasures(&self) -> Result<Arc<Erasures>, AskError> {
        Erasures::of(&self.shared).ok_or(AskError::ShuttingDown)
    }

    /// Returns the cluster's recorded shapes.
    pub fn shapes(&self) -> Pending<'_, Vec<Bytes>> {
        schemas::store::read(self.shared.system_streams()).boxed()
    }

    /// Returns how many shapes the cluster has recorded.
    pub fn shape_count(&self) -> Pending<'_, u64> {
        Box::pin(async {
            let entity = schemas::store::entity(self.shared.map.initial())?;
            Ok(self
                .shared
                .journal
                .head_from(&entity, Seq::MAX)
                .await
                .map_err(AskError::journal)?
                .last_seq
                .0)
        })
    }

    /// Records another site's [`shapes`](Self::shapes), or returns why they conflict with these.
    pub fn adopt_shapes(&self, shapes: Vec<Bytes>) -> Pending<'_, Option<String>> {
        Box::pin(async move { schemas::copied::adopt(&self.shared, &shapes).await })
    }

    /// Formats the records of application entities as the lines of an export.
    pub fn export(&self, records: Chunks<Vec<EventRecord>>) -> Pending<'_, Chunks<Bytes>> {
        export::export_records(&self.shared, records).boxed()
    }
}
