//! Copying part of a shard's log to one object, on the shard's owner.
//!
//! The owner keeps no state between two steps, so a copy continues on another node after a failover
//! or a shard move.

use std::{collections::BTreeSet, sync::Arc};

use duractor::{cluster::NodeQuery, erasure::Erasure};
use duractor_journal::EntityId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::context::Context;
use crate::{
    capture::{
        calls::Call,
        reader::{self, Task},
    },
    error::{BackupError, Result},
    format::{envelope, erasures::Erasures, manifest::ObjectRef, names},
};

/// Asks a node to advance tasks by about `max_bytes`.
#[derive(Serialize, Deserialize)]
pub(super) struct CopyStep {
    /// The beginning of the new object's name.
    pub(super) prefix: String,
    /// The name of the current erasures.
    pub(super) erasures: String,
    pub(super) tasks: Vec<Task>,
    pub(super) max_bytes: usize,
    /// Whether the step stays within the node's budget for background work.
    #[serde(default)]
    pub(super) is_paced: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Copied {
    pub(super) tasks: Vec<Task>,
    pub(super) object: Option<ObjectRef>,
    /// The uncompressed size.
    pub(super) bytes: usize,
    /// The erasures among the events, and those after the cut.
    pub(super) erased: BTreeSet<Erasure>,
    pub(super) keys_used: bool,
    /// Whether there is an erasure after the cut.
    #[serde(default)]
    pub(super) hides_events: bool,
    /// The redundant locations that may lack the object, with one bit for each.
    #[serde(default)]
    pub(super) lacking: u16,
}

impl NodeQuery for CopyStep {
    const NAME: &'static str = "duractor.backup.copy";
    type Reply = Result<Copied, String>;
}

impl Call<Copied> for CopyStep {
    type Context = Context;

    async fn answer(self, context: Arc<Context>) -> Result<Copied> {
        let Self { prefix, erasures, mut tasks, max_bytes, is_paced } = self;
        let keys = load_erasures(&context, erasures).await?;
        let began = Instant::now();
        let (data, bytes) = reader::read(&context.node, &mut tasks, max_bytes).await?;
        // Erasures name the initial shard, which no split changes.
        let shards = context.node.journal().shard_map().initial();
        let mut erased: BTreeSet<_> =
            data.events.iter().filter_map(|it| Erasure::listed_for(it, shards)).collect();
        let mut hides_events = false;
        for task in &tasks {
            let later = reader::erased_after(&*context.node.journal(), task).await?;
            hides_events |= !later.is_empty();
            erased.extend(later);
        }
        let events = data.events.len() as u64;
        let deletions = data.deletions.len() as u64;
        if events + deletions == 0 {
            return Ok(Copied {
                tasks,
                object: None,
                bytes,
                erased,
                keys_used: false,
                hides_events,
                lacking: 0,
            });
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
        if is_paced {
            sleep(context.node.journal().rest_after(began.elapsed())).await;
        }
        let size = contents.len() as u64;
        context.location.put(&name, contents).await?;
        context.state().uploaded += size;
        let lacking = context.location.redundant.as_ref().map_or(0, |it| it.take_lacking(&name));
        let object = Some(ObjectRef { name, bytes: size, events, deletions });
        Ok(Copied { tasks, object, bytes, erased, keys_used, hides_events, lacking })
    }
}

/// Returns the erasures. Reading them also proves that this node uses the leader's location and key.
async fn load_erasures(context: &Context, name: String) -> Result<Arc<Erasures>> {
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
