//! Listing the entities of a shard that match a filter, at a cost that follows their number.

use duractor_journal::{EntityId, Journal, ShardId, follow::Filter};

use crate::entity::{
    error::AskError,
    system_state::{Outstanding, is_reserved},
};

/// The number of entities, of any kind, that are scanned at a time.
pub(super) const SCAN_LIMIT: usize = 1024;
/// A scan with fewer matches than this looks for the others in the journal's index.
pub(super) const SPARSE: usize = SCAN_LIMIT / 16;

/// Returns the next of the application's entities that match. Also returns the entity after which
/// to continue, unless the shard has no more.
pub(crate) async fn next_entities(
    journal: &dyn Journal,
    (shard, after): (ShardId, Option<&EntityId>),
    filter: &Filter,
) -> Result<(Vec<EntityId>, Option<EntityId>), AskError> {
    let mut listed = journal.entities(shard, after, SCAN_LIMIT).await.map_err(AskError::journal)?;
    // A split leaves some of the framework's entities behind, so they cannot say where to continue.
    let last = listed.iter().rfind(|it| !is_reserved(it.kind())).or(listed.last());
    let mut last = last.filter(|_| listed.len() == SCAN_LIMIT).cloned();
    listed.retain(|entity| filter.matches_entity(entity));
    if last.is_some()
        && listed.len() < SPARSE
        && let Some(rest) = all_if_few(journal, (shard, after), filter).await
    {
        (listed, last) = (rest, None);
    }
    listed.retain(|entity| !is_reserved(entity.kind()));
    Ok((listed, last))
}

/// Returns all matches after an entity, if the journal can find them without a scan.
pub(crate) async fn all_if_few(
    journal: &dyn Journal,
    (shard, after): (ShardId, Option<&EntityId>),
    filter: &Filter,
) -> Option<Vec<EntityId>> {
    // Only a scan ends on an entity that does not match, so the index has been tried.
    if after.is_some_and(|after| !filter.matches_entity(after)) {
        return None;
    }
    Some(following(journal.few_entities(shard, filter.clone()).await?, after))
}

/// Returns the entities after one that may have something outstanding, if they are few.
/// Such an entity has the event that began it, unless it has deleted some.
pub(crate) async fn with_work(
    journal: &dyn Journal,
    (shard, after): (ShardId, Option<&EntityId>),
    what: Outstanding,
) -> Option<Vec<EntityId>> {
    let mut filter = Filter::default();
    filter.always = what.first_events().iter().map(|name| (*name).into()).collect();
    // No entity has such a kind, so only the names match.
    filter.kinds.clone_from(&filter.always);
    let mut all = journal.few_entities(shard, filter).await?;
    all.retain(|entity| !is_reserved(entity.kind()));
    Some(following(all, after))
}

/// Returns those that a listing has after an entity.
fn following(mut all: Vec<EntityId>, after: Option<&EntityId>) -> Vec<EntityId> {
    all.retain(|it| after.is_none_or(|after| (it.hash64(), it) > (after.hash64(), after)));
    all
}
