//! Background work items: sending a delivery and firing a reminder.
//!
//! [`background`](super::background) starts them. Each runs until its outcome is committed, and is
//! dropped with its incarnation.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{JournalError, Timestamp};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, oneshot},
    time::{sleep, timeout},
};

pub(crate) use super::attempts::BACKOFF;
use super::{attempts::Attempts, remote_backlog};
use crate::{
    entity::{
        command_set::RawCommand,
        delivery_outcome,
        envelope::RemoteReply,
        erased_effect::{BoxEnvelope, Options},
        error::{AskError, is_unreadable},
        metadata::Metadata,
        system_state::{
            Call, Origin,
            activities::{PendingCall, Stop},
            is_reserved,
            outbox::Pending,
        },
    },
    net::framing::short,
    runtime::{
        dispatch::dispatch,
        mailbox::{Mailbox, WorkOutcome},
        node_context::NodeContext,
        system_commands::note,
    },
    support::task::{deadline, until},
};

/// The time limit for one delivery attempt, even if the ask timeout is longer.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The functions that execute calls. A service declares them as its state.
pub(crate) struct CallHooks {
    /// Returns the task for a call.
    pub(crate) run: fn(CallWork) -> BoxFuture<'static, WorkOutcome>,
    /// Returns the longest delay between a call's last failure and its retry, if the node knows it.
    pub(crate) longest_delay: fn(&NodeContext, &PendingCall) -> Option<Duration>,
}

/// A call to an activity that is due.
pub(crate) struct CallWork {
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) number: u64,
    pub(crate) call: PendingCall,
    pub(crate) metadata: Metadata,
    pub(crate) control: Arc<CallControl>,
}

/// The state that an entity shares with the task of a call.
pub(crate) struct CallControl {
    /// Set by the task before it begins an attempt, or by the entity to prevent that.
    pub(crate) has_begun: AtomicBool,
    /// The call's committed revision and stop.
    latest: Mutex<(u64, Option<Stop>)>,
    changed: Notify,
}

impl CallControl {
    pub(super) fn new(call: &PendingCall) -> Self {
        let latest = Mutex::new((call.revision, call.stop.clone()));
        Self { has_begun: call.stop.is_some().into(), latest, changed: Notify::new() }
    }

    /// Notifies the task if the call has changed.
    pub(super) fn update(&self, call: &PendingCall) {
        let mut latest = self.latest.lock();
        if latest.0 != call.revision {
            *latest = (call.revision, call.stop.clone());
            self.changed.notify_one();
        }
    }

    pub(crate) fn stop(&self) -> Option<Stop> {
        self.latest.lock().1.clone()
    }

