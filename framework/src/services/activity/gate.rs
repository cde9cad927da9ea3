//! The gate, which hands out an activity's turns for the whole cluster. It uses no clocks or tasks.
//!
//! Each node reports all that it runs and wants, and gets its new turns in the reply. The gate stores
//! nothing, so a new one learns what is running from the next reports.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    mem,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    lane::{Lane, Rota},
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

/// A node's calls to one activity. The reply has the lanes that get a turn, and the time after which
/// to report again if nothing changes.
#[derive(Debug, Clone, Command)]
#[command(reply = (Vec<Lane>, Duration), name = "duractor.turns")]
pub(super) struct Report {
    /// A random number for the node's process.
    pub(super) node: u64,
    pub(super) sequence: u64,
    pub(super) limit: Limit,
    pub(super) limit_per_key: Limit,
    /// The keys of the running attempts.
    pub(super) running: Vec<u64>,
    /// How many more attempts the node can run.
    pub(super) free: usize,
    pub(super) wants: Vec<Want>,
}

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
    /// When each leaves the period.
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

    fn add(&mut self, limit: Limit, key: u64, now: Instant) {
        if let Some((_, period)) = limit.rate {
            // Some turns take longer than others to reach their node.
            self.ends.push_back((now + period + (period / 50).min(MAX_PAUSE), key));
            *self.counts.entry(key).or_default() += 1;
        }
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

    pub(super) fn answer(&mut self, report: Report, now: Instant) -> (Vec<Lane>, Duration) {
        let Report { node, sequence, limit, limit_per_key, .. } = report;
        self.nodes.retain(|_, it| now < it.at + LEASE);
        if self.nodes.get(&node).is_some_and(|known| known.report.sequence > sequence) {
            return (Vec::new(), MIN_PAUSE);
        }
        let is_waiting = !report.wants.is_empty();
        let mut reporter = Reporter { report, at: now, turns: Vec::new() };
        self.nodes
            .remove(&node)
            .into_iter()
            .flat_map(|it| it.turns)
            .for_each(|it| reporter.give(it));
        self.nodes.insert(node, reporter);
        self.give_turns((limit, limit_per_key), now);
        let turns = self.nodes.get_mut(&node).map(|it| mem::take(&mut it.turns));
        (turns.unwrap_or_default(), if is_waiting { self.pause(now) } else { MAX_PAUSE })
    }

    fn give_turns(&mut self, (limit, per_key): (Limit, Limit), now: Instant) {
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
            self.all.add(limit, 0, now);
            self.by_key.add(per_key, lane.key, now);
            self.rota.served(&lane);
            self.due = self.due.max(now)
                + limit.rate.map_or(Duration::ZERO, |(most, period)| period / most);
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
