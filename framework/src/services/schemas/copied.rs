//! Comparing the recorded shapes of two sites.

use bytes::Bytes;

use super::{
    multi_site,
    store::{self, Append},
};
use crate::{
    codec::{
        catalog::{Entry, Subject},
        shape::compare::Renames,
    },
    entity::error::AskError,
    runtime::node_context::NodeContext,
};

/// Records the shapes of another site's stored data that this one lacks, on the leader of shard 0.
/// Returns a conflict instead if this site would misread that data.
pub(crate) async fn adopt(
    shared: &NodeContext,
    theirs: &[Bytes],
) -> Result<Option<String>, AskError> {
    let events = store::read(shared.system_streams()).await?;
    let ours = store::catalog(&events);
    let theirs = store::catalog(theirs);
    let mut missing = Vec::new();
    for entry in theirs.entries().filter(|entry| theirs.newest(&entry.key) == Some(entry)) {
        let Entry { key, shape, generation, .. } = entry;
        let is_single_site = shared.registry(&key.kind).is_some_and(|it| !it.settings().multi_site);
        if is_single_site && multi_site::is_marked(&theirs, &key.kind) {
            return Ok(Some(format!(
                "the kind {:?} is multi-site at the source; give it that setting here too",
                key.kind
            )));
        }
        let deletes = shared.registry(&key.kind).is_some_and(|it| it.settings().delete_events);
        let renames = match key.subject {
            Subject::Event { .. } | Subject::State { .. } if deletes => Renames::IfUnambiguous,
            Subject::Event { .. } => Renames::Rejected,
            _ => continue,
        };
        let Some(own) = ours.newest(key) else {
            missing.push(Entry { generation: None, ..entry.clone() });
            continue;
        };
        // Either site may be upgraded first.
        let was_theirs = |it: &Entry| it.shape == own.shape && it.generation == *generation;
        let was_ours = |it: &Entry| it.shape == *shape && it.generation == own.generation;
        if !theirs.history(key).iter().any(was_theirs)
            && !ours.history(key).iter().any(was_ours)
            && let Err(difference) = own.shape.reads(shape, renames)
        {
            return Ok(Some(format!("{key} has another shape at this site: {difference}")));
        }
    }
    let mut added = 0;
    while added < missing.len() {
        let append = Append::first_of(&missing[added..], events.len() + added, shared.limits)?;
        append.execute(&*shared.journal, &shared.env).await?;
        added += append.len();
    }
    Ok(None)
}
