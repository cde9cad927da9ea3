//! A worker's dead-letter queue, stored as an entity, like its [cursors](super::cursor).
//!
//! The queue has one entry per parked entity: the position from which its events are withheld. The
//! events stay in the journal. An entry has a digest instead of the key, which erasure must remove.
//!
//! Parked events are redelivered in a batch of their own. The worker first records the *attempt*
//! with its current position, and commits nothing else until it has recorded the outcome. After a
//! crash, the batch therefore took effect exactly if the read model is past that position.

use std::collections::BTreeMap;

use duractor_journal::{EntityId, Position, Timestamp, erasure::Erasure};
use serde::{Deserialize, Serialize};

use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
};

/// The most entities that one worker parks. It then retries a failing event indefinitely.
pub(super) const MAX_PARKED: usize = 10_000;

/// Identifies an entity without naming it.
pub(super) type Digest = [u8; 32];

pub(super) fn digest(entity: &EntityId) -> Digest {
    Erasure::of(entity, 1).digest
}

/// Returns the short form of a digest that consistency tokens have.
pub(super) fn fingerprint(digest: &Digest) -> u64 {
    digest.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// One parked entity. Stored, so the field order must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The entity's events after this position are withheld.
    pub(super) after: Position,
    /// Its events up to here were handled when it was parked.
    pub(super) replay_through: Position,
    pub(super) error: String,
    pub(super) since: Timestamp,
    /// Whether an operator has asked for the events to be delivered again.
    pub(super) is_due: bool,
}

/// A redelivery whose outcome is not recorded yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(super) entity: Digest,
    /// The read model's position before the batch.
    pub(super) from: Position,
    /// The entity's [`Entry::after`] if the batch succeeds, or `None` if it is then released.
    pub(super) rest: Option<Position>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Queue {
    /// The number of claims. Only the worker of the latest one can write.
    pub(super) turn: u64,
    token: u64,
    pub(super) entries: BTreeMap<Digest, Entry>,
    pub(super) attempt: Option<Attempt>,
}

pub(crate) struct Queues;

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Queued {
    #[event(name = "claimed")]
    Claimed { token: u64 },
    #[event(name = "stepped")]
    Stepped { step: Step },
    #[event(name = "retried")]
    Retried { entity: Option<Digest> },
    #[event(name = "discarded")]
    Discarded { entity: Digest, through: Position },
}

/// A change by the worker. Each one ends the current attempt. Stored, so append new variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Adds or replaces an entry.
    Park {
        entity: Digest,
        entry: Entry,
    },
    Attempt(Attempt),
    /// Moves an entry past the events that were delivered, or removes it.
    Advance {
        entity: Digest,
        rest: Option<Position>,
    },
    /// Records that the attempt had no effect.
    Abandon,
}

impl Queue {
    pub(super) fn step(&mut self, step: &Step) {
        self.attempt = None;
        match step {
            Step::Park { entity, entry } => drop(self.entries.insert(*entity, entry.clone())),
            Step::Attempt(attempt) => self.attempt = Some(attempt.clone()),
            Step::Advance { entity, rest: None } => drop(self.entries.remove(entity)),
            Step::Advance { entity, rest: Some(rest) } => {
                self.entries.entry(*entity).and_modify(|it| it.after = it.after.max(*rest));
            }
            Step::Abandon => {}
        }
    }
}

/// Fences out earlier workers, and replies with the queue, or with `None` if a later worker has it.
/// An empty queue is only read, unless the worker `may_park`. A local worker has no token.
#[derive(Debug, Clone, Command)]
#[command(reply = Option<Queue>, name = "claim")]
pub(crate) struct Claim {
    pub(super) token: Option<u64>,
    pub(super) may_park: bool,
}

/// Records a step, and replies whether it is still the worker's turn.
#[derive(Debug, Clone, Command)]
#[command(reply = bool, name = "step")]
pub(crate) struct Record {
    pub(super) turn: u64,
    pub(super) step: Step,
}

/// Lists up to `max` entries in the order of their positions.
#[derive(Debug, Clone, Command)]
#[command(reply = Vec<(Digest, Entry)>, name = "list")]
pub(crate) struct List {
    pub(super) entity: Option<Digest>,
    pub(super) only_due: bool,
    pub(super) max: u64,
}

/// Makes one entry or all of them due, and replies with their number.
#[derive(Debug, Clone, Command)]
#[command(reply = u64, name = "retry")]
pub(crate) struct Retry {
    pub(super) entity: Option<Digest>,
}

/// Moves an entry past the event at a position and makes it due. Replies whether the entry still
/// started at `after`.
#[derive(Debug, Clone, Command)]
#[command(reply = bool, name = "discard")]
pub(crate) struct Discard {
    pub(super) entity: Digest,
    pub(super) after: Position,
    pub(super) through: Position,
}

