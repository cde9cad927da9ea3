//! State inspection, of the running entity or of a copy recovered on a separate node.

use std::{sync::Arc, time::Duration};

use duractor::{
    AskError, EntityId, EntityRef, Env, EventSourced, Node, Seq,
    tenant::Tenant,
    testing::{inspect, quiet, register_shared},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use super::{
    stores::{Access, StoreHandle, Stores},
    tree::{Tree, difference},
};

/// Timeout for inspecting an entity's state. It exceeds any reasonable restart delay.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(600);

/// Equality function for states, if the user's type has one.
pub(super) type StateEq<S> = fn(&S, &S) -> bool;

/// An observed state.
pub(super) struct ObservedState {
    pub(super) revision: Seq,
    pub(super) tree: Result<Tree, String>,
    /// The state in the snapshot encoding.
    pub(super) bytes: Result<Vec<u8>, String>,
    /// Whether the state survives a round trip through that encoding.
    pub(super) codec: Result<(), String>,
}

/// Inspects instances of one entity id.
pub(super) struct Observer<E: EventSourced> {
    pub(super) entity: Arc<E>,
    pub(super) id: EntityId,
    pub(super) stores: Arc<Stores>,
    pub(super) env: Env,
    pub(super) same: Option<StateEq<E::State>>,
}

impl<E: EventSourced> Observer<E> {
    /// Returns a node's reference to an entity of the same tenant.
    pub(super) fn reference<F: EventSourced>(
        &self,
        node: &Node,
        key: &str,
    ) -> Result<EntityRef<F>, String> {
        node.tenant(Tenant::of(&self.id)).entity(key).map_err(|error| error.to_string())
    }

    /// Returns the state of a running entity.
    pub(super) async fn observe(&self, entity: &EntityRef<E>) -> Result<ObservedState, AskError> {
        let same = self.same;
        let seen =
            inspect(entity, move |state: &E::State, revision| observe_state(state, revision, same));
        let late = |_| Err(AskError::Timeout { entity: self.id.clone() });
        timeout(INSPECT_TIMEOUT, seen).await.unwrap_or_else(late)
    }

    /// Returns the state that a separate node recovers, with or without snapshots.
    pub(super) async fn recover(&self, snapshots: bool) -> Result<ObservedState, String> {
        let access = Access::ReadOnly { snapshots };
        let view = || Arc::new(StoreHandle { stores: self.stores.clone(), access });
        let builder =
            quiet(Node::builder("")).env(self.env.clone()).journal(view()).snapshots(view());
        let started = register_shared(builder, self.entity.clone()).start().await;
        let node = started.map_err(|error| error.to_string())?;
        let entity = self.reference(&node, self.id.local_key())?;
        let seen = self.observe(&entity).await.map_err(|error| error.to_string());
        node.kill().await;
        seen
    }
}

fn observe_state<S: Serialize + DeserializeOwned>(
    state: &S,
    revision: Seq,
    same: Option<StateEq<S>>,
) -> ObservedState {
    let tree = Tree::of(state);
    let bytes = postcard::to_stdvec(state).map_err(|error| error.to_string());
    let codec = survives(state, tree.as_ref(), bytes.as_deref(), same);
    ObservedState { revision, tree, bytes, codec }
}

fn survives<S: Serialize + DeserializeOwned>(
    state: &S,
    tree: Result<&Tree, &String>,
    bytes: Result<&[u8], &String>,
    same: Option<StateEq<S>>,
) -> Result<(), String> {
    let (tree, bytes) = (tree.map_err(Clone::clone)?, bytes.map_err(Clone::clone)?);
    let decoded: S = decode_state(bytes)?;
    if let Some(diff) = difference(["before", "after"], tree, &Tree::of(&decoded)?) {
        return Err(diff);
    }
    match same {
        Some(same) if !same(state, &decoded) => {
            Err("the decoded copy is not equal to the original (`==`), although their encoded \
                 fields are equal"
                .to_owned())
        }
        _ => Ok(()),
    }
}

/// Decodes a state from the snapshot encoding.
pub(super) fn decode_state<S: DeserializeOwned>(bytes: &[u8]) -> Result<S, String> {
    match postcard::take_from_bytes(bytes) {
        Ok((state, [])) => Ok(state),
        Ok((_, rest)) => Err(format!("{} of its {} bytes are left over", rest.len(), bytes.len())),
        Err(error) => Err(format!("failed to decode it: {error}")),
    }
}
