//! Replay of the events after the snapshot, through the same `apply` as new events.
//!
//! Previous phase: [`snapshot`](super::snapshot). Next phase: [`running`](super::running), or
//! quarantine, because unreadable or missing events are never skipped unless a
//! deletion follows them.

use std::panic::{AssertUnwindSafe, catch_unwind};

use duractor_journal::{EventRecord, Head, JournalError, ReplayRange, Seq};
use futures_util::StreamExt;

use super::Halt;
use crate::{
    codec::event::Event,
    entity::{
        erased_effect::panic_text,
        error::{AskError, has_stopped},
        state_machine::{Rules, StateMachine},
        system_state::{Reserved, deletion::is_deletion, is_reserved},
    },
    runtime::{mailbox::Mailbox, watchdog::Activity},
};

/// Replays a state up to the newest event. With `may_lag`, the local replica may be behind the
/// snapshot, because snapshots are replicated as soon as their events are committed. The snapshot
/// is then the newest local state.
pub(super) async fn replay(
    mailbox: &Mailbox,
    mut core: Box<StateMachine>,
    may_lag: bool,
) -> Result<Box<StateMachine>, Halt> {
    let journal = &mailbox.kind.shared.journal;
    let base = core.seq();
    let mut chunks = journal.replay(&mailbox.id, ReplayRange::from(base.next()));
    let mut failed = None;
    while let Some(chunk) = chunks.next().await {
        let _watched = mailbox.watched(Activity::Recovery);
        for record in chunk.map_err(halt)? {
            if core.seq() == base && record.seq > base.next() {
                let reason =
                    format!("event {} is missing: the next one is {}", base.next(), record.seq);
                return Err(Halt::Missing { least: Seq(record.seq.0 - 1), reason, unread: false });
            }
            take_or_skip(&mut core, record, &mailbox.kind.rules, &mut failed);
        }
    }
    if let Some(halt) = failed {
        return Err(halt);
    }
    if core.seq() == base {
        // No events follow the snapshot. Check whether the stream ends here or later events were
        // deleted.
        let head = journal.head_from(&mailbox.id, base).await.map_err(halt)?;
        if head == Head::ERASED {
            return Err(Halt::Refuse(AskError::Erased { entity: mailbox.id.clone() }));
        }
        // On a follower, new events may have arrived since the replay.
        let is_complete = if may_lag { head.deleted_to <= base } else { head.last_seq == base };
        if !is_complete {
            let head = journal.head(&mailbox.id).await.map_err(halt)?;
            let reason = format!(
                "the entity has events up to {}, those up to {} are deleted, and the newest \
                 usable snapshot is at {base}",
                head.last_seq, head.deleted_to
            );
            return Err(Halt::Missing { least: head.deleted_to, reason, unread: false });
        }
    }
    Ok(core)
}

/// Applies one record like [`take`], but stores the first failure in `failed` and skips
/// the application's events from then on. A deletion clears it.
fn take_or_skip(
    core: &mut StateMachine,
    record: EventRecord,
    rules: &Rules,
    failed: &mut Option<Halt>,
) {
    let seq = record.seq;
    core.latest_time = core.latest_time.max(record.timestamp);
    if failed.is_some() && !is_reserved(&record.event.name) {
        core.skip(seq);
        return core.replay_request(rules, record);
    }
    let clears = failed.is_some() && is_deletion(&record);
    match take(core, record, rules) {
        Ok(()) if clears => *failed = None,
        Ok(()) => {}
        Err(halt) => {
            failed.get_or_insert(halt);
            core.skip(seq);
        }
    }
}

/// Applies one record, which must be the next in sequence.
pub(super) fn take(
    core: &mut StateMachine,
    record: EventRecord,
    rules: &Rules,
) -> Result<(), Halt> {
    let seq = record.seq;
    if seq != core.seq().next() {
        let reason = format!("event {} is missing: the next one is {seq}", core.seq().next());
        return Err(Halt::Quarantine(reason));
    }
    let event = &record.event;
    let taken = catch_unwind(AssertUnwindSafe(|| {
        if is_reserved(&event.name) {
            let events = Reserved::decode(&event.name, event.schema_version, &event.payload)?;
            core.replay_reserved((events, event), seq, record.timestamp, rules);
            return Ok(());
        }
        core.replay(rules, event, seq)
    }));
    let reason = match taken {
        Ok(Ok(())) => {
            core.replay_request(rules, record);
            return Ok(());
        }
        Ok(Err::<(), crate::codec::CodecError>(error)) => error.to_string(),
        Err(panic) => format!("`apply` panicked: {}", panic_text(panic.as_ref())),
    };
    Err(Halt::Quarantine(format!("event {seq}: {reason}")))
}

/// Classifies a read error.
pub(super) fn halt(error: JournalError) -> Halt {
    match error {
        JournalError::Corrupt(_) => Halt::Quarantine(error.to_string()),
        JournalError::Tier { .. } => Halt::Refuse(AskError::Journal(error)),
        error if has_stopped(&error) => Halt::NodeFailed(error.to_string()),
        error => Halt::Retry(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use duractor_journal::{
        EntityId, Limits, NewEvent, Position, Request, RequestId, Term, Timestamp,
    };

    use super::*;
    use crate::entity::state_machine::tests::Sum;

    #[test]
    fn recorded_reply_does_not_retain_read_buffer() {
        let read = Bytes::from(vec![1; 1 << 20]);
        let entity = EntityId::new("sum", "a").unwrap();
        let state = crate::entity::erased::erase_state::<Sum>(0);
        let mut core = StateMachine::new(entity.clone(), state, Seq::ZERO, Default::default());
        let record = EventRecord {
            entity,
            seq: Seq(1),
            position: Position::ZERO,
            epoch: Term(1),
            timestamp: Timestamp(0),
            request: Some(Request { id: RequestId::new("r").unwrap(), reply: read.slice(..2) }),
            event: NewEvent::new("added", 1, read.slice(2..3)),
        };
        let rules = Rules::new(crate::entity::erased::erase(Sum.into()), Limits::default());
        assert!(take(&mut core, record, &rules).is_ok());
        assert!(read.is_unique());
    }
}
