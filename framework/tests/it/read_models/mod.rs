//! Tests of projections into a [`Sink`].

mod dead_letters;
mod operations;
mod replays;
mod retired;
mod skips;
mod versions;

use duractor::projection::{
    Batch, ConsistencyToken, ProjectionSpec, ProjectionStatus, Sink, SinkError, Worker,
};

use crate::common::*;

const NAME: &str = "amounts";
/// Longer than any backoff or periodic check.
const LONG: Duration = secs(30);

#[derive(Default)]
struct Tables {
    /// The amounts of each version and key, with their shard.
    rows: BTreeMap<(u32, String), (ShardId, Vec<i64>)>,
    /// The token and position of each version and shard.
    positions: BTreeMap<(u32, ShardId), (u64, Position)>,
    active: u32,
    /// The amounts that were not replays.
    live: Vec<i64>,
    /// The amounts that each version rejects.
    rejects: BTreeSet<(u32, i64)>,
    /// The versions that are unreachable.
    down: BTreeSet<u32>,
    /// The next batch with this amount commits, but reports an error.
    misreports: Option<i64>,
    /// Whether activations wait.
    holds_activation: bool,
    /// Whether batches wait.
    holds_batches: bool,
}

/// An exactly-once sink in memory.
#[derive(Default, Clone)]
struct Model {
    tables: Arc<Mutex<Tables>>,
    is_local: bool,
}

impl Model {
    fn both() -> [Self; 2] {
        [false, true].map(|is_local| Self { is_local, ..Self::default() })
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap()
    }

    /// Returns the amounts of a key that readers see.
    fn of(&self, key: &str) -> Vec<i64> {
        let tables = self.tables();
        tables.rows.get(&(tables.active, key.to_owned())).cloned().unwrap_or_default().1
    }

    fn spec(&self) -> ProjectionSpec<Moved, Self> {
        ProjectionSpec::new(NAME, EventQuery::of::<Account>(), self.clone())
    }

    fn token(&self, worker: &Worker) -> u64 {
        if self.is_local { 0 } else { worker.token() }
    }
}

impl Sink<Moved> for Model {
    fn is_local(&self) -> bool {
        self.is_local
    }

    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        let mut tables = self.tables();
        let stored = tables.positions.entry((worker.version(), worker.shard())).or_default();
        assert!(stored.0 <= self.token(worker), "tokens increase");
        stored.0 = self.token(worker);
        Ok(Resume::After(stored.1))
    }

    async fn apply(&self, batch: Batch<Moved>, worker: &Worker) -> Result<(), SinkError> {
        while self.tables().holds_batches {
            sleep(secs(1)).await;
        }
        let (mut tables, version) = (self.tables(), worker.version());
        if tables.down.contains(&version) {
            return Err(SinkError::unavailable("the database is down"));
        }
        assert_eq!(tables.positions[&(version, batch.shard)], (self.token(worker), batch.after));
        assert!(batch.through > batch.after);
        let mut added = Vec::new();
        for change in &batch.changes {
            let (key, Some(&Moved::Added { by })) = (change.entity.key(), change.event()) else {
                continue;
            };
            if tables.rejects.contains(&(version, by)) {
                return Err(SinkError::rejected(format!("{key} cannot have {by}")));
            }
            added.push((key.to_owned(), by, change.is_replay));
        }
        let misreports = tables.misreports.take_if(|it| added.iter().any(|(_, by, _)| by == it));
        for (key, by, is_replay) in added {
            tables.rows.entry((version, key)).or_insert((batch.shard, Vec::new())).1.push(by);
            tables.live.extend((!is_replay).then_some(by));
        }
        for change in batch.changes.iter().filter(|it| it.event().is_none()) {
            tables.rows.remove(&(version, change.entity.key().to_owned()));
        }
        tables.positions.insert((version, batch.shard), (self.token(worker), batch.through));
        misreports.map_or(Ok(()), |_| Err(SinkError::rejected("the connection was lost")))
    }

    async fn reset(&self, worker: &Worker) -> Result<(), SinkError> {
        let (mut tables, own) = (self.tables(), (worker.version(), worker.shard()));
        tables.rows.retain(|(version, _), (shard, _)| (*version, *shard) != own);
        tables.positions.remove(&own);
        Ok(())
    }

    async fn activate(&self, worker: &Worker) -> Result<(), SinkError> {
        while self.tables().holds_activation {
            sleep(secs(1)).await;
        }
        self.tables().active = worker.version();
        Ok(())
    }

    async fn active_version(&self, _: &Worker) -> Result<Option<u32>, SinkError> {
        Ok(Some(self.tables().active))
    }
}

fn builder(world: &World) -> NodeBuilder {
    world.builder().register(Account::default())
}

async fn add(node: &Node, key: &str, by: i64) -> ConsistencyToken {
    account(node, key).ask(Add { by }).with_token().await.unwrap().1
}

/// Adds amounts, and lets the projections do everything that they can.
async fn add_all(node: &Node, amounts: &[(&str, i64)]) {
    for (key, by) in amounts {
        add(node, key, *by).await;
    }
    sleep(LONG).await;
}

async fn status(node: &Node, version: u32) -> ProjectionStatus {
    node.projections().status().await.into_iter().find(|it| it.version == version).unwrap()
}

fn id(key: &str) -> EntityId {
    EntityId::new("account", key).unwrap()
}
