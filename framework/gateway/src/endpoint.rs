//! An exposed operation, and an authorized request for it.

use std::{any::TypeId, sync::Arc, time::Duration};

use axum::{
    Json,
    body::Bytes,
    extract::Query,
    http::{HeaderMap, request::Parts},
    response::{IntoResponse, Response},
};
use duractor::{
    Command, EventSourced, Handle, RequestId, codec::JsonForm, entities::Metadata, tenant::Tenant,
};
use futures_util::future::{BoxFuture, Shared};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{
    access::Operation,
    backend::{Backend, Entity},
    limits::Limits,
    problem::{Code, Problem},
};

pub(crate) type Handler =
    dyn Fn(Call) -> BoxFuture<'static, Result<Response, Problem>> + Send + Sync;

/// An exposed operation of one kind.
pub(crate) struct Endpoint {
    pub(crate) kind: &'static str,
    pub(crate) operation: Operation,
    /// The type of the body.
    pub(crate) input: Option<(TypeId, Arc<JsonForm>)>,
    /// The JSON Schema of the response, or of each of its messages.
    pub(crate) output: Value,
    pub(crate) run: Box<Handler>,
}

/// What all requests share.
pub(crate) struct Context {
    pub(crate) backend: Backend,
    pub(crate) limits: Limits,
    pub(crate) watches: Arc<Semaphore>,
    pub(crate) shutdown: Shared<BoxFuture<'static, ()>>,
}

/// An authorized request.
pub(crate) struct Call {
    pub(crate) context: Arc<Context>,
    pub(crate) caller: Parts,
    pub(crate) tenant: Tenant,
    pub(crate) key: String,
    pub(crate) request_id: Option<RequestId>,
    pub(crate) metadata: Metadata,
    pub(crate) body: Bytes,
}

impl Call {
    pub(crate) fn entity<E: EventSourced>(&self) -> Result<Entity<E>, Problem> {
        let entity = self.context.backend.entity(self.tenant.clone(), &self.key);
        entity.map_err(|error| Problem::of_command(error, false))
    }

    pub(crate) fn parse<C: Command>(&self, form: &JsonForm) -> Result<C, Problem> {
        Ok(form.parse_command(&self.body, self.context.limits.depth)?)
    }

    pub(crate) fn query<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        let query = Query::<T>::try_from_uri(&self.caller.uri);
        query.map(|query| query.0).map_err(|it| Problem::new(Code::BadRequest, it.body_text()))
    }

    /// Sends a command, and responds with its reply.
    pub(crate) async fn ask<E: Handle<C>, C: Command>(
        self,
        command: C,
        output: &JsonForm,
    ) -> Result<Response, Problem> {
        let entity = self.entity::<E>()?;
        let has_key = self.request_id.is_some();
        if has_key && entity.ignores_request_ids() {
            let detail = "Idempotency-Key: this kind of entity does not remember requests";
            return Err(Problem::new(Code::BadRequest, detail));
        }
        let timeout = self.context.limits.timeout;
        let reply = entity.ask(command, self.request_id, self.metadata, timeout).await;
        let reply = output.render_value(&reply.map_err(|it| Problem::of_command(it, has_key))?);
        let reply = reply.map_err(|error| Problem::internal(error).maybe_executed())?;
        Ok(Json(reply).into_response())
    }

    /// Takes one of the places for a stream or a wait.
    pub(crate) fn watch_permit(&self) -> Result<OwnedSemaphorePermit, Problem> {
        let busy = |_| Problem::new(Code::Busy, "too many streams are open").retryable();
        self.context.watches.clone().try_acquire_owned().map_err(busy)
    }

    /// Returns a future that completes when a stream or a wait must end.
    pub(crate) fn end_of_wait(&self, wait_ms: u64) -> impl Future<Output = ()> + Send + use<> {
        let wait = Duration::from_millis(wait_ms).min(self.context.limits.max_wait);
        let end = tokio::time::timeout(wait, self.context.shutdown.clone());
        async move { _ = end.await }
    }
}

/// Returns the value of a header that may occur only once.
pub(crate) fn single_header<'a>(
    headers: &'a HeaderMap,
    name: &str,
) -> Result<Option<&'a str>, Problem> {
    let invalid = |why| Problem::new(Code::BadRequest, format!("{name}: {why}"));
    let mut values = headers.get_all(name).iter();
    let value = values.next().map(|value| value.to_str()).transpose();
    if values.next().is_some() {
        return Err(invalid("send the header only once"));
    }
    value.map_err(|_| invalid("only visible ASCII is allowed"))
}
