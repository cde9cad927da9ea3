//! A client's transactions and batches.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use duractor_journal::{RequestId, Tenant};
use futures_util::{FutureExt, future::BoxFuture};

use super::{Client, ClientAsk, ClientRef};
use crate::{
    codec::{command::Command, declare::CommandLayout},
    entity::{effect::Handle, error::AskError, metadata::Metadata, txn::Part},
    services::{
        batch::AskBatch,
        transaction::{
            ReplyKey, TransactionError, TransactionReplies, check_owner, earlier_tells::Sender,
            remote::Plan,
        },
    },
    support::task::deadline,
};

impl Client {
    /// Sends many commands, like [`Node::ask_all`](crate::Node::ask_all).
    pub fn ask_all<E: Handle<C>, C: Command>(
        &self,
        asks: impl IntoIterator<Item = ClientAsk<E, C>>,
    ) -> AskBatch<C::Reply> {
        let request =
            |ask: ClientAsk<E, C>| (Some(ask.entity.id.clone()), async move { ask.await }.boxed());
        AskBatch::new(asks.into_iter().map(request), AskError::commit_status)
    }

    /// Starts building a transaction, which executes commands on several entities atomically.
    pub fn transaction(&self) -> ClientTransaction {
        self.transaction_in(None)
    }

    pub(in crate::node) fn transaction_in(&self, tenant: Option<Tenant>) -> ClientTransaction {
        ClientTransaction { client: self.clone(), plan: Plan::default(), tenant }
    }

    pub(super) fn run_plan(
        &self,
        mut plan: Plan,
    ) -> BoxFuture<'_, Result<TransactionReplies, TransactionError>> {
        let inner = &*self.inner;
        let closed = move || inner.closed.load(Relaxed).then_some(AskError::ShuttingDown);
        plan.metadata.join_current_trace(inner.tracer.get());
        Box::pin(async move {
            let until = deadline(plan.timeout);
            for (Part { entity, .. }, (kind, layout)) in plan.parts.iter().zip(&plan.layouts) {
                let checked = match closed() {
                    None => inner.shapes.check((*kind, inner.map.of(entity)), layout, until).await,
                    Some(error) => Err(error),
                };
                checked.map_err(|error| {
                    match error.is_transient() && plan.request_id.is_some() {
                        // An earlier run with this id may have committed.
                        true => TransactionError::OutcomeUnknown { error },
                        false => TransactionError::Failed { entity: entity.clone(), error },
                    }
                })?;
            }
            plan.follow_tells(Sender::Client(&inner.router), until).await?;
            plan.send(&inner.router, &closed).await
        })
    }
}

/// A client's [`Transaction`](crate::transaction::Transaction), with the same guarantees and limits. Created by
/// [`Client::transaction`].
///
/// The node that runs the first command's entity drives the transaction. Once that node has
/// received it, the transaction continues until its timeout even if the client disconnects.
#[must_use = "a transaction does nothing until it is run"]
pub struct ClientTransaction {
    client: Client,
    plan: Plan,
    /// The tenant that all entities must belong to.
    tenant: Option<Tenant>,
}

impl ClientTransaction {
    /// Adds a command for `entity` and returns the key for looking up its reply.
    ///
    /// A transaction can have one command per entity, and at most 64 commands.
    pub fn ask<E: Handle<C>, C: Command>(
        &mut self,
        entity: &ClientRef<E>,
        command: C,
    ) -> ReplyKey<C> {
        self.plan.layouts.push((E::KIND, CommandLayout::of::<C>()));
        self.plan.ask::<E, C>(entity.id(), &command)
    }

    /// Makes the transaction safe to retry, like
    /// [`Transaction::request_id`](crate::transaction::Transaction::request_id).
    ///
    /// The client then retries through another node if the driver is lost. Do not set an id if an
    /// entity's [`dedup_count`](crate::EntitySettings::dedup_count) is 0.
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.plan.request_id = Some(id);
        self
    }

    /// Attaches metadata to every command. See [`Ask::metadata`](crate::entities::Ask::metadata).
    pub fn metadata(mut self, metadata: Metadata) -> Self {
        self.plan.metadata = metadata;
        self
    }

    /// Sets the timeout for all attempts. Defaults to 5 seconds. The client waits up to one second
    /// longer to learn the outcome.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.plan.timeout = timeout;
        self
    }

    /// Disables automatic retries, so that a conflict is returned as
    /// [`TransactionError::Conflict`].
    pub fn without_retries(mut self) -> Self {
        self.plan.once = true;
        self
    }

    /// Executes the transaction.
    ///
    /// # Errors
    ///
    /// The same as for [`Transaction::run`](crate::transaction::Transaction::run). If the driver is lost and the
    /// transaction has no request id, the error is [`TransactionError::OutcomeUnknown`].
    pub async fn run(self) -> Result<TransactionReplies, TransactionError> {
        if let Some((entity, error)) = self.plan.invalid {
            return Err(TransactionError::Failed { entity, error });
        }
        if let Some(tenant) = &self.tenant {
            self.plan.parts.iter().try_for_each(|part| check_owner(tenant, &part.entity))?;
        }
        self.client.run_plan(self.plan).await
    }
}
