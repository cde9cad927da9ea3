//! Searches of the journal: for stored data of a subject, and for the kinds that have entities.

use std::collections::BTreeSet;

use duractor_journal::{EntityId, EventRecord, Journal, JournalError, ReplayRange, Seq, ShardId};
use duractor_snapshot::Criteria;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use crate::{
    codec::catalog::{Key, Subject},
    entity::{
        state_machine::image,
        system_state::{deletion::is_deletion, is_reserved},
    },
    runtime::node_context::NodeContext,
};

/// The number of entities listed at a time.
const PAGE: usize = 4096;
/// The number of entities and events after which a search gives up.
pub(super) const MAX_SEARCHED: usize = 1_000_000;

/// Returns the shards of which this node has a replica.
pub(crate) fn local_shards(journal: &dyn Journal) -> impl Iterator<Item = ShardId> + Send + '_ {
    (0..journal.shards()).map(ShardId).filter(|shard| journal.has_replica(*shard))
}

/// Lists the entities in this node's replicas, in pages.
pub(crate) fn pages(
    journal: &dyn Journal,
) -> impl Stream<Item = Result<Vec<EntityId>, JournalError>> + '_ {
    stream::iter(local_shards(journal)).flat_map(move |shard| {
        stream::try_unfold(Some(None), move |after: Option<Option<EntityId>>| async move {
            let Some(after) = after else { return Ok(None) };
            let page = journal.entities(shard, after.as_ref(), PAGE).await?;
            let next = (page.len() == PAGE).then(|| page.last().cloned());
            Ok(Some((page, next)))
        })
    })
}

/// Returns the kinds that have entities in this node's replicas. Stops early once `is_enough`.
pub(super) async fn kinds(
    journal: &dyn Journal,
    is_enough: impl Fn(&BTreeSet<String>) -> bool,
) -> Result<BTreeSet<String>, JournalError> {
    let mut kinds = BTreeSet::new();
    let mut pages = pages(journal).boxed();
    while let Some(page) = pages.try_next().await? {
        for entity in page {
            if !kinds.contains(entity.kind()) {
                kinds.insert(entity.kind().to_owned());
            }
        }
        if is_enough(&kinds) {
            break;
        }
        tokio::task::yield_now().await;
    }
    Ok(kinds)
}

/// Returns whether this node's replicas have an entity of a matching kind.
pub(crate) async fn has_kind(
    journal: &dyn Journal,
    matches: impl Fn(&str) -> bool,
) -> Result<bool, JournalError> {
    let has_any = |kinds: &BTreeSet<String>| kinds.iter().any(|kind| matches(kind));
    Ok(has_any(&kinds(journal, &has_any).await?))
}

/// Returns whether this node's replicas may hold data that can be read only with the subject's
/// recorded shape. The answer is `true` if in doubt.
pub(super) async fn is_stored(shared: &NodeContext, key: &Key) -> bool {
    let found = match &key.subject {
        Subject::State { .. } | Subject::Kind => has_deletions(&*shared.journal, &key.kind).await,
        // Until the application has an entity, nothing has been read or executed.
        Subject::Projection { .. } | Subject::Source { .. } | Subject::Retired(_) => {
            has_kind(&*shared.journal, |kind| !is_reserved(kind)).await
        }
        Subject::Event { name, .. }
        | Subject::Command { name, .. }
        | Subject::Reply { name, .. } => {
            let name = postcard::to_stdvec(name).unwrap_or_default();
            Search { shared, key, name, searched: 0 }.run().await
        }
    };
    found.unwrap_or_else(|error| {
        tracing::warn!(%error, subject = %key, "cannot search the journal for stored data");
        true
    })
}

/// Returns whether an entity of the kind needs a snapshot, because some of its events are deleted.
/// One whose remaining events begin with its deletion does not.
async fn has_deletions(journal: &dyn Journal, kind: &str) -> Result<bool, JournalError> {
    for shard in local_shards(journal) {
        let mut deletions = journal.deletions(shard);
        while let Some(page) = deletions.try_next().await? {
            for (entity, _) in page.iter().filter(|(entity, _)| entity.kind() == kind) {
                let oldest = ReplayRange { max: 1, ..ReplayRange::ALL };
                if !journal.replay(entity, oldest).try_concat().await?.iter().any(is_deletion) {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

/// A search for an event, command or reply.
///
/// Reminders, deliveries, prepared transactions and replies all store the name of what they hold.
/// Finding the encoded name anywhere in them counts, which errs only on the safe side.
struct Search<'a> {
    shared: &'a NodeContext,
    key: &'a Key,
    /// The encoded name.
    name: Vec<u8>,
    searched: usize,
}

impl Search<'_> {
    async fn run(mut self) -> Result<bool, JournalError> {
        let mut pages = pages(&*self.shared.journal).boxed();
        // Commands and replies can be stored with the entity that sent them.
        let is_anywhere = !matches!(self.key.subject, Subject::Event { .. });
        while let Some(page) = pages.try_next().await? {
            for entity in page {
                let is_candidate = entity.kind() == self.key.kind
                    || (is_anywhere && entity.kind() != super::store::KIND);
                if is_candidate && self.in_entity(&entity).await? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    async fn in_entity(&mut self, entity: &EntityId) -> Result<bool, JournalError> {
        let mut chunks = self.shared.journal.replay(entity, ReplayRange::ALL);
        let mut is_complete = false;
        self.searched += 1;
        while let Some(chunk) = chunks.try_next().await? {
            is_complete |= chunk.first().is_some_and(|record| record.seq == Seq(1));
            self.searched += chunk.len();
            if self.searched > MAX_SEARCHED || chunk.iter().any(|record| self.in_record(record)) {
                return Ok(true);
            }
        }
        Ok(!is_complete && (self.searched > MAX_SEARCHED || self.in_snapshot(entity).await))
    }

    fn in_record(&self, record: &EventRecord) -> bool {
        let event = &record.event;
        let is_direct = match &self.key.subject {
            Subject::Event { name, version } => {
                (&*event.name, event.schema_version) == (name.as_str(), *version)
            }
            _ => record.request.as_ref().is_some_and(|request| self.is_reply(&request.reply)),
        };
        is_direct || (is_reserved(&event.name) && self.mentions(&event.payload))
    }

    async fn in_snapshot(&self, entity: &EntityId) -> bool {
        let Ok(Some(snapshot)) = self.shared.snapshots.load(entity, Criteria::ALL).await else {
            return true;
        };
        let Ok(parts) = image::split(image::generation(&snapshot.state).1) else { return true };
        parts.requests.iter().any(|request| self.is_reply(&request.reply))
            || parts.system.iter().any(|(_, _, section)| self.mentions(section))
    }

    fn is_reply(&self, reply: &[u8]) -> bool {
        matches!(self.key.subject, Subject::Reply { .. }) && self.mentions(reply)
    }

    fn mentions(&self, bytes: &[u8]) -> bool {
        bytes.windows(self.name.len().max(1)).any(|window| window == self.name)
    }
}
