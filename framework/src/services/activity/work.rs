//! The task for a call that is due: one attempt, and the record of its result.

use std::{
    future::pending,
    pin::pin,
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use futures_util::{FutureExt, future::select};
use tokio::time::{sleep, timeout};
use tracing::{Instrument, Span};

use super::{
    Runners,
    api::{ActivityError, ActivitySettings, Attempt},
    checkpoint,
    report::{report, stopped},
    runner::Runner,
    signals::{Interruption, Signals},
};
use crate::{
    entity::{
        activity_result::{ActivityFailure, RawResult},
        system_state::{
            Origin,
            activities::{CallKey, FailedAttempt, Retry},
        },
    },
    runtime::{
        actor::{
            spans,
            work::{CallWork, may_begin, record_completion},
        },
        live::Emitter,
        mailbox::WorkOutcome,
    },
    sharding::singleton_tracker::SingletonTracker,
};

pub(super) async fn run(work: CallWork) -> WorkOutcome {
    let CallWork { mailbox, call, .. } = &work;
    if !may_begin(mailbox, work.import).await {
        return WorkOutcome::Ended;
    }
    let runners = mailbox.kind.shared.state::<Runners>();
    let runner = runners.0.get(call.input.command.as_str()).map(Arc::as_ref);
    let reported = match (&call.stop, runner, call.last_rejection()) {
        (Some(stop), ..) => report(&work, &stopped(stop)).await,
        // A node that has the activity must still learn of the rejection.
        (None, None, rejection) => {
            Err(rejection.unwrap_or_else(|| "the node has not registered the activity".to_owned()))
        }
        // The result of the last attempt was lost with an earlier incarnation.
        (None, Some(runner), Some(error))
            if runner.settings.of(call).is_exhausted(call.failures) =>
        {
            report(&work, &Err(ActivityFailure::Exhausted(error))).await
        }
        (None, Some(runner), _) => return execute(runner, &work).await,
    };
    record(runner, &work, reported, None).await;
    WorkOutcome::Ended
}

/// Makes one attempt, and keeps its result until the entity has handled it.
async fn execute(runner: &Runner, work: &CallWork) -> WorkOutcome {
    let CallWork { mailbox, control, .. } = work;
    let Some(handoffs) = mailbox.kind.shared.shard(mailbox.shard()).map(|it| it.runs.clone())
    else {
        return pending().await;
    };
    // A call that waits for the end of a handoff must not take the turn of another shard's call.
    let begin = || handoffs.begin_beside(work.holds_up_calls);
    drop(begin().await);
    let Some(permit) = runner.admit(work).await else { return WorkOutcome::Left };
    let Some(running) = begin().now_or_never() else { return WorkOutcome::Ended };
    let may_run = runner.drain.enter().filter(|_| !control.has_begun.swap(true, SeqCst));
    let Some(unrecorded) = may_run else {
        // The node is shutting down, or the call was stopped and this task is being replaced.
        drop((permit, running));
        return pending().await;
    };
    let delay_handoffs = async {
        let grace = handoffs.ending().then(|()| sleep(runner.settings.shutdown_grace));
        // A shutdown has its own wait.
        select(pin!(grace), pin!(runner.drain.closed())).await;
        drop(running);
        pending().await
    };
    let attempt_and_record = async {
        let attempted = attempt(runner, work, &handoffs).await;
        drop(permit);
        match attempted? {
            Ok(result) => {
                let next = record(Some(runner), work, report(work, &result).await, None).await;
                Some((result, next))
            }
            Err(ActivityError { text, retry_after, .. }) => {
                record(Some(runner), work, Err(text), retry_after).await.and(None)
            }
        }
    };
    let recorded = tokio::select! {
        biased;
        recorded = attempt_and_record => recorded,
        never = delay_handoffs => never,
    };
    drop(unrecorded);
    let Some((result, mut next)) = recorded else { return WorkOutcome::Ended };
    // Only the first rejection is stored, so that the call's failures count its attempts.
    let mut failures = work.call.failures;
    while let Some(delay) = next {
        let _ = timeout(delay, work.control.changed()).await;
        failures = failures.saturating_add(1);
        let reported = report(work, &result).await;
        next = plan_retry(Some(runner), work, &reported, (failures, None));
    }
    WorkOutcome::Ended
}

/// Runs the function. Returns the call's result or the error after which it must be retried, or
/// `None` if the attempt has stopped for a shutdown or a move.
async fn attempt(
    runner: &Runner,
    work: &CallWork,
    handoffs: &SingletonTracker,
) -> Option<Result<RawResult, ActivityError>> {
    let CallWork { mailbox, call, metadata, control, .. } = work;
    let number = call.failures.saturating_add(1);
    let mut key = call.key;
    key[0] ^= if planted!(KeyPerAttempt) { number as u8 } else { 0 };
    let saved = call.details.as_ref().and_then(|details| details.checkpoint.clone());
    let (entity, signals) = (mailbox.id.clone(), Arc::new(Signals::new(saved)));
    let node = mailbox.kind.shared.node.clone();
    let output =
        Emitter::new(&mailbox.kind.shared, &entity, (work.number, control.is_orphan.clone()));
    let attempt =
        Attempt { entity, key: uuid(key), number, signals: signals.clone(), output, node };
    let (tracer, name) = (mailbox.kind.shared.tracer.as_deref(), &*call.input.command);
    let span = tracer.and_then(|it| spans::attempt(it, &mailbox.id, metadata, (name, number)));
    let span = span.unwrap_or_else(Span::none);
    let attempted = runner.attempt(work, attempt, handoffs).instrument(span.clone()).await;
    let error = match attempted.inspect_err(|error| spans::fail(&span, &error.text)) {
        Ok(result) => return Some(Ok(result)),
        Err(ActivityError { text, is_final: true, .. }) => {
            return Some(Ok(Err(ActivityFailure::Rejected(text))));
        }
        Err(error) => error,
    };
    let retried = match (signals.seen(), control.stop()) {
        (Some(_), Some(stop)) => return Some(Ok(stopped(&stop))),
        (Some(Interruption::ShuttingDown | Interruption::Moving), None) => None,
        _ if runner.settings.of(call).is_exhausted(number) => {
            return Some(Ok(Err(ActivityFailure::Exhausted(error.text))));
        }
        _ => Some(Err(error)),
    };
    checkpoint::save(work, &signals).await;
    retried
}

/// Stores a failed attempt unless the call has ended. Returns the delay before the retry.
async fn record(
    runner: Option<&Runner>,
    work: &CallWork,
    ended: Result<(), String>,
    retry_after: Option<Duration>,
) -> Option<Duration> {
    let CallWork { mailbox, number, call, .. } = work;
    let retry_after = retry_after.filter(|_| mailbox.kind.shared.releases.has_level(10));
    let delay = plan_retry(runner, work, &ended, (call.failures, retry_after))?;
    let retry_at = mailbox.kind.shared.env.clock.now().plus(delay);
    let attempt = FailedAttempt { revision: call.revision, error: ended.err()?, retry_at };
    let failed = Some(Box::new(Retry { attempt, is_delayed: retry_after.is_some() }));
    let origin = Origin::Activity { number: *number, failures: call.failures, failed };
    record_completion(mailbox, origin).await;
    Some(delay)
}

/// Updates the metrics and the log. Returns the delay before the retry, unless the call has ended.
fn plan_retry(
    runner: Option<&Runner>,
    work: &CallWork,
    ended: &Result<(), String>,
    (failures, retry_after): (u32, Option<Duration>),
) -> Option<Duration> {
    let CallWork { mailbox, call, .. } = work;
    let env = &mailbox.kind.shared.env;
    let settings = runner.map_or_else(ActivitySettings::default, |it| it.settings).of(call);
    let delay = ended.as_ref().err().map(|error| {
        let (activity, attempt) = (&call.input.command, call.failures.saturating_add(1));
        tracing::warn!(entity = %mailbox.id, activity, attempt, error, "a call failed; will retry");
        let backoff = || settings.delay(failures, env.entropy.next_u64());
        retry_after.map_or_else(backoff, |delay| delay.max(settings.backoff.0))
    });
    if let Some(runner) = runner {
        runner.note(work, failures.saturating_add(1), delay);
    }
    delay
}

/// Formats a key as a UUID of version 4.
fn uuid(mut key: CallKey) -> String {
    (key[6], key[8]) = (key[6] & 0x0f | 0x40, key[8] & 0x3f | 0x80);
    let hex = format!("{:032x}", u128::from_be_bytes(key));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

#[cfg(test)]
mod tests {
    /// Outside systems have stored these keys, so their form must not change.
    #[test]
    fn key_is_a_stable_uuid() {
        let key = std::array::from_fn(|n| n as u8 * 17);
        assert_eq!(super::uuid(key), "00112233-4455-4677-8899-aabbccddeeff");
    }
}
