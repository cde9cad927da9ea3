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
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, oneshot},
    time::{sleep, timeout},
};

pub(crate) use super::attempts::{BACKOFF, is_rejection};
use super::{attempts::Attempts, remote_backlog};
use crate::{
    entity::{
        answer::answered,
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
            outbox::{KeptOutcome, Pending},
            waits::Wait,
        },
    },
    net::framing::short,
    runtime::{
        dispatch::dispatch,
        failing_work::{WorkKey, WorkName},
        imported_work,
        mailbox::{Mailbox, WorkOutcome},
        node_context::NodeContext,
        system_commands::{keep_outcome, note},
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
    /// The command that waits for the result.
    pub(crate) wait: Option<Arc<Wait>>,
    /// Whether the results of the entity's other calls wait for this one.
    pub(crate) holds_up_calls: bool,
    pub(crate) metadata: Metadata,
    pub(crate) control: Arc<CallControl>,
    /// The import that has brought the call.
    pub(crate) import: Option<u64>,
}

/// The state that an entity shares with the task of a call.
pub(crate) struct CallControl {
    /// Set by the task before it begins an attempt, or by the entity to prevent that.
    pub(crate) has_begun: AtomicBool,
    /// Whether the entity has been deleted since it made the call.
    pub(crate) is_orphan: Arc<AtomicBool>,
    /// The call's committed revision and stop.
    latest: Mutex<(u64, Option<Stop>)>,
    changed: Notify,
}

impl CallControl {
    pub(super) fn new(call: &PendingCall) -> Self {
        let latest = Mutex::new((call.revision, call.stop.clone()));
        let is_orphan = Arc::new(AtomicBool::new(!call.wants_result));
        Self { has_begun: call.stop.is_some().into(), is_orphan, latest, changed: Notify::new() }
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

/// Lets the entity be passivated until the guard is dropped, if the delay before a retry is long.
pub(super) fn rest(mailbox: &Mailbox, delay: Duration) -> Option<BackoffGuard<'_>> {
    (delay >= PASSIVATION_THRESHOLD).then(|| BackoffGuard::begin(&mailbox.backing_off))
}

/// A guard that counts a work item as backing off.
pub(super) struct BackoffGuard<'a>(&'a AtomicUsize);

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

/// Waits while a restore has paused the work of application entities, or the work is from an
/// `import` that is paused. The entity may be passivated meanwhile. Returns `false` if the node
/// stops first.
pub(crate) async fn may_begin(mailbox: &Mailbox, import: Option<u64>) -> bool {
    let shared = &mailbox.kind.shared;
    let epoch = mailbox.hold().and_then(|hold| hold.epoch());
    let is_held = shared.lineage.holds_work(epoch) && !is_reserved(mailbox.id.kind());
    if !is_held && import.is_none() {
        return true;
    }
    let resumed = Box::pin(async {
        if is_held {
            shared.lineage.settled().await;
        }
        if let Some(import) = import {
            imported_work::resumed(shared, import).await;
        }
    });
    let _guard = BackoffGuard::begin(&mailbox.backing_off);
    tokio::select! {
        biased;
        () = shared.status.closing() => false,
        () = resumed => true,
    }
}

/// Sends a delivery to its receiver, and records its completion or outcome.
pub(super) async fn deliver(
    mailbox: Arc<Mailbox>,
    turns: Arc<DeliveryLimits>,
    (number, pending, wait): (u64, Pending, Option<Arc<Wait>>),
    metadata: Metadata,
    import: Option<u64>,
) -> WorkOutcome {
    if !may_begin(&mailbox, import).await {
        return WorkOutcome::Ended;
    }
    let settings = mailbox.kind.settings();
    let work = (WorkKey::Delivery(number), WorkName::Delivery(number));
    let mut attempts = Attempts::new(&mailbox, work, &pending.to, &pending.call.command);
    let mut is_first = true;
    let origin = Origin::Delivery {
        from: mailbox.id.clone(),
        number,
        since: pending.since,
        wants_reply: pending.then.is_some(),
    };
    let outcome = loop {
        // The semaphore is never closed.
        let permit = if is_first { &turns.first } else { &turns.again }.acquire().await;
        let shared = &mailbox.kind.shared;
        let within = (true, deadline(settings.ask_timeout.min(ATTEMPT_TIMEOUT)));
        let options = Options::durable(origin.clone(), metadata.clone());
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
        if mailbox.kind.shared.status.closed_error().is_some() {
            return WorkOutcome::Ended;
        }
        let is_final = matches!(
            error,
            AskError::Forgotten { .. } | AskError::Erased { .. } | AskError::DeliveryForbidden
        );
        match if is_final { Err(short(&error)) } else { attempts.failed(&error) } {
            Ok(delay) => {
                let _resting = rest(&mailbox, delay);
                attempts.wait(delay).await;
            }
            Err(reason) => {
                let (entity, to, command) = (&mailbox.id, &pending.to, &pending.call.command);
                tracing::error!(%entity, %to, command, number, reason, "delivery abandoned; it will not be retried");
                shared.observed.abandoned.fetch_add(1, Relaxed);
                break Err(reason);
            }
        }
    };
    attempts.end();
    record(&mailbox, (number, &pending, wait.as_deref()), outcome, metadata).await
}

