//! The outcomes of a barrier's past generations.
//!
//! An outcome must be kept for as long as its party's ticket is valid. Otherwise the party could
//! not learn that it has passed, and a repeated arrival would count again. Only the lease table
//! knows when a ticket ends, so events add outcomes and [`Outcomes::prune`] removes them. A replay
//! may therefore restore outcomes that no party needs, which are pruned again.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize, Serializer};

use super::{
    ids::{SessionId, Ticket},
    lease::MAX_TTL,
};

/// The number of generations that one pruning may find to be still needed before it stops.
const PRUNE_STEPS: usize = 4;
/// The session of a pseudo-ticket whose number is the longest lease of a generation's parties, in
/// milliseconds. It comes before their tickets.
const LONGEST_LEASE: SessionId = SessionId(0);

/// For each generation, its parties and whether it opened.
type Generations = BTreeMap<u64, (Vec<Ticket>, bool)>;

#[derive(Default, Deserialize)]
#[serde(from = "Generations")]
pub(super) struct Outcomes {
    generations: Generations,
    /// The generation of each party.
    parties: BTreeMap<Ticket, u64>,
    /// The generation at which the next pruning begins.
    cursor: u64,
}

impl Serialize for Outcomes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.generations.serialize(serializer)
    }
}

impl From<Generations> for Outcomes {
    fn from(generations: Generations) -> Self {
        let mut parties = BTreeMap::new();
        for (generation, (tickets, _)) in &generations {
            let tickets = tickets.iter().filter(|ticket| ticket.session != LONGEST_LEASE);
            parties.extend(tickets.map(|ticket| (*ticket, *generation)));
        }
        Self { generations, parties, cursor: 0 }
    }
}

impl Outcomes {
    /// Returns the number of parties whose outcomes are kept.
    pub(super) fn len(&self) -> usize {
        self.parties.len()
    }

    /// Returns a party's generation, and whether it opened.
    pub(super) fn of(&self, party: Ticket) -> Option<(u64, bool)> {
        let generation = *self.parties.get(&party)?;
        Some((generation, self.generations.get(&generation)?.1))
    }

    /// Adds a generation. `arrived` has each party's lease duration in milliseconds.
    pub(super) fn add(&mut self, generation: u64, arrived: &BTreeMap<Ticket, u64>, opened: bool) {
        let number = arrived.values().copied().max().unwrap_or(0);
        let mut tickets = vec![Ticket { session: LONGEST_LEASE, era: 0, number }];
        tickets.extend(arrived.keys());
        self.parties.extend(arrived.keys().map(|party| (*party, generation)));
        self.generations.insert(generation, (tickets, opened));
    }

    /// Removes outcomes that precede generation `before` and whose tickets have ended. Successive
    /// calls visit the generations in turn, so each takes constant amortized time.
    pub(super) fn prune(&mut self, before: u64, is_valid: impl Fn(Ticket, Duration) -> bool) {
        let mut needed = 0;
        while needed < PRUNE_STEPS {
            let next = self.generations.range_mut(self.cursor.min(before)..before).next();
            let Some((&generation, (tickets, _))) = next else {
                self.cursor = 0;
                return;
            };
            let longest = tickets.first().filter(|first| first.session == LONGEST_LEASE);
            let ttl = longest.map_or(MAX_TTL, |longest| Duration::from_millis(longest.number));
            let has_ended = |it: &mut Ticket| it.session == LONGEST_LEASE || !is_valid(*it, ttl);
            while let Some(party) = tickets.pop_if(has_ended) {
                self.parties.remove(&party);
            }
            if tickets.is_empty() {
                self.generations.remove(&generation);
            } else {
                needed += 1;
            }
            self.cursor = generation + 1;
        }
    }
}