    /// Waits until the call is stopped, or an operator asks for a retry.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Waits until the call is stopped.
    pub(crate) async fn stopped(&self) {
        until(&self.changed, || self.stop()).await;
    }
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

/// The number of permits for an entity's delivery attempts, separately for first attempts and
/// retries. They spread out a large burst.
const MAX_CONCURRENT_DELIVERIES: usize = 16;
/// How long an attempt holds its permit at most. Its receiver may be slow or unreachable, or stash
/// the command, and must not delay the other receivers.
const PERMIT_TIME: Duration = Duration::from_millis(2);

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

/// Sends a delivery to its receiver, and records its completion or outcome. `is_delayed` means that
/// it has waited behind a delivery that was abandoned.
pub(super) async fn deliver(
    mailbox: Arc<Mailbox>,
    turns: Arc<DeliveryLimits>,
    (number, pending): (u64, Pending),
    metadata: Metadata,
    is_delayed: bool,
) -> WorkOutcome {
    if !may_begin(&mailbox).await {
        return WorkOutcome::Ended;
    }
    let settings = mailbox.kind.settings();
    let delayed_since = is_delayed.then_some(pending.since);
    let mut attempts = Attempts::new(delayed_since);
    let mut backoff = BACKOFF;
    let mut is_first = true;
    let origin = Origin::Delivery {
        from: mailbox.id.clone(),
        number,
        since: pending.since,
        wants_reply: pending.then.is_some(),
    };
    let mut last_error = None;
    let outcome = loop {
        // The semaphore is never closed.
        let permit = if is_first { &turns.first } else { &turns.again }.acquire().await;
        let shared = &mailbox.kind.shared;
        let within = (true, deadline(settings.ask_timeout.min(ATTEMPT_TIMEOUT)));
        let (metadata, boxed) = (metadata.clone(), Some(Box::new(origin.clone())));
        let options = Options { origin: boxed, metadata, ..Options::default() };
        let mut attempt = pin!(dispatch(shared, &pending.to, &pending.call, options, within));
        let early = timeout(PERMIT_TIME, &mut attempt).await;
        drop(permit);
        let result = match early {
            Ok(result) => result,
            Err(_) => attempt.await,
        };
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
        let entity = &mailbox.id;
        let to = &pending.to;
        let command = &pending.call.command;
        if is_final || (is_rejection(&error) && !waits && attempts.reject(&mailbox, &origin)) {
            tracing::error!(%entity, %to, command, number, %error, "delivery abandoned; it will not be retried");
            shared.observed.abandoned.fetch_add(1, Relaxed);
            break Err(short(&error));
        }
        tracing::warn!(%entity, %to, command, number, %error, "delivery failed; retrying");
        let errors = &shared.observed.delivery_errors;
        last_error.replace(errors.add((entity.clone(), number), short(&error)));
        // Passivation would lose the count of rejections.
        back_off(backoff.advance(), (attempts.rejected == 0).then_some(&mailbox.backing_off)).await;
    };
    let is_abandoned = outcome.is_err();
    match record(&mailbox, (number, &pending), outcome, metadata, delayed_since).await {
        WorkOutcome::Ended if is_abandoned => WorkOutcome::Abandoned,
        done => done,
    }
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
    (number, pending): (u64, &Pending),
    outcome: Result<Bytes, String>,
    metadata: Metadata,
    delayed_since: Option<Timestamp>,
) -> WorkOutcome {
    let given_up = outcome.as_ref().err().cloned();
    let origin = Origin::Outcome { number, given_up };
    let Some(then) = &pending.then else { return record_completion(mailbox, origin).await };
    let payload = match delivery_outcome::payload(&pending.to, number, outcome) {
        Ok(payload) => payload,
        Err(error) => return abandon(mailbox, origin, &error.to_string()).await,
    };
    let call = Call { command: then.command.clone(), version: then.version, payload };
    handle(mailbox, origin, (call, metadata), Attempts::new(delayed_since), &|| ()).await
}

/// Fires a reminder. Calls `on_failure` if the later reminders should no longer wait for it.
pub(super) async fn remind(
    mailbox: Arc<Mailbox>,
    id: u64,
    name: String,
    command: (Call, Metadata),
    on_failure: impl Fn() + Sync,
) -> WorkOutcome {
    if !may_begin(&mailbox).await {
        return WorkOutcome::Ended;
    }
    tracing::debug!(entity = %mailbox.id, name, "a reminder is due");
    let origin = Origin::Reminder { id, given_up: None };
    handle(&mailbox, origin, command, Attempts::new(None), &on_failure).await
}

/// Has the entity handle one of its own commands, retrying until it succeeds or clearly cannot.
async fn handle(
    mailbox: &Arc<Mailbox>,
    origin: Origin,
    (call, metadata): (Call, Metadata),
    mut attempts: Attempts,
    on_failure: &(dyn Fn() + Sync),
) -> WorkOutcome {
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
        if is_rejection(&error) && attempts.reject(mailbox, &origin) {
            return abandon(mailbox, origin, &short(&error)).await;
        }
        // An effect may be unavailable until the cluster is upgraded. Other transient errors, such
        // as a full disk, affect the later reminders too.
        let is_unavailable = matches!(error, AskError::Unavailable { .. });
        if attempts.rejected > 0 || (is_unavailable && backoff.delay == backoff.max) {
            on_failure();
        }
        tracing::warn!(%entity, command, %error, "handling a reminder or delivery outcome \
                                                  failed; retrying");
        // The reply in a delivery outcome may exist only in memory.
        let may_passivate = attempts.rejected == 0 && matches!(origin, Origin::Reminder { .. });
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
        other => other,
    };
    record_completion(mailbox, origin).await;
    WorkOutcome::Abandoned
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

    #[test]
    fn full_disk_is_not_a_rejection() {
        let full = JournalError::DiskFull { message: "f".into() };
        assert!(!is_rejection(&AskError::Journal(full)));
        assert!(!is_rejection(&AskError::Journal(JournalError::corrupt("file", 3, "w"))));
        let (entity, reason) = (EntityId::new("order", "17").expect("valid"), "r".to_owned());
        assert!(is_rejection(&AskError::Journal(JournalError::InvalidBatch { entity, reason })));
    }
}
