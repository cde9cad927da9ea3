//! The gate, which hands out an activity's turns for the whole cluster. It uses no clocks or tasks.
//!
//! Each node reports all that it runs and wants, and gets its new turns in the reply. A new gate
//! learns what is running from the next reports, and the earlier turns from the
//! [ledger](super::ledger).

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    iter, mem,
    time::Duration,
};

use duractor_journal::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    lane::{Lane, Rota},
    ledger::{Counts, PerLimit, Turns},
    limit::Limit,
};
use crate::Command;

/// The shortest and the longest pause between the reports of a node that has calls.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// How long a silent node's attempts count as running.
const LEASE: Duration = Duration::from_secs(3);
/// How far the attempts may be ahead of an even pace.
const BURST: Duration = Duration::from_millis(100);

/// The waiting calls of one lane. Nodes exchange this type, so its fields must stay in this order.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Want {
    pub(super) lane: Lane,
    pub(super) calls: usize,
    /// How long the oldest has waited.
    pub(super) waited: Duration,
}

/// A node's calls to one activity.
#[derive(Debug, Clone, Command)]
#[command(reply = Reply, name = "duractor.turns")]
pub(super) struct Report {
    /// A random number for the node's process.
    pub(super) node: u64,
    pub(super) sequence: u64,
    pub(super) limits: PerLimit<Limit>,
    /// The keys of the running attempts.
    pub(super) running: Vec<u64>,
    /// How many more attempts the node can run.
    pub(super) free: usize,
    pub(super) wants: Vec<Want>,
}

/// The lanes that get a turn, and the time after which to report again if nothing changes.
pub(super) type Reply = (Vec<Lane>, Duration);

/// The reply that gives no turn yet.
pub(super) const ASK_AGAIN: Reply = (Vec::new(), MIN_PAUSE);

struct Reporter {
    /// The latest report, with the turns that have been given since.
    report: Report,
    at: Instant,
    /// The turns that the node has not fetched.
    turns: Vec<Lane>,
}

impl Reporter {
    fn give(&mut self, lane: Lane) {
        let Report { running, free, wants, .. } = &mut self.report;
        if let Some(want) = wants.iter_mut().find(|it| it.lane == lane && it.calls > 0 && *free > 0)
        {
            (want.calls, *free) = (want.calls - 1, *free - 1);
            running.push(lane.key);
            self.turns.push(lane);
        }
    }
}

/// The turns within the period of a rate, by key.
#[derive(Default)]
struct Recent {
    /// The keys of those that no node may have yet. Their period has not begun.
    new: Vec<u64>,
    /// When each other one leaves the period.
    ends: VecDeque<(Instant, u64)>,
    counts: BTreeMap<u64, u32>,
}

impl Recent {
    fn expire(&mut self, now: Instant) {
        while let Some((_, key)) = self.ends.pop_front_if(|(end, _)| *end <= now) {
            self.counts.entry(key).and_modify(|count| *count -= 1);
            self.counts.extract_if(key..=key, |_, count| *count == 0).for_each(drop);
        }
    }

    fn allows(&self, limit: Limit, key: u64, running: u32) -> bool {
        let recent = self.counts.get(&key).copied().unwrap_or_default();
        limit.concurrency.is_none_or(|most| running < most)
            && limit.rate.is_none_or(|(most, _)| recent < most)
    }

    fn add(&mut self, limit: Limit, key: u64) {
        if limit.rate.is_some() {
            self.new.push(key);
            *self.counts.entry(key).or_default() += 1;
        }
    }

    /// Adds stored turns. `clock` is the wall-clock time at `now`.
    fn restore(&mut self, limit: Limit, stored: Counts, (now, clock): (Instant, Timestamp)) {
        for ((at, key), count) in stored {
            let end = now + limit.span().saturating_sub(clock.since(at));
            self.ends.extend(iter::repeat_n((end, key), count as usize));
            *self.counts.entry(key).or_default() += count;
        }
        self.ends.make_contiguous().sort_unstable();
    }
}

pub(super) struct Gate {
    nodes: BTreeMap<u64, Reporter>,
    rota: Rota,
    all: Recent,
    by_key: Recent,
    /// When the next turn is due at an even pace. Pacing keeps one tenant from using up a period.
    due: Instant,
    last_turn: Instant,
}

impl Gate {
    /// Creates a gate that gives no turn before `opens`.
    pub(super) fn new(opens: Instant) -> Self {
        let (nodes, rota, all, by_key) = Default::default();
        Self { nodes, rota, all, by_key, due: opens + BURST, last_turn: opens }
    }

