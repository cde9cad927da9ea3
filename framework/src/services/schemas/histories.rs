//! The search for a reply in the histories of workflows.

use std::collections::BTreeMap;

use duractor_journal::{EntityId, JournalError, ReplayRange, Seq};
use duractor_snapshot::Criteria;
use futures_util::{StreamExt, TryStreamExt};

use super::usage::{MAX_SEARCHED, pages};
use crate::{
    codec::catalog::{Declared, Key, ReplyHistory, Subject},
    entity::system_state::deletion::is_deletion,
    runtime::node_context::NodeContext,
};

/// Returns the description of a kind's history, if the kind is a workflow.
pub(super) fn history_of(shapes: &[Declared], kind: &str) -> Option<ReplyHistory> {
    shapes.iter().find_map(|shape| shape.history.filter(|_| shape.key.kind == kind))
}

/// Returns whether a workflow in this node's replicas needs this version of a reply. Unless the
/// node `is_alone`, a run that once needed it counts too, because other nodes may start more such
/// runs. The answer is `true` if the search fails or is too long.
pub(super) async fn hold(
    shared: &NodeContext,
    shapes: &[Declared],
    key: &Key,
    is_alone: bool,
) -> bool {
    let Subject::Reply { name, version } = &key.subject else { return false };
    if shapes.iter().all(|shape| shape.history.is_none()) {
        return false;
    }
    let own = history_of(shapes, &key.kind).filter(|history| history.status == name);
    let name = own.map_or(name.as_str(), |history| history.output);
    let tag = postcard::to_stdvec(&(name, version)).unwrap_or_default();
    Search { shared, tag, is_alone, searched: 0 }.run(shapes).await.unwrap_or_else(|error| {
        tracing::warn!(%error, subject = %key, "cannot search the workflows for stored replies");
        true
    })
}

struct Search<'a> {
    shared: &'a NodeContext,
    /// The encoded name and version, with which the reply begins. A step that has sent this version
    /// of the command has them too, which errs on the safe side.
    tag: Vec<u8>,
    is_alone: bool,
    searched: usize,
}

impl Search<'_> {
    async fn run(mut self, shapes: &[Declared]) -> Result<bool, JournalError> {
        let workflows = shapes.iter().filter_map(|it| Some((it.key.kind.as_str(), it.history?)));
        let workflows: BTreeMap<_, _> = workflows.collect();
        let mut pages = pages(&*self.shared.journal).boxed();
        while let Some(page) = pages.try_next().await? {
            for run in page {
                if let Some(history) = workflows.get(run.kind())
                    && (self.searched > MAX_SEARCHED || self.in_run(&run, history).await?)
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    async fn in_run(&mut self, run: &EntityId, of: &ReplyHistory) -> Result<bool, JournalError> {
        let (mut is_found, mut is_complete) = (false, false);
        let mut chunks = self.shared.journal.replay(run, ReplayRange::ALL);
        while let Some(chunk) = chunks.try_next().await? {
            self.searched += chunk.len();
            for record in chunk {
                let clears = is_deletion(&record) || of.cleared_by.contains(&&*record.event.name);
                is_complete |= clears || record.seq == Seq(1);
                is_found &= !(clears && self.is_alone);
                is_found |= self.mentions(&record.event.payload);
            }
        }
        if is_found || is_complete {
            return Ok(is_found);
        }
        Ok(match self.shared.snapshots.load(run, Criteria::ALL).await {
            Ok(snapshot) => snapshot.is_some_and(|snapshot| self.mentions(&snapshot.state)),
            Err(_) => true,
        })
    }

    fn mentions(&self, bytes: &[u8]) -> bool {
        bytes.windows(self.tag.len().max(1)).any(|window| window == self.tag)
    }
}
