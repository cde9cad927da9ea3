//! The caller's side of an inspection.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, Seq, ShardId, Tenant, Timestamp, id::check_kind};
use duractor_snapshot::Snapshot;
use futures_util::future::BoxFuture;

use super::{
    delete,
    model::{
        CallChange, Ending, EntityInfo, EventContents, EventInfo, EventPage, EventRange, KindInfo,
        Listed, Quarantine, StateInfo,
    },
    owner,
    wire::{EventHeader, InspectShard, Query, Reply, StoredEvents, StoredState},
};
use crate::{
    codec::{command::Command, json::Json},
    entity::{
        error::AskError,
        system_state::{is_reserved, retry::Retry},
    },
    runtime::{
        dispatch,
        failing_work::{FailingWork, WorkName},
        node_context::{AllKinds, NodeContext},
        remote_inspect,
        wakeups::shard_address,
    },
    services::{query::keys::Search, schemas::StoredSchemas},
    support::task::deadline,
};

/// How long a shard has to reply.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Inspects and repairs entities by name, without their Rust types. Get it from
/// [`Node::inspect`](crate::Node::inspect).
///
/// Each request goes to the owner of the shard, so any node answers for the whole cluster. Reads see
/// everything that was committed before they began. They start no entity and write nothing.
///
/// A read fails with [`AskError::Unavailable`] if the shard does not reply within 3 seconds. Lists
/// report such shards as [gaps](crate::inspect::Gap) instead.
///
/// # Examples
///
/// ```
/// use duractor::{EntityId, Node, Seq, inspect::EventRange};
///
/// # async fn print(node: &Node) -> Result<(), duractor::BoxError> {
/// let order = EntityId::new("order", "17")?;
/// if let Some(page) = node.inspect().events(&order, EventRange::Before(Seq::MAX), 10).await? {
///     for event in page.events {
///         println!("{} {} {:?}", event.seq, event.name, event.contents.map(|it| it.json));
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Inspector {
    pub(crate) shared: Arc<NodeContext>,
    kinds: AllKinds,
}

/// This node.
impl Inspector {
    pub(crate) fn new(shared: Arc<NodeContext>, kinds: AllKinds) -> Self {
        Self { shared, kinds }
    }

    /// Lists the application's kinds that are registered on this node, with its own counts.
    #[must_use]
    pub fn local_kinds(&self) -> Vec<KindInfo> {
        let quarantined = self.shared.observed.quarantined.select(|entity, _| Some(entity.clone()));
        let own = self.kinds.iter().filter(|kind| !is_reserved(kind.name()));
        own.map(|kind| KindInfo {
            kind: kind.name().to_owned(),
            active: kind.active(),
            quarantined: quarantined.iter().filter(|it| it.kind() == kind.name()).count(),
        })
        .collect()
    }

    /// Lists the first `limit` entities that this node has quarantined.
    #[must_use]
    pub fn local_quarantined(&self, limit: usize) -> Listed<Quarantine> {
        let mut total = 0;
        let items = owner::quarantined(&self.shared, |_| {
            total += 1;
            total <= limit
        });
        Listed { items, total, gaps: Vec::new() }
    }

    /// Lists this node's part of [`failing_work`](Self::failing_work).
    #[must_use]
    pub fn local_failing_work(&self, limit: usize) -> Listed<FailingWork> {
        let (items, total) = self.shared.failing_work(limit);
        Listed { items, total, gaps: Vec::new() }
    }
}

