//! Atomic writes to several keys.

use std::{sync::Arc, time::Duration};

use duractor_journal::{RequestId, record::MAX_TOGETHER};
use futures_util::{
    FutureExt,
    future::{BoxFuture, try_join_all},
};

use super::{
    backend::Target,
    chunks,
    commands::{WriteHead, Written},
    error::StoreError,
    scope::Scope,
    value::Version,
    write::{PendingWrite, Prepared, StoreWrite, accepted},
};
use crate::{
    entity::metadata::Metadata,
    entity::request::generate_request_id,
    services::transaction::{ReplyKey, TransactionError, check_owner, remote::Plan},
};

/// Writes to up to 64 keys that take effect together or not at all. Created by
/// [`Store::transaction`](super::Store::transaction).
///
/// The writes may come from different stores of the same cluster and tenant. Their conditions
/// apply, but not their other options. It has the guarantees of a
/// [`Transaction`](crate::transaction::Transaction), and is retried through failovers until its timeout.
#[must_use = "nothing is written until the transaction is committed"]
pub struct StoreTransaction {
    scope: Arc<Scope>,
    writes: Vec<PendingWrite>,
    plan: Plan,
}

impl StoreTransaction {
    pub(super) fn new(scope: Arc<Scope>) -> Self {
        let plan = Plan { timeout: scope.timeout, ..Plan::default() };
        Self { scope, writes: Vec::new(), plan }
    }

    /// Adds a save, a deletion or a check. Each must be for a different key.
    pub fn with<R>(mut self, write: StoreWrite<R>) -> Self {
        self.writes.push(write.write);
        self
    }

    /// Sets the request id, instead of a generated one. See
    /// [`Transaction::request_id`](crate::transaction::Transaction::request_id).
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.plan.request_id = Some(id);
        self
    }

    /// Sets the timeout of the transaction, and of each chunk that is uploaded before it.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.plan.timeout = timeout;
        self
    }

    /// Attaches metadata to every write. See [`Ask::metadata`](crate::entities::Ask::metadata).
    pub fn metadata(mut self, metadata: Metadata) -> Self {
        self.plan.metadata = metadata;
        self
    }

    /// Commits the writes. Returns an item for each, in order, which is the new version for a save.
    /// If this run is a duplicate, versions that the keys no longer remember are `None`.
    ///
    /// # Errors
    ///
    /// - [`StoreError::Conflict`] if a condition does not hold.
    /// - [`StoreError::Transaction`] if there are too many writes, two for one key or one for
    ///   another tenant, or if the transaction fails.
    /// - Any error of a single write.
    pub async fn commit(self) -> Result<Vec<Option<Version>>, StoreError> {
        self.run().await
    }

    fn run(self) -> BoxFuture<'static, Result<Vec<Option<Version>>, StoreError>> {
        let Self { scope, writes, mut plan } = self;
        Box::pin(async move {
            if writes.is_empty() {
                return Ok(Vec::new());
            }
            if writes.len() > MAX_TOGETHER {
                let reason =
                    format!("it has {} writes, but the limit is {MAX_TOGETHER}", writes.len());
                return Err(TransactionError::Invalid { reason }.into());
            }
            let (mut keys, mut uploads, mut stale) = (Vec::new(), Vec::new(), Vec::new());
            for PendingWrite { scope: of, entity, change, expected, .. } in writes {
                let entity = entity?;
                check_owner(&scope.tenant, &entity)?;
                let Prepared { call, upload } = change.prepare(&of, expected).await?;
                uploads.extend(upload.map(|upload| (entity.clone(), upload)));
                stale.push(of.writing(&entity));
                keys.push(ReplyKey::<WriteHead>::new(entity.clone()));
                plan.add(entity, Ok(call));
                plan.layouts.push((of.kind, of.write));
            }
            let backend = &*scope.backend;
            let timeout = plan.timeout;
            let mut transfers = Vec::new();
            for (entity, (id, data)) in uploads {
                let transfer = async move {
                    let target = Target { backend, entity: &entity, timeout, shape: None };
                    chunks::upload(&target, id, data).await
                };
                transfers.push(transfer.boxed());
            }
            try_join_all(transfers).await?;
            if plan.request_id.is_none() {
                let id = generate_request_id(&*backend.env().entropy);
                // The keys see only each attempt's deadline, and would forget the id too early.
                let lasting = |id: RequestId| RequestId::new(&format!("long.{}", id.as_str())).ok();
                plan.request_id = if timeout > MAX_BRIEF { id.and_then(lasting) } else { id };
            }
            let replies = backend.transact(plan).await.map_err(explain)?;
            let version = |key: &ReplyKey<WriteHead>| match replies.reply(key) {
                Ok(Written::Saved(version)) => Some(version),
                _ => None,
            };
            Ok(keys.iter().map(version).collect())
        })
    }
}

/// The longest timeout for which a generated request id suffices.
const MAX_BRIEF: Duration = Duration::from_secs(60);

/// Converts a veto into the error that the write would have had on its own.
fn explain(error: TransactionError) -> StoreError {
    if let TransactionError::Vetoed(veto) = &error
        && let Some(Err(cause)) = veto.reply::<WriteHead>().map(|it| accepted(it, veto.entity()))
    {
        return cause;
    }
    error.into()
}
