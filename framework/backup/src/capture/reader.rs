//! Reading a shard's changes between two cuts in bounded steps, on the shard's owner.

use std::collections::BTreeMap;

use duractor::{
    Node,
    erasure::{Erasure, is_erased},
    restore::RestoreTarget,
    storage::ShardMap,
};
use duractor_journal::{
    EntityId, Journal, Position, ReplayRange, Seq, ShardId, check::bytes_of, erasure::register_of,
};
use duractor_snapshot::{Criteria, Snapshot};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use serde::{Deserialize, Serialize};

use crate::{
    error::{BackupError, Result},
    format::data::{Data, Deletion},
};

/// The number of entities with deleted events that are listed at a time.
const LISTED_AT_ONCE: usize = 1024;
/// The number of snapshots that are loaded concurrently.
const LOADED_AT_ONCE: usize = 4;
/// The number of a register's events that are read at a time.
const REGISTER_PAGE: u64 = 64;

/// The copy of one shard's changes after `since`, up to `through`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) shard: ShardId,
    /// The shard's depth. After another split, the log would lack half of the entities.
    #[serde(default)]
    depth: u32,
    since: Position,
    pub(crate) through: Position,
    stage: Stage,
    /// Whether the log lacked deleted events, so that snapshots must take their place.
    pub(crate) compacted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    /// With `list`, the deletions are copied afterwards instead of along with the events.
    Events {
        after: Position,
        list: bool,
    },
    Deletions {
        after: Option<EntityId>,
    },
    Done,
}

impl Task {
    fn new((shard, depth): (ShardId, u32), since: Position, through: Position) -> Self {
        let compacted = since == Position::ZERO;
        let stage = match since < through {
            true => Stage::Events { after: since, list: compacted },
            false => Stage::Done,
        };
        Self { shard, depth, since, through, stage, compacted }
    }

    /// Creates the tasks for the changes between two cuts. An empty `since` means the beginning.
    pub(crate) fn between(map: &ShardMap, since: &[Position], through: &[Position]) -> Vec<Self> {
        let map = map.prefix(through.len() as u16);
        let mut since = since.to_vec();
        // A new shard has its parent's records with their positions.
        map.inherit(&mut since);
        since.resize(map.count().into(), Position::ZERO);
        let task = |((shard, since), through): ((ShardId, Position), &Position)| {
            Self::new((shard, map.depth(shard)), since, *through)
        };
        map.shards().zip(since).zip(through).map(task).collect()
    }

    /// Divides the tasks of the shards that were split since they were created.
    pub(crate) fn follow_splits(tasks: &mut Vec<Self>, map: &ShardMap) {
        while let Some(split) = map.origin(ShardId(tasks.len() as u16)) {
            let parent = usize::from(split.parent.0);
            tasks[parent].depth += 1;
            tasks.push(Self { shard: ShardId(tasks.len() as u16), ..tasks[parent].clone() });
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }
}

/// Advances tasks by about `max_bytes`. Returns the changes and their size.
pub(crate) async fn read(
    node: &Node,
    tasks: &mut [Task],
    max_bytes: usize,
) -> Result<(Data, usize)> {
    // This node must know every deletion that the node of an earlier step had applied.
    let journal = node.journal();
    let barriers: Vec<_> = tasks.iter().map(|task| journal.barrier(task.shard)).collect();
    try_join_all(barriers).await?;
    let mut reader = Reader { node, data: Data::default(), bytes: 0, max_bytes };
    for task in &mut *tasks {
        while !task.is_done() && reader.bytes < max_bytes {
            reader.advance(task).await?;
        }
    }
    let Reader { data, bytes, .. } = reader;
    let map = journal.shard_map().get();
    if let Some(task) = tasks.iter().find(|task| map.depth(task.shard) != task.depth) {
        return Err(BackupError::unavailable(format!("{} was split", task.shard)));
    }
    Ok((data, bytes))
}

/// Returns a shard's erasures after the task's cut. The log already hides their entities' events,
/// so the cut is a state that existed only together with them.
pub(crate) async fn erased_after(journal: &dyn Journal, task: &Task) -> Result<Vec<Erasure>> {
    let map = journal.shard_map().get();
    let register = register_of(task.shard, &map);
    let mut erased = Vec::new();
    let mut to = journal.head(&register).await?.last_seq;
    while to > Seq::ZERO {
        let before = Seq(to.0.saturating_sub(REGISTER_PAGE));
        let range = ReplayRange { to, ..ReplayRange::from(before.next()) };
        let records = journal.replay(&register, range).try_concat().await?;
        let later = &records[records.partition_point(|it| it.position <= task.through)..];
        erased.extend(later.iter().filter_map(|it| Erasure::listed_for(it, map.initial())));
        to = if later.len() < records.len() { Seq::ZERO } else { before };
    }
    Ok(erased)
}

struct Reader<'a> {
    node: &'a Node,
    data: Data,
    bytes: usize,
    max_bytes: usize,
}

