//! A client's stores.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{EntityId, Env, Tenant};
use futures_util::future::BoxFuture;

use super::{Client, query};
use crate::{
    entity::{erased_effect::Options, error::AskError, system_state::Call},
    services::{
        query::source::Source,
        store::{
            Storable, Store,
            backend::{Backend, Target},
            totals::Stores,
        },
        transaction::{TransactionError, TransactionReplies, remote::Plan},
    },
    sharding::router::Outgoing,
    support::task::deadline,
};

impl Client {
    /// Returns the store of this type, like [`Node::store`](crate::Node::store). If the type differs
    /// from the one that the cluster recorded, its operations fail with [`AskError::Codec`].
    #[must_use]
    pub fn store<T: Storable>(&self) -> Store<T> {
        self.store_in(Tenant::DEFAULT)
    }

    pub(in crate::node) fn store_in<T: Storable>(&self, tenant: Tenant) -> Store<T> {
        Store::new(Arc::new(ClientBackend(self.clone())), tenant)
    }
}

struct ClientBackend(Client);

impl Backend for ClientBackend {
    fn env(&self) -> &Env {
        &self.0.inner.env
    }

    fn shared(&self) -> &Arc<Stores> {
        &self.0.inner.stores
    }

    fn source(&self) -> Source {
        // Every command checks the shape of the values.
        query::source(&self.0.inner, Vec::new())
    }

    fn admit(&self, _: &EntityId) -> Result<(), AskError> {
        Ok(())
    }

    fn send<'a>(
        &'a self,
        target: &'a Target<'a>,
        Call { command, version, payload }: &'a Call,
        mut options: Options,
    ) -> BoxFuture<'a, Result<Bytes, AskError>> {
        let inner = &*self.0.inner;
        let entity = target.entity;
        let until = deadline(target.timeout);
        options.metadata.join_current_trace(inner.tracer.get());
        Box::pin(async move {
            let outgoing =
                Outgoing { entity, command, version: *version, payload, options: &options };
            Ok(inner.send(&outgoing, target.shape, (true, until)).await?.1)
        })
    }

    fn keys<'a>(
        &'a self,
        (tenant, kind): (&'a Tenant, &'a str),
        after: Option<&'a str>,
        max: usize,
    ) -> BoxFuture<'a, Result<Vec<String>, AskError>> {
        Box::pin(self.0.keys_in(tenant, kind, after, max))
    }

    fn transact(&self, plan: Plan) -> BoxFuture<'_, Result<TransactionReplies, TransactionError>> {
        self.0.run_plan(plan)
    }
}
