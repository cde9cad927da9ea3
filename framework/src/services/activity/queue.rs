//! The calls to one activity that run or wait on one node.
//!
//! A limited number of calls wait in memory. Beyond that, the newest call in the longest lane of the
//! busiest tenant is *parked*: only its entity's id is kept, so that the entity can be passivated.
//! It is woken when that lane has less than half of its share of the places.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
};

use duractor_journal::{EntityId, Tenant};
use tokio::{sync::oneshot, time::Instant};

use super::{
    gate::Want,
    lane::{Lane, Rota},
};

/// The number of calls that wait in memory.
const MAX_WAITING: usize = 1024;

struct Waiter {
    entity: EntityId,
    since: Instant,
    /// Is dropped if the call is parked.
    turn: oneshot::Sender<()>,
}

/// The parked entities of one lane.
#[derive(Default)]
struct Parked {
    order: VecDeque<EntityId>,
    /// How many calls each has parked.
    calls: BTreeMap<EntityId, usize>,
}

#[derive(Default)]
pub(super) struct Queue {
    /// The waiting calls of each lane, by ticket.
    lanes: BTreeMap<Lane, BTreeMap<u64, Waiter>>,
    waiting: usize,
    /// The keys of the running calls, by ticket.
    pub(super) running: BTreeMap<u64, u64>,
    tickets: u64,
    rota: Rota,
    parked: BTreeMap<Lane, Parked>,
    /// The lanes with parked entities, in the order in which they are looked at.
    unchecked: BTreeMap<Reverse<i8>, VecDeque<Lane>>,
}

impl Queue {
    /// Adds a call. Returns its ticket, and the channel that announces its turn.
    pub(super) fn push(&mut self, lane: &Lane, entity: &EntityId) -> (u64, oneshot::Receiver<()>) {
        let (turn, receiver) = oneshot::channel();
        (self.tickets, self.waiting) = (self.tickets + 1, self.waiting + 1);
        let waiter = Waiter { entity: entity.clone(), since: Instant::now(), turn };
        self.lanes.entry(lane.clone()).or_default().insert(self.tickets, waiter);
        if self.waiting > MAX_WAITING {
            self.park_one();
        }
        (self.tickets, receiver)
    }

    /// Removes a call that runs or waits.
    pub(super) fn remove(&mut self, lane: &Lane, ticket: u64) {
        if self.running.remove(&ticket).is_none() {
            self.take(lane, ticket);
        }
    }

    fn take(&mut self, lane: &Lane, ticket: u64) -> Option<Waiter> {
        let waiters = self.lanes.get_mut(lane)?;
        let waiter = waiters.remove(&ticket)?;
        if waiters.is_empty() {
            self.lanes.remove(lane);
        }
        self.waiting -= 1;
        Some(waiter)
    }

    /// Gives a turn to the oldest call of a lane, if it has one.
    pub(super) fn start(&mut self, lane: &Lane) {
        let Some(&ticket) = self.lanes.get(lane).and_then(|it| it.keys().next()) else { return };
        self.running.insert(ticket, lane.key);
        self.rota.served(lane);
        // If the call has just stopped waiting, it is about to remove its ticket.
        self.take(lane, ticket).map(|waiter| waiter.turn.send(()));
    }

    /// Gives turns to the next calls until this many run.
    pub(super) fn fill(&mut self, concurrency: usize) {
        while self.running.len() < concurrency
            && let Some(lane) = self.lanes.keys().min_by_key(|lane| self.rota.rank(lane)).cloned()
        {
            self.start(&lane);
        }
    }

    /// Describes the lanes with waiting calls.
    pub(super) fn wants(&self) -> Vec<Want> {
        let want = |(lane, waiters): (&Lane, &BTreeMap<u64, Waiter>)| {
            let waited = waiters.values().next()?.since.elapsed();
            Some(Want { lane: lane.clone(), calls: waiters.len(), waited })
        };
        self.lanes.iter().filter_map(want).collect()
    }

    /// Returns the number of calls that wait in memory, plus that of the parked entities.
    pub(super) fn backlog(&self) -> usize {
        self.waiting + self.parked.values().map(|parked| parked.order.len()).sum::<usize>()
    }

