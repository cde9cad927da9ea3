//! The search for a linearization of the calls on one key.

use std::{collections::HashSet, hash::Hash};

use super::list::{Entry, List};

/// The result of a search.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// An order explains all calls.
    Order,
    /// No order exists. `order` is the longest found, and call `stuck` had ended by that point.
    None { order: Vec<usize>, stuck: usize },
    /// The search was abandoned.
    TooMany,
}

/// Searches for an order of the calls, given their start and end times, in which every step is
/// valid. Takes at most `max_steps` steps and memoizes at most `max_tried` states.
pub(super) fn search<S: Clone + Eq + Hash>(
    spans: &[(u64, Option<u64>)],
    first: S,
    step: impl Fn(&S, usize) -> Option<S>,
    (max_steps, max_tried): (u64, usize),
) -> Found {
    let mut list = List::new(spans);
    let mut done = OrderedSet::new(spans);
    let mut tried: HashSet<(Vec<u64>, S)> = HashSet::new();
    let mut is_new = |reached: (Vec<u64>, S)| match tried.len() < max_tried {
        true => tried.insert(reached),
        // A state that is not memoized may be revisited, which costs steps but no memory.
        false => !tried.contains(&reached),
    };
    // The calls ordered so far, each with the state before it.
    let mut order: Vec<(usize, S)> = Vec::new();
    let mut state = first;
    let (mut best, mut stuck, mut steps) = (Vec::new(), None, 0);
    let mut at = list.first();
    while let Some(place) = at {
        if list.all_explained() {
            break;
        }
        match list.entry(place) {
            Entry::Begin(call) => {
                steps += 1;
                if steps > max_steps {
                    return Found::TooMany;
                }
                let next = step(&state, call);
                done.set(call, true);
                match next.filter(|next| is_new((done.key(), next.clone()))) {
                    Some(next) => {
                        order.push((call, std::mem::replace(&mut state, next)));
                        list.take_out(call);
                        at = list.first();
                    }
                    None => {
                        done.set(call, false);
                        at = list.after(place);
                    }
                }
            }
            // This call ended without being placed in the order, so backtrack.
            Entry::End(call) => {
                if stuck.is_none() || order.len() > best.len() {
                    best = order.iter().map(|(call, _)| *call).collect();
                    stuck = Some(call);
                }
                let Some((last, before)) = order.pop() else { break };
                state = before;
                done.set(last, false);
                let began = list.put_back(last);
                at = list.after(began);
            }
        }
    }
    match (list.all_explained(), stuck) {
        (false, Some(stuck)) => Found::None { order: best, stuck },
        _ => Found::Order,
    }
}

/// Bit set of the calls already ordered. Bits are sorted by start time, so nearly all bits before
/// some call are set and nearly none after it.
struct OrderedSet {
    /// The bit index of each call.
    bits: Vec<usize>,
    words: Vec<u64>,
}

impl OrderedSet {
    fn new(spans: &[(u64, Option<u64>)]) -> Self {
        let mut calls: Vec<usize> = (0..spans.len()).collect();
        calls.sort_by_key(|call| spans[*call].0);
        let mut bits = vec![0; spans.len()];
        calls.into_iter().enumerate().for_each(|(bit, call)| bits[call] = bit);
        Self { bits, words: vec![0; spans.len().div_ceil(64)] }
    }

    fn set(&mut self, call: usize, done: bool) {
        let (word, bit) = (self.bits[call] / 64, 1 << (self.bits[call] % 64));
        if done {
            self.words[word] |= bit;
        } else {
            self.words[word] &= !bit;
        }
    }

    /// Returns the set without its leading full words and trailing empty words, which keeps it
    /// short for any history length.
    fn key(&self) -> Vec<u64> {
        let full = self.words.iter().take_while(|word| **word == u64::MAX).count();
        let rest = &self.words[full..];
        let empty = rest.iter().rev().take_while(|word| **word == 0).count();
        let mut key = Vec::with_capacity(1 + rest.len() - empty);
        key.push(full as u64);
        key.extend_from_slice(&rest[..rest.len() - empty]);
        key
    }
}
