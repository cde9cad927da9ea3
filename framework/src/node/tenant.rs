//! Handles that reach the entities of only one tenant.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{Tenant, wait::Boxed};
use futures_util::stream::BoxStream;
use tokio::time::Instant;

use super::{
    Node,
    client::{Client, ClientAsk, ClientRef, transaction::ClientTransaction},
};
use crate::{
    codec::command::Command,
    config::TenantsSection,
    entity::{effect::Handle, error::AskError, event_sourced::EventSourced},
    runtime::entity_ref::{Ask, EntityRef},
    services::{
        batch::AskBatch,
        coordination::{
            Barrier, CoordinationError, CoordinationService, Lock, Semaphore, Session,
            SessionOptions,
        },
        erasure::{self, EraseError, TenantErasure},
        export::{Import, ImportError, ImportReport, Selection},
        query::{events::Events, keys::Deleted, selection::EventQuery},
        store::{Storable, Store},
        transaction::Transaction,
    },
    support::task::deadline,
};

impl Node {
    /// Returns a handle that reaches only the entities of one tenant.
    #[must_use]
    pub fn tenant(&self, tenant: Tenant) -> TenantNode {
        TenantNode { node: Self { scope: None, ..self.clone() }, tenant }
    }

    /// Replaces the tenants' rate limits on this node.
    pub fn set_tenant_limits(&self, limits: &TenantsSection) {
        self.shared.capacity.tenant_limiter.configure(limits);
    }

    /// Returns a handle that addresses this tenant wherever a node addresses the default tenant or
    /// all of them. For the default tenant, that is the node itself.
    pub(super) fn within(&self, tenant: Tenant) -> Self {
        let is_named = !tenant.is_default();
        let scope = is_named.then(|| Arc::new(Scope { tenant, session: OnceLock::new() }));
        Self { scope, ..self.clone() }
    }

    /// Returns the tenant to which this handle's keys belong.
    pub(super) fn own_tenant(&self) -> Tenant {
        self.confine(Tenant::DEFAULT, |_, tenant| tenant.clone())
    }

    /// Restricts a request to this handle's tenant, if it has a named one.
    pub(super) fn confine<T>(&self, request: T, restrict: fn(T, &Tenant) -> T) -> T {
        match &self.scope {
            Some(scope) => restrict(request, &scope.tenant),
            None => request,
        }
    }
}

/// The named tenant that a [`Node`] handle addresses.
pub(super) struct Scope {
    tenant: Tenant,
    session: OnceLock<Session>,
}

impl Scope {
    /// Returns the node's own session for the tenant.
    pub(super) fn session(&self, node: &Node) -> &Session {
        self.session.get_or_init(|| node.tenant(self.tenant.clone()).session())
    }
}

/// A node as one tenant sees it. Get it from [`Node::tenant`]. Cheap to clone.
///
/// Nothing that is obtained from this handle can read, list, query or message another tenant's
/// entities, whatever its keys, prefixes, cursors and request ids contain. Keys are those within
/// the tenant.
#[derive(Clone)]
pub struct TenantNode {
    node: Node,
    tenant: Tenant,
}

impl fmt::Debug for TenantNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TenantNode").field(&self.tenant.as_str()).finish()
    }
}

impl TenantNode {
    /// Returns the tenant.
    #[must_use]
    pub fn tenant(&self) -> &Tenant {
        &self.tenant
    }

    /// Returns a reference to the tenant's entity with this key, like [`Node::entity`].
    ///
    /// # Errors
    ///
    /// The same as for `Node::entity`. A named tenant's keys have at most 254 bytes, less the length
    /// of its name.
    pub fn entity<E: EventSourced>(&self, key: &str) -> Result<EntityRef<E>, AskError> {
        EntityRef::find_in(&self.node.kinds, &self.tenant, key).map(EntityRef::limited)
    }