impl EventSourced for Queues {
    const KIND: &'static str = "duractor.parked";
    type State = Queue;
    type Event = Queued;
    type Commands = (Claim, Record, List, Retry, Discard);

    fn apply(queue: &mut Queue, event: &Queued) {
        match event {
            Queued::Claimed { token } => (queue.turn, queue.token) = (queue.turn + 1, *token),
            Queued::Stepped { step } => queue.step(step),
            Queued::Retried { entity } => {
                for (digest, entry) in &mut queue.entries {
                    entry.is_due |= entity.is_none_or(|it| it == *digest);
                }
            }
            Queued::Discarded { entity, through } => {
                let entry = queue.entries.entry(*entity);
                entry.and_modify(|it| (it.after, it.is_due) = (*through, true));
            }
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(1000).delete_events(true).dedup_count(0)
    }
}

impl Handle<Claim> for Queues {
    fn handle(&self, queue: &Queue, claim: Claim, _: &Context) -> Effect<Self, Option<Queue>> {
        let token = claim.token.unwrap_or(queue.token);
        if token < queue.token {
            Effect::reply(None)
        } else if claim.may_park || !queue.entries.is_empty() {
            Self::persist(Queued::Claimed { token }).reply(|queue| Some(queue.clone()))
        } else {
            Effect::reply(Some(queue.clone()))
        }
    }
}

impl Handle<Record> for Queues {
    fn handle(&self, queue: &Queue, record: Record, _: &Context) -> Effect<Self, bool> {
        if record.turn != queue.turn {
            return Effect::reply(false);
        }
        Self::persist(Queued::Stepped { step: record.step }).reply(|_| true)
    }
}

impl Handle<List> for Queues {
    fn handle(&self, queue: &Queue, list: List, _: &Context) -> Effect<Self, Vec<(Digest, Entry)>> {
        let wanted = |(entity, entry): &(&Digest, &Entry)| {
            list.entity.is_none_or(|it| it == **entity) && (entry.is_due || !list.only_due)
        };
        let mut entries: Vec<_> = queue.entries.iter().filter(wanted).collect();
        entries.sort_by_key(|(_, entry)| entry.after);
        entries.truncate(usize::try_from(list.max).unwrap_or(usize::MAX));
        Effect::reply(entries.into_iter().map(|(entity, it)| (*entity, it.clone())).collect())
    }
}

impl Handle<Retry> for Queues {
    fn handle(&self, queue: &Queue, retry: Retry, _: &Context) -> Effect<Self, u64> {
        let count = match retry.entity {
            Some(entity) => u64::from(queue.entries.contains_key(&entity)),
            None => queue.entries.len() as u64,
        };
        if count == 0 {
            return Effect::reply(0);
        }
        Self::persist(Queued::Retried { entity: retry.entity }).reply(move |_| count)
    }
}

impl Handle<Discard> for Queues {
    fn handle(&self, queue: &Queue, discard: Discard, _: &Context) -> Effect<Self, bool> {
        let Discard { entity, after, through } = discard;
        // The worker may already be delivering the events of an entry that is due.
        if !queue.entries.get(&entity).is_some_and(|it| it.after == after && !it.is_due) {
            return Effect::reply(false);
        }
        Self::persist(Queued::Discarded { entity, through }).reply(|_| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn encodings_are_stable() {
        let (entity, at, digest) = ([7; 32], Position::from_u64, "07".repeat(32));
        let (error, since) = ("e".to_owned(), Timestamp(3));
        let entry = Entry { after: at(1), replay_through: at(2), error, since, is_due: true };
        let attempt = Attempt { entity, from: at(4), rest: Some(at(5)) };
        let stepped = |step| [Queued::Stepped { step }];
        let park = stepped(Step::Park { entity, entry });
        let advance = stepped(Step::Advance { entity, rest: None });
        let discarded = Queued::Discarded { entity, through: at(6) };
        golden::<Queued>(&[
            (&[Queued::Claimed { token: 9 }], "claimed", 1, "09"),
            (&park, "stepped", 1, &format!("00{digest}010201650301")),
            (&stepped(Step::Attempt(attempt)), "stepped", 1, &format!("01{digest}040105")),
            (&advance, "stepped", 1, &format!("02{digest}00")),
            (&stepped(Step::Abandon), "stepped", 1, "03"),
            (&[Queued::Retried { entity: None }], "retried", 1, "00"),
            (&[discarded], "discarded", 1, &format!("{digest}06")),
        ]);
        let mut queue = Queue::default();
        Queues::apply(&mut queue, &Queued::Claimed { token: 9 });
        Queues::apply(&mut queue, &park[0]);
        let state = [&[1, 9, 1][..], &entity, &[1, 2, 1, b'e', 3, 1, 0]].concat();
        assert_eq!(postcard::to_stdvec(&queue).unwrap(), state);
    }
}
