//! The history of a run as the clients observed it: plain data that is the input to the checks.
//!
//! Times are logical timestamps that increase with every call and response. If one operation ended
//! before another began, it has the smaller timestamp.

use crate::scenarios::prelude::*;

/// A logical timestamp in the order of all calls and responses.
pub type Moment = u64;

/// The reported outcome of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The write was committed. Holds the sequence number and position of its last event.
    Acked(Seq, Position),
    /// The write had no effect and never will.
    Refused,
    /// The write may have taken effect, or may still do so.
    Unknown,
}

/// One attempt of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// The writer epoch under which it was sent.
    pub epoch: Term,
    /// The expected sequence number.
    pub expected: Seq,
    /// When it was sent.
    pub start: Moment,
    /// The time and outcome of the response, if any.
    pub answer: Option<(Moment, Outcome)>,
}

/// A client's request to append events. It must take effect at most once, however often it is
/// retried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Index of the target entity.
    pub entity: usize,
    /// Number of events.
    pub events: u32,
    /// Payload size of each event, excluding its stamp.
    pub size: usize,
    /// When the client started the request.
    pub start: Moment,
    /// When the client received the acknowledgement, and the last event's sequence number and
    /// position.
    pub acked: Option<(Moment, Seq, Position)>,
    /// Whether only the leader acknowledges it, in which case it may be lost.
    pub lossy: bool,
    /// Its attempts, in order.
    pub attempts: Vec<Attempt>,
}

impl Request {
    /// Returns whether every attempt was rejected.
    pub(super) fn is_rejected(&self) -> bool {
        self.attempts.iter().all(|attempt| matches!(attempt.answer, Some((_, Outcome::Refused))))
    }
}

/// A read of a whole entity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read {
    /// Index of the entity.
    pub entity: usize,
    /// When the read started.
    pub start: Moment,
    /// When the read completed.
    pub end: Moment,
    /// Whether it waited for a barrier. If so, it must see everything acknowledged before it
    /// started.
    pub linearizable: bool,
    /// The position up to which it must reflect all records.
    pub reflects: Position,
    /// The first sequence number that it saw.
    pub first: Option<Seq>,
    /// The highest sequence number that it saw, in a record or the head.
    pub last: Seq,
}

/// A request for a new writer epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The claimed shard.
    pub shard: ShardId,
    /// When the claim was requested.
    pub start: Moment,
    /// When the claim was granted, and its epoch. If `None`, the claim may or may not have taken
    /// effect.
    pub granted: Option<(Moment, Term)>,
}

/// A request to delete events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deletion {
    /// Index of the entity.
    pub entity: usize,
    /// The last sequence number to delete.
    pub to: Seq,
    /// When the deletion was requested.
    pub start: Moment,
    /// When it was acknowledged.
    pub acked: Option<Moment>,
    /// Whether it was rejected, in which case it must not delete anything.
    pub refused: bool,
}

/// An event as a reader observed it. All later readers must observe the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    /// The request that wrote the event.
    pub request: usize,
    /// The event's zero-based index within the request.
    pub part: u32,
    /// Its position in the shard.
    pub position: Position,
    /// The epoch under which it was written.
    pub epoch: Term,
}

/// All operations of a run.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Number of shards.
    pub shards: u16,
    /// The entities.
    pub entities: Vec<EntityId>,
    /// The requests. A request's number is its index here.
    pub requests: Vec<Request>,
    /// The reads.
    pub reads: Vec<Read>,
    /// The claims.
    pub claims: Vec<Claim>,
    /// The deletions.
    pub deletions: Vec<Deletion>,
    /// Observed events, by entity and sequence number.
    pub seen: BTreeMap<(usize, Seq), Seen>,
    moment: Moment,
}

/// Size of the stamp at the start of each payload: the request, the part and a hash of both.
const STAMP: usize = 16;

