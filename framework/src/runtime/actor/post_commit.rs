//! An entity's tasks: side effects, lookups and snapshots.
//!
//! Called from [`persisting`](super::persisting). Tasks started here count as the entity's work, so
//! the entity is not passivated and node shutdown waits for them.

use std::{
    future::poll_fn,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use duractor_journal::{Seq, Term};
use duractor_snapshot::{Retention, Saved, Snapshot, SnapshotError};
use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, timeout_at};
use tracing::Instrument;

use super::{End, Incarnation, deletion::Cleanup, unread};
use crate::{
    entity::{
        context::SideEffectContext,
        erased_effect::{PostCommit, SideEffect, panic_text},
        system_state::is_reserved,
        txn_coordinator::COORDINATOR,
    },
    runtime::{
        live::Outputs,
        mailbox::{Mailbox, Notice},
        watchdog::Activity,
    },
    sharding::obsolete::is_obsolete,
    support::task::{deadline, spawn},
};

/// How often the snapshot of a deleted entity is sent. No later snapshot would make up for a loss.
const DELETED_SHARE_ATTEMPTS: usize = 3;

/// A guard that counts as the entity's work while it lives.
struct Task(Arc<Mailbox>);

impl Task {
    fn begin(mailbox: &Arc<Mailbox>) -> Self {
        mailbox.begin_task();
        Self(mailbox.clone())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.end_task();
    }
}

impl Incarnation {
    /// Performs the parts of an effect other than its events, timers and reply.
    pub(super) fn after(
        &mut self,
        after: PostCommit,
        revision: Seq,
        command: Option<&'static str>,
    ) {
        if after.deleted {
            self.mailbox.kind.shared.observed.deletions.fetch_add(1, Relaxed);
            // The key's next user must not see the output of earlier calls.
            self.orphan_calls();
            self.mailbox.kind.shared.state::<Arc<Outputs>>().end_all(&self.mailbox.id);
        }
        if let Some(committed) = after.kept {
            self.start_due_work(committed);
        }
        for (span, side) in after.side_effects {
            span.in_scope(|| self.side(side, revision, command));
        }
        let may_retire = || self.core.as_ref().is_some_and(|core| core.may_retire());
        if after.retire && matches!(self.end, End::No) && may_retire() {
            self.end = End::Passivate;
        }
    }

    /// Runs a command's lookup until it ends, or its caller stops waiting.
    pub(super) fn look_up(
        &self,
        lookup: BoxFuture<'static, ()>,
        command: &'static str,
        until: Option<Instant>,
    ) {
        let (mailbox, generation) = (self.mailbox.clone(), self.generation);
        let until = until.unwrap_or_else(|| deadline(mailbox.kind.settings().ask_timeout));
        let task = async move {
            if timeout_at(until, lookup).await.is_err() {
                tracing::warn!(entity = %mailbox.id, command, "a command's lookup timed out");
            }
            mailbox.notice(generation, Notice::LookedUp);
            Ok(())
        };
        self.side(SideEffect::Task(Box::new(|_| Box::pin(task))), Seq::ZERO, Some(command));
    }

