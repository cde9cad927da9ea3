//! A fault-injecting wrapper between a projection and its workers. It splits, delays and redelivers
//! chunks, ends workers, and records a trace.

use std::{fmt::Display, future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};

use duractor::{
    BoxError, Chunk, Event, EventSourced, Projection, Singleton,
    projection::{Committed, Deletion, Resume},
    storage::{Position, ShardId},
};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::simulator::rng::Rng;

/// Maximum number of worker crashes per run, so that the projection can finish.
const CRASHES: u32 = 4;
/// Number of trailing trace lines shown.
const SHOWN: usize = 40;
/// The trace's text for a write that arrives after those of the next worker.
pub(super) const LATE: &str = "late delivery to a deposed worker:";

/// What happens to the worker that receives a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Survives,
    /// The worker dies after the projection finishes the chunk.
    Dies,
    /// The worker is dropped once the projection has yielded this many times, or dies after the
    /// chunk if it yields less often.
    Dropped(u64),
}

/// The faults and the trace of one run.
pub(super) struct Faults {
    /// `None` disables faults.
    rng: Option<Rng>,
    crashes: u32,
    trace: Vec<String>,
}

pub(super) type SharedFaults = Arc<Mutex<Faults>>;

impl Faults {
    pub(super) fn new(rng: Option<Rng>) -> SharedFaults {
        Arc::new(Mutex::new(Self { rng, crashes: 0, trace: Vec::new() }))
    }

    /// Returns the last lines of the trace.
    pub(super) fn trace(&self) -> String {
        let left_out = self.trace.len().saturating_sub(SHOWN);
        let dots = (left_out > 0).then_some("..");
        let lines = dots.into_iter().chain(self.trace[left_out..].iter().map(String::as_str));
        lines.flat_map(|line| ["  ", line, "\n"]).collect()
    }

    pub(super) fn note(&mut self, shard: ShardId, text: impl Display) {
        self.trace.push(format!("shard {shard}: {text}"));
    }

    pub(super) fn chance(&mut self, probability: f64) -> bool {
        self.rng.as_mut().is_some_and(|rng| rng.chance(probability))
    }

    fn below(&mut self, end: u64) -> u64 {
        self.rng.as_mut().map_or(0, |rng| rng.below(end))
    }

    pub(super) fn delay(&mut self) -> Duration {
        Duration::from_millis(self.below(10))
    }

    /// Splits the items of a range as if they had been committed at intervals. Returns each part
    /// with the positions after which it starts and at which it ends.
    pub(super) fn cut<T>(
        &mut self,
        (mut after, through, items): (Position, Position, Vec<T>),
        position: fn(&T) -> Position,
    ) -> Vec<(Position, Position, Vec<T>)> {
        let (mut parts, mut part) = (Vec::new(), Vec::new());
        for item in items {
            // Events that were parked have positions before the range.
            if let Some(last) = part.last().map(position)
                && after < last
                && last < position(&item)
                && self.chance(0.5)
            {
                parts.push((after, last, std::mem::take(&mut part)));
                after = last;
            }
            part.push(item);
        }
        parts.push((after, through, part));
        parts
    }

    fn fate(&mut self) -> Fate {
        if self.crashes == CRASHES || !self.chance(0.3) {
            return Fate::Survives;
        }
        self.crashes += 1;
        if self.chance(0.5) { Fate::Dies } else { Fate::Dropped(self.below(3) + 1) }
    }
}

pub(super) struct FaultyProjection<P> {
    pub(super) projection: Arc<P>,
    pub(super) faults: SharedFaults,
}

impl<P> FaultyProjection<P> {
    fn note<V>(&self, what: &str, chunk: &Chunk<V>) {
        let events = chunk.events.iter().map(|one| format!("{} {}", one.key, one.seq));
        let events = events.collect::<Vec<_>>().join(", ");
        self.faults.lock().note(chunk.shard, format!("{what} {events}"));
    }
}

impl<P: Projection> Projection for FaultyProjection<P> {
    const NAME: &'static str = P::NAME;
    type Entity = P::Entity;

    async fn project(
        &self,
        Chunk { shard, after, through, events }: Chunk<<P::Entity as EventSourced>::Event>,
        worker: &Singleton,
    ) -> Result<(), BoxError> {
        let parts = self.faults.lock().cut((after, through, events), |one| one.position);
        let mut deposed = Vec::new();
        for (after, through, events) in parts {
            let chunk = Chunk { shard, after, through, events };
            let delay = self.faults.lock().delay();
            sleep(delay).await;
            if self.faults.lock().chance(0.1) {
                deposed.push(copy(&chunk)?);
            }
            self.note("given", &chunk);
            attempt(&self.faults, shard, self.projection.project(chunk, worker)).await??;
        }
        for chunk in deposed {
            self.note(LATE, &chunk);
            // Rejecting the chunk is correct, and would end only the deposed worker.
            let _ = self.projection.project(chunk, worker).await;
        }
        Ok(())
    }

    async fn deleted(&self, deletion: Deletion, worker: &Singleton) -> Result<(), BoxError> {
        let shard = deletion.shard;
        self.faults.lock().note(shard, format!("deleted {} {}", deletion.key, deletion.seq));
        attempt(&self.faults, shard, self.projection.deleted(deletion, worker)).await?
    }

    async fn erased(&self, deletion: Deletion, worker: &Singleton) -> Result<(), BoxError> {
        self.projection.erased(deletion, worker).await
    }

    async fn resume(&self, worker: &Singleton) -> Result<Resume, BoxError> {
        let note =
            |error: &_| self.faults.lock().note(worker.shard(), format!("`resume`: {error}"));
        self.projection.resume(worker).await.inspect_err(note)
    }
}

/// Copies a chunk by re-encoding it, because events need not be `Clone`.
fn copy<V: Event>(chunk: &Chunk<V>) -> Result<Chunk<V>, BoxError> {
    let mut events = Vec::new();
    for Committed { key, seq, position, timestamp, tags, event } in &chunk.events {
        let (schema, seq, position, timestamp) = (event.schema(), *seq, *position, *timestamp);
        for event in V::decode(schema.name, schema.version, &event.encode()?)? {
            let (key, tags) = (key.clone(), tags.clone());
            events.push(Committed { key, seq, position, timestamp, tags, event });
        }
    }
    Ok(Chunk { shard: chunk.shard, after: chunk.after, through: chunk.through, events })
}

/// Runs a write to the read model, subject to a random fate, and returns its result. The outer
/// error is an injected fault.
pub(super) async fn attempt<E: Display>(
    faults: &SharedFaults,
    shard: ShardId,
    work: impl Future<Output = Result<(), E>>,
) -> Result<Result<(), E>, &'static str> {
    let fate = faults.lock().fate();
    let (mut work, mut waited) = (pin!(work), 0);
    let done = poll_fn(|context| {
        let polled = work.as_mut().poll(context);
        waited += u64::from(polled.is_pending());
        if fate == Fate::Dropped(waited) && polled.is_pending() {
            return Poll::Ready(None);
        }
        polled.map(Some)
    });
    let fault = match done.await {
        None => "the worker was dropped in the middle of the chunk",
        Some(Ok(())) if fate != Fate::Survives => "the worker died before its position was saved",
        Some(result) => {
            return Ok(
                result.inspect_err(|error| faults.lock().note(shard, format!("failed: {error}")))
            );
        }
    };
    faults.lock().note(shard, fault);
    Err(fault)
}
