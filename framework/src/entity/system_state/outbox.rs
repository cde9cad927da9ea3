//! Deliveries to other entities, from the batch that created them until they complete.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use duractor_journal::{EntityId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{
    Section,
    call::{Call, Then},
};
use crate::support::counted::Counted;

/// The number of recent dead letters that are always kept. All are counted.
pub(crate) const MIN_DEAD_LETTERS: usize = 16;
/// The limits up to which more are kept. They are part of every snapshot.
const MAX_DEAD_LETTERS: usize = 1_000;
const MAX_DEAD_LETTER_BYTES: usize = 1 << 20;

/// Returns the lower bound for numbers assigned at `now`. Earlier numbers do not exceed it unless
/// 256 were assigned per millisecond. An entity that restarts after losing its stream therefore
/// never reuses a number, which receivers would treat as a duplicate.
pub(super) fn floor(now: Timestamp) -> u64 {
    now.0 << 8
}

/// Returns when the delivery with this number was created, by the clock of the sender's node.
pub(super) fn decided_at(number: u64) -> Timestamp {
    Timestamp(number >> 8)
}

/// An incomplete delivery. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pending {
    pub(crate) to: EntityId,
    pub(crate) call: Call,
    pub(crate) then: Option<Then>,
    /// When the delivery was created, by the clock of the sender's node.
    pub(crate) since: Timestamp,
}

/// An abandoned delivery. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeadLetter {
    pub(crate) number: u64,
    pub(crate) pending: Pending,
    pub(crate) reason: String,
}

impl DeadLetter {
    fn bytes(&self) -> usize {
        self.pending.call.payload.len() + self.reason.len()
    }
}

/// An entity's outgoing deliveries. Numbers increase across all receivers, and therefore also per
/// receiver.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    last: u64,
    pending: BTreeMap<u64, Counted<Pending>>,
    /// The numbers of each receiver's pending deliveries.
    by_receiver: BTreeMap<EntityId, BTreeSet<u64>>,
    /// The receivers, by how many deliveries are pending.
    by_count: BTreeSet<(usize, EntityId)>,
    dead: u64,
    letters: VecDeque<DeadLetter>,
    letter_bytes: usize,
}

impl Outbox {
    pub(super) fn new(
        last: u64,
        pending: Vec<(u64, Pending)>,
        dead: u64,
        letters: Vec<DeadLetter>,
    ) -> Self {
        let letter_bytes = letters.iter().map(DeadLetter::bytes).sum();
        let mut all = Self { last, dead, letters: letters.into(), letter_bytes, ..Self::default() };
        pending.into_iter().for_each(|(number, pending)| all.add(number, pending));
        all
    }

    pub(super) fn section(&self) -> Section {
        let pending = self.pending.iter().map(|(number, it)| (*number, it.0.clone())).collect();
        let letters = self.letters.clone().into();
        Section::Outbox { last: self.last, pending, dead: self.dead, letters }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the highest number assigned.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Returns the incomplete deliveries by number.
    pub(crate) fn pending(&self) -> &BTreeMap<u64, Counted<Pending>> {
        &self.pending
    }

    /// Returns the oldest incomplete delivery to a receiver, with its number.
    pub(crate) fn next_to(&self, receiver: &EntityId) -> Option<(u64, &Pending)> {
        let number = self.by_receiver.get(receiver)?.first()?;
        Some((*number, &**self.pending.get(number)?))
    }

    /// Returns the receiver with the most pending deliveries, and their count.
    pub(super) fn longest_queue(&self) -> Option<&(usize, EntityId)> {
        self.by_count.last()
    }

    /// Returns the total number of abandoned deliveries.
    pub(crate) fn dead(&self) -> u64 {
        self.dead
    }

    /// Returns the most recently abandoned deliveries.
    pub(crate) fn letters(&self) -> impl ExactSizeIterator<Item = &DeadLetter> {
        self.letters.iter()
    }

    pub(super) fn add(&mut self, number: u64, pending: Pending) {
        self.last = self.last.max(number);
        self.change_queue(&pending.to, |numbers| numbers.insert(number));
        self.pending.insert(number, Counted(pending));
    }

    fn change_queue(&mut self, to: &EntityId, change: impl FnOnce(&mut BTreeSet<u64>) -> bool) {
        let mut numbers = self.by_receiver.remove(to).unwrap_or_default();
        self.by_count.remove(&(numbers.len(), to.clone()));
        change(&mut numbers);
        if !numbers.is_empty() {
            self.by_count.insert((numbers.len(), to.clone()));
            self.by_receiver.insert(to.clone(), numbers);
        }
    }

    /// Makes the pending deliveries complete without returning their outcomes to the entity.
    pub(super) fn drop_outcomes(&mut self) {
        self.pending.values_mut().for_each(|pending| pending.then = None);
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Pending> {
        let Counted(pending) = self.pending.remove(&number)?;
        self.change_queue(&pending.to, |numbers| numbers.remove(&number));
        Some(pending)
    }

    pub(super) fn dead_letter(&mut self, number: u64, reason: String) {
        let Some(pending) = self.remove(number) else { return };
        self.dead += 1;
        let letter = DeadLetter { number, pending, reason };
        self.letter_bytes += letter.bytes();
        self.letters.push_back(letter);
        while self.letters.len() > MAX_DEAD_LETTERS
            || (self.letters.len() > MIN_DEAD_LETTERS && self.letter_bytes > MAX_DEAD_LETTER_BYTES)
        {
            self.letter_bytes -= self.letters.pop_front().as_ref().map_or(0, DeadLetter::bytes);
        }
    }

    /// Removes the dead letters whose numbers match.
    pub(super) fn discard_letters(&mut self, matches: impl Fn(u64) -> bool) {
        self.letters.retain(|letter| !matches(letter.number));
        self.letter_bytes = self.letters.iter().map(DeadLetter::bytes).sum();
    }
}
