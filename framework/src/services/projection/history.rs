//! Checking that the position which a read model stores is from this log's history.
//!
//! An earlier copy of a data directory reuses positions for other events. A worker that continued
//! at the read model's position would skip those.

use duractor_journal::{Position, Term, follow::Filter};
use futures_util::TryStreamExt;

use super::{owner, session::Session};
use crate::{
    entity::{erased_effect::BoxError, error::AskError},
    services::query::progress::reach,
};

/// The number of log entries before the position that are searched for a record.
const LOOK_BACK: u64 = 64;

impl Session<'_> {
    /// Fails if the read model's position is from another history. `recorded` is a position that
    /// this history is known to have delivered.
    pub(super) async fn check_history(&self, recorded: Position) -> Result<(), BoxError> {
        let shared = self.shared;
        let shard = self.worker.shard();
        let at = self.at;
        let refused = self.names.derived("refused");
        let last_run = self.names.derived("epoch");
        // In a cluster, a deposed worker may still deliver the records of a later epoch.
        let is_sole_writer = shared.router.is_none() && !self.plan.reader.is_local;
        let epoch = shared.shard(shard).and_then(|it| it.hold.epoch()).filter(|_| is_sole_writer);
        if at.index() > 0 {
            let mut is_foreign = self.is_beyond_end().await;
            if !is_foreign && !planted!(SinkHistoryUnchecked) {
                // The log grows past a position that was beyond its end.
                is_foreign = reach(shared, &refused, shard, Position::ZERO).await? == at;
                if epoch.is_some() && !is_foreign && at > recorded && self.has_short_name() {
                    let ran = reach(shared, &last_run, shard, Position::ZERO).await?.to_u64();
                    is_foreign = ran > 0 && self.is_after_epoch(Term(ran)).await?;
                }
            }
            if is_foreign {
                reach(shared, &refused, shard, at).await?;
                let name = self.worker.name();
                return Err(format!(
                    "the read model's position {at} for {shard} is from another history: it was \
                     built from another cluster's events, or the data directory was replaced with \
                     an earlier copy; correct the sink's address or put the current directory back, \
                     or run `duractor projections reset {name}`"
                )
                .into());
            }
        }
        if let Some(epoch) = epoch {
            reach(shared, &last_run, shard, Position::from_u64(epoch.0)).await?;
        }
        Ok(())
    }

    /// Returns whether the position is known to be after everything that the shard has committed.
    async fn is_beyond_end(&self) -> bool {
        let shard = self.worker.shard();
        // This node's replica may be behind, so only the owner can confirm that.
        !self.shared.journal.end(shard).await.is_ok_and(|end| self.at <= end)
            && owner::end(self.shared, shard).await.is_ok_and(|(end, _)| self.at > end)
    }

    /// Returns whether the position is in a part of the log that was written after the last epoch in
    /// which a worker ran. No worker of this history can have reached it.
    async fn is_after_epoch(&self, ran: Term) -> Result<bool, AskError> {
        let journal = &self.shared.journal;
        let shard = self.worker.shard();
        let at = self.at;
        let Some(end) = journal.end(shard).await.ok().filter(|end| at <= *end) else {
            return Ok(false);
        };
        // Any position but the end of an entry was that of a record. An entry such as a claim has
        // none. If the record was erased, the erasure is usually of the same epoch.
        let had_record = at.offset() != u16::MAX && !self.may_be_deleted(ran).await;
        let mut read = Position::new(at.index().saturating_sub(LOOK_BACK), 0);
        let mut pages = journal.follow(shard, Filter::default(), read);
        while read < if had_record { end } else { at } {
            let page = pages.try_next().await.map_err(AskError::journal)?;
            let page = page.ok_or(AskError::ShuttingDown)?;
            for record in &page.records {
                if record.epoch > ran {
                    return Ok(had_record || record.position <= at);
                } else if record.position >= at {
                    return Ok(false);
                }
            }
            read = page.through;
        }
        Ok(had_record)
    }

    /// Returns whether the position may be that of a record up to this epoch which no reader gets,
    /// for example because a release without the projection has deleted it.
    async fn may_be_deleted(&self, epoch: Term) -> bool {
        let before = Position::from_u64(self.at.to_u64() - 1);
        let changes = self.shared.journal.changes(self.worker.shard(), before, self.at, 1).await;
        changes.is_ok_and(|it| it.compacted || it.records.iter().any(|it| it.epoch <= epoch))
    }
}
