//! Background work items: sending a delivery and firing a reminder.
//!
//! [`background`](super::background) starts them. Each runs until its outcome is committed, and is
//! dropped with its incarnation.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::JournalError;
use futures_util::future::BoxFuture;
use tokio::{
    sync::{Semaphore, oneshot},
    time::sleep,
};

use super::remote_backlog;
use crate::{
    entity::{
        command_set::RawCommand,
        delivery_outcome,
        envelope::RemoteReply,
        erased_effect::{BoxEnvelope, Options},
        error::{AskError, is_unreadable},
        metadata::Metadata,
        system_state::{Call, Origin, activities::PendingCall, is_reserved, outbox::Pending},
    },
    net::framing::short,
    runtime::{
        dispatch::dispatch,
        mailbox::{Mailbox, WorkOutcome},
        system_commands::note,
    },
    support::task::{Backoff, deadline},
};

/// The delays between attempts.
pub(crate) const BACKOFF: Backoff = Backoff::from_millis(50, 10_000);
/// The time limit for one delivery attempt, even if the ask timeout is longer, because the attempt
/// holds a concurrency permit.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the key that identifies a work item within its entity.
pub(crate) fn work_key(origin: &Origin) -> Option<(u8, u64)> {
    match origin {
        Origin::Delivery { .. } => None,
        Origin::Outcome { number, .. } => Some((0, *number)),
        Origin::Reminder { id, .. } => Some((1, *id)),
        // Each attempt has its own key, because a call is never abandoned.
        Origin::Activity { number, failures, .. } => {
            Some((2, number ^ (u64::from(*failures) << 50)))
        }
    }
}

/// The function that returns the task for a call. A service declares it as its state.
pub(crate) struct RunCall(pub(crate) fn(CallWork) -> BoxFuture<'static, WorkOutcome>);

/// A call to an activity that is due.
pub(crate) struct CallWork {
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) number: u64,
    pub(crate) call: PendingCall,
    /// Set by the task before it begins an attempt, or by the entity to prevent that.
    pub(crate) has_begun: Arc<AtomicBool>,
}

/// An entity may be passivated while its work backs off for at least this long.
const PASSIVATION_THRESHOLD: Duration = Duration::from_secs(1);

/// Sleeps before a retry. If `resting` is given, the entity may be passivated during a long delay.
pub(super) async fn back_off(delay: Duration, resting: Option<&AtomicUsize>) {
    let _guard = resting.filter(|_| delay >= PASSIVATION_THRESHOLD).map(BackoffGuard::begin);
    sleep(delay).await;
}

/// A guard that counts a work item as backing off.
struct BackoffGuard<'a>(&'a AtomicUsize);

impl<'a> BackoffGuard<'a> {
    fn begin(resting: &'a AtomicUsize) -> Self {
        resting.fetch_add(1, Relaxed);
        Self(resting)
    }
}

impl Drop for BackoffGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// The maximum number of concurrent delivery attempts per entity, applied separately to first
/// attempts and retries. An unreachable receiver therefore delays other deliveries only with its
/// first attempt.
const MAX_CONCURRENT_DELIVERIES: usize = 16;

/// Concurrency limits for delivery attempts.
pub(super) struct DeliveryLimits {
    first: Semaphore,
    again: Semaphore,
}

impl Default for DeliveryLimits {
    fn default() -> Self {
        Self {
            first: Semaphore::new(MAX_CONCURRENT_DELIVERIES),
            again: Semaphore::new(MAX_CONCURRENT_DELIVERIES),
        }
    }
}

/// Waits while a restore has paused the work of application entities, which may be passivated
/// meanwhile. Returns `false` if the node stops first.
pub(crate) async fn may_begin(mailbox: &Mailbox) -> bool {
    let shared = &mailbox.kind.shared;
    let epoch = mailbox.hold().and_then(|hold| hold.epoch());
    if !shared.lineage.holds_work(epoch) || is_reserved(mailbox.id.kind()) {
        return true;
    }
    let _guard = BackoffGuard::begin(&mailbox.backing_off);
    tokio::select! {
        biased;
        () = shared.closing() => false,
        () = shared.lineage.settled() => true,
    }
}

