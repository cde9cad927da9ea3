//! Completing the deletions that waited for a projection.

use std::time::Duration;

use duractor_journal::{EntityId, Seq};
use duractor_snapshot::{Criteria, Saved};
use futures_util::{StreamExt, stream};

use super::post_commit::delete_events;
use crate::runtime::{mailbox::Mailbox, node_context::NodeContext, readers::Deferred};

/// How long a deletion stays deferred at least. A busy entity's next snapshot completes it sooner.
const MIN_AGE: Duration = Duration::from_secs(5);
/// How many entities are handled at a time.
const CONCURRENCY: usize = 16;

/// Deletes the events that the projections have read since their deletion was deferred.
pub(crate) async fn delete_deferred(shared: &NodeContext) {
    let readers = &shared.observed.readers;
    let now = shared.env.clock.now();
    let mut due = Vec::new();
    readers.deferred().retain(|entity, Deferred { to, unread: (position, timestamp), since }| {
        let shard = shared.map.of(entity);
        if shared.check_accepts(shard).is_err() {
            return false;
        }
        let is_read = || readers.slowest(entity.kind(), shard).is_none_or(|it| it.1 >= *position);
        let is_due = since.elapsed() >= MIN_AGE
            && (now.since(*timestamp) >= readers.max_deletion_delay() || is_read());
        due.extend(is_due.then(|| (entity.clone(), *to)));
        !is_due
    });
    let delete = |(entity, to)| async move {
        // After a failure, the entity's next snapshot deletes the events.
        let _ = delete(shared, entity, to).await;
    };
    stream::iter(due).map(delete).buffered(CONCURRENCY).count().await;
}

async fn delete(shared: &NodeContext, entity: EntityId, to: Seq) -> Option<()> {
    // The mailbox is not added to the directory, so this does not start the entity.
    let mailbox = Mailbox::new(&entity, &shared.registry(entity.kind())?);
    let epoch = mailbox.hold()?.epoch()?;
    let Some(replicator) = &shared.replicator else {
        delete_events(&mailbox, to, epoch).await;
        return Some(());
    };
    // The voters may have changed, so the snapshot must reach a quorum again.
    let snapshot = shared.snapshots.load(&entity, Criteria::between(to, Seq::MAX)).await.ok()??;
    let keep = mailbox.kind.settings().keep_snapshots;
    let (to, _sharing) =
        replicator.share(mailbox.shard(), snapshot, keep, Saved { oldest: to }).await?;
    delete_events(&mailbox, to, epoch).await;
    Some(())
}