    /// Returns one page of the tenant's keys, like [`Node::keys`].
    ///
    /// # Errors
    ///
    /// The same as for `Node::keys`.
    pub async fn keys<E: EventSourced>(
        &self,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<String>, AskError> {
        self.node.keys_in(&self.tenant, E::KIND, (after, max), Deleted::Omitted).await
    }

    /// Streams the states of the tenant's entities of a kind, like [`Node::states`].
    pub fn states<E: EventSourced>(&self) -> crate::query::States<E::State> {
        crate::services::scan::states::<E>(self.node.shared.clone(), Some(&self.tenant))
    }

    /// Returns one page of the tenant's keys with the deleted ones, like [`Node::stored_keys`].
    ///
    /// # Errors
    ///
    /// The same as for [`Node::keys`].
    pub async fn stored_keys(
        &self,
        kind: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<String>, AskError> {
        self.node.keys_in(&self.tenant, kind, (after, max), Deleted::Listed).await
    }

    /// Streams the tenant's events that a query selects, like [`Node::events_of`]. This replaces
    /// the query's own tenant.
    pub fn events_of<V: 'static>(&self, query: EventQuery<V>) -> Events<V> {
        self.node.events_of(query.tenant(&self.tenant))
    }

    /// Returns the store of this type with the tenant's keys, like [`Node::store`].
    ///
    /// # Errors
    ///
    /// The same as for [`Node::store`].
    pub fn store<T: Storable>(&self) -> Result<Store<T>, AskError> {
        self.node.store_in(self.tenant.clone())
    }

    /// Sends many commands, like [`Node::ask_all`]. Each goes to the tenant of its reference.
    pub fn ask_all<E: Handle<C>, C: Command>(
        &self,
        asks: impl IntoIterator<Item = Ask<E, C>>,
    ) -> AskBatch<C::Reply> {
        self.node.ask_all(asks)
    }

    /// Starts building a transaction, like [`Node::transaction`]. It fails with
    /// [`Invalid`](crate::TransactionError::Invalid) if it names another tenant's entity.
    pub fn transaction(&self) -> Transaction {
        self.node.transaction().in_tenant(self.tenant.clone())
    }

    /// Opens a session for the tenant's locks, semaphores and barriers, like
    /// [`Node::open_session`].
    #[must_use]
    pub fn open_session(&self, options: SessionOptions) -> Session {
        self.node.open_session(options.in_tenant(&self.tenant))
    }

    /// Returns the node's own session for this tenant.
    fn session(&self) -> Session {
        let CoordinationService { sessions, options, .. } = self.node.services.get();
        let options = options.clone().in_tenant(&self.tenant);
        sessions.own_in_tenant(&self.node.shared, &self.node.kinds, options)
    }

    /// Returns the tenant's lock with this name, like [`Node::lock`]. The node has a separate
    /// session for each tenant, so no tenant can use up the limits of another.
    ///
    /// # Errors
    ///
    /// The same as for [`Session::lock`].
    pub fn lock(&self, name: &str) -> Result<Lock, CoordinationError> {
        self.session().lock(name)
    }

    /// Returns the tenant's semaphore with this name, like [`Node::semaphore`].
    ///
    /// # Errors
    ///
    /// The same as for [`Session::semaphore`].
    pub fn semaphore(&self, name: &str, permits: u32) -> Result<Semaphore, CoordinationError> {
        self.session().semaphore(name, permits)
    }

    /// Returns the tenant's barrier with this name, like [`Node::barrier`].
    ///
    /// # Errors
    ///
    /// The same as for [`Session::barrier`].
    pub fn barrier(&self, name: &str, parties: u32) -> Result<Barrier, CoordinationError> {
        self.session().barrier(name, parties)
    }

    /// Exports the tenant's events, like [`Node::export`]. This replaces the selection's tenant.
    ///
    /// # Errors
    ///
    /// The same as for `Node::export`.
    pub async fn export(
        &self,
        selection: Selection,
    ) -> Result<BoxStream<'static, Result<Bytes, AskError>>, AskError> {
        self.node.export(selection.tenant(self.tenant.clone())).await
    }

    /// Imports lines [into the tenant](Import::into_tenant), like [`Node::import`].
    ///
    /// # Errors
    ///
    /// The same as for `Node::import`.
    pub async fn import(&self, import: Import) -> Result<ImportReport, ImportError> {
        self.node.import(import.into_tenant(self.tenant.clone())).await
    }

