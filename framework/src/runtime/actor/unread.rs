//! Keeping the events that a projection has yet to read from deletion.

use duractor_journal::{JournalError, ReplayRange, Seq};
use futures_util::TryStreamExt;
use tokio::time::Instant;

use crate::runtime::{mailbox::Mailbox, readers::Deferred};

/// The most deferred deletions that a node remembers. Others wait for their entity's next snapshot.
const MAX_DEFERRED: usize = 100_000;

/// Returns up to where an entity's events can be deleted, which is at most `to`. The rest is deferred.
pub(crate) async fn deletable(mailbox: &Mailbox, to: Seq) -> Result<Option<Seq>, JournalError> {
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
