//! Batches: many independent requests with bounded concurrency, in order for each entity.

use std::{collections::BTreeMap, future::IntoFuture};

use duractor_journal::{CommitStatus, EntityId};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};

use crate::entity::error::AskError;

/// The default number of requests in flight.
const CONCURRENCY: usize = 64;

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
    concurrency: usize,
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

    /// Sets the maximum number of requests in flight, which is at least 1. Defaults to 64.
    pub fn concurrency(self, requests: usize) -> Self {
        Self { concurrency: requests.max(1), ..self }
    }
}

impl<R: Send + 'static, E: From<AskError> + Send + 'static> IntoFuture for AskBatch<R, E> {
    type Output = Vec<Result<R, E>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { queues, concurrency, commit_status } = self;
        let queues = queues.into_iter().map(move |queue| in_order(queue, commit_status));
        let sort = |mut results: Vec<(usize, Result<R, E>)>| {
            results.sort_unstable_by_key(|(place, _)| *place);
            results.into_iter().map(|(_, result)| result).collect()
        };
        stream::iter(queues).buffer_unordered(concurrency).concat().map(sort).boxed()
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