async fn record(
    mailbox: &Arc<Mailbox>,
    (number, pending, wait): (u64, &Pending, Option<&Wait>),
    outcome: Result<Bytes, String>,
    metadata: Metadata,
) -> WorkOutcome {
    let given_up = outcome.as_ref().err().cloned();
    let origin = Origin::Outcome { number, given_up: given_up.clone() };
    let Some(then) = &pending.then else { return record_completion(mailbox, origin).await };
    let command = match wait.and_then(|wait| wait.command.as_ref()) {
        Some(command) => answered(command, &pending.call, &outcome).map_err(|it| it.to_string()),
        None => delivery_outcome::payload(&pending.to, number, outcome)
            .map(|payload| Call { command: then.command.clone(), version: then.version, payload })
            .map_err(|it| it.to_string()),
    };
    match command {
        Ok(command) => {
            conclude(mailbox.clone(), number, KeptOutcome { command, given_up }, metadata).await
        }
        Err(error) => abandon(mailbox, origin, &error).await,
    }
}

/// Has the entity handle the outcome of a delivery.
pub(super) async fn conclude(
    mailbox: Arc<Mailbox>,
    number: u64,
    KeptOutcome { command, given_up }: KeptOutcome,
    metadata: Metadata,
) -> WorkOutcome {
    let work = (WorkKey::Outcome(number), WorkName::Delivery(number));
    handle(&mailbox, Origin::Outcome { number, given_up }, (command, metadata), work, &|| ()).await
}

/// Fires a reminder. Calls `on_failure` if the later reminders should no longer wait for it.
pub(super) async fn remind(
    mailbox: Arc<Mailbox>,
    id: u64,
    name: String,
    command: (Call, Metadata),
    import: Option<u64>,
    on_failure: impl Fn() + Sync,
) -> WorkOutcome {
    if !may_begin(&mailbox, import).await {
        return WorkOutcome::Ended;
    }
    tracing::debug!(entity = %mailbox.id, name, "a reminder is due");
    let origin = Origin::Reminder { id, given_up: None };
    let work = (WorkKey::Reminder(id), WorkName::Reminder(name));
    handle(&mailbox, origin, command, work, &on_failure).await
}

/// Has the entity handle one of its own commands, retrying until it succeeds or is abandoned.
async fn handle(
    mailbox: &Arc<Mailbox>,
    origin: Origin,
    (call, metadata): (Call, Metadata),
    work: (WorkKey, WorkName),
    on_failure: &(dyn Fn() + Sync),
) -> WorkOutcome {
    let mut attempts = Attempts::new(mailbox, work, &mailbox.id, &call.command);
    while let Err(error) = offer(mailbox, &origin, &call, &metadata).await {
        if mailbox.kind.shared.status.closed_error().is_some() {
            return WorkOutcome::Ended;
        }
        // An effect may be unavailable until the cluster is upgraded. Other transient errors, such
        // as a full disk, affect the later reminders too.
        let is_unavailable = matches!(error, AskError::Unavailable { .. }) && attempts.is_slow();
        if let (Origin::Outcome { number, given_up }, AskError::Busy { .. }) = (&origin, &error)
            && mailbox.kind.rules.keeps_outcomes()
        {
            let outcome = KeptOutcome { command: call.clone(), given_up: given_up.clone() };
            if let Ok(true) =
                keep_outcome(&mailbox.kind, &mailbox.id, *number, outcome, false).await
            {
                break;
            }
        }
        let delay = match attempts.failed(&error) {
            Ok(delay) => delay,
            Err(reason) => {
                attempts.end();
                return abandon(mailbox, origin, &reason).await;
            }
        };
        if is_rejection(&error) || is_unavailable {
            on_failure();
        }
        // The reply in a delivery outcome may exist only in memory. That is of no use if only
        // another release can handle it.
        let may_passivate = matches!(origin, Origin::Reminder { .. }) || is_unreadable(&error);
        let _resting = may_passivate.then(|| rest(mailbox, delay));
        attempts.wait(delay).await;
    }
    attempts.end();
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
    let options = Options::durable(origin.clone(), metadata.clone());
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
            Err(_) if mailbox.kind.shared.status.closed_error().is_some() => {
                return WorkOutcome::Ended;
            }
            Err(error) => {
                tracing::debug!(entity = %mailbox.id, %error, "failed to record the completion of \
                                                            background work; retrying")
            }
        }
        sleep(backoff.advance()).await;
    }
}
