//! Requests to the store of tiered history, with their time limit.

use std::time::Duration;

use duractor_journal::tier::TierError;
use futures_util::TryStreamExt;
use tokio::time::timeout;

use crate::store::{Store, StoreError};

/// The time limit of a request. Log maintenance can wait this long at the start of an outage.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The number of objects that one request removes.
const DELETIONS: usize = 1000;

pub(super) fn unavailable(reason: impl ToString) -> TierError {
    TierError::Unavailable(reason.to_string())
}

pub(super) async fn limited<T>(
    request: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, TierError> {
    let result = timeout(TIMEOUT, request).await;
    result.map_err(|_| unavailable("the request timed out"))?.map_err(unavailable)
}

pub(super) async fn list(store: &dyn Store, dir: &str) -> Result<Vec<String>, TierError> {
    let mut listing = store.list(dir, "");
    let mut names = Vec::new();
    while let Some(name) = limited(listing.try_next()).await? {
        names.push(name);
    }
    Ok(names)
}

pub(super) async fn delete(store: &dyn Store, names: &[String]) -> Result<(), TierError> {
    for part in names.chunks(DELETIONS) {
        limited(store.delete(part.to_vec())).await?;
    }
    Ok(())
}
