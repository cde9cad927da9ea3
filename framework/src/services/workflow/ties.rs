//! Telling apart the equal futures that one line of code creates in several branches of a `select!`.
//!
//! Without `biased;`, `select!` polls its branches in random order, so the order of creation differs
//! between replays. The futures' addresses within the function's state do not. That reveals such a
//! `select!`, and the run is quarantined before it depends on the order.
//!
//! Release 0.1.1 recorded the orders instead. A history that has one continues to record them, and a
//! replay exchanges what its futures wait for to match. Another build may lay out the state
//! differently, and a boxed future lies outside it. If a replay with ties fails, it is therefore
//! repeated, with and without the recorded orders.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{record::Record, waits::Waits};

/// The position of each future in the order of creation, listed by address.
type Order = Vec<u32>;

/// Some equal futures that the function has created at a new event.
pub(super) struct Tie {
    /// The number of the event, and the position among that event's ties.
    pub(super) at: (u32, u32),
    /// The futures' places in the function's state, in the order of their creation.
    pub(super) offsets: Vec<usize>,
}

#[derive(Default)]
pub(super) struct Ties {
    /// The orders by the number of their event, and by their position among that event's ties.
    recorded: BTreeMap<(u32, u32), Order>,
    /// The orders that the history does not have yet.
    pub(super) new: Vec<(u32, u32, Order)>,
    /// The ties whose order may be random.
    pub(super) unchecked: Vec<Tie>,
    /// The offsets of the ties whose order has proved not to be random.
    pub(super) fixed: BTreeSet<Vec<usize>>,
    /// Whether the history has an order.
    is_recording: bool,
    last: (u32, u32),
    /// Whether the recorded orders are ignored.
    pub(super) is_ignored: bool,
    /// Whether the function has had any ties.
    pub(super) has_any: bool,
}

impl Ties {
    pub(super) fn expect(&mut self, records: &[Record]) {
        for record in records {
            let Record::Ordered { ties } = record else { continue };
            self.is_recording = true;
            let ties = ties.iter().cloned();
            self.recorded.extend(ties.map(|(event, tie, order)| ((event, tie), order)));
        }
    }

    /// Orders the futures after the id `since`, which one poll of the function has created. `state`
    /// has the addresses of the function.
    pub(super) fn settle(
        &mut self,
        waits: &mut Waits,
        since: u32,
        state: &Range<usize>,
        is_live: bool,
    ) {
        for mut tie in waits.ties(since) {
            self.has_any = true;
            tie.retain(|(_, address)| state.contains(address));
            if tie.len() < 2 {
                continue;
            }
            let event = waits.events as u32;
            self.last = (event, if self.last.0 == event { self.last.1 + 1 } else { 0 });
            let mut order = Order::from_iter(0..tie.len() as u32);
            order.sort_by_key(|created| tie[*created as usize].1);
            let id = |created: &u32| Some(tie.get(*created as usize)?.0);
            match self.recorded.remove(&self.last) {
                Some(recorded) if !self.is_ignored && recorded.len() == order.len() => {
                    let pairs = order.iter().zip(&recorded).map(|(to, from)| id(to).zip(id(from)));
                    waits.exchange(&pairs.collect::<Option<Vec<_>>>().unwrap_or_default());
                }
                None if is_live && self.is_recording => self.new.push((event, self.last.1, order)),
                None if is_live => {
                    let offsets = tie.iter().map(|(_, address)| address - state.start).collect();
                    self.unchecked.push(Tie { at: self.last, offsets });
                }
                _ => {}
            }
        }
    }
}