/// One kind or entity. The methods that return an `Option` return `None` if nothing is stored.
/// They fail with [`AskError::Erased`] if the entity was erased.
impl Inspector {
    /// Returns one page of a kind's keys, like [`Node::keys`](crate::Node::keys). The kind need not
    /// be registered. The framework's own kinds have no keys.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::InvalidId`] or [`AskError::Unavailable`].
    pub async fn keys(
        &self,
        kind: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<String>, AskError> {
        self.keys_in(&Tenant::DEFAULT, kind, after, limit).await
    }

    /// Returns one page of a tenant's keys, like [`keys`](Self::keys).
    ///
    /// # Errors
    ///
    /// The same as for `keys`.
    pub async fn keys_in(
        &self,
        tenant: &Tenant,
        kind: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<String>, AskError> {
        check_kind(kind)?;
        let limit = if is_reserved(kind) { 0 } else { limit };
        let ask = |address: EntityId, request| -> BoxFuture<'_, _> {
            Box::pin(async move {
                let found =
                    dispatch::ask(&self.shared, &address, &request, (true, deadline(TIMEOUT)));
                found.await.map_err(|it| failed_read(self.shard_of(&address), it))
            })
        };
        Search::begin(tenant, kind, after, limit, &self.shared.map)?.run(&ask).await
    }

    /// Describes an entity, without payloads.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Unavailable`], or the journal's error if it cannot be read.
    pub async fn entity(&self, entity: &EntityId) -> Result<Option<EntityInfo>, AskError> {
        self.read(self.shard_of(entity), Query::Entity { entity: entity.clone() }).await?.parse()
    }

    /// Returns an entity's state. If the current state cannot be recovered, returns the last one
    /// that can, with the reason. For a kind that is not registered, that is the newest snapshot.
    ///
    /// # Errors
    ///
    /// The same as for [`entity`](Self::entity).
    pub async fn state(&self, entity: &EntityId) -> Result<Option<StateInfo>, AskError> {
        let query = Query::State { entity: entity.clone() };
        let mut reply = self.read(self.shard_of(entity), query).await?;
        let stored: Option<StoredState> = reply.parse()?;
        let Some(StoredState { revision, version, error }) = stored else { return Ok(None) };
        let Some(state) = reply.attachments.pop() else {
            return Ok(Some(StateInfo { revision, json: None, error }));
        };
        let entity = entity.clone();
        let timestamp = Timestamp(0);
        let image = Snapshot { entity, seq: revision, timestamp, schema_version: version, state };
        Ok(Some(match self.render(move |schemas| schemas.state_json(&image)).await? {
            Ok(json) => StateInfo { revision, json: Some(json), error },
            Err(why) => {
                let error =
                    error.map_or_else(|| why.to_string(), |error| format!("{error}; {why}"));
                StateInfo { revision, json: None, error: Some(error) }
            }
        }))
    }

    /// Returns up to `limit` events with their contents. A page of several events has at most 1 MiB
    /// of payloads and metadata. The kind need not be registered.
    ///
    /// # Errors
    ///
    /// The same as for [`entity`](Self::entity).
    pub async fn events(
        &self,
        entity: &EntityId,
        range: EventRange,
        limit: usize,
    ) -> Result<Option<EventPage>, AskError> {
        let Some(mut page) = self.page(entity, (range, limit), true).await? else {
            return Ok(None);
        };
        let kind = entity.kind().to_owned();
        let render = move |schemas: &StoredSchemas| {
            for EventInfo { name, version, contents, .. } in &mut page.events {
                let Some(contents) = contents else { continue };
                contents.json = schemas.readable_event(&kind, (name, *version), &contents.payload);
            }
            Some(page)
        };
        self.render(render).await
    }

    /// Returns events like [`events`](Self::events), but without their contents.
    ///
    /// # Errors
    ///
    /// The same as for [`entity`](Self::entity).
    pub async fn timeline(
        &self,
        entity: &EntityId,
        range: EventRange,
        limit: usize,
    ) -> Result<Option<EventPage>, AskError> {
        self.page(entity, (range, limit), false).await
    }

    /// Clears an entity's quarantine, like
    /// [`EntityRef::clear_quarantine`](crate::EntityRef::clear_quarantine). Returns `false` if it
    /// was not quarantined.
    ///
    /// # Errors
    ///
    /// Fails like a command. It is safe to repeat.
    pub async fn clear_quarantine(&self, entity: &EntityId) -> Result<bool, AskError> {
        match remote_inspect::release(&self.shared, entity, deadline(TIMEOUT)).await {
            // The owner has not registered the kind.
            Err(AskError::UnknownCommand { .. }) => Ok(false),
            released => released,
        }
    }

    /// Deletes an entity, like [`EntityRef::delete`](crate::EntityRef::delete). Returns `false` if
    /// it did not exist.
    ///
    /// # Errors
    ///
    /// Fails like a command to the entity, and with [`AskError::UnknownCommand`] if the shard's
    /// owner has not registered the kind or it is one of the framework's own.
    pub async fn delete(&self, entity: &EntityId) -> Result<bool, AskError> {
        delete::request(&self.shared, entity, TIMEOUT).await
    }

    /// Delivers an entity's abandoned delivery with this number again, or all of them. Returns the
    /// number of each and what became of it, once that is committed.
    ///
    /// Each abandoned delivery is retried at most once, however often this is called. One that has
    /// a [risk](crate::inspect::RetryRisk) is retried only with `force`.
    ///
    /// # Errors
    ///
    /// Fails like a command to the entity, and with [`AskError::UnknownCommand`] if the shard's
    /// owner has not registered the kind . It is safe to repeat.
    pub async fn retry_deliveries(
        &self,
        entity: &EntityId,
        number: Option<u64>,
        force: bool,
    ) -> Result<Option<Vec<(u64, Retry)>>, AskError> {
        let query = Query::Retry { entity: entity.clone(), number, force };
        self.ask(self.shard_of(entity), query).await?.parse()
    }

    /// Discards an entity's abandoned delivery with this number, or all of them, so that they can
    /// never be retried. Returns how many there were, once that is committed.
    ///
    /// # Errors
    ///
    /// The same as for [`retry_deliveries`](Self::retry_deliveries). Some may have been discarded
    /// then.
    pub async fn discard_deliveries(
        &self,
        entity: &EntityId,
        number: Option<u64>,
    ) -> Result<usize, AskError> {
        let query = Query::Discard { entity: entity.clone(), number };
        self.ask(self.shard_of(entity), query).await?.parse()
    }

    /// Ends a delivery or reminder that keeps being rejected. It gets one more attempt at once, and
    /// is abandoned only if that is rejected too. This waits for about 2 seconds at most.
    ///
    /// An abandoned delivery can be [retried](Self::retry_deliveries). Its outcome is
    /// [`GivenUp`](crate::entities::DeliveryError::GivenUp) with `reason`, and is dropped if the
    /// sender rejects it. A repeating reminder continues with its next occurrence.
    ///
    /// # Errors
    ///
    /// Fails like a command to the entity, and with [`AskError::UnknownCommand`] if the shard's
    /// owner has not registered the kind. It is safe to repeat.
    pub async fn end_work(
        &self,
        entity: &EntityId,
        work: WorkName,
        reason: &str,
    ) -> Result<Ending, AskError> {
        let query = Query::EndWork { entity: entity.clone(), work, reason: reason.to_owned() };
        self.ask(self.shard_of(entity), query).await?.parse()
    }

    /// Retries or fails a pending call to an activity. Returns `false` if the entity has no such
    /// call, and otherwise `true` once the change is committed.
    ///
    /// # Errors
    ///
    /// Fails like a command to the entity, and with [`AskError::UnknownCommand`] if the shard's
    /// owner has not registered the kind. It is safe to repeat.
    pub async fn change_call(
        &self,
        entity: &EntityId,
        number: u64,
        change: CallChange,
    ) -> Result<bool, AskError> {
        let query = Query::ChangeCall { entity: entity.clone(), number, change };
        self.ask(self.shard_of(entity), query).await?.parse()
    }

    pub(crate) async fn page(
        &self,
        entity: &EntityId,
        (range, limit): (EventRange, usize),
        contents: bool,
    ) -> Result<Option<EventPage>, AskError> {
        let query = Query::Events { entity: entity.clone(), range, limit, contents };
        let reply = self.read(self.shard_of(entity), query).await?;
        let StoredEvents { revision, deleted_to, events } = reply.parse()?;
        let mut payloads = reply.attachments.into_iter();
        let info = |header: EventHeader| {
            let EventHeader { seq, timestamp, name, version, request_id, payload_bytes, metadata } =
                header;
            let is_system = is_reserved(&name);
            let json = Ok(serde_json::Value::Null);
            let contents = payloads.next().map(|payload| EventContents { metadata, payload, json });
            EventInfo {
                seq,
                timestamp,
                name,
                version,
                is_system,
                request_id,
                payload_bytes,
                contents,
            }
        };
        let events = events.into_iter().map(info).collect();
        Ok((revision > Seq::ZERO).then_some(EventPage { revision, deleted_to, events }))
    }

    /// Renders stored data off the runtime's threads, because it can be large.
    pub(crate) async fn render<T: Send + 'static>(
        &self,
        render: impl FnOnce(&StoredSchemas) -> T + Send + 'static,
    ) -> Result<T, AskError> {
        let schemas = StoredSchemas::of(&self.shared).await?;
        self.shared.env.offload(move || render(&schemas)).await.ok_or(AskError::ShuttingDown)
    }
}