impl Reader<'_> {
    async fn advance(&mut self, task: &mut Task) -> Result<()> {
        let journal = self.node.journal();
        task.stage = match task.stage.clone() {
            Stage::Events { after, mut list } => {
                let room = self.max_bytes - self.bytes;
                let changes = journal.changes(task.shard, after, task.through, room).await?;
                task.compacted |= changes.compacted;
                list |= changes.compacted;
                for record in changes.records {
                    self.bytes +=
                        bytes_of(&record.entity, record.request.as_ref(), [&record.event]);
                    if RestoreTarget::keeps(&record.entity) {
                        self.data.events.push(record);
                    }
                }
                if !list {
                    let deleted: BTreeMap<_, _> = changes.deleted.into_iter().collect();
                    list = self.add_deletions(deleted.into_iter().collect(), task).await?.is_some();
                }
                match (changes.through < task.through, list) {
                    (true, _) => Stage::Events { after: changes.through, list },
                    (false, true) => Stage::Deletions { after: None },
                    (false, false) => Stage::Done,
                }
            }
            Stage::Deletions { after } => {
                let listed =
                    journal.deleted_since(task.shard, task.since, after.as_ref(), LISTED_AT_ONCE);
                let listed = listed.await?;
                let last = listed.get(LISTED_AT_ONCE - 1).map(|(entity, _)| entity.clone());
                match self.add_deletions(listed, task).await?.or(last) {
                    Some(entity) => Stage::Deletions { after: Some(entity) },
                    None => Stage::Done,
                }
            }
            Stage::Done => Stage::Done,
        };
        Ok(())
    }

    /// Adds deletions with their snapshots. If not all fit, returns the last entity that did.
    async fn add_deletions(
        &mut self,
        mut deleted: Vec<(EntityId, Seq)>,
        task: &Task,
    ) -> Result<Option<EntityId>> {
        deleted.retain(|(entity, _)| RestoreTarget::keeps(entity));
        let node = self.node;
        let mut left = deleted.len();
        let load = |(entity, to): (EntityId, Seq)| async move {
            (covering(node, &entity, to).await, entity, to)
        };
        let mut loads = stream::iter(deleted).map(load).buffered(LOADED_AT_ONCE).boxed();
        while let Some((found, entity, to)) = loads.next().await {
            left -= 1;
            let snapshot = match found {
                Ok(Covering::Snapshot(_)) if planted!(MissingSnapshot) && task.compacted => None,
                Ok(Covering::Snapshot(snapshot)) => Some(snapshot),
                Ok(Covering::Erased) => continue,
                // The backup has the deleted events themselves.
                _ if !task.compacted => continue,
                Ok(Covering::Lost) => {
                    tracing::error!(%entity, "backing up an entity whose snapshot is lost");
                    None
                }
                Err(error) => return Err(error),
            };
            self.bytes += 64 + snapshot.as_ref().map_or(0, |it| it.state.len());
            self.data.deletions.push(Deletion { entity: entity.clone(), to, snapshot });
            if self.bytes >= self.max_bytes && left > 0 {
                return Ok(Some(entity));
            }
        }
        Ok(None)
    }
}

enum Covering {
    Snapshot(Snapshot),
    Erased,
    Lost,
}

async fn covering(node: &Node, entity: &EntityId, to: Seq) -> Result<Covering> {
    let newest = Criteria { min_seq: to, ..Criteria::ALL };
    if let Ok(Some(snapshot)) = node.snapshots().load(entity, newest).await {
        return Ok(Covering::Snapshot(snapshot));
    }
    if is_erased(&*node.journal(), entity).await? {
        return Ok(Covering::Erased);
    }
    let found = node.covering_snapshot(entity, to).await.map_err(BackupError::unavailable)?;
    Ok(found.map_or(Covering::Lost, Covering::Snapshot))
}
