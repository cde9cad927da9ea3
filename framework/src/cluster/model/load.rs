//! Per-shard command rates and hot-entity detection, cheap enough to count every command.
//!
//! Each command costs one relaxed atomic addition. One command in 16 is sampled and counted by
//! entity, in a table of 16 rows per shard. The table uses the *space-saving* algorithm: a new
//! entity replaces the row with the lowest count and inherits that count. An entity that receives a
//! tenth of all commands is therefore always in the table, and the table can only overestimate a
//! rate.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{EntityId, ShardId, SharedShardMap, shard_map::PerShard};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::support::hash::mix;

/// One in this many commands is sampled. A power of two.
const SAMPLE_RATE: u64 = 16;
/// The number of entities tracked per shard.
const ROWS: usize = 16;
/// The number of entities reported per shard.
const REPORTED: usize = 3;
/// The period over which entities are counted before they are reported.
const WINDOW: Duration = Duration::from_secs(5);
/// The interval between rate measurements.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// The load on one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardLoad {
    /// The shard.
    pub shard: ShardId,
    /// Commands per second, smoothed over a few seconds.
    pub commands_per_s: u64,
    /// The recently busiest entities, with their estimated commands per second.
    pub entities: Vec<(String, u64)>,
}

impl ShardLoad {
    /// Creates a load with the given rate and no entities.
    #[must_use]
    pub fn new(shard: ShardId, commands_per_s: u64) -> Self {
        Self { shard, commands_per_s, entities: Vec::new() }
    }
}

/// A node's load counters.
pub(crate) struct Load {
    map: SharedShardMap,
    shards: PerShard<Counter>,
    rates: Mutex<Rates>,
}

#[derive(Default)]
struct Counter {
    commands: AtomicU64,
    top: Mutex<Top>,
}

/// The latest measurements.
struct Rates {
    at: Instant,
    counted: Vec<u64>,
    per_s: Vec<u64>,
    window: Instant,
    entities: Vec<Vec<(String, u64)>>,
}

impl Load {
    pub(crate) fn new(map: SharedShardMap) -> Self {
        let now = Instant::now();
        let (counted, per_s, entities) = Default::default();
        let rates = Rates { at: now, counted, per_s, window: now, entities };
        Self { map, shards: PerShard::default(), rates: Mutex::new(rates) }
    }

    /// Counts an accepted command.
    pub(crate) fn count(&self, shard: ShardId, entity: &EntityId) {
        let Some(counter) =
            self.shards.get_or_grow(shard, || self.map.count(), |_| Counter::default())
        else {
            return;
        };
        let n = counter.commands.fetch_add(1, Relaxed);
        if mix(n).is_multiple_of(SAMPLE_RATE) {
            counter.top.lock().take(entity);
        }
    }

    /// Returns the load on each shard, taking a new measurement if one is due.
    pub(crate) fn shards(&self) -> Vec<ShardLoad> {
        let mut rates = self.rates.lock();
        let all = usize::from(self.map.count());
        rates.counted.resize(all, 0);
        rates.per_s.resize(all, 0);
        rates.entities.resize(all, Vec::new());
        self.shards.grow(all as u16, |_| Counter::default());
        self.measure(&mut rates, Instant::now());
        let rows = rates.per_s.iter().zip(&rates.entities).enumerate();
        rows.map(|(n, (per_s, entities))| ShardLoad {
            shard: ShardId(n as u16),
            commands_per_s: *per_s,
            entities: entities.clone(),
        })
        .collect()
    }

    fn measure(&self, rates: &mut Rates, now: Instant) {
        let since = now.saturating_duration_since(rates.at);
        if since < MEASURE_INTERVAL {
            return;
        }
        let ms = since.as_millis() as u64;
        rates.at = now;
        for (n, counter) in self.shards.iter().take(rates.per_s.len()).enumerate() {
            let count = counter.commands.load(Relaxed);
            let new = (count - rates.counted[n]) * 1_000 / ms;
            rates.counted[n] = count;
            // Smooth the rate, because a brief burst does not justify moving a shard.
            rates.per_s[n] = (3 * rates.per_s[n] + new).div_ceil(4);
            if new == 0 && rates.per_s[n] < 4 {
                rates.per_s[n] = 0;
            }
        }
        let window = now.saturating_duration_since(rates.window);
        if window < WINDOW {
            return;
        }
        rates.window = now;
        for (n, counter) in self.shards.iter().take(rates.per_s.len()).enumerate() {
            let top = std::mem::take(&mut *counter.top.lock());
            rates.entities[n] = top.report(window.as_millis() as u64);
        }
    }
}

/// The most frequently sampled entities.
#[derive(Default)]
struct Top {
    rows: BTreeMap<EntityId, u64>,
}

impl Top {
    fn take(&mut self, entity: &EntityId) {
        if let Some(count) = self.rows.get_mut(entity) {
            *count += 1;
            return;
        }
        let mut count = 0;
        if self.rows.len() >= ROWS {
            let least = self.rows.iter().min_by_key(|(_, count)| **count);
            let Some((least, least_count)) = least.map(|(id, count)| (id.clone(), *count)) else {
                return;
            };
            self.rows.remove(&least);
            count = least_count;
        }
        self.rows.insert(entity.clone(), count + 1);
    }

    fn report(self, ms: u64) -> Vec<(String, u64)> {
        let mut rows: Vec<_> = self.rows.into_iter().collect();
        rows.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        rows.truncate(REPORTED);
        let per_s = |count: u64| count * SAMPLE_RATE * 1_000 / ms.max(1);
        rows.into_iter().map(|(entity, count)| (entity.to_string(), per_s(count))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(key: &str) -> EntityId {
        EntityId::new("counter", key).expect("fit")
    }

    #[tokio::test(start_paused = true)]
    async fn rates_track_command_load() {
        let load = Load::new(SharedShardMap::new(2));
        for _ in 0..20 {
            (0..500).for_each(|_| load.count(ShardId(1), &id("a")));
            tokio::time::sleep(Duration::from_secs(1)).await;
            load.shards();
        }
        let rates: Vec<_> = load.shards().iter().map(|load| load.commands_per_s).collect();
        assert!(rates[0] == 0 && (480..=510).contains(&rates[1]), "{rates:?}");
        for _ in 0..60 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            load.shards();
        }
        assert_eq!(load.shards()[1].commands_per_s, 0, "the rate decays to zero without commands");
    }

    #[tokio::test(start_paused = true)]
    async fn hot_entity_is_detected_among_many() {
        let load = Load::new(SharedShardMap::new(1));
        // Round-robin, so that a fixed sampling stride would keep seeing the same entities.
        for n in 0..16_000 {
            load.count(ShardId(0), &id(&format!("cold-{}", n % 1_000)));
            if n % 4 == 0 {
                load.count(ShardId(0), &id("hot"));
            }
        }
        tokio::time::sleep(WINDOW).await;
        let top = load.shards().remove(0).entities;
        assert_eq!(top[0].0, "counter/hot");
        // 4,000 commands in 5 s. The table overestimates by at most a sixteenth of all other
        // commands.
        assert!((600..=1_100).contains(&top[0].1), "{top:?}");
    }
}
