//! A node's stores and batches.

use std::sync::Arc;

use duractor_journal::Tenant;
use futures_util::FutureExt;

use super::{Node, NodeBuilder};
use crate::{
    codec::command::Command,
    entity::{effect::Handle, error::AskError},
    runtime::entity_ref::{Ask, find_kind},
    services::{
        batch::AskBatch,
        store::{Storable, Store, StoreEntity, backend::NodeBackend},
    },
};

impl NodeBuilder {
    /// Registers a [`Store`] of this type. Register it on every node.
    pub fn store<T: Storable>(self) -> Self {
        self.register(StoreEntity::<T>::default())
    }
}

impl Node {
    /// Returns the store of this type, with the same tenant as [`entity`](Self::entity).
    ///
    /// # Errors
    ///
    /// Returns [`AskError::NotRegistered`] if the store is not [registered](NodeBuilder::store).
    pub fn store<T: Storable>(&self) -> Result<Store<T>, AskError> {
        self.store_in(self.own_tenant())
    }

    pub(super) fn store_in<T: Storable>(&self, tenant: Tenant) -> Result<Store<T>, AskError> {
        find_kind::<StoreEntity<T>>(&self.kinds)?;
        Ok(Store::new(Arc::new(NodeBackend(self.shared.clone())), tenant))
    }

    /// Sends many commands, concurrently but in order for each entity. Await the [`AskBatch`] for
    /// their results. Each command keeps its own options, such as a request id.
    pub fn ask_all<E: Handle<C>, C: Command>(
        &self,
        asks: impl IntoIterator<Item = Ask<E, C>>,
    ) -> AskBatch<C::Reply> {
        let request =
            |ask: Ask<E, C>| (Some(ask.entity.id.clone()), async move { ask.await }.boxed());
        AskBatch::new(asks.into_iter().map(request), AskError::commit_status)
    }
}
