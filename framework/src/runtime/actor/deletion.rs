//! Recovery of an entity that was deleted, and reclaiming the space of its earlier lives.
//!
//! A deletion resets the state, so recovery needs nothing before it but the system state. A
//! snapshot preserves that, and the events before the deletion are then deleted from the journal.

use duractor_journal::{ReplayRange, Seq};
use duractor_snapshot::Snapshot;
use futures_util::StreamExt;

use super::replay;
use crate::{
    codec::event::Event,
    entity::{
        state_machine::{
            StateMachine, image,
            window::{DedupWindow, first_needed_event},
        },
        system_state::{Reserved, SystemState},
    },
    runtime::mailbox::Mailbox,
};

/// Decodes the snapshot of a deleted entity, whatever type its state had. Returns `None` for any
/// other snapshot.
pub(super) fn decode(mailbox: &Mailbox, snapshot: &Snapshot) -> Option<Box<StateMachine>> {
    let parts = image::split(image::generation(&snapshot.state).1).ok()?;
    let meta = SystemState::unpack(parts.system).ok().filter(|it| it.is_deleted(snapshot.seq))?;
    let window =
        DedupWindow::restore(&mailbox.id, parts.requests, mailbox.kind.settings().dedup_count);
    Some(initial(mailbox, snapshot.seq, (window, meta)))
}

pub(super) fn initial(
    mailbox: &Mailbox,
    seq: Seq,
    kept: (DedupWindow, SystemState),
) -> Box<StateMachine> {
    let state = mailbox.kind.rules.entity.default_state();
    Box::new(StateMachine::new(mailbox.id.clone(), state, seq, kept))
}

/// Recovers an entity from a deletion onwards, after recovery from its snapshots has failed for
/// good. Returns `None` if that is impossible too, or could lose a pending delivery.
pub(super) async fn restart(mailbox: &Mailbox, may_lag: bool) -> Option<Box<StateMachine>> {
    let journal = &mailbox.kind.shared.journal;
    let head = journal.head(&mailbox.id).await.ok()?;
    // Other kinds lose their events only when no delivery is pending.
    let oldest = (head.deleted_to, !mailbox.kind.settings().delete_events);
    let newest = (Seq(head.last_seq.0.checked_sub(1)?), false);
    for (base, is_settled) in [oldest, newest] {
        let range = ReplayRange { max: 1, ..ReplayRange::from(Seq(base.0.checked_add(1)?)) };
        let Some(Ok(first)) = journal.replay(&mailbox.id, range).next().await else { continue };
        let event = &first.first()?.event;
        let decoded = Reserved::decode(&event.name, event.schema_version, &event.payload);
        if matches!(decoded.as_deref(), Ok([Reserved::Deleted { settled }]) if *settled || is_settled)
            && let Ok(core) =
                replay::replay(mailbox, initial(mailbox, base, Default::default()), may_lag).await
        {
            return Some(core);
        }
    }
    None
}

/// Returns whether a projection follows the entity's kind. It may need every event again.
fn is_projected(mailbox: &Mailbox) -> bool {
    mailbox.kind.shared.observed.readers.follows(mailbox.id.kind())
}

/// Returns up to where the events of the entity's earlier lives should be deleted, if they still
/// exist.
pub(super) async fn reclaimable(mailbox: &Mailbox, obsolete_to: Option<Seq>) -> Option<Seq> {
    let to = obsolete_to.filter(|_| !is_projected(mailbox))?;
    let head = mailbox.kind.shared.journal.head(&mailbox.id).await.ok()?;
    (head.deleted_to < to).then_some(to)
}

/// Returns up to where events can be deleted, which is at most `to`, if the snapshot's requests or
/// its state refer to some of them. Later snapshots refer only to the same or to newer events.
pub(super) fn spare_needed(mailbox: &Mailbox, snapshot: &Snapshot, to: Seq) -> Option<Seq> {
    let parts = image::split(image::generation(&snapshot.state).1).ok()?;
    let to = match first_needed_event(&parts.requests) {
        Some(first) => Some(to.min(Seq(first.0.saturating_sub(1)))).filter(|to| *to > Seq::ZERO)?,
        None => to,
    };
    let Some(first_needed) = mailbox.kind.rules.entity.first_needed_event() else {
        return Some(to);
    };
    let meta = SystemState::unpack(parts.system).ok()?;
    let deletion = meta.last_deletion().filter(|_| meta.is_deleted(snapshot.seq));
    let first = deletion.map_or_else(|| first_needed(parts.state), |deletion| deletion.at);
    Some(to.min(Seq(first.0.saturating_sub(1)))).filter(|to| *to > Seq::ZERO)
}

/// What a deletion changes about the saving of a snapshot.
#[derive(Default)]
pub(super) struct Cleanup {
    /// Whether the snapshot is of a deleted entity.
    is_deleted: bool,
    reclaim_to: Option<Seq>,
}

impl Cleanup {
    /// Reads the snapshot itself, because the entity may have advanced since it was taken.
    pub(super) async fn of(mailbox: &Mailbox, snapshot: &Snapshot) -> Self {
        let parts = image::split(image::generation(&snapshot.state).1).ok();
        let meta = parts.and_then(|it| SystemState::unpack(it.system).ok()).unwrap_or_default();
        let reclaim_to = reclaimable(mailbox, meta.obsolete_to()).await;
        Self { is_deleted: meta.is_deleted(snapshot.seq), reclaim_to }
    }

    /// Returns whether the snapshot replaces all older ones.
    pub(super) fn replaces_others(&self) -> bool {
        self.is_deleted || self.reclaim_to.is_some()
    }

    /// Returns up to where to delete events, once snapshots on a quorum cover those up to
    /// `covered`. A deleted entity keeps its newest event, by which listings recognize it.
    pub(super) fn delete_to(&self, (seq, covered): (Seq, Seq), all: bool) -> Option<Seq> {
        let limit = Seq(seq.0.saturating_sub(u64::from(self.is_deleted)));
        if all { Some(covered.min(limit)) } else { self.reclaim_to.filter(|to| *to <= covered) }
    }
}
