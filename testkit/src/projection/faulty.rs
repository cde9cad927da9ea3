//! A fault-injecting wrapper between a projection and its workers. It splits, delays and redelivers
//! chunks, ends workers, and records a trace.

use std::{
    collections::BTreeMap, future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration,
};

use duractor::{
    BoxError, Chunk, Committed, Deletion, Event, EventSourced, Position, Projection, Resume,
    ShardId, Singleton,
};
use tokio::time::sleep;

use crate::simulator::{lock::Lock, rng::Rng};

/// Maximum number of worker crashes per run, so that the projection can finish.
const CRASHES: u32 = 4;
/// Number of trailing trace lines shown.
const SHOWN: usize = 40;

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

pub(super) struct FaultInjector<P> {
    projection: Arc<P>,
    notes: Arc<Lock<InjectorState>>,
}

struct InjectorState {
    /// `None` disables faults.
    rng: Option<Rng>,
    crashes: u32,
    /// Each shard's position, before which nothing is redelivered.
    at: BTreeMap<ShardId, Position>,
    trace: Vec<String>,
}

impl<P> Clone for FaultInjector<P> {
    fn clone(&self) -> Self {
        Self { projection: self.projection.clone(), notes: self.notes.clone() }
    }
}

impl<P> FaultInjector<P> {
    pub(super) fn new(projection: P, rng: Option<Rng>) -> Self {
        let notes = InjectorState { rng, crashes: 0, at: BTreeMap::new(), trace: Vec::new() };
        Self { projection: Arc::new(projection), notes: Arc::new(Lock::new(notes)) }
    }

    pub(super) fn projection(&self) -> &P {
        &self.projection
    }

    /// Returns the position up to which a shard is projected.
    pub(super) fn at(&self, shard: ShardId) -> Position {
        self.notes.lock().at.get(&shard).copied().unwrap_or_default()
    }

    /// Returns the last lines of the trace.
    pub(super) fn trace(&self) -> String {
        let trace = &self.notes.lock().trace;
        let left_out = trace.len().saturating_sub(SHOWN);
        let dots = (left_out > 0).then_some("..");
        let lines = dots.into_iter().chain(trace[left_out..].iter().map(String::as_str));
        lines.flat_map(|line| ["  ", line, "\n"]).collect()
    }

    /// Records why a shard's worker ends.
    fn ends(&self, shard: ShardId, reason: BoxError) -> BoxError {
        self.notes.lock().trace.push(format!("shard {shard}: {reason}"));
        reason
    }
}

impl InjectorState {
    fn chance(&mut self, probability: f64) -> bool {
        self.rng.as_mut().is_some_and(|rng| rng.chance(probability))
    }

    fn below(&mut self, end: u64) -> u64 {
        self.rng.as_mut().map_or(0, |rng| rng.below(end))
    }

    /// Splits a chunk as if its events had been committed at intervals.
    fn cut<V>(&mut self, Chunk { shard, mut after, through, events }: Chunk<V>) -> Vec<Chunk<V>> {
        let (mut chunks, mut part) = (Vec::new(), Vec::<Committed<V>>::new());
        for one in events {
            if let Some(last) = part.last().map(|last| last.position)
                && last < one.position
                && self.chance(0.5)
            {
                let events = std::mem::take(&mut part);
                chunks.push(Chunk { shard, after, through: last, events });
                after = last;
            }
            part.push(one);
        }
        chunks.push(Chunk { shard, after, through, events: part });
        chunks
    }

    fn record_chunk<V>(&mut self, what: &str, chunk: &Chunk<V>) {
        let events = chunk.events.iter().map(|one| format!("{} {}", one.key, one.seq));
        let events = events.collect::<Vec<_>>().join(", ");
        self.trace.push(format!("shard {}: {what} {events}", chunk.shard));
    }

    /// Records the delivery of a chunk and draws the worker's fate.
    fn give<V>(&mut self, chunk: &Chunk<V>) -> Fate {
        self.record_chunk("given", chunk);
        self.fate()
    }

    fn fate(&mut self) -> Fate {
        if self.crashes == CRASHES || !self.chance(0.3) {
            return Fate::Survives;
        }
        self.crashes += 1;
        if self.chance(0.5) { Fate::Dies } else { Fate::Dropped(self.below(3) + 1) }
    }
}

impl<P: Projection> Projection for FaultInjector<P> {
    const NAME: &'static str = P::NAME;
    type Entity = P::Entity;

    async fn project(
        &self,
        chunk: Chunk<<P::Entity as EventSourced>::Event>,
        worker: &Singleton,
    ) -> Result<(), BoxError> {
        let (shard, through) = (chunk.shard, chunk.through);
        let chunks = self.notes.lock().cut(chunk);
        let mut deposed = Vec::new();
        for chunk in chunks {
            let late = Duration::from_millis(self.notes.lock().below(10));
            sleep(late).await;
            if self.notes.lock().chance(0.1) {
                deposed.push(copy(&chunk)?);
            }
            let fate = self.notes.lock().give(&chunk);
            let met = run_with_fate(fate, self.projection.project(chunk, worker)).await;
            met.map_err(|reason| self.ends(shard, reason))?;
        }
        for chunk in deposed {
            self.notes.lock().record_chunk("late delivery to a deposed worker:", &chunk);
            // Rejecting the chunk is correct, and would end only the deposed worker.
            let _ = self.projection.project(chunk, worker).await;
        }
        self.notes.lock().at.insert(shard, through);
        Ok(())
    }

    async fn deleted(&self, deletion: Deletion, worker: &Singleton) -> Result<(), BoxError> {
        let (shard, through) = (deletion.shard, deletion.through);
        let fate = {
            let mut notes = self.notes.lock();
            notes.trace.push(format!("shard {shard}: deleted {} {}", deletion.key, deletion.seq));
            notes.fate()
        };
        let met = run_with_fate(fate, self.projection.deleted(deletion, worker)).await;
        met.map_err(|reason| self.ends(shard, reason))?;
        self.notes.lock().at.insert(shard, through);
        Ok(())
    }

    async fn erased(&self, deletion: Deletion, worker: &Singleton) -> Result<(), BoxError> {
        self.projection.erased(deletion, worker).await
    }

    async fn resume(&self, worker: &Singleton) -> Result<Resume, BoxError> {
        let shard = worker.shard();
        let resume = self.projection.resume(worker).await;
        let resume =
            resume.map_err(|error| self.ends(shard, format!("`resume`: {error}").into()))?;
        if let Resume::After(position) = resume {
            self.notes.lock().at.insert(shard, position);
        }
        Ok(resume)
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

/// Runs the projection on a chunk, subject to `fate`. An error says why the worker ends.
async fn run_with_fate(
    fate: Fate,
    work: impl Future<Output = Result<(), BoxError>>,
) -> Result<(), BoxError> {
    let (mut work, mut waited) = (pin!(work), 0);
    let done = poll_fn(|context| {
        let polled = work.as_mut().poll(context);
        waited += u64::from(polled.is_pending());
        if fate == Fate::Dropped(waited) && polled.is_pending() {
            return Poll::Ready(None);
        }
        polled.map(Some)
    });
    match done.await {
        None => Err("the worker was dropped in the middle of the chunk".into()),
        Some(Err(error)) => Err(format!("`project`: {error}").into()),
        Some(Ok(())) if fate == Fate::Survives => Ok(()),
        Some(Ok(())) => Err("the worker died before its position was saved".into()),
    }
}
