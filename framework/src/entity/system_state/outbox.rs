//! Deliveries to other entities, from the batch that created them until they complete.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use duractor_journal::{EntityId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{
    Section,
    call::{Call, Then},
};
use crate::support::counted::Counted;

/// The number of dead letters above which callers cannot add deliveries. None is ever dropped, but
/// they are part of every snapshot.
pub(super) const MAX_DEAD_LETTERS: usize = 1_000;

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

/// An outcome that waits for an exclusive wait to end. It is stored so that the next delivery to the
/// same entity can be sent, which may be the awaited one. Its fields must stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptOutcome {
    pub(crate) command: Call,
    pub(crate) given_up: Option<String>,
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
    /// The outcomes of the pending deliveries that have left their receivers' queues.
    outcomes: BTreeMap<u64, KeptOutcome>,
    dead: u64,
    letters: VecDeque<DeadLetter>,
}

impl Outbox {
    pub(super) fn new(
        last: u64,
        pending: Vec<(u64, Pending)>,
        dead: u64,
        letters: Vec<DeadLetter>,
    ) -> Self {
        let mut all = Self { last, dead, letters: letters.into(), ..Self::default() };
        pending.into_iter().for_each(|(number, pending)| all.add(number, pending));
        all
    }

    pub(super) fn section(&self) -> Section {
        let pending = self.pending.iter().map(|(number, it)| (*number, it.0.clone())).collect();
        let letters = self.letters.clone().into();
        Section::Outbox { last: self.last, pending, dead: self.dead, letters }
    }

    pub(super) fn outcomes_section(&self) -> Option<Section> {
        let outcomes = Vec::from_iter(self.outcomes.clone());
        (!outcomes.is_empty()).then_some(Section::Outcomes { outcomes })
    }

    pub(crate) fn outcomes(&self) -> &BTreeMap<u64, KeptOutcome> {
        &self.outcomes
    }

    pub(super) fn keep(&mut self, number: u64, outcome: KeptOutcome) {
        let Some(to) = self.pending.get(&number).map(|it| it.to.clone()) else { return };
        self.change_queue(&to, |numbers| numbers.remove(&number));
        self.outcomes.insert(number, outcome);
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

    /// Returns the abandoned deliveries that were neither retried nor discarded, oldest first.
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
        self.outcomes.remove(&number);
        self.change_queue(&pending.to, |numbers| numbers.remove(&number));
        Some(pending)
    }

    pub(super) fn dead_letter(&mut self, number: u64, reason: String) {
        let Some(pending) = self.remove(number) else { return };
        self.dead += 1;
        self.letters.push_back(DeadLetter { number, pending, reason });
    }

    /// Removes the dead letter with this number. That is quickest for the oldest.
    pub(super) fn discard_letter(&mut self, number: u64) {
        if let Some(index) = self.letters.iter().position(|letter| letter.number == number) {
            self.letters.remove(index);
        }
    }

    /// Removes the dead letters whose numbers match.
    pub(super) fn discard_letters(&mut self, matches: impl Fn(u64) -> bool) {
        self.letters.retain(|letter| !matches(letter.number));
    }
}
