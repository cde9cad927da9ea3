//! The return of a call's result to its entity, and what replaces a result that it rejects.

use duractor_journal::JournalError;

use crate::{
    entity::{
        activity_result::{ActivityFailure, RawResult, finished},
        error::AskError,
        system_state::{
            Origin,
            activities::{REJECTED, Stop},
        },
    },
    net::framing::short,
    runtime::actor::work::{BACKOFF, CallWork, is_rejection, offer, record_completion},
};

/// Returns the result of a call that was stopped.
pub(super) fn stopped(stop: &Stop) -> RawResult {
    match stop {
        Stop::Cancelled => Err(ActivityFailure::Cancelled),
        Stop::ByOperator(reason) => Err(ActivityFailure::ByOperator(reason.clone())),
        Stop::Answered(reply) => Ok(reply.clone()),
    }
}

/// Ends the call with this result, or with a failure if the entity rejects it and waiting is of no
/// use. Returns the reason if the call has not ended.
pub(super) async fn report(work: &CallWork, result: &RawResult) -> Result<(), String> {
    let Err(error) = offer_result(work, result).await else { return Ok(()) };
    let cannot_store =
        matches!(error, AskError::Journal(JournalError::TooLarge { .. }) | AskError::Codec(_));
    let stop = work.control.stop();
    let substitute = match &stop {
        Some(stop) => Some(stopped(stop)).filter(|it| it != result),
        None => (result.is_ok() && cannot_store).then(|| Err(ActivityFailure::reply_lost(&error))),
    };
    if let Some(substitute) = substitute
        && offer_result(work, &substitute).await.is_ok()
    {
        return Ok(());
    }
    if !matches!(stop, Some(Stop::ByOperator(_))) {
        return Err(short(format!("{REJECTED}: {error}")));
    }
    let (entity, activity) = (&work.mailbox.id, &work.call.input.command);
    tracing::error!(%entity, activity, %error, "the entity cannot handle a call that an operator \
                                                has failed; ending the call without a result");
    record_completion(&work.mailbox, ending(work)).await;
    Ok(())
}

/// Returns the origin of the command that ends the call.
fn ending(work: &CallWork) -> Origin {
    Origin::Activity { number: work.number, failures: work.call.failures, failed: None }
}

/// Offers a result until the entity handles or rejects it, or the node stops.
async fn offer_result(work: &CallWork, result: &RawResult) -> Result<(), AskError> {
    let CallWork { mailbox, call, metadata, .. } = work;
    if !call.wants_result {
        record_completion(mailbox, ending(work)).await;
        return Ok(());
    }
    let command = finished(&call.input, result, work.wait.as_deref()).map_err(AskError::Codec)?;
    let mut backoff = BACKOFF;
    while let Err(error) = offer(mailbox, &ending(work), &command, metadata).await {
        if mailbox.kind.shared.status.closed_error().is_some() {
            break;
        }
        if is_rejection(&error) {
            return Err(error);
        }
        tokio::time::sleep(backoff.advance()).await;
    }
    Ok(())
}
