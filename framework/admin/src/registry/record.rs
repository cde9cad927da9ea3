//! Running a change between its entries in the audit log.

use std::sync::Arc;

use axum::{extract::Request, http::StatusCode, middleware::Next, response::Response};

use crate::{
    api::{AuditOutcome, ErrorCode},
    audit::{Change, Source},
    context::{Context, Shared},
    error::ApiError,
};

/// What happens to a change whose first entry cannot be written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfUnrecorded {
    Reject,
    Run,
}

/// Runs a change in its own task, so that its outcome is recorded even if the client disconnects.
pub(super) async fn run_recorded(
    context: Shared,
    (change, route): (Change, Arc<str>),
    if_unrecorded: IfUnrecorded,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let source = (change.user.clone(), route);
    let run = async move {
        let Context { audit, rejections, .. } = &*context;
        let is_announced = rejections.reserve(&source);
        if is_announced {
            report_rejections(&context, &source).await;
            if let Err(error) = record(&context, &change, AuditOutcome::Requested).await
                && if_unrecorded == IfUnrecorded::Reject
            {
                rejections.release(&source);
                let why = format!("cannot write the audit log {}: {error}", audit.path().display());
                return Err(
                    ErrorCode::Unavailable.because(why + "; send the request to another node")
                );
            }
        }
        let response = next.run(request).await;
        let status = response.status();
        let is_rejected = status.is_client_error() || status == StatusCode::SERVICE_UNAVAILABLE;
        match (is_announced, is_rejected) {
            (true, true) => {}
            (true, false) => rejections.release(&source),
            (false, true) => {
                if rejections.count(&source) {
                    report_rejections(&context, &source).await;
                }
                return Ok(response);
            }
            (false, false) => {
                report_rejections(&context, &source).await;
                let _ = record(&context, &change, AuditOutcome::Requested).await;
            }
        }
        let outcome = match status {
            status if status.is_success() => AuditOutcome::Succeeded,
            StatusCode::GATEWAY_TIMEOUT => AuditOutcome::Unknown,
            _ => AuditOutcome::Failed,
        };
        let _ = record(&context, &change, outcome).await;
        Ok(response)
    };
    tokio::spawn(run).await.map_err(|error| ErrorCode::OutcomeUnknown.because(error))?
}

/// Writes one entry for the rejections that have only been counted, if there are any.
async fn report_rejections(context: &Context, source: &Source) {
    let count = context.rejections.take_unreported(source);
    if count > 0 {
        let summary = Change {
            node: context.me().node.0,
            user: source.0.clone(),
            action: format!("further rejected requests to {}", source.1),
            parameters: format!(r#"{{"count":{count}}}"#),
            reason: String::new(),
        };
        let _ = record(context, &summary, AuditOutcome::Failed).await;
    }
}

/// Appends an entry, and logs a failure.
async fn record(context: &Context, change: &Change, outcome: AuditOutcome) -> std::io::Result<()> {
    context.audit.append(change.clone(), outcome).await.inspect_err(|error| {
        let Change { user, action, .. } = change.clone().cut_for(AuditOutcome::Failed);
        tracing::error!(%error, ?user, ?action, ?outcome, "cannot write to the audit log");
    })
}
