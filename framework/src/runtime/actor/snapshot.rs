//! Loading of the newest usable snapshot, or of the initial state if there is none.
//!
//! Previous phase: [`permit`](super::permit). Next phase: [`replay`](super::replay), which also
//! detects deleted events that no snapshot covers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::Relaxed;

use duractor_journal::Seq;
use duractor_snapshot::{Criteria, Snapshot, SnapshotError};

use super::deletion;
use crate::{
    entity::{
        erased_effect::panic_text,
        state_machine::{StateMachine, image, window::DedupWindow},
    },
    runtime::{mailbox::Mailbox, watchdog::Activity},
};

/// Loads the newest usable snapshot, logging and skipping unusable ones. Also returns whether other
/// snapshots may exist because the store could not read its file, which it then reopens.
pub(super) async fn load(mailbox: &Mailbox) -> (Box<StateMachine>, bool) {
    load_up_to(mailbox, Seq::MAX).await
}

/// Like [`load`], among the snapshots at or before a sequence number.
pub(super) async fn load_up_to(mailbox: &Mailbox, seq: Seq) -> (Box<StateMachine>, bool) {
    let (core, may_have_others) = load_stored(mailbox, seq).await;
    let is_distrusted = mailbox.kind.distrusts_snapshots.load(Relaxed);
    if is_distrusted && is_replaceable(mailbox, &core).await {
        return (deletion::initial(mailbox, Seq::ZERO, Default::default()), false);
    }
    (core, may_have_others)
}

/// Returns whether a replay of all events can take the place of a snapshot, now and later.
pub(super) fn is_replaceable<'a>(
    mailbox: &'a Mailbox,
    core: &StateMachine,
) -> impl Future<Output = bool> + use<'a> {
    let keeps_events =
        !mailbox.kind.settings().delete_events && core.meta().last_deletion().is_none();
    let seq = core.seq();
    async move {
        let head = || mailbox.kind.shared.journal.head(&mailbox.id);
        keeps_events
            && head().await.is_ok_and(|it| it.deleted_to == Seq::ZERO && it.last_seq >= seq)
    }
}

/// Like [`load_up_to`], even if the kind distrusts its snapshots.
pub(super) async fn load_stored(mailbox: &Mailbox, seq: Seq) -> (Box<StateMachine>, bool) {
    let mut newest = Some(seq);
    loop {
        let found = read(mailbox, newest).await;
        let may_have_others = found.is_err();
        let Ok(Some(snapshot)) = found else {
            return (deletion::initial(mailbox, Seq::ZERO, Default::default()), may_have_others);
        };
        let reason = match decode(mailbox, &snapshot) {
            Ok(core) => return (core, false),
            Err(reason) => reason,
        };
        tracing::warn!(entity = %mailbox.id, seq = %snapshot.seq, reason, "skipping an unusable snapshot");
        newest = snapshot.seq.0.checked_sub(1).map(Seq);
    }
}

/// Decodes a snapshot, or returns why it is unusable.
pub(super) fn decode(mailbox: &Mailbox, snapshot: &Snapshot) -> Result<Box<StateMachine>, String> {
    let mut core = match decode_state(mailbox, snapshot) {
        Ok(core) if !core.is_deleted() => core,
        decoded => deletion::decode(mailbox, snapshot).map_or(decoded, Ok)?,
    };
    core.latest_time = snapshot.timestamp;
    Ok(core)
}

fn decode_state(mailbox: &Mailbox, snapshot: &Snapshot) -> Result<Box<StateMachine>, String> {
    let rules = &mailbox.kind.rules;
    let _watched = mailbox.watched(Activity::Recovery);
    let version = snapshot.schema_version;
    let (generation, image) = image::generation(&snapshot.state);
    if generation != rules.generations.get(&version).copied() {
        return Err("the state had another shape when the snapshot was taken".to_owned());
    }
    let decode = || image::decode(&*rules.entity, &rules.settings, version, image);
    let decoded = catch_unwind(AssertUnwindSafe(decode));
    let (state, requests, meta) = decoded.map_err(|panic| panic_text(panic.as_ref()))??;
    let window = DedupWindow::restore(&mailbox.id, requests, rules.settings.dedup_count);
    Ok(Box::new(StateMachine::new(mailbox.id.clone(), state, snapshot.seq, (window, meta))))
}

/// Reads the newest verified snapshot at or before `newest`, if any.
async fn read(mailbox: &Mailbox, newest: Option<Seq>) -> Result<Option<Snapshot>, SnapshotError> {
    let Some(newest) = newest else { return Ok(None) };
    let loaded = mailbox.kind.shared.snapshots.load(&mailbox.id, Criteria::up_to(newest)).await;
    loaded.inspect_err(|error| {
        tracing::warn!(entity = %mailbox.id, %error, "failed to read a snapshot");
    })
}
