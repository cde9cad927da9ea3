//! Batches: many independent requests with bounded concurrency, in order for each entity.

use std::{collections::BTreeMap, future::IntoFuture, ops::RangeInclusive, time::Duration};

use duractor_journal::{CommitStatus, EntityId};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::Instant;

use crate::entity::error::AskError;

/// The default bounds for the number of requests in flight.
const CONCURRENCY: RangeInclusive<usize> = 64..=1024;
/// A reply within this time raises that number by [`GROWTH`], and a later one lowers it by one. Quick
/// requests then share frames and commits, and slow ones do not time out in a queue.
const QUICK: Duration = Duration::from_millis(100);
const GROWTH: usize = 4;

/// A request that is sent when it is first polled.
pub(crate) type Request<R, E> = BoxFuture<'static, Result<R, E>>;

/// Many requests that have not been sent yet, returned by [`Node::ask_all`](crate::Node::ask_all).
/// Await it to get one result for each, in the order in which they were given.
///
/// A batch is not atomic: each request succeeds or fails on its own, and its timeout starts when it
/// is sent. Commands for different entities run concurrently. Those for one entity run in order,
/// each after the reply to the previous one. If a command's outcome is unknown, it could still take
/// effect later, so the entity's remaining commands are not sent and fail with
/// [`AskError::Aborted`].
///
/// # Cancel safety
///
/// Dropping the future sends no further requests. Those in flight may still take effect.
#[must_use = "nothing is sent until this is awaited"]
pub struct AskBatch<R, E = AskError> {
    /// The requests with their places in the batch. Each inner list runs in order.
    queues: Vec<Vec<(usize, Request<R, E>)>>,
    concurrency: RangeInclusive<usize>,
    commit_status: fn(&E) -> CommitStatus,
}

impl<R, E> AskBatch<R, E> {
    /// Creates a batch. A request without an entity is not ordered with any other.
    pub(crate) fn new(
        requests: impl Iterator<Item = (Option<EntityId>, Request<R, E>)>,
        commit_status: fn(&E) -> CommitStatus,
    ) -> Self {
        let mut queues = Vec::new();
        let mut of_entity = BTreeMap::new();
        for (place, (entity, request)) in requests.enumerate() {
            let next = queues.len();
            let queue = entity.map_or(next, |entity| *of_entity.entry(entity).or_insert(next));
            if queue == next {
                queues.push(Vec::new());
            }
            queues[queue].push((place, request));
        }
        Self { queues, concurrency: CONCURRENCY, commit_status }
    }

    /// Sets the maximum number of requests in flight, which is at least 1. The default is 64, and
    /// rises to 1,024 while replies take less than 100 ms.
    pub fn concurrency(self, requests: usize) -> Self {
        Self { concurrency: requests.max(1)..=requests.max(1), ..self }
    }
}

impl<R: Send + 'static, E: From<AskError> + Send + 'static> IntoFuture for AskBatch<R, E> {
    type Output = Vec<Result<R, E>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { queues, concurrency, commit_status } = self;
        let run = move |queue: Vec<_>| async move {
            let (began, limit) = (Instant::now(), QUICK.saturating_mul(queue.len() as u32));
            (in_order(queue, commit_status).await, began.elapsed() < limit)
        };
        Box::pin(async move {
            let (mut queues, mut open) = (queues.into_iter().map(run), FuturesUnordered::new());
            let (mut limit, mut results) = (*concurrency.start(), Vec::new());
            loop {
                open.extend(queues.by_ref().take(limit.saturating_sub(open.len())));
                let Some((done, was_quick)) = open.next().await else { break };
                results.extend(done);
                limit = if was_quick { limit.saturating_add(GROWTH) } else { limit - 1 };
                limit = limit.clamp(*concurrency.start(), *concurrency.end());
            }
            results.sort_unstable_by_key(|(place, _)| *place);
            results.into_iter().map(|(_, result)| result).collect()
        })
    }
}

async fn in_order<R, E: From<AskError>>(
    queue: Vec<(usize, Request<R, E>)>,
    commit_status: fn(&E) -> CommitStatus,
) -> Vec<(usize, Result<R, E>)> {
    let mut results = Vec::with_capacity(queue.len());
    let mut unknown = None;
    for (place, request) in queue {
        let result = match unknown {
            None => request.await,
            Some(earlier) => {
                let cause = format!("the outcome of command {earlier} of the batch is unknown");
                Err(AskError::Aborted { cause, effect: CommitStatus::None }.into())
            }
        };
        if result.as_ref().is_err_and(|error| commit_status(error) == CommitStatus::Unknown) {
            unknown = Some(place);
        }
        results.push((place, result));
    }
    results
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Returns the most requests in flight, if each takes this long.
    async fn most_in_flight(millis: u64, concurrency: Option<usize>) -> Option<usize> {
        let open = Arc::new(());
        let request = |open: std::sync::Weak<()>| -> Request<usize, AskError> {
            Box::pin(async move {
                let _counted = open.upgrade();
                let others = open.strong_count() - 1;
                tokio::time::sleep(Duration::from_millis(millis)).await;
                Ok(others)
            })
        };
        let requests = (0..3_000).map(|_| (None, request(Arc::downgrade(&open))));
        let batch = AskBatch::new(requests, AskError::commit_status);
        concurrency.into_iter().fold(batch, AskBatch::concurrency).await.into_iter().flatten().max()
    }

    #[tokio::test(start_paused = true)]
    async fn only_quick_replies_raise_the_default_concurrency() {
        assert_eq!(most_in_flight(5, None).await, Some(1024));
        assert_eq!(most_in_flight(200, None).await, Some(64));
        assert_eq!(most_in_flight(5, Some(3)).await, Some(3));
    }
}
