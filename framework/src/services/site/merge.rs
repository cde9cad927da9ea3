//! Passing the events of other sites to multi-site entities.
//!
//! An event on which `apply` panics has been acknowledged elsewhere, so it is stored without being
//! applied. Recovery then quarantines the entity like any other, until a release corrects `apply`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor_journal::{
    AppendBatch, EntityId, EventRecord, NewEvent, ReplayRange, Seq, check::bytes_of,
};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, timeout};

use super::{
    changes::clock_of,
    runtime::{Pending, SiteRuntime},
};
use crate::{
    entity::{
        error::AskError,
        multi_site::stamp::{Clock, Stamp},
    },
    runtime::{
        mailbox::EntityRegistry,
        system_commands::{SystemCommand, offer},
    },
    services::inspect::newest_snapshot,
};

/// The number of entities that are merged at a time, and of the events that wait in each mailbox.
const AT_ONCE: usize = 256;
/// How long the other entities wait for one that does not respond.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an event stays in a mailbox. This limits the copies that retries leave there.
const EXPIRY: Duration = Duration::from_secs(30);

impl SiteRuntime {
    /// Merges events into entities that this node runs. It is safe to repeat this.
    ///
    /// # Errors
    ///
    /// Fails with the first error of [`merge_each`](Self::merge_each).
    pub fn merge(&self, records: Vec<EventRecord>) -> Pending<'_, ()> {
        Box::pin(async move {
            self.merge_each(records).await.pop_first().map_or(Ok(()), |(_, error)| Err(error))
        })
    }

    /// Like [`merge`](Self::merge), but returns the entities that may lack some events.
    pub async fn merge_each(&self, records: Vec<EventRecord>) -> BTreeMap<EntityId, AskError> {
        let mut entities = BTreeMap::<_, Vec<_>>::new();
        for EventRecord { entity, event, .. } in records {
            entities.entry(entity).or_default().push(event);
        }
        let mut merges = Vec::new();
        for (entity, events) in entities {
            let merge = async move {
                let error = self.merge_entity(&entity, &events).await.err()?;
                Some((entity, error))
            };
            merges.push(merge.boxed());
        }
        let merges = stream::iter(merges).buffer_unordered(AT_ONCE).boxed();
        merges.collect::<Vec<_>>().await.into_iter().flatten().collect()
    }

    async fn merge_entity(&self, entity: &EntityId, events: &[NewEvent]) -> Result<(), AskError> {
        let kind = self.shared.registry(entity.kind()).filter(|it| it.settings().multi_site);
        let kind = kind.ok_or_else(|| AskError::unknown_command(entity.kind(), Merge::NAME))?;
        // Whether a last write is stored depends on the state, so it must wait for the entity.
        let keeps_all = !kind.rules.entity.last_write_wins();
        let suspension = match apply(&kind, entity, events).await {
            Err(AskError::Erased { .. }) => return Ok(()),
            Err(AskError::Quarantined { .. }) if keeps_all => None,
            // The suspension keeps the entity's own writes from conflicting with these.
            Err(AskError::Crashed { .. }) if keeps_all => {
                timeout(REPLY_TIMEOUT, kind.suspend(entity)).await.ok()
            }
            applied => return applied,
        };
        self.store_unapplied(entity, events).await?;
        drop(suspension);
        // This recovers the entity, or ends an incarnation that lacks the stored events.
        match apply(&kind, entity, events).await {
            Err(AskError::Quarantined { .. }) => Ok(()),
            applied => applied,
        }
    }

    /// Appends the events that an entity's stream lacks, without running the application's code.
    async fn store_unapplied(
        &self,
        entity: &EntityId,
        events: &[NewEvent],
    ) -> Result<(), AskError> {
        let shared = &self.shared;
        let epoch = self.confirm(shared.map.of(entity)).await?;
        let (mut expected_seq, mut clock) = self.stored_clock(entity).await?;
        let mut missing = Vec::new();
        for event in events {
            let Some(stamp) = Stamp::of(event).filter(|it| !clock.has(it)) else { continue };
            if !clock.has_causes(&stamp) {
                let what = "apply an event before those that it follows";
                return Err(AskError::MultiSite { entity: entity.clone(), what });
            }
            clock.advance(stamp);
            missing.push(event.clone());
        }
        let largest = missing.iter().map(|it| bytes_of(entity, None, [it])).max().unwrap_or(1);
        let count = (shared.limits.max_batch_bytes / largest).min(shared.limits.max_batch_events);
        for events in missing.chunks(count.max(1)) {
            let batch = AppendBatch {
                entity: entity.clone(),
                epoch,
                expected_seq,
                timestamp: shared.env.clock.now(),
                request: None,
                events: events.to_vec(),
            };
            let appended = shared.journal.append(batch).await;
            shared.feeds.written(entity, None);
            appended.map_err(|error| shared.journal_error(error))?;
            expected_seq.0 += events.len() as u64;
        }
        Ok(())
    }

    /// Returns the end of an entity's stream, and the clock of the events in it.
    async fn stored_clock(&self, entity: &EntityId) -> Result<(Seq, Clock), AskError> {
        let snapshot = newest_snapshot(&self.shared, entity, Seq::ZERO).await;
        let known = snapshot.and_then(|it| Some((it.seq, clock_of(&it)?)));
        let (mut seq, mut clock) = known.unwrap_or_default();
        let mut chunks = self.shared.journal.replay(entity, ReplayRange::from(seq.next()));
        while let Some(records) = chunks.try_next().await.map_err(AskError::journal)? {
            for record in records {
                seq = record.seq;
                if let Some(stamp) = Stamp::of(&record.event) {
                    clock.advance(stamp);
                }
            }
        }
        Ok((seq, clock))
    }
}

/// Passes events to their entity, and waits until it has committed or skipped all of them.
async fn apply(
    kind: &Arc<EntityRegistry>,
    entity: &EntityId,
    events: &[NewEvent],
) -> Result<(), AskError> {
    for events in events.chunks(AT_ONCE) {
        let deadline = Some(Instant::now() + EXPIRY);
        let mut replies = Vec::new();
        for event in events {
            replies.push(offer(kind, entity, Merge(Some(event.clone())), deadline)?);
        }
        for reply in replies {
            let reply = timeout(REPLY_TIMEOUT, reply).await;
            reply.map_err(|_| AskError::Timeout { entity: entity.clone() })??;
        }
    }
    Ok(())
}

/// A system command that carries another site's event.
struct Merge(Option<NewEvent>);

impl SystemCommand for Merge {
    type Reply = ();
    const NAME: &'static str = "(multi-site event)";
    const IS_ACCEPTED_WORK: bool = true;

    fn take_remote_event(&mut self) -> Option<NewEvent> {
        self.0.take()
    }

    fn reply(self) -> Option<()> {
        Some(())
    }
}