    /// Continues from the stored turns of earlier gates.
    pub(super) fn restore(
        &mut self,
        [limit, per_key]: PerLimit<Limit>,
        [all, by_key]: PerLimit<Counts>,
        (now, clock): (Instant, Timestamp),
    ) {
        if let Some((last, _)) = all.keys().next_back() {
            self.due = self.due.max(now + limit.interval().saturating_sub(clock.since(*last)));
        }
        self.all.restore(limit, all, (now, clock));
        self.by_key.restore(per_key, by_key, (now, clock));
    }

    /// Takes a node's report. Returns `false` if the gate has a newer one.
    pub(super) fn note(&mut self, report: Report, now: Instant) -> bool {
        let Report { node, sequence, .. } = report;
        self.nodes.retain(|_, it| now < it.at + LEASE);
        if self.nodes.get(&node).is_some_and(|known| known.report.sequence > sequence) {
            return false;
        }
        let mut reporter = Reporter { report, at: now, turns: Vec::new() };
        self.nodes
            .remove(&node)
            .into_iter()
            .flat_map(|it| it.turns)
            .for_each(|it| reporter.give(it));
        self.nodes.insert(node, reporter);
        true
    }

    /// Returns the turns that must be stored before any is [released](Self::release).
    pub(super) fn unstored(&self, [limit, per_key]: PerLimit<Limit>) -> Option<PerLimit<Turns>> {
        let turns = [(limit, &self.all), (per_key, &self.by_key)].map(|(limit, recent)| {
            let keys = if limit.is_stored() { recent.new.clone() } else { Vec::new() };
            Turns { keys, span: limit.span() }
        });
        turns.iter().any(|it| !it.keys.is_empty()).then_some(turns)
    }

    /// Lets the nodes have the new turns, whose period begins now.
    pub(super) fn release(&mut self, [limit, per_key]: PerLimit<Limit>, now: Instant) {
        for (limit, recent) in [(limit, &mut self.all), (per_key, &mut self.by_key)] {
            recent.ends.extend(recent.new.drain(..).map(|key| (now + limit.span(), key)));
        }
    }

    /// Hands a node its turns.
    pub(super) fn reply(&mut self, node: u64, now: Instant) -> Reply {
        let Some(reporter) = self.nodes.get_mut(&node) else { return ASK_AGAIN };
        let (turns, is_waiting) =
            (mem::take(&mut reporter.turns), !reporter.report.wants.is_empty());
        (turns, if is_waiting { self.pause(now) } else { MAX_PAUSE })
    }

    /// Gives all turns that the limits allow.
    pub(super) fn give_turns(&mut self, [limit, per_key]: PerLimit<Limit>, now: Instant) {
        self.all.expire(now);
        self.by_key.expire(now);
        let mut running = BTreeMap::<u64, u32>::new();
        let keys = self.nodes.values().flat_map(|it| &it.report.running);
        keys.for_each(|key| *running.entry(*key).or_default() += 1);
        while self.due <= now + BURST && self.all.allows(limit, 0, running.values().sum()) {
            let (by_key, rota, running_now) = (&self.by_key, &self.rota, &running);
            let has_room = |want: &&Want| {
                let key = want.lane.key;
                want.calls > 0
                    && by_key.allows(
                        per_key,
                        key,
                        running_now.get(&key).copied().unwrap_or_default(),
                    )
            };
            // A node that has missed a report would leave its turns unused.
            let ready = self
                .nodes
                .iter()
                .filter(|(_, it)| it.report.free > 0 && now <= it.at + 2 * MAX_PAUSE);
            let wants = ready.flat_map(|(node, it)| {
                let wants = it.report.wants.iter().filter(has_room);
                wants.map(move |want| {
                    (rota.rank(&want.lane), Reverse(want.waited + (now - it.at)), *node, &want.lane)
                })
            });
            let Some((node, lane)) = wants.min().map(|(.., node, lane)| (node, lane.clone()))
            else {
                return;
            };
            *running.entry(lane.key).or_default() += 1;
            self.all.add(limit, 0);
            self.by_key.add(per_key, lane.key);
            self.rota.served(&lane);
            self.due = self.due.max(now) + limit.interval();
            self.last_turn = now;
            self.nodes.entry(node).and_modify(|it| it.give(lane));
        }
    }

    /// Returns how soon there may be another turn. That of an attempt's end on another node can only
    /// be guessed from the time since the last one.
    fn pause(&self, now: Instant) -> Duration {
        let paced = self.due.saturating_duration_since(now + BURST);
        let ends = [&self.all, &self.by_key].into_iter().filter_map(|it| it.ends.front());
        let guess = ends.map(|(end, _)| *end - now).fold((now - self.last_turn) / 8, Duration::min);
        paced.max(guess).clamp(MIN_PAUSE, MAX_PAUSE)
    }
}