/// Sends a delivery to its receiver, and records its completion or outcome.
pub(super) async fn deliver(
    mailbox: Arc<Mailbox>,
    turns: Arc<DeliveryLimits>,
    number: u64,
    pending: Pending,
    metadata: Metadata,
) -> WorkOutcome {
    if !may_begin(&mailbox).await {
        return WorkOutcome::Ended;
    }
    let settings = mailbox.kind.settings();
    let mut rejected = 0;
    let mut backoff = BACKOFF;
    let mut is_first = true;
    let outcome = loop {
        let origin = Origin::Delivery {
            from: mailbox.id.clone(),
            number,
            since: pending.since,
            wants_reply: pending.then.is_some(),
        };
        // The semaphore is never closed. The permit is released before the backoff.
        let permit = if is_first { &turns.first } else { &turns.again }.acquire().await;
        let shared = &mailbox.kind.shared;
        let within = (true, deadline(settings.ask_timeout.min(ATTEMPT_TIMEOUT)));
        let origin = Some(Box::new(origin));
        let options = Options { origin, metadata: metadata.clone(), ..Options::default() };
        let result = dispatch(shared, &pending.to, &pending.call, options, within).await;
        drop(permit);
        is_first = false;
        let error = match result {
            Ok(reply) => {
                remote_backlog::delivered(shared, &pending.to);
                break Ok(reply);
            }
            Err(error) => error,
        };
        if mailbox.kind.shared.closed_error().is_some() {
            return WorkOutcome::Ended;
        }
        let is_final = matches!(
            error,
            AskError::Forgotten { .. } | AskError::Erased { .. } | AskError::DeliveryForbidden
        );
        // During an upgrade, another node's release may know the command, or the receiver's soon
        // will.
        let waits = is_unreadable(&error) && mailbox.kind.shared.mixed_versions.load(Relaxed);
        rejected += u32::from(is_rejection(&error) && !waits);
        let entity = &mailbox.id;
        let to = &pending.to;
        let command = &pending.call.command;
        if is_final || rejected >= settings.delivery_attempts {
            tracing::error!(%entity, %to, command, number, %error, "delivery abandoned; it will not be retried");
            shared.observed.abandoned.fetch_add(1, Relaxed);
            break Err(short(&error));
        }
        tracing::warn!(%entity, %to, command, number, %error, "delivery failed; retrying");
        // The rejection count exists only in memory, so the entity must not be passivated once it
        // is nonzero.
        back_off(backoff.advance(), (rejected == 0).then_some(&mailbox.backing_off)).await;
    };
    record(&mailbox, number, &pending, outcome, metadata).await
}

/// Returns whether the receiver was reached and rejected the command, so that retrying is unlikely
/// to help. Damaged data does not count: the sender waits until it is repaired.
pub(crate) fn is_rejection(error: &AskError) -> bool {
    let is_damaged =
        matches!(error, AskError::Quarantined { .. } | AskError::Journal(JournalError::Corrupt(_)));
    !is_damaged && !error.is_transient()
}

async fn record(
    mailbox: &Arc<Mailbox>,
    number: u64,
    pending: &Pending,
    outcome: Result<Bytes, String>,
    metadata: Metadata,
) -> WorkOutcome {
    let given_up = outcome.as_ref().err().cloned();
    let origin = Origin::Outcome { number, given_up };
    let Some(then) = &pending.then else { return record_completion(mailbox, origin).await };
    let payload = match delivery_outcome::payload(&pending.to, number, outcome) {
        Ok(payload) => payload,
        Err(error) => return abandon(mailbox, origin, &error.to_string()).await,
    };
    let call = Call { command: then.command.clone(), version: then.version, payload };
    handle(mailbox, origin, call, metadata).await
}

pub(super) async fn remind(
    mailbox: Arc<Mailbox>,
    id: u64,
    name: String,
    call: Call,
) -> WorkOutcome {
    if !may_begin(&mailbox).await {
        return WorkOutcome::Ended;
    }
    tracing::debug!(entity = %mailbox.id, name, "a reminder is due");
    handle(&mailbox, Origin::Reminder { id, given_up: None }, call, Metadata::new()).await
}