    /// [Erases](crate::erasure) all entities of the tenant, and discards their pending deliveries.
    /// **This cannot be undone**, and the tenant's name can never be used again: commands fail with
    /// [`AskError::Erased`], whatever their key.
    ///
    /// The nodes remove the data in the background; see [`Node::is_purged`]. If the call fails or its
    /// future is dropped, repeat it to erase the rest.
    ///
    /// # Errors
    ///
    /// - [`EraseError::Unsupported`] for the default tenant.
    /// - [`EraseError::TenantInUse`] if an entity stays locked by a transaction.
    /// - [`EraseError::Ask`] during an upgrade from a release that cannot refuse new entities.
    /// - [`EraseError::Interrupted`] if a shard is unavailable.
    pub async fn erase_all(&self) -> Result<TenantErasure, EraseError> {
        self.erase_until(None).await
    }

    /// Like [`erase_all`](Self::erase_all), but returns after about this time if it has erased
    /// anything. Repeat the call until the erasure [is finished](TenantErasure::is_finished).
    ///
    /// # Errors
    ///
    /// The same as for `erase_all`.
    pub async fn erase_all_for(&self, time: Duration) -> Result<TenantErasure, EraseError> {
        self.erase_until(Some(deadline(time))).await
    }

    #[inline(never)]
    fn erase_until(&self, until: Option<Instant>) -> Boxed<'_, Result<TenantErasure, EraseError>> {
        Boxed::new(erasure::tenant::erase(&self.node.shared, &self.tenant, until))
    }
}

impl Client {
    /// Returns a handle that reaches only the entities of one tenant.
    #[must_use]
    pub fn tenant(&self, tenant: Tenant) -> TenantClient {
        TenantClient { client: self.clone(), tenant }
    }
}

/// A client as one tenant sees it, with the same isolation as a [`TenantNode`]. Get it from
/// [`Client::tenant`]. Cheap to clone.
#[derive(Clone)]
pub struct TenantClient {
    client: Client,
    tenant: Tenant,
}

impl fmt::Debug for TenantClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TenantClient").field(&self.tenant.as_str()).finish()
    }
}

impl TenantClient {
    /// Returns the tenant.
    #[must_use]
    pub fn tenant(&self) -> &Tenant {
        &self.tenant
    }

    /// Returns a reference to the tenant's entity with this key, like [`Client::entity`].
    ///
    /// # Errors
    ///
    /// The same as for `Client::entity`.
    pub fn entity<E: EventSourced>(&self, key: &str) -> Result<ClientRef<E>, AskError> {
        self.client.entity_in(&self.tenant, key)
    }

    /// Returns one page of the tenant's keys, like [`Client::keys`].
    ///
    /// # Errors
    ///
    /// The same as for `Client::keys`.
    pub async fn keys<E: EventSourced>(
        &self,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<String>, AskError> {
        self.client.keys_in(&self.tenant, E::KIND, after, max).await
    }

    /// Streams the tenant's events that a query selects, like [`Client::events_of`]. This replaces
    /// the query's own tenant.
    pub fn events_of<V: 'static>(&self, query: EventQuery<V>) -> Events<V> {
        self.client.events_of(query.tenant(&self.tenant))
    }

    /// Returns the store of this type with the tenant's keys, like [`Client::store`].
    #[must_use]
    pub fn store<T: Storable>(&self) -> Store<T> {
        self.client.store_in(self.tenant.clone())
    }

    /// Sends many commands, like [`Client::ask_all`]. Each goes to the tenant of its reference.
    pub fn ask_all<E: Handle<C>, C: Command>(
        &self,
        asks: impl IntoIterator<Item = ClientAsk<E, C>>,
    ) -> AskBatch<C::Reply> {
        self.client.ask_all(asks)
    }

    /// Starts building a transaction, like [`Client::transaction`]. It fails with
    /// [`Invalid`](crate::TransactionError::Invalid) if it names another tenant's entity.
    pub fn transaction(&self) -> ClientTransaction {
        self.client.transaction_in(Some(self.tenant.clone()))
    }
}
