//! A source's workers, which divide its partitions by number, and run a reader for each.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, future::join_all};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    time::sleep,
};

use super::{
    client::{BrokerError, in_time},
    metrics::{LocalSources, Readings},
    position::{measure, place},
    progress::{Attached, Checkpoint, Order, Partition, View},
    reader::{INTERVAL, RECONNECT, Reader},
    receiver::brief,
    source::Source,
};
use crate::{
    entity::{erased_effect::BoxError, system_state::inbox::PartitionId},
    runtime::error::NodeError,
    services::singleton::{Singleton, SingletonSpec, erased},
    support::task::{AbortOnDrop, spawn},
};

/// The most records that one worker has in flight.
const IN_FLIGHT: usize = 512;
/// How often a worker looks for new partitions.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the singletons that run a source.
pub(crate) fn workers(source: &Arc<Source>) -> Vec<Result<SingletonSpec, NodeError>> {
    let (name, count, source) = (format!("source-{}", source.name), source.readers, source.clone());
    SingletonSpec::workers(&name, count as usize, erased(move |it| work(source.clone(), it)))
}

async fn work(source: Arc<Source>, worker: Singleton) -> Result<(), BoxError> {
    let node = Attached { shared: worker.shared()?, source };
    let (source, index) = (&node.source, worker.index() as u32);
    let shown = node.shared.state::<LocalSources>().show(&source.name);
    let permits = Arc::new(Semaphore::new(IN_FLIGHT));
    let (mut readers, mut known, mut begun, mut backoff) = (Vec::new(), 0, 0, RECONNECT);
    while !worker.is_ending() {
        let discovered = tokio::select! {
            biased;
            () = worker.ending() => break,
            discovered = discover(&node, index, &mut begun) => discovered,
        };
        let (count, error) = (discovered.0, discovered.1.err().map(|it| brief(it.to_string())));
        let has_failed = error.is_some();
        // One worker suffices to report what they all see.
        if index == 0 {
            if let Some(error) = error.as_ref().filter(|_| backoff.delay == RECONNECT.delay) {
                tracing::warn!(
                    source = source.name,
                    error,
                    "a source cannot reach its topic; retrying"
                );
            }
            shown.update(|it| it.is_failing = error.is_some() && backoff.delay == backoff.max);
            let _ = node.order(Some(Order::Fail(error)), Some(u32::MAX)).await;
        }
        // A topic loses partitions only if it is recreated.
        if count.is_some_and(|it| it < known) {
            return Ok(());
        }
        for partition in (known..count.unwrap_or(0)).filter(|it| it % source.readers == index) {
            let task =
                spawn(read(node.clone(), worker.clone(), partition, permits.clone()).boxed());
            readers.push((AbortOnDrop::new(&task), task));
        }
        known = count.unwrap_or(known);
        let delay = if has_failed { backoff.advance() } else { DISCOVERY_INTERVAL };
        backoff = if has_failed { backoff } else { RECONNECT };
        let _ = tokio::time::timeout(delay, worker.ending()).await;
        if !worker.is_ending() && readers.iter().any(|it| it.0.is_finished()) {
            return Err("the reader of a partition has failed".into());
        }
    }
    join_all(readers.iter_mut().map(|it| &mut it.1)).await;
    Ok(())
}

/// Returns the number of partitions if the broker gives it, and whether all have a position. The
/// first worker stores those, and `begun` is the number that it has finished.
async fn discover(
    node: &Attached,
    index: u32,
    begun: &mut u32,
) -> (Option<u32>, Result<(), BoxError>) {
    let count = match in_time(node.source.broker.partitions(&node.source.topic)).await {
        Ok(count) => count,
        Err(error) => return (None, Err(error.into())),
    };
    let is_due = index == 0 && count > *begun;
    (Some(count), if is_due { begin(node, count).await.map(|()| *begun = count) } else { Ok(()) })
}

/// Stores where the new partitions begin. One that is unavailable does not hold up the others.
async fn begin(node: &Attached, count: u32) -> Result<(), BoxError> {
    let (source, mut view) = (&node.source, node.order(None, None).await?);
    loop {
        // Only the partitions that the topic has at first skip their records, and begin together.
        let is_skipping = source.starts_at_end && view.partitions.is_empty();
        let new = (0..count).filter(|at| !view.partitions.contains_key(at));
        let start = async |at| {
            let bounds = in_time(source.broker.bounds(&source.topic, at)).await?;
            let next = if is_skipping { bounds.end } else { bounds.first };
            let cursor = place(source, at, next, bounds).await?;
            Ok::<_, BrokerError>((at, Checkpoint { cursor, end: bounds.end, ..Default::default() }))
        };
        let (mut partitions, mut failure) = (Vec::new(), Ok(()));
        for start in join_all(new.map(start)).await {
            let Ok((at, checkpoint)) = start.map_err(|it| failure = Err(it)) else { continue };
            let [sender, retry_sender] = [(); 2].map(|()| node.shared.env.entropy.next_u64());
            partitions.push((at, Partition { sender, retry_sender, revision: 0, checkpoint }));
        }
        if partitions.is_empty() || is_skipping && failure.is_err() {
            return Ok(failure?);
        }
        view = node.order(Some(Order::Begin { partitions, is_skipping }), None).await?;
        failure?;
    }
}

/// Reads a partition whenever it is neither paused nor stopped, until the worker ends.
async fn read(node: Attached, worker: Singleton, partition: u32, permits: Arc<Semaphore>) {
    let (source, local) = (&node.source, node.shared.state::<LocalSources>());
    let (shown, counters) = (local.show(&source.name), local.counters(&source.name));
    let observe = |view: &View| {
        let Some((Partition { checkpoint, .. }, letters)) = view.partitions.get(&partition) else {
            return;
        };
        if !worker.is_work_held() {
            source.broker.report(&source.name, &source.topic, partition, checkpoint.cursor.next);
        }
        let lag = checkpoint.end.saturating_sub(checkpoint.cursor.next);
        let (is_failing, is_paused) =
            (checkpoint.error.is_some() || checkpoint.stuck.is_some(), view.is_paused);
        shown.update(|it| *it = Readings { lag, letters: *letters, is_failing, is_paused });
    };
    let mut order = None;
    while !worker.is_ending() {
        let view = node.order(order.take(), Some(partition)).await.ok().inspect(observe);
        let stored = view.and_then(|mut view| Some((view.partitions.remove(&partition)?.0, view)));
        let idle = async {
            sleep(INTERVAL).await;
            measure(source, partition).await.ok()
        };
        if let Some((stored, view)) = &stored
            && !(view.is_paused || stored.checkpoint.is_stopped || worker.is_work_held())
        {
            let reader = Reader {
                node: &node,
                partition,
                stored: stored.clone(),
                from: PartitionId::new(stored.sender),
                permits: &permits,
                counters: &counters,
                rejected: view.rejected.iter().copied().collect(),
                window: Mutex::default(),
                completed: Notify::new(),
            };
            reader.run(worker.ending(), &observe).await;
            continue;
        }
        let bounds = tokio::select! {
            biased;
            () = worker.ending() => None,
            bounds = idle => bounds,
        };
        // The lag grows meanwhile.
        order = stored.zip(bounds).map(
            |((Partition { revision, mut checkpoint, .. }, _), (_, end))| {
                (checkpoint.end, checkpoint.stuck) = (end, None);
                checkpoint.error.take_if(|_| !checkpoint.is_stopped);
                Order::Reach { partition, revision, checkpoint }
            },
        );
    }
}