    fn side(&self, side: SideEffect, revision: Seq, command: Option<&'static str>) {
        let Some(entities) = self.mailbox.kind.shared.entities.get() else { return };
        let kinds = entities.kinds.clone();
        let context = SideEffectContext { entity: self.mailbox.id.clone(), revision, kinds };
        let log = |context: &SideEffectContext, error: &dyn std::fmt::Display| {
            let (entity, revision) = (&context.entity, context.revision);
            tracing::warn!(%entity, %revision, %error, "a side effect failed");
        };
        match side {
            SideEffect::Call(call) => {
                if let Err(error) = call(&context) {
                    log(&context, &error);
                }
            }
            SideEffect::Emit(value) => {
                let outputs = self.mailbox.kind.shared.state::<Arc<Outputs>>();
                outputs.emit((&self.mailbox.id, self.ownership_epoch.epoch), value);
            }
            SideEffect::Task(make) => {
                let task_guard = Task::begin(&self.mailbox);
                let work = async move {
                    let mut run = pin!(async { make(context.clone()).await });
                    let run = poll_fn(|cx| {
                        let _watched = task_guard.0.watched(Activity::SideEffect(command));
                        run.as_mut().poll(cx)
                    });
                    let ran = tokio::select! {
                        biased;
                        () = task_guard.0.kind.shared.status.killed() => return,
                        ran = AssertUnwindSafe(run).catch_unwind() => ran,
                    };
                    match ran {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) => log(&context, &error),
                        Err(panic) => log(&context, &panic_text(panic.as_ref())),
                    }
                    drop(task_guard);
                };
                spawn(Box::pin(work.in_current_span()));
            }
        }
    }

    /// Saves a snapshot, then replicates it and deletes old events; see [`replicate_snapshot`].
    pub(super) fn save(&mut self, state: Bytes, seq: Seq) {
        let Some(core) = &mut self.core else { return };
        let was_deleted = core.meta().last_deletion().is_some();
        let shared = self.mailbox.kind.shared.clone();
        let settings = self.mailbox.kind.settings();
        if (was_deleted || settings.delete_events) && is_being_exported(&self.mailbox) {
            return;
        }
        core.snapshot_saved(true);
        let snapshot = Snapshot {
            entity: self.mailbox.id.clone(),
            seq,
            timestamp: shared.env.clock.now().max(core.latest_time),
            schema_version: settings.state_version,
            state,
        };
        let task_guard = Task::begin(&self.mailbox);
        let generation = self.generation;
        let epoch = self.ownership_epoch.epoch;
        let in_flight = self.mailbox.kind.saves.lock().clone();
        spawn(Box::pin(async move {
            let mailbox = &task_guard.0;
            let cleanup = match was_deleted {
                true => Cleanup::of(mailbox, &snapshot).await,
                false => Cleanup::default(),
            };
            let retention = Retention::newest(keep(mailbox, &cleanup));
            // The deletion of events waits for the snapshot.
            let saving = match was_deleted || mailbox.kind.settings().delete_events {
                true => shared.snapshots.save(vec![snapshot.clone()], retention),
                false => shared.snapshots.save_batched(vec![snapshot.clone()], retention),
            };
            let saved = saving.await;
            drop(in_flight);
            match saved {
                Ok(saved) => {
                    tracing::debug!(entity = %mailbox.id, %seq, "snapshot saved");
                    if let Some(saved) = saved.first() {
                        replicate_snapshot(mailbox, (snapshot, *saved), &cleanup, epoch).await;
                    }
                }
                // Later snapshots will fail too, unless the state shrinks.
                Err(error @ SnapshotError::TooLarge { .. }) => {
                    tracing::error!(entity = %mailbox.id, %seq, %error, "the state is too large for a snapshot; recovery will get \
                             progressively slower");
                }
                Err(error) => {
                    tracing::warn!(entity = %mailbox.id, %seq, %error, "failed to save a snapshot")
                }
            }
            mailbox.notice(generation, Notice::Saved);
            drop(task_guard);
        }));
    }

    /// Records that a save has finished, so that the next snapshot may be taken.
    pub(super) fn snapshot_saved(&mut self) {
        let Some(core) = &mut self.core else { return };
        core.snapshot_saved(false);
        // After a failed command, the state may be partially changed.
        if matches!(self.end, End::No | End::Passivate) {
            self.save_deferred_snapshot();
        }
    }

    /// Saves the snapshot that was deferred during another save, once its events are committed.
    pub(super) fn save_deferred_snapshot(&mut self) {
        if let Some(core) = &mut self.core {
            let watched = self.mailbox.watched(Activity::Snapshot);
            core.take_deferred_snapshot(&self.mailbox.kind.rules);
            drop(watched);
            self.release();
        }
    }

    /// Saves the snapshot that became due among the events that recovery replayed.
    pub(super) fn save_snapshot_after_replay(&mut self) {
        // A node without background work only observes, and must not change the stores.
        let is_quiet = self.mailbox.kind.shared.wakeups().is_none();
        if let Some(core) = self.core.as_mut().filter(|_| !is_quiet) {
            let kind = &self.mailbox.kind;
            let watched = self.mailbox.watched(Activity::Snapshot);
            core.take_snapshot_after_replay(&kind.rules, kind.shared.env.clock.now());
            drop(watched);
            self.release();
        }
    }
}

/// Returns whether an export may still have to read the entity as it was at an earlier moment.
fn is_being_exported(mailbox: &Mailbox) -> bool {
    let (shared, kind) = (&mailbox.kind.shared, mailbox.id.kind());
    let until = shared.observed.exporting_until.load(Relaxed);
    shared.time.millis(Instant::now()) < until && (!is_reserved(kind) || kind == COORDINATOR)
}

/// Returns the number of snapshots to keep.
fn keep(mailbox: &Mailbox, cleanup: &Cleanup) -> usize {
    if cleanup.replaces_others() { 1 } else { mailbox.kind.settings().keep_snapshots }
}

/// Sends a saved snapshot to the other replicas, and deletes the events that no snapshot needs.
async fn replicate_snapshot(
    mailbox: &Mailbox,
    (snapshot, saved): (Snapshot, Saved),
    cleanup: &Cleanup,
    epoch: Term,
) {
    let node = &mailbox.kind.shared;
    let keep = keep(mailbox, cleanup);
    let mut attempts = if cleanup.replaces_others() { DELETED_SHARE_ATTEMPTS } else { 1 };
    let (covered, sharing) = loop {
        let Some(replicas) = &node.replicator else { break (saved.oldest, None) };
        if let Some((to, guard)) =
            replicas.share(mailbox.shard(), snapshot.clone(), keep, saved).await
        {
            break (to, Some(guard));
        }
        attempts -= 1;
        let is_owner = mailbox.hold().is_some_and(|hold| hold.is_held(epoch));
        if attempts == 0 || !is_owner || node.status.closed_error().is_some() {
            return tracing::debug!(entity = %mailbox.id, "the snapshot has not reached a quorum yet");
        }
    };
    let all = mailbox.kind.settings().delete_events;
    if let Some(to) = cleanup.delete_to((snapshot.seq, covered), all)
        && let Some(to) = super::deletion::spare_needed(mailbox, &snapshot, to)
    {
        delete_events(mailbox, to, epoch).await;
    }
    drop(sharing);
}

pub(super) async fn delete_events(mailbox: &Mailbox, to: Seq, epoch: Term) {
    if is_obsolete(&*mailbox.kind.shared.journal, &mailbox.id, to).await {
        return;
    }
    let Some(to) = super::newest_state::spare(mailbox, to).await else { return };
    let deleted = match unread::deletable(mailbox, to).await {
        Ok(Some(to)) => {
            mailbox.kind.shared.journal.delete_to(&mailbox.id, to, epoch).await.map(|()| to)
        }
        Ok(None) => return,
        Err(error) => Err(error),
    };
    match deleted {
        Ok(to) => tracing::debug!(entity = %mailbox.id, %to, "events deleted"),
        Err(error) => tracing::warn!(entity = %mailbox.id, %to, %error, "failed to delete events"),
    }
}