/// Has the entity handle one of its own commands, retrying until it succeeds or clearly cannot.
async fn handle(
    mailbox: &Arc<Mailbox>,
    origin: Origin,
    call: Call,
    metadata: Metadata,
) -> WorkOutcome {
    let limit = mailbox.kind.settings().delivery_attempts;
    let scheduler = mailbox.kind.shared.wakeups.get();
    let crashes = work_key(&origin)
        .zip(scheduler)
        .map_or(0, |(work, scheduler)| scheduler.crashes(&mailbox.id, mailbox.shard(), work));
    if crashes >= limit {
        return abandon(mailbox, origin, "the handler fails on every attempt").await;
    }
    let mut rejected = 0;
    let mut backoff = BACKOFF;
    while let Err(error) = offer(mailbox, &origin, &call, &metadata).await {
        if mailbox.kind.shared.closed_error().is_some() {
            return WorkOutcome::Ended;
        }
        let entity = &mailbox.id;
        let command = &call.command;
        if is_unreadable(&error) {
            tracing::error!(%entity, command, %error, "this release cannot decode a reminder or \
                                                       delivery outcome; leaving it for another \
                                                       release");
            return WorkOutcome::Left;
        }
        rejected += u32::from(is_rejection(&error));
        if rejected >= limit {
            return abandon(mailbox, origin, &short(&error)).await;
        }
        tracing::warn!(%entity, command, %error, "handling a reminder or delivery outcome \
                                                  failed; retrying");
        // The reply in a delivery outcome may exist only in memory.
        let may_passivate = rejected == 0 && matches!(origin, Origin::Reminder { .. });
        back_off(backoff.advance(), may_passivate.then_some(&mailbox.backing_off)).await;
    }
    WorkOutcome::Ended
}

pub(crate) async fn offer(
    mailbox: &Arc<Mailbox>,
    origin: &Origin,
    call: &Call,
    metadata: &Metadata,
) -> Result<(), AskError> {
    let Call { command, version, payload } = call.clone();
    let (kind, id) = (&mailbox.kind, &mailbox.id);
    let door = kind.decoder(&command)?;
    let (reply, result_rx) = RemoteReply::channel(id.clone());
    let origin = Some(Box::new(origin.clone()));
    let metadata = metadata.clone();
    let options = Options { origin, metadata, ..Options::default() };
    // If the command cannot be decoded, `result_rx` receives the error.
    if let Some(envelope) = door(RawCommand { version, payload, options, reply }) {
        kind.offer(id, envelope)?;
    }
    result_rx.await.unwrap_or_else(|_| Err(AskError::Lost { entity: id.clone() })).map(drop)
}

async fn abandon(mailbox: &Arc<Mailbox>, origin: Origin, reason: &str) -> WorkOutcome {
    tracing::error!(entity = %mailbox.id, ?origin, reason, "reminder or delivery outcome abandoned; \
                                                         it will not be retried");
    if matches!(origin, Origin::Outcome { given_up: None, .. }) {
        mailbox.kind.shared.observed.abandoned.fetch_add(1, Relaxed);
    }
    let given_up = Some(reason.to_owned());
    let origin = match origin {
        Origin::Outcome { number, .. } => Origin::Outcome { number, given_up },
        Origin::Reminder { id, .. } => Origin::Reminder { id, given_up },
        other @ (Origin::Delivery { .. } | Origin::Activity { .. }) => other,
    };
    record_completion(mailbox, origin).await
}

/// Records that a work item is complete.
pub(crate) async fn record_completion(mailbox: &Arc<Mailbox>, origin: Origin) -> WorkOutcome {
    let mut backoff = BACKOFF;
    loop {
        let (result_tx, result_rx) = oneshot::channel();
        let envelope: BoxEnvelope = note(origin.clone(), result_tx);
        let result = match mailbox.kind.offer(&mailbox.id, envelope) {
            Ok(()) => result_rx.await.unwrap_or(Err(AskError::ShuttingDown)),
            Err(rejected) => Err(rejected.into()),
        };
        match result {
            Ok(()) => return WorkOutcome::Ended,
            Err(_) if mailbox.kind.shared.closed_error().is_some() => return WorkOutcome::Ended,
            Err(error) => {
                tracing::debug!(entity = %mailbox.id, %error, "failed to record the completion of \
                                                            background work; retrying")
            }
        }
        sleep(backoff.advance()).await;
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::EntityId;

    use super::*;

    /// Cause: a full disk counted as a rejection. Consequence: deliveries and reminders were
    /// permanently abandoned after a few minutes. Fix: they wait for a journal that temporarily
    /// accepts no writes.
    #[test]
    fn full_disk_is_not_a_rejection() {
        let full = JournalError::DiskFull { message: "f".into() };
        assert!(!is_rejection(&AskError::Journal(full)));
        assert!(!is_rejection(&AskError::Journal(JournalError::corrupt("file", 3, "w"))));
        let (entity, reason) = (EntityId::new("order", "17").expect("valid"), "r".to_owned());
        assert!(is_rejection(&AskError::Journal(JournalError::InvalidBatch { entity, reason })));
    }
}
