//! Keeping a durable-state entity's newest state in the journal, where change streams read it.
//!
//! Events are deleted from the oldest onwards, so that state also keeps the system events after it.
//! Once there are many of those, the entity writes its state again.

use duractor_journal::{JournalError, ReplayRange, Seq};
use futures_util::TryStreamExt;

use crate::{
    entity::{
        context::Context,
        erased::{DynEntity, DynState},
        erased_effect::{ErasedEffect, Options},
        system_state::{SystemState, deletion::is_deletion, is_reserved},
    },
    runtime::{
        mailbox::Mailbox,
        system_commands::{SystemCommand, envelope},
    },
};

/// The number of system events that a state may keep from being deleted.
const MAX_HELD_EVENTS: u64 = 1_000;

/// Lowers a deletion point so that the entity's newest state or deletion stays. Returns `None` if
/// there is then nothing to delete.
pub(super) async fn spare(mailbox: &Mailbox, to: Seq) -> Option<Seq> {
    if !mailbox.kind.rules.entity.is_whole_state() || is_reserved(mailbox.id.kind()) {
        return Some(to);
    }
    // After a failed read, the next snapshot tries again.
    let deleted_to = mailbox.kind.shared.journal.head(&mailbox.id).await.ok()?.deleted_to;
    let Some((seq, is_deleted)) = newest(mailbox, deleted_to, to).await.ok()? else {
        return Some(to);
    };
    // At other sites, a repeated state would count as a new write.
    if to.0.saturating_sub(seq.0) >= MAX_HELD_EVENTS && !mailbox.kind.settings().multi_site {
        if is_deleted {
            return Some(to);
        }
        let restate = envelope(Restate { marked: Seq::ZERO }, Options::default(), None);
        let _ = mailbox.kind.offer(&mailbox.id, restate);
    }
    Some(to.min(Seq(seq.0 - 1))).filter(|to| *to > deleted_to)
}

/// Finds the newest state or deletion, or any that follows `to`, and returns whether it is a
/// deletion. It searches backwards, because states can be large.
async fn newest(
    mailbox: &Mailbox,
    deleted_to: Seq,
    to: Seq,
) -> Result<Option<(Seq, bool)>, JournalError> {
    let mut back = 0_u64;
    loop {
        let from = Seq(to.0.saturating_sub(back)).max(deleted_to.next());
        let mut found = None;
        let mut chunks = mailbox.kind.shared.journal.replay(&mailbox.id, ReplayRange::from(from));
        while let Some(records) = chunks.try_next().await? {
            let last = records.iter().rfind(|it| is_deletion(it) || !is_reserved(&it.event.name));
            found = last.map(|record| (record.seq, is_deletion(record))).or(found);
            if found.is_some_and(|(seq, _)| seq > to) {
                break;
            }
        }
        if found.is_some() || from == deleted_to.next() {
            return Ok(found);
        }
        back = back.saturating_add(1).saturating_mul(8);
    }
}

/// A system command that persists the current state again.
struct Restate {
    /// The last revision at which the entity did not exist.
    marked: Seq,
}

impl SystemCommand for Restate {
    type Reply = ();
    const NAME: &'static str = "(restate)";
    const IS_USE: bool = false;

    fn inspect(&mut self, meta: &SystemState) {
        self.marked = meta.last_deletion().map_or(Seq::ZERO, |deletion| deletion.marked);
    }

    fn handle(
        &mut self,
        entity: &dyn DynEntity,
        state: &dyn DynState,
        context: &Context,
    ) -> ErasedEffect {
        // The event's payload is the encoded state.
        let schema = entity.event_schemas().first().filter(|_| context.revision() > self.marked);
        let events = schema.and_then(|schema| {
            entity.decode_event(schema.name, schema.version, &state.encode().ok()?).ok()
        });
        ErasedEffect { events: events.unwrap_or_default(), ..ErasedEffect::default() }
    }

    fn reply(self) -> Option<()> {
        Some(())
    }
}