    pub(super) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Adds up a figure of the lanes with waiting calls, for each tenant.
    fn by_tenant(&self, figure: impl Fn(usize) -> usize) -> BTreeMap<Tenant, usize> {
        let mut sums = BTreeMap::<Tenant, usize>::new();
        for (lane, waiters) in &self.lanes {
            match sums.last_entry().filter(|last| *last.key() == lane.tenant) {
                Some(mut last) => *last.get_mut() += figure(waiters.len()),
                None => drop(sums.insert(lane.tenant.clone(), figure(waiters.len()))),
            }
        }
        sums
    }

    fn park_one(&mut self) -> Option<()> {
        let calls = self.by_tenant(|calls| calls);
        let newest = self.lanes.iter().filter_map(|(lane, waiters)| {
            Some((
                calls.get(&lane.tenant)?,
                waiters.len(),
                lane.priority,
                *waiters.keys().next_back()?,
                lane,
            ))
        });
        let (.., ticket, lane) = newest.max()?;
        let lane = lane.clone();
        let entity = self.take(&lane, ticket)?.entity;
        let parked = self.parked.entry(lane.clone()).or_insert_with(|| {
            self.unchecked.entry(lane.priority).or_default().push_back(lane);
            Parked::default()
        });
        *parked.calls.entry(entity).or_insert_with_key(|entity| {
            parked.order.push_back(entity.clone());
            0
        }) += 1;
        Some(())
    }

    /// Removes and returns the parked entities whose calls have room.
    pub(super) fn unpark(&mut self) -> Vec<EntityId> {
        let (mut lanes, mut woken) = (self.by_tenant(|_| 1), Vec::new());
        for unchecked in self.unchecked.values_mut() {
            for _ in 0..unchecked.len().min(2 * MAX_WAITING) {
                let Some(lane) = unchecked.pop_front() else { break };
                let waiting = self.lanes.get(&lane).map_or(0, BTreeMap::len);
                let own = lanes.get(&lane.tenant).copied();
                let tenants = lanes.len() + usize::from(own.is_none());
                let own = own.unwrap_or_default() + usize::from(waiting == 0);
                let share = MAX_WAITING / tenants / own;
                let mut room = if waiting * 2 < share { share - waiting } else { 0 };
                let Some(parked) = self.parked.get_mut(&lane) else { continue };
                if room > 0 {
                    lanes.insert(lane.tenant.clone(), own);
                }
                while room > 0
                    && let Some(entity) = parked.order.pop_front()
                {
                    room = room.saturating_sub(parked.calls.remove(&entity).unwrap_or_default());
                    woken.push(entity);
                }
                match parked.order.is_empty() {
                    true => drop(self.parked.remove(&lane)),
                    false => unchecked.push_back(lane),
                }
            }
        }
        woken
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn lane(tenant: &str, priority: i8, key: u64) -> Lane {
        Lane { tenant: Tenant::new(tenant).expect("valid"), priority: Reverse(priority), key }
    }

    fn entity(number: u64) -> EntityId {
        EntityId::new("k", &number.to_string()).expect("valid")
    }

    #[test]
    fn backlog_takes_no_place_from_another_tenant_key_or_priority() {
        let backlog = lane("a", 0, 0);
        for keys in [1, 2_000] {
            for other in [lane("b", 0, 0), lane("a", 1, 0)]
                .into_iter()
                .chain((keys == 1).then(|| lane("a", 0, 9)))
            {
                let mut queue = Queue::default();
                let flood = |queue: &mut Queue| {
                    for number in 0..1_100 {
                        queue
                            .push(&Lane { key: number % keys, ..backlog.clone() }, &entity(number));
                    }
                };
                flood(&mut queue);
                let (_, mut turn) = queue.push(&other, &entity(0));
                flood(&mut queue);
                assert_eq!(
                    (turn.try_recv(), queue.waiting),
                    (Err(TryRecvError::Empty), MAX_WAITING)
                );
            }
        }
    }

    #[test]
    fn parked_lane_is_woken_although_another_fills_the_queue() {
        let (mut queue, blocked, free) = (Queue::default(), lane("a", 0, 1), lane("a", 0, 2));
        (0..2_000).for_each(|number| drop(queue.push(&free, &entity(number))));
        while queue.waiting > 0 {
            queue.start(&free);
        }
        (2_000..4_000).for_each(|number| drop(queue.push(&blocked, &entity(number))));
        assert_eq!(queue.unpark(), Vec::from_iter((1_024..1_536).map(entity)));
    }
}
