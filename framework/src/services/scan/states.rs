//! The states of a kind's entities, as Rust values or as JSON.

use std::sync::Arc;

use duractor_journal::{EntityId, Seq, Tenant, Timestamp, follow::Filter};
use futures_util::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use serde_json::Value;

use super::{
    Scanner,
    wire::{Item, Subject},
};
use crate::{
    codec::read_state,
    entity::{error::AskError, event_sourced::EventSourced, state_machine::image},
    runtime::node_context::NodeContext,
    services::{
        inspect::{Cursor, Inspector, Scanned},
        query::error::QueryError,
        schemas::StoredSchemas,
    },
};

/// An entity's state, as a scan has found it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntityState<S> {
    /// The entity, which includes its tenant.
    pub entity: EntityId,
    /// The sequence number of the entity's newest event.
    pub revision: Seq,
    /// The time of that event, or of a snapshot that was taken after it.
    pub updated: Timestamp,
    /// The state.
    pub state: S,
}

/// The stream of [`Node::states`](crate::Node::states).
pub type States<S> = BoxStream<'static, Result<EntityState<S>, QueryError>>;

fn scanner(shared: Arc<NodeContext>, kind: &str, tenant: Option<&Tenant>) -> Scanner {
    let mut filter = Filter::default();
    filter.kinds = vec![kind.to_owned()];
    filter.tenant = tenant.map(Into::into).unwrap_or_default();
    Scanner::new(shared, Subject::State, filter)
}

/// Converts a scan's item with `read`, which gets the state as a snapshot.
fn convert<S>(
    (entity, item): (EntityId, Item),
    read: impl FnOnce(&duractor_snapshot::Snapshot) -> Result<S, String>,
) -> Result<EntityState<S>, QueryError> {
    let reason = match item {
        Item::State(image) => {
            let snapshot = image.into_snapshot(entity.clone());
            let (revision, updated) = (snapshot.seq, snapshot.timestamp);
            match read(&snapshot) {
                Ok(state) => return Ok(EntityState { entity, revision, updated, state }),
                Err(reason) => reason,
            }
        }
        Item::Unreadable(reason) => reason,
        Item::Work(_) | Item::Run(..) => "its owner has not sent a state".to_owned(),
    };
    Err(QueryError::UnreadableState { entity, reason })
}

/// Renders the state in a scan's item.
pub(crate) fn render(
    schemas: &StoredSchemas,
    item: (EntityId, Item),
) -> Result<EntityState<Value>, QueryError> {
    convert(item, |snapshot| schemas.state_json(snapshot).map_err(|error| error.to_string()))
}

/// Implements [`Node::states`](crate::Node::states).
pub(crate) fn states<E: EventSourced>(
    shared: Arc<NodeContext>,
    tenant: Option<&Tenant>,
) -> States<E::State> {
    let Some(version) = shared.registry(E::KIND).map(|it| it.settings().state_version) else {
        return stream::iter([Err(AskError::NotRegistered { kind: E::KIND }.into())]).boxed();
    };
    let decode = move |snapshot: &duractor_snapshot::Snapshot| {
        let parts = image::split(image::generation(&snapshot.state).1)?;
        match read_state(parts.state) {
            Ok((state, [])) if snapshot.schema_version == version => Ok(state),
            _ => Err("its owner runs a release with another type of state".to_owned()),
        }
    };
    items(scanner(shared, E::KIND, tenant)).map(move |item| convert(item?, decode)).boxed()
}

fn items(scanner: Scanner) -> BoxStream<'static, Result<(EntityId, Item), AskError>> {
    let steps = stream::try_unfold(scanner, async |mut scanner| {
        let items = scanner.step().await?;
        Ok::<_, AskError>(items.map(|items| (stream::iter(items.into_iter().map(Ok)), scanner)))
    });
    steps.try_flatten().boxed()
}

/// Scans of states.
impl Inspector {
    /// Returns one step of a scan of a kind's states as JSON, like
    /// [`Node::states`](crate::Node::states). It has at most `limit` items, and no gaps.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Unavailable`] if the shard does not reply.
    pub async fn states(
        &self,
        (kind, tenant): (&str, Option<&Tenant>),
        from: Cursor,
        limit: usize,
    ) -> Result<Scanned<Result<EntityState<Value>, QueryError>>, AskError> {
        let mut scanner = scanner(self.shared.clone(), kind, tenant);
        let is_valid = from.shard.0 < self.shared.map.count();
        (scanner.next, scanner.limit) = (is_valid.then_some(from), limit);
        let items = scanner.step().await?.unwrap_or_default();
        let all = move |it: &StoredSchemas| items.into_iter().map(|one| render(it, one)).collect();
        Ok(Scanned { items: self.render(all).await?, next: scanner.next, gaps: Vec::new() })
    }
}
