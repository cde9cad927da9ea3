//! A workflow's status, which a caller can wait for.

use std::{pin::pin, sync::Arc};

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use duractor::{
    Command,
    codec::{JsonForm, JsonSchemas},
    workflow::{Run, Status, Workflow},
};
use futures_util::{FutureExt, future::select};
use serde::Deserialize;

use crate::{
    access::Operation,
    endpoint::{Call, Endpoint},
    problem::Problem,
};

#[derive(Deserialize)]
struct Parameters {
    #[serde(default)]
    wait_ms: u64,
}

/// Returns the endpoint for a workflow's status, unless its result has no shape.
pub(crate) fn status<W: Workflow>(schemas: &mut JsonSchemas) -> Option<Endpoint> {
    let form = Arc::new(JsonForm::of_value::<<Status<W> as Command>::Reply>()?);
    Some(Endpoint {
        kind: W::KIND,
        operation: Operation::Status,
        input: None,
        output: schemas.describe(&form),
        run: Box::new(move |call| respond::<W>(call, form.clone()).boxed()),
    })
}

async fn respond<W: Workflow>(call: Call, form: Arc<JsonForm>) -> Result<Response, Problem> {
    let Parameters { wait_ms } = call.query()?;
    let run = call.entity::<Run<W>>()?;
    if wait_ms > 0 {
        let _permit = call.watch_permit()?;
        select(pin!(run.ended()), pin!(call.end_of_wait(wait_ms))).await;
    }
    let timeout = call.context.limits.timeout;
    let status = run.ask(Status::<W>::default(), None, call.metadata, timeout).await;
    let status = form.render_value(&status.map_err(Problem::of_read)?);
    Ok(Json(status.map_err(Problem::internal)?).into_response())
}
