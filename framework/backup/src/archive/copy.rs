//! Copying part of a shard's log to one object, on the shard's owner.
//!
//! The owner keeps no state between two steps, so a copy continues on another node after a failover
//! or a shard move.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use duractor::{
    Node,
    cluster::NodeQuery,
    erasure::{Erasure, is_erased},
    restore::RestoreTarget,
};
use duractor_journal::{EntityId, Position, Seq, ShardId, check::bytes_of};
use duractor_snapshot::{Criteria, Snapshot};
use futures_util::{StreamExt, future::try_join_all, stream};
use serde::{Deserialize, Serialize};

use super::context::{Call, Context};
use crate::{
    error::BackupError,
    format::{
        data::{Data, Deletion},
        envelope,
        erasures::Erasures,
        manifest::ObjectRef,
        names,
    },
};

/// The number of entities with deleted events that are listed at a time.
const LISTED_AT_ONCE: usize = 1024;
/// The number of snapshots that are loaded concurrently.
const LOADED_AT_ONCE: usize = 4;

/// The copy of one shard's changes after `since`, up to `through`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Task {
    pub(super) shard: ShardId,
    /// The shard's depth. After another split, the log would lack half of the entities.
    #[serde(default)]
    depth: u32,
    since: Position,
    through: Position,
    stage: Stage,
    /// Whether the log lacked deleted events, so that snapshots must take their place.
    pub(super) compacted: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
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
    pub(super) fn new((shard, depth): (ShardId, u32), since: Position, through: Position) -> Self {
        let compacted = since == Position::ZERO;
        let stage = match since < through {
            true => Stage::Events { after: since, list: compacted },
            false => Stage::Done,
        };
        Self { shard, depth, since, through, stage, compacted }
    }

    /// Divides the rest of the task after its shard was split, and returns the new shard's part.
    pub(super) fn split(&mut self, child: ShardId) -> Self {
        self.depth += 1;
        Self { shard: child, ..self.clone() }
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }
}

/// Asks a node to advance tasks by about `max_bytes`.
#[derive(Serialize, Deserialize)]
pub(super) struct CopyStep {
    /// The beginning of the new object's name.
    pub(super) prefix: String,
    /// The name of the current erasures.
    pub(super) erasures: String,
    pub(super) tasks: Vec<Task>,
    pub(super) max_bytes: usize,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Copied {
    pub(super) tasks: Vec<Task>,
    pub(super) object: Option<ObjectRef>,
    /// The uncompressed size.
    pub(super) bytes: usize,
    /// The erasures among the events.
    pub(super) erased: BTreeSet<Erasure>,
    pub(super) keys_used: bool,
}

impl NodeQuery for CopyStep {
    const NAME: &'static str = "duractor.backup.copy";
    type Reply = Result<Copied, String>;
}

impl Call<Copied> for CopyStep {
    async fn answer(self, context: Arc<Context>) -> Result<Copied, BackupError> {
        let Self { prefix, erasures, mut tasks, max_bytes } = self;
        let keys = load_erasures(&context, erasures).await?;
        // This node must know every deletion that the node of an earlier step had applied.
        let journal = context.node.journal();
        let barriers: Vec<_> = tasks.iter().map(|task| journal.barrier(task.shard)).collect();
        try_join_all(barriers).await?;
        let mut reader = Reader { node: &context.node, data: Data::default(), bytes: 0, max_bytes };
        for task in &mut tasks {
            while !task.is_done() && reader.bytes < max_bytes {
                reader.advance(task).await?;
            }
        }
        let Reader { data, bytes, .. } = reader;
        let map = journal.shard_map().get();
        if let Some(task) = tasks.iter().find(|task| map.depth(task.shard) != task.depth) {
            return Err(BackupError::unavailable(format!("{} was split", task.shard)));
        }
        // Erasures name the initial shard, which no split changes.
        let shards = map.initial();
        let erased = data.events.iter().filter_map(|it| Erasure::recorded_by(it, shards)).collect();
        let (events, deletions) = (data.events.len() as u64, data.deletions.len() as u64);
        if events + deletions == 0 {
            return Ok(Copied { tasks, object: None, bytes, erased, keys_used: false });
        }

        let name = names::unique(&prefix, context.random());
        let (node, object) = (context.node.clone(), name.clone());
        let encoding = context.location.offload(move |keyring| {
            let private =
                |id: &EntityId| node.uses_entity_keys(id.kind()).then(|| Erasure::of(id, shards));
            let (body, keys_used) = data.encode(&object, &keys, private)?;
            Ok((envelope::seal(&object, &body, keyring)?, keys_used))
        });
        let (contents, keys_used) = encoding.await?;
        let size = contents.len() as u64;
        context.location.put(&name, contents).await?;
        context.state().uploaded += size;
        let object = Some(ObjectRef { name, bytes: size, events, deletions });
        Ok(Copied { tasks, object, bytes, erased, keys_used })
    }
}

/// Returns the erasures. Reading them also proves that this node uses the leader's location and key.
async fn load_erasures(context: &Context, name: String) -> Result<Arc<Erasures>, BackupError> {
    let cached = context.state().erasures.clone();
    if let Some((_, erasures)) = cached.filter(|(known, _)| *known == name) {
        return Ok(erasures);
    }
    let erasures = context.location.read_erasures(&name).await.map_err(|error| match error {
        BackupError::Missing { object } => BackupError::unavailable(format!(
            "the leader wrote {object}, but it is not in {}; all nodes need the same backup.url, \
             and a directory must be shared between them",
            context.location.name()
        )),
        other => other,
    });
    let erasures = Arc::new(erasures?);
    context.state().erasures = Some((name, erasures.clone()));
    Ok(erasures)
}

struct Reader<'a> {
    node: &'a Node,
    data: Data,
    bytes: usize,
    max_bytes: usize,
}

impl Reader<'_> {
    async fn advance(&mut self, task: &mut Task) -> Result<(), BackupError> {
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
    ) -> Result<Option<EntityId>, BackupError> {
        deleted.retain(|(entity, _)| RestoreTarget::keeps(entity));
        let (node, mut left) = (self.node, deleted.len());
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

async fn covering(node: &Node, entity: &EntityId, to: Seq) -> Result<Covering, BackupError> {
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
