//! Keeping the events that a projection has yet to read from deletion, and recording the deletion
//! of the others for readers that come later.

use std::sync::Arc;

use duractor_journal::{EntityId, JournalError, Position, ReplayRange, Seq};
use futures_util::{TryStreamExt, future::BoxFuture};
use tokio::time::Instant;

use crate::{
    entity::{
        error::AskError,
        system_state::{deletion::is_deletion, is_reserved},
    },
    runtime::{mailbox::Mailbox, node_context::NodeContext, readers::Deferred},
};

/// The most deferred deletions that a node remembers. Others wait for their entity's next snapshot.
const MAX_DEFERRED: usize = 100_000;
/// The number of events that are searched for the last one that readers get.
const LOOK_BACK: usize = 16;

/// Stores the position up to which an entity's events are about to be deleted. A service declares
/// this state.
pub(crate) struct DeletionRecorder(pub(crate) RecordDeletion);

type RecordDeletion =
    for<'a> fn(&'a Arc<NodeContext>, &'a EntityId, Position) -> BoxFuture<'a, Result<(), AskError>>;

/// Returns up to where an entity's events can be deleted, which is at most `to`, and records that.
/// The events that a projection needs are deferred.
pub(crate) async fn deletable(mailbox: &Mailbox, to: Seq) -> Result<Option<Seq>, JournalError> {
    let readers = &mailbox.kind.shared.observed.readers;
    let slowest = || readers.slowest(mailbox.id.kind(), mailbox.shard()).map(|(_, at)| at);
    loop {
        let before = slowest();
        let deletable = check_and_record(mailbox, to).await?;
        // A projection that was reset meanwhile has found no events missing, and needs them again.
        if deletable.is_none() || slowest().is_none_or(|now| before.is_some_and(|it| it <= now)) {
            return Ok(deletable);
        }
    }
}

async fn check_and_record(mailbox: &Mailbox, to: Seq) -> Result<Option<Seq>, JournalError> {
    let Some(to) = read_by_projections(mailbox, to).await? else { return Ok(None) };
    let kind = &mailbox.kind;
    let entity = &mailbox.id;
    // Other kinds delete only events that a later state or deletion supersedes.
    let leaves_gap = kind.settings().delete_events && !kind.rules.entity.is_whole_state();
    if !leaves_gap || is_reserved(entity.kind()) || planted!(DeletionUnrecorded) {
        return Ok(Some(to));
    }
    let from = Seq(to.0.saturating_sub(LOOK_BACK as u64)).next();
    let range = ReplayRange { to, ..ReplayRange::from(from) };
    let records = kind.shared.journal.replay(entity, range).try_concat().await?;
    let last = records.iter().rfind(|it| !is_reserved(&it.event.name) || is_deletion(it));
    let last = last.or(records.first().filter(|_| records.len() == LOOK_BACK));
    let DeletionRecorder(record) = kind.shared.state();
    if let Some(last) = last
        && let Err(error) = record(&kind.shared, entity, last.position).await
    {
        tracing::debug!(%entity, %error, "cannot record a deletion; it waits for the next snapshot");
        return Ok(None);
    }
    Ok(Some(to))
}

async fn read_by_projections(mailbox: &Mailbox, to: Seq) -> Result<Option<Seq>, JournalError> {
    let node = &mailbox.kind.shared;
    let entity = &mailbox.id;
    let readers = &node.observed.readers;
    let slowest = readers.slowest(entity.kind(), mailbox.shard());
    let Some((projection, needs_after)) = slowest.filter(|_| !planted!(DeletionIgnoresProjections))
    else {
        return Ok(Some(to));
    };
    readers.deferred().remove(entity);
    let now = node.env.clock.now();
    let max_delay = readers.max_deletion_delay();
    let mut records = node.journal.replay(entity, ReplayRange { to, ..ReplayRange::ALL });
    let mut deletable = None;
    let mut unread = 0_u64;
    'records: while let Some(chunk) = records.try_next().await? {
        for record in chunk {
            if record.position > needs_after {
                if now.since(record.timestamp) < max_delay {
                    let unread = (record.position, record.timestamp);
                    let since = Instant::now();
                    let mut deferred = readers.deferred();
                    if deferred.len() < MAX_DEFERRED {
                        deferred.insert(entity.clone(), Deferred { to, unread, since });
                    }
                    break 'records;
                }
                unread += 1;
            }
            deletable = Some(record.seq);
        }
    }
    if unread > 0 {
        tracing::warn!(
            projection,
            %entity,
            unread,
            "deleting events that a projection has not read, because they are older than \
             projections.max_deletion_delay_ms; the read model may be incomplete"
        );
    }
    Ok(deletable)
}