/// Sending queries.
impl Inspector {
    pub(super) async fn read(&self, shard: ShardId, query: Query) -> Result<Reply, AskError> {
        self.ask(shard, query).await.map_err(|error| failed_read(shard, error))
    }

    async fn ask(&self, shard: ShardId, query: Query) -> Result<Reply, AskError> {
        self.ask_shard(shard, &InspectShard { query: Json(query) }).await
    }

    /// Sends another service's read to the owner of a shard.
    pub(crate) async fn read_command<C: Command>(
        &self,
        shard: ShardId,
        command: &C,
    ) -> Result<C::Reply, AskError> {
        self.ask_shard(shard, command).await.map_err(|error| failed_read(shard, error))
    }

    async fn ask_shard<C: Command>(
        &self,
        shard: ShardId,
        command: &C,
    ) -> Result<C::Reply, AskError> {
        let index = shard_address(&Tenant::DEFAULT, shard, &self.shared.map.get())?;
        dispatch::ask(&self.shared, &index, command, (true, deadline(TIMEOUT))).await
    }

    pub(super) fn shards(&self) -> u16 {
        self.shared.journal.shards()
    }

    pub(crate) fn shard_of(&self, entity: &EntityId) -> ShardId {
        self.shared.map.of(entity)
    }
}

/// Reports a transient failure as [`AskError::Unavailable`], because a read has no outcome that
/// could be unknown.
fn failed_read(shard: ShardId, error: AskError) -> AskError {
    let reason = match error {
        AskError::Timeout { .. } | AskError::Lost { .. } | AskError::OutcomeUnknown { .. } => {
            format!("its owner did not reply within {TIMEOUT:?}")
        }
        AskError::NotOwner { .. } => "it has no leader that this node can reach".to_owned(),
        AskError::Unavailable { reason, .. } => reason,
        error if error.is_transient() => error.to_string(),
        error => return error,
    };
    AskError::Unavailable { shard, reason }
}
