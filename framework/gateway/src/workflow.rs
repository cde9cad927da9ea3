//! A workflow's start, status and progress. A caller can wait for its end.

use std::{any::TypeId, pin::pin, sync::Arc};

use axum::response::Response;
use duractor::{
    codec::{JsonForm, JsonSchemas},
    workflow::{Progress, Run, Start, Status, Workflow, WorkflowError, WorkflowStatus},
};
use futures_util::{
    FutureExt,
    future::{Either, select},
};
use serde_json::json;
use tokio::time::timeout;

use crate::{
    access::Operation,
    endpoint::{Call, Endpoint, wait_ms},
    problem::{Code, Problem},
};

/// Returns the endpoint that starts a workflow, unless its input or output has no shape.
pub(crate) fn start<W: Workflow>(schemas: &mut JsonSchemas) -> Option<Endpoint> {
    let input = Arc::new(JsonForm::of_command::<Start<W>>()?);
    let status = JsonForm::of_value::<WorkflowStatus<W::Reply>>()?;
    let output = json!({ "oneOf": [{ "type": "boolean" }, schemas.describe(&status)] });
    let status = Arc::new(status);
    Some(Endpoint {
        kind: W::KIND,
        operation: Operation::Command(<Start<W> as duractor::Command>::NAME),
        input: Some((TypeId::of::<Start<W>>(), input.clone())),
        output,
        can_wait: true,
        run: Box::new(move |call| start_and_wait::<W>(call, input.clone(), status.clone()).boxed()),
    })
}

/// Returns the endpoint for a workflow's status, unless its output has no shape.
pub(crate) fn status<W: Workflow>(schemas: &mut JsonSchemas) -> Option<Endpoint> {
    let form = Arc::new(JsonForm::of_value::<WorkflowStatus<W::Reply>>()?);
    Some(Endpoint {
        kind: W::KIND,
        operation: Operation::Status,
        input: None,
        output: schemas.describe(&form),
        can_wait: true,
        run: Box::new(move |call| read_status::<W>(call, form.clone()).boxed()),
    })
}

/// Returns the endpoint for a workflow's progress, unless that has no shape.
pub(crate) fn progress<W: Progress>(schemas: &mut JsonSchemas) -> Option<Endpoint> {
    let form = Arc::new(JsonForm::of_value::<Option<W::Value>>()?);
    Some(Endpoint {
        kind: W::KIND,
        operation: Operation::Progress,
        input: None,
        output: schemas.describe(&form),
        can_wait: false,
        run: Box::new(move |call| read_progress::<W>(call, form.clone()).boxed()),
    })
}

async fn start_and_wait<W: Workflow>(
    call: Call,
    input: Arc<JsonForm>,
    status: Arc<JsonForm>,
) -> Result<Response, Problem> {
    let wait_ms = wait_ms(&call.caller)?;
    let _permit = wait_ms.filter(|ms| *ms > 0).map(|_| call.watch_permit()).transpose()?;
    let is_new = call.ask::<Run<W>, Start<W>>(call.parse(&input)?, false).await?.0;
    let Some(wait_ms) = wait_ms else { return Ok(call.context.respond(is_new.into())) };
    let reply = match await_status::<W>(&call, wait_ms).await {
        Ok(WorkflowStatus::NotStarted) => {
            let detail =
                "the run was started, but has been deleted with its output; do not repeat it";
            Err(Problem::new(Code::AlreadyExecuted, detail))
        }
        found => found.and_then(|found| call.reply(&status, &found)),
    };
    reply.map_err(Problem::maybe_executed)
}

async fn read_status<W: Workflow>(call: Call, form: Arc<JsonForm>) -> Result<Response, Problem> {
    let wait_ms = wait_ms(&call.caller)?.unwrap_or(0);
    let _permit = (wait_ms > 0).then(|| call.watch_permit()).transpose()?;
    let status = await_status::<W>(&call, wait_ms).await?;
    call.reply(&form, &status)
}

async fn await_status<W: Workflow>(
    call: &Call,
    wait_ms: u64,
) -> Result<WorkflowStatus<W::Reply>, Problem> {
    let run = call.entity::<Run<W>>()?;
    if wait_ms > 0 {
        match select(pin!(run.result()), pin!(call.end_of_wait(wait_ms))).await {
            Either::Left((Ok(output), _)) => return Ok(WorkflowStatus::Finished(output)),
            Either::Left((Err(WorkflowError::Quarantined(reason)), _)) => {
                return Err(Problem::quarantined(&reason));
            }
            // The status tells what else has happened.
            _ => {}
        }
    }
    let (metadata, timeout) = (call.metadata.clone(), call.context.limits.timeout);
    let status = run.ask(Status::<W>::default(), None, metadata, (timeout, false)).await;
    status.map(|(status, _)| status).map_err(Problem::of_read)
}

async fn read_progress<W: Progress>(call: Call, form: Arc<JsonForm>) -> Result<Response, Problem> {
    let run = call.entity::<Run<W>>()?;
    let progress = timeout(call.context.limits.timeout, run.progress()).await;
    call.reply(&form, &progress.map_err(Problem::unavailable)?.map_err(Problem::of_read)?)
}
