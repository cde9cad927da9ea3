//! The task for a call that is due: one attempt, and the record of its result.

use std::sync::atomic::Ordering::SeqCst;

use super::{
    Runners,
    api::{ActivityError, ActivitySettings, Attempt},
    runner::Runner,
};
use crate::{
    entity::{
        activity_result::{ActivityFailure, RawResult, finished},
        metadata::Metadata,
        system_state::{
            Origin,
            activities::{CallKey, FailedAttempt, Stop},
        },
    },
    net::framing::short,
    runtime::{
        actor::work::{BACKOFF, CallWork, is_rejection, may_begin, offer, record_completion},
        mailbox::WorkOutcome,
    },
};

pub(super) async fn run(work: CallWork) -> WorkOutcome {
    let CallWork { mailbox, number, call, has_begun } = &work;
    let shared = &*mailbox.kind.shared;
    if !may_begin(mailbox).await {
        return WorkOutcome::Ended;
    }
    let activity = call.input.command.as_str();
    let runner = shared.state::<Runners>().0.get(activity);
    let result = match (&call.stop, runner) {
        (Some(Stop::Cancelled), _) => Ok(Err(ActivityFailure::Cancelled)),
        (Some(Stop::ByOperator(reason)), _) => Ok(Err(ActivityFailure::ByOperator(reason.clone()))),
        (None, None) => Err("the node has not registered the activity".to_owned()),
        (None, Some(runner)) => {
            let Some(_permit) = runner.admit(&mailbox.id).await else { return WorkOutcome::Left };
            if has_begun.swap(true, SeqCst) {
                // The call was stopped, and this task is being replaced.
                return std::future::pending().await;
            }
            attempt(runner, &work).await
        }
    };
    let error = match result {
        Ok(result) => report(&work, result).await.err(),
        Err(error) => Some(error),
    };
    let now = shared.env.clock.now();
    let failed = error.map(|error| {
        let settings = runner.map_or_else(ActivitySettings::default, |runner| runner.settings);
        let retry_at = now.plus(settings.delay(call.failures, shared.env.entropy.next_u64()));
        Box::new(FailedAttempt { revision: call.revision, error, retry_at })
    });
    if let Some(runner) = runner {
        runner.note(call.since, failed.as_ref().map(|it| it.retry_at), now);
    }
    let Some(FailedAttempt { error, .. }) = failed.as_deref() else { return WorkOutcome::Ended };
    let attempt = call.failures.saturating_add(1);
    tracing::warn!(entity = %mailbox.id, activity, attempt, error, "a call failed; will retry");
    record_completion(
        mailbox,
        Origin::Activity { number: *number, failures: call.failures, failed },
    )
    .await
}

/// Returns the origin of the command that ends the call.
fn ending(work: &CallWork) -> Origin {
    Origin::Activity { number: work.number, failures: work.call.failures, failed: None }
}

/// Makes one attempt. Returns the call's result, or the error after which it must be retried.
async fn attempt(runner: &Runner, work: &CallWork) -> Result<RawResult, String> {
    let CallWork { mailbox, call, .. } = work;
    let number = call.failures.saturating_add(1);
    let mut key = call.key;
    key[0] ^= if planted!(KeyPerAttempt) { number as u8 } else { 0 };
    let attempt = Attempt { entity: mailbox.id.clone(), key: uuid(key), number };
    match runner.attempt(&call.input, attempt).await {
        Ok(reply) => Ok(Ok(reply)),
        Err(ActivityError { text, is_final: true }) => Ok(Err(ActivityFailure::Rejected(text))),
        Err(error) if runner.settings.max_attempts.is_some_and(|max| number >= max) => {
            Ok(Err(ActivityFailure::Exhausted(error.text)))
        }
        Err(error) => Err(error.text),
    }
}

/// Has the entity handle the result. Returns the reason if it cannot.
async fn report(work: &CallWork, result: RawResult) -> Result<(), String> {
    let CallWork { mailbox, call, .. } = work;
    if !call.wants_result {
        record_completion(mailbox, ending(work)).await;
        return Ok(());
    }
    let command = finished(&call.input, &result).map_err(short)?;
    let mut backoff = BACKOFF;
    while let Err(error) = offer(mailbox, &ending(work), &command, &Metadata::new()).await {
        if mailbox.kind.shared.closed_error().is_some() {
            break;
        }
        if is_rejection(&error) {
            return Err(short(format!("the entity cannot handle the result: {error}")));
        }
        tokio::time::sleep(backoff.advance()).await;
    }
    Ok(())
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