impl History {
    /// Creates an empty history.
    #[must_use]
    pub fn new(shards: u16, entities: Vec<EntityId>) -> Self {
        Self { shards, entities, ..Self::default() }
    }

    /// Advances the logical clock and returns the new timestamp.
    pub fn tick(&mut self) -> Moment {
        self.moment += 1;
        self.moment
    }

    /// Returns an entity's shard.
    #[must_use]
    pub fn shard(&self, entity: usize) -> ShardId {
        self.entities[entity].shard(self.shards)
    }

    /// Returns the self-describing payload of a request's event.
    #[must_use]
    pub fn payload(&self, request: usize, part: u32) -> Vec<u8> {
        let (number, size) = (request as u32, self.requests[request].size);
        let mut payload = vec![0; STAMP + size];
        payload[..4].copy_from_slice(&number.to_le_bytes());
        payload[4..8].copy_from_slice(&part.to_le_bytes());
        let seed = mix((u64::from(number) << 32) | u64::from(part));
        payload[8..STAMP].copy_from_slice(&seed.to_le_bytes());
        Rng::new(seed).fill(&mut payload[STAMP..]);
        payload
    }

    /// Identifies a record from its payload, and returns its entity's index and the observation.
    ///
    /// # Errors
    ///
    /// Returns a description if the record was never sent or was changed.
    pub fn recognize(&self, record: &EventRecord) -> Result<(usize, Seen), String> {
        let of = || format!("{} {} at {}", record.entity, record.seq, record.position);
        let payload = &record.event.payload;
        let number = |at: usize| {
            let bytes = payload.get(at..at + 4)?.first_chunk::<4>()?;
            Some(u32::from_le_bytes(*bytes))
        };
        let never_sent = || format!("{}: this event was never sent", of());
        let (request, part) = number(0).zip(number(4)).ok_or_else(never_sent)?;
        let request = request as usize;
        let fits =
            |sent: &&Request| part < sent.events && self.entities[sent.entity] == record.entity;
        let entity = self.requests.get(request).filter(fits).ok_or_else(never_sent)?.entity;
        if payload[..] != self.payload(request, part)[..] {
            return Err(format!("{}: the event of request {request} was changed", of()));
        }
        let (position, epoch) = (record.position, record.epoch);
        Ok((entity, Seen { request, part, position, epoch }))
    }

    /// Records the result of reading one entity. The records must be consecutive and match all
    /// earlier observations.
    ///
    /// # Errors
    ///
    /// Returns a description of the first inconsistency.
    pub fn observe(&mut self, records: &[EventRecord]) -> Result<(), String> {
        let mut last: Option<(Seq, Position)> = None;
        for record in records {
            let (entity, seen) = self.recognize(record)?;
            let id = &record.entity;
            if let Some((seq, position)) = last
                && (record.seq != seq.next() || record.position <= position)
            {
                return Err(format!(
                    "a read of {id} returned {} at {} after {seq} at {position}",
                    record.seq, record.position
                ));
            }
            last = Some((record.seq, record.position));
            let known = self.seen.entry((entity, record.seq)).or_insert_with(|| seen.clone());
            if *known != seen {
                return Err(format!("{id} {} changed from {known:?} to {seen:?}", record.seq));
            }
        }
        Ok(())
    }

    /// Returns the number of acknowledged writes.
    #[must_use]
    pub fn acked(&self) -> u64 {
        let requests = self.requests.iter().filter(|request| request.acked.is_some()).count();
        let deletions = self.deletions.iter().filter(|deletion| deletion.acked.is_some()).count();
        (requests + deletions) as u64
    }
}

/// One replica's contents of a shard at the end of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// The replica's name, for messages.
    pub name: String,
    /// The shard's records in commit order: entity, sequence number and content.
    pub records: Vec<(usize, Seq, Seen)>,
    /// The head of each of the shard's entities: entity, last sequence number and deletion point.
    pub heads: Vec<(usize, Seq, Seq)>,
}
