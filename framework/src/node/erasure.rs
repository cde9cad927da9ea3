//! The node's methods for erasure.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use duractor_journal::{EntityId, Timestamp};
use tokio::time::sleep;

use super::Node;
use crate::{
    entity::error::AskError,
    runtime::mailbox::EntityRegistry,
    services::{
        erasure::{EraseError, ErasureStatus, caller, state::ErasureState, tenant},
        erasure_notice as notice,
        inspect::Listed,
    },
};

/// How often [`Node::wait_erased`] checks the status.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Node {
    /// [Erases](crate::erasure) an entity of any kind, registered or not. **This cannot be undone.**
    ///
    /// Once this returns, the entity has no state, commands to it fail with [`AskError::Erased`],
    /// and its key can never be used again. The nodes then remove its data from their files; see
    /// [`wait_erased`](Self::wait_erased). Erasing an erased entity only returns its status.
    ///
    /// The call waits a few seconds for the entity's open transaction, pending deliveries and calls.
    ///
    /// # Errors
    ///
    /// - [`EraseError::NotFound`] if nothing was ever stored for the entity.
    /// - [`EraseError::PendingDeliveries`] or [`EraseError::Locked`] if the wait did not suffice.
    /// - [`EraseError::Unsupported`] if, for example, the journal does not implement erasure.
    /// - [`EraseError::Ask`] if the request failed like a command.
    ///
    /// # Examples
    ///
    /// ```
    /// # async fn forget(node: &duractor::Node) -> Result<(), duractor::BoxError> {
    /// let customer = duractor::EntityId::new("customer", "ann@example.org")?;
    /// node.erase(&customer).await?;
    /// node.wait_erased(&customer).await?;
    /// # Ok(()) }
    /// ```
    pub async fn erase(&self, entity: &EntityId) -> Result<ErasureStatus, EraseError> {
        caller::erase(&self.shared, entity, false).await
    }

    /// Like [`erase`](Self::erase), but discards pending deliveries and calls. Each of them may
    /// or may not have been executed.
    ///
    /// # Errors
    ///
    /// The same as for `erase`, except for [`EraseError::PendingDeliveries`].
    pub async fn force_erase(&self, entity: &EntityId) -> Result<ErasureStatus, EraseError> {
        caller::erase(&self.shared, entity, true).await
    }

    /// Returns the progress of an entity's erasure, or `None` if it was not erased.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Unavailable`] or a similar error if the shard's owner does not reply.
    pub async fn erasure_status(
        &self,
        entity: &EntityId,
    ) -> Result<Option<ErasureStatus>, AskError> {
        caller::status(&self.shared, entity).await
    }

    /// Waits until an entity's data is gone from every member, or returns `None` if it was not
    /// erased. There is no time limit: a member that is down must return or be removed.
    ///
    /// It does not wait for earlier backups to expire. Until they have, the stage is
    /// [`Expiring`](crate::erasure::ErasureStage::Expiring).
    ///
    /// # Errors
    ///
    /// Fails if this node stops, or if the shard's register cannot be read.
    pub async fn wait_erased(&self, entity: &EntityId) -> Result<Option<ErasureStatus>, AskError> {
        loop {
            match self.erasure_status(entity).await {
                Ok(Some(ErasureStatus { purged: None, .. })) => {}
                Err(error) if error.is_transient() => self.shared.status.check_open()?,
                done => return done,
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether every erasure that was committed by a time is purged from every member.
    /// Earlier backups may still have the data.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Unavailable`] if a shard's owner does not reply.
    pub async fn is_purged(&self, committed: Timestamp) -> Result<bool, AskError> {
        tenant::is_purged(&self.shared, committed).await
    }

    /// Lists the oldest `limit` erasures of the whole cluster that are not yet purged.
    pub async fn pending_erasures(&self, limit: usize) -> Listed<ErasureStatus> {
        caller::pending(&self.shared, limit).await
    }

    /// Returns the number of incomplete erasures in the shards that this node owns. It does no I/O.
    #[must_use]
    pub fn local_pending_erasures(&self) -> u64 {
        self.shared.observed.pending_erasures.load(Relaxed)
    }

    /// Returns the number of overdue erasures in the shards that this node owns. It does no I/O.
    #[must_use]
    pub fn local_overdue_erasures(&self) -> u64 {
        self.shared.state::<ErasureState>().overdue.load(Relaxed)
    }

    /// Returns whether a kind is registered on this node with
    /// [`entity_keys`](crate::EntitySettings::entity_keys).
    #[must_use]
    pub fn uses_entity_keys(&self, kind: &str) -> bool {
        let mut all = self.kinds.values().filter_map(|it| it.downcast_ref::<EntityRegistry>());
        // The notice that gives projections an erased key must become unreadable too.
        let matches = |it: &EntityRegistry| kind == notice::KIND || it.rules.entity.kind() == kind;
        all.any(|it| matches(it) && it.settings().entity_keys)
    }
}
